"""SSH servers, nodes that hold a file, and a GPU driver."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.executors import nvml
from tests.executors.holders import Holder
from tests.executors.nvml import Driver
from tests.support.sshd import Sshd, missing


def run_ssh_server(kind: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    if why := missing(kind):
        pytest.skip(why)
    made = Sshd(kind, tmp_path_factory.mktemp("ssh") / "sshd")
    yield made
    made.kill()


@pytest.fixture(params=["openssh", pytest.param("asyncssh", marks=pytest.mark.long("test-slow"))], scope="session")
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    yield from run_ssh_server(request.param, tmp_path_factory)


@pytest.fixture
def holder() -> Iterator[Callable[..., Holder]]:
    made: list[Holder] = []

    def make(*args: bytes, **options: int) -> Holder:
        made.append(Holder(*args, **options))
        return made[-1]

    yield make
    for one in made:
        one.close()


@pytest.fixture(scope="session")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return nvml.compile_fake_library(tmp_path_factory.mktemp("nvml"))


@pytest.fixture
def driver(library: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Driver]:
    yield from nvml.driver(library, tmp_path, monkeypatch)
