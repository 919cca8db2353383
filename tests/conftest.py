"""What every test of this tree lives with."""

from __future__ import annotations

import asyncio
import gc
import os
import ssl
from collections.abc import Generator, Iterator
from functools import cache, wraps
from inspect import iscoroutinefunction
from typing import Any

import pytest

pytest_plugins = ["pytester", "tests.support.selection"]

#: what runs longest: clusters of processes, and hours of virtual time
LONGEST = ("tests/cluster/", "tests/simulation/", "tests/fleet/", "tests/dashboard/")
#: how long an asynchronous test may take on a busy machine
LIMIT_S = 120.0


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Put the longest files first: begun last, one of them would keep `make test` waiting with a core idle."""
    items.sort(key=lambda item: not item.nodeid.startswith(LONGEST))


def pytest_collection_finish(session: pytest.Session) -> None:
    """Keep what was imported and collected out of the collector's way.

    Looking through it again and again holds every thread of a worker up for a third of a second at a time, which is
    as long as the election timeout of voters that run inside one.
    """
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """End an asynchronous test that waits for what never comes."""
    test = pyfuncitem.obj
    if iscoroutinefunction(test):

        @wraps(test)
        async def limited(**given: Any) -> None:
            async with asyncio.timeout(LIMIT_S):
                await test(**given)

        pyfuncitem.obj = limited
    return (yield)


@pytest.fixture(autouse=True, scope="session")
def no_own_cluster() -> Iterator[None]:
    """Keep commands from the cluster of whoever runs the tests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RINGRIFT_HOME", os.devnull)
        yield


@pytest.fixture(autouse=True, scope="session")
def public_authorities_read_once() -> Iterator[None]:
    """Share them between the HTTP clients of all tests: to read them takes longer than most requests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ssl, "create_default_context", cache(ssl.create_default_context))
        yield


@pytest.fixture
def anyio_backend() -> str:
    """The event loop of every asynchronous test: the one that nodes run in."""
    return "asyncio"
