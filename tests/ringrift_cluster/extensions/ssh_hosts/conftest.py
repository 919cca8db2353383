"""The SSH servers and the GPU driver of the hosts."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.executors.conftest import driver, library, run_ssh_server
from tests.support.sshd import Sshd

__all__ = ["driver", "library"]


@pytest.fixture(params=["openssh", pytest.param("asyncssh", marks=pytest.mark.long("test-slow"))], scope="session")
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    yield from run_ssh_server(request.param, tmp_path_factory)
