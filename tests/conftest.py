"""Hooks and fixtures shared by all tests."""

from __future__ import annotations

import asyncio
import gc
import signal
import ssl
from collections.abc import Generator, Iterator
from functools import cache, wraps
from inspect import iscoroutinefunction
from typing import Any

import pytest
from hypothesis.internal.conjecture import providers

from executors.jobs import job_secrets

pytest_plugins = ["pytester", "tests.support.isolation.plugin", "tests.support.selection"]

#: The slowest tests: multi-process clusters and simulations of hours of virtual time.
LONGEST = ("tests/system/", "tests/simulation/", "tests/compat/")
#: Timeout for an asynchronous test, allowing for a busy machine.
LIMIT_S = 120.0
#: Allocations between two garbage collections. With Python's default of 700, collections take a tenth of a run.
GC_THRESHOLD = 50_000


def pytest_configure(config: pytest.Config) -> None:
    # A run in the background ignores SIGINT, and so would the commands that the tests interrupt.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    gc.set_threshold(GC_THRESHOLD)
    if not config.getoption("--long"):
        # Hypothesis would parse every imported file for constants to try. That takes each process 5 to 10 seconds, and
        # makes the examples depend on the other files of its shard.
        providers._get_local_constants = lambda: providers._local_constants


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the slowest files first; their processes wait often, and the linters can use the cores meanwhile."""
    items.sort(key=lambda item: not item.nodeid.startswith(LONGEST))


def pytest_collection_finish(session: pytest.Session) -> None:
    """Exclude the imported modules and collected tests from garbage collection.

    Each scan of these objects blocks all threads of a test worker for a third of a second, which equals the election
    timeout of in-process voters.
    """
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Apply a timeout to each asynchronous test."""
    test = pyfuncitem.obj
    if iscoroutinefunction(test):

        @wraps(test)
        async def limited(**given: Any) -> None:
            async with asyncio.timeout(LIMIT_S):
                await test(**given)

        pyfuncitem.obj = limited
    return (yield)


@pytest.fixture(autouse=True)
def forget_secrets_of_earlier_tests() -> None:
    job_secrets._remembered_secrets.clear()


@pytest.fixture(autouse=True, scope="session")
def public_authorities_read_once() -> Iterator[None]:
    """Share the public CA certificates among all HTTP clients, because loading them takes longer than most requests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ssl, "create_default_context", cache(ssl.create_default_context))
        yield


@pytest.fixture
def anyio_backend() -> str:
    """Run asynchronous tests on the same event loop implementation as nodes."""
    return "asyncio"
