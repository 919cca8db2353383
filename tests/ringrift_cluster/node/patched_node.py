"""Node processes that are modified before they start, for example so that their shutdown hangs."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from executors.agent.agent import Agent
from ringrift_cluster.node.leadership import LeadershipComponent
from tests.support import preloaded


def hang_on_disk() -> None:
    Agent._close_resources = lambda self: time.sleep(600)  # Simulates a disk that never responds.


def hang_in_leadership() -> None:
    LeadershipComponent.stop = lambda *_: asyncio.sleep(600)


def write_to_terminal(device: str) -> None:
    sys.stdout = sys.stderr = open(device, "w", buffering=1)  # noqa: PTH123, SIM115


class PatchedNode(preloaded.Preloaded):
    """A preloaded node process that calls `patch` before it starts."""

    def __init__(self, patch: Callable[[], None], command: Sequence[str], log: Path) -> None:
        log.touch()
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(preloaded.IMPORTED)
        arguments = (patch, list(command), str(log), dict(os.environ))
        self._process = context.Process(target=_run, args=arguments, daemon=True)
        self._process.start()
        self.pid = self._process.pid


def _run(patch: Callable[[], None], command: list[str], log: str, environment: dict[str, str]) -> None:
    patch()
    preloaded._run(command, log, log, environment)
