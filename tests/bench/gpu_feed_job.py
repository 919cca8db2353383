"""Runs a real self-play job with a table in place of the network's layers, and records where it spends CPU time.

    python tests/bench/gpu_feed_job.py --job-dir DIR [other arguments of selfplay]

Each process writes a JSON file to DIR. This script also runs in the source tree of release 0.7.0, so it imports nothing
else from `tests`.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import numpy as np

from executors.workloads import players, selfplay
from executors.workloads.contract import StopSignal
from executors.workloads.evaluator import AsyncNetwork
from executors.workloads.games.base import AnyGame, Array

OUTPUTS = 1 << 12


class Event(NamedTuple):
    """After `cpu_s` of search, the job submits the `positions` of a call, or with 0 positions waits for that call."""

    cpu_s: float
    call: int
    positions: int


class OutputTable:
    """Returns pseudo-random outputs with the spread of a trained network. It stands for the work of the GPU."""

    #: The CPU time that all tables of this process have used.
    total_cpu_s = 0.0

    def __init__(self, game: AnyGame) -> None:
        generator = np.random.default_rng(0)
        self._keys = generator.integers(1000, size=game.observe(game.start(1)).size).astype(np.float32)
        self._logits = generator.normal(0, 2, (OUTPUTS, game.actions)).astype(np.float32)
        self._scores = generator.dirichlet([8] * game.players, OUTPUTS).astype(np.float32)

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        started_at = time.process_time()
        rows = (observation.reshape(len(observation), -1) @ self._keys).astype(np.int64) % OUTPUTS
        outputs = self._logits[rows], self._scores[rows]
        OutputTable.total_cpu_s += time.process_time() - started_at
        return outputs

    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        outputs = self(observation)
        return lambda: outputs


class RecordingNetwork:
    """Records when a network is used. The times include the calls of the network, except for those of a table."""

    def __init__(self, network: AsyncNetwork) -> None:
        self._network = network
        self.events: list[Event] = []
        #: The CPU time of the process before its first call.
        self.startup_s = 0.0
        self._recorded_at = 0.0

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        return self.submit(observation)()

    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        call = len(self.events)
        if not call:
            self.startup_s = self._recorded_at = time.process_time() - OutputTable.total_cpu_s
        wait_for_outputs = self._network.submit(observation)
        self.record(call, len(observation))

        def result() -> tuple[Array, Array]:
            self.record(call, 0)
            return wait_for_outputs()

        return result

    def record(self, call: int, positions: int) -> None:
        now = time.process_time() - OutputTable.total_cpu_s
        self.events.append(Event(now - self._recorded_at, call, positions))
        self._recorded_at = now


def create_device_network(game: AnyGame) -> AsyncNetwork:
    """Return the real class for inference on a GPU, which pads, copies and checks the batches, around a table."""
    import torch

    from executors.workloads.nn.device_network import DeviceNetwork

    table = OutputTable(game)

    class TableNet(torch.nn.Module):
        def forward(self, observation: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
            logits, scores = table(observation.numpy())
            return torch.from_numpy(logits), torch.from_numpy(np.log(scores))

    torch.set_num_threads(1)
    return DeviceNetwork(TableNet(), torch.device("cpu"), torch.float32)


def main(arguments: Sequence[str]) -> None:
    recordings: list[RecordingNetwork] = []

    def record(network: Any) -> RecordingNetwork:
        recordings.append(RecordingNetwork(network))
        return recordings[0]

    is_search_process = arguments[0].isdecimal()
    if is_search_process:
        from executors.workloads import selfplay_process, shared_network

        with mock.patch.object(
            selfplay_process, "RemoteNetwork", lambda channel: record(shared_network.RemoteNetwork(channel))
        ):
            exit_code = selfplay_process.main(arguments, StopSignal())
    else:
        if "--processes" in arguments:
            from executors.workloads import search_processes

            mock.patch.object(search_processes, "SEARCH_MODULE", "tests.bench.gpu_feed_job").start()
            # Without this, a single search process would be the main process, and use no channel.
            mock.patch.object(selfplay, "SHARED_NETWORK_FROM", 1).start()
        with mock.patch.object(players, "network", lambda _, game, __: record(create_device_network(game))):
            exit_code = selfplay.main(arguments, StopSignal())
    assert exit_code == 0
    (recording,) = recordings
    recording.record(-1, 0)
    job_dir = Path(arguments[arguments.index("--job-dir") + 1])
    name = f"search-{arguments[0]}" if is_search_process else "main"
    (job_dir / f"{name}.json").write_text(json.dumps({"startup_s": recording.startup_s, "events": recording.events}))


if __name__ == "__main__":
    main(sys.argv[1:])
