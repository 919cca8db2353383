from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest

from tests.compat.behaviour.releases import RELEASES
from tests.compat.behaviour.shell import serve_client
from tests.compat.upgrade import ROOT, unpack


@pytest.fixture(scope="package")
def find_tree(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """Return a function that gives the source tree of a version, or this checkout for `current`."""

    @cache
    def unpack_once(version: str) -> Path:
        if version == "current":
            return ROOT
        return unpack(RELEASES[version].commit, tmp_path_factory.mktemp("release") / version)

    return unpack_once


@pytest.fixture(scope="package")
def start_client(find_tree: Callable[[str], Path]) -> Iterator[Callable[[str], dict[str, str]]]:
    """Yield a function that gives the environment in which a shell uses the client of a version."""
    with ExitStack() as servers:
        yield cache(lambda version: servers.enter_context(serve_client(find_tree(version))))
