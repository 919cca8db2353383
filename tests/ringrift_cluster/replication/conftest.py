"""Runs the asynchronous tests of this directory on a clock that the load of the machine does not affect."""

from __future__ import annotations

import asyncio
import selectors
import time
from collections.abc import Callable
from typing import Any

import pytest

from ringrift_cluster.connections.voters import VoterConnection
from ringrift_cluster.replication.follower_replica import FollowerReplica
from ringrift_cluster.replication.server import ReplicationApp

#: the cost of one iteration of the loop, so that a loop that never sleeps still reaches its timers
ITERATION_S = 1e-5


class IdleTimeSelector(selectors.DefaultSelector):
    """Counts the time in which the loop sleeps while no worker thread is busy."""

    now = 1000.0
    busy_threads = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        began = time.monotonic()
        events = super().select(timeout)
        if timeout and not self.busy_threads:
            self.now += min(time.monotonic() - began, timeout)
        self.now += ITERATION_S
        return events


class IdleTimeLoop(asyncio.SelectorEventLoop):
    """An event loop in which computation takes no time, so a timeout expires only if nothing is left to do."""

    def __init__(self, selector: IdleTimeSelector) -> None:
        self._idle = selector
        super().__init__(self._idle)

    def time(self) -> float:
        return self._idle.now

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        future = super().run_in_executor(executor, func, *args)
        self._idle.busy_threads += 1
        future.add_done_callback(self._thread_finished)
        return future

    def _thread_finished(self, _: asyncio.Future[Any]) -> None:
        self._idle.busy_threads -= 1


@pytest.fixture
def anyio_backend(monkeypatch: pytest.MonkeyPatch) -> tuple[str, dict[str, Any]]:
    """Make the idle time the clock of the loop and the default clock of both ends of the feed."""
    selector = IdleTimeSelector()
    for component in (ReplicationApp, FollowerReplica, VoterConnection):
        monkeypatch.setitem(component.__init__.__kwdefaults__, "clock", lambda: selector.now)
    return "asyncio", {"loop_factory": lambda: IdleTimeLoop(selector)}
