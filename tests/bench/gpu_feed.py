"""Estimates how busy self-play jobs keep a SIMULATED GPU of an H100's estimated speed, on `square19_2p`.

    python -m tests.bench.gpu_feed [--games N] [--batch N] [--serial]

One real self-play job runs with the fleet profile's settings, from its first move to its last. A table lookup replaces
the network. The CPU time between the job's calls of the network is recorded. The recording is then replayed in virtual
time for one, two and three jobs that share a device and have one core each, so other load does not affect the result.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from executors.workloads import games, players, selfplay
from executors.workloads.contract import StopSignal
from executors.workloads.games.base import AnyGame, Array
from ringrift_cluster.config.settings_profiles import fleet_hyperparameters

CONFIG = "square19_2p"
#: The estimate for 128 channels and 10 blocks: 2,156 MFLOP at 400 TFLOPS plus 23 MB at 3 TB/s for each position.
POSITIONS_PER_S = 76_000
#: CPU time to launch one forward pass: 200 operators, as counted by the profiler on a CPU, at 10 microseconds each.
LAUNCH_S = 200 * 10e-6
#: As in `executors.workloads.nn.device_network` for this board, which is not imported because it needs torch.
PADDING, POSITIONS_PER_PASS = 32, 1440
OUTPUTS = 1 << 12


class Event(NamedTuple):
    """After `cpu_s` of search, the job submits the `positions` of a call, or with 0 positions waits for that call."""

    cpu_s: float
    call: int
    positions: int


class RecordingNetwork:
    """Returns pseudo-random outputs with the spread of a trained network, and records when it is used."""

    def __init__(self, game: AnyGame) -> None:
        generator = np.random.default_rng(0)
        self._keys = generator.integers(1000, size=game.height * game.width).astype(np.float32)
        self._logits = generator.normal(0, 2, (OUTPUTS, game.actions)).astype(np.float32)
        self._scores = generator.dirichlet([8, 8], OUTPUTS).astype(np.float32)
        self.events: list[Event] = []
        self._resumed_at = time.process_time()

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        return self.submit(observation)()

    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        call = len(self.events)
        self.record(call, len(observation))
        rows = (observation.reshape(len(observation), -1) @ self._keys).astype(np.int64) % OUTPUTS
        self._resumed_at = time.process_time()

        def result() -> tuple[Array, Array]:
            self.record(call, 0)
            return self._logits[rows], self._scores[rows]

        return result

    def record(self, call: int, positions: int) -> None:
        now = time.process_time()
        self.events.append(Event(now - self._resumed_at, call, positions))
        self._resumed_at = now


def busy_share(events: Sequence[Event], jobs: int, startup_s: float) -> float:
    """Return the share of time in which the device computes positions, excluding padding.

    Each job repeats the recording, with `startup_s` between the repetitions. The jobs start at evenly spaced points.
    """
    cursors = [len(events) * job // jobs for job in range(jobs)]
    clocks, finish_times = [0.0] * jobs, [dict[int, float]() for _ in range(jobs)]
    device_free_at = useful_s = 0.0
    while cursors[0] < 3 * len(events):
        job = min(range(jobs), key=lambda job: clocks[job] + events[cursors[job] % len(events)].cpu_s)
        event = events[cursors[job] % len(events)]
        cursors[job] += 1
        clocks[job] += event.cpu_s
        if event.positions:
            clocks[job] += LAUNCH_S * -(-event.positions // POSITIONS_PER_PASS)
            padded = event.positions + -event.positions % PADDING
            device_free_at = max(device_free_at, clocks[job]) + padded / POSITIONS_PER_S
            finish_times[job][event.call] = device_free_at
            useful_s += event.positions / POSITIONS_PER_S
        else:
            clocks[job] = max(clocks[job], finish_times[job].pop(event.call, 0.0))
        if cursors[job] % len(events) == 0:
            clocks[job] += startup_s
    return useful_s / max(device_free_at, *clocks)


def main() -> None:
    sizes = fleet_hyperparameters("square19", 2)
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--games", type=int, default=sizes.games_between, help="default: the job size on a fast GPU")
    parser.add_argument("--batch", type=int, default=sizes.concurrent_games)
    parser.add_argument("--serial", action="store_true", help="do not overlap the search with inference")
    parser.add_argument("--startup", type=float, default=10, help="seconds between two jobs in the same slot")
    args = parser.parse_args()
    game = games.load(CONFIG)
    options = selfplay.parser().parse_args(["--config", CONFIG, "--simulations", str(sizes.simulations)])
    network, generator = RecordingNetwork(game), np.random.default_rng(1)
    engine = players.search_engine(game, network.__call__ if args.serial else network, generator, options)
    recorder, seating = selfplay.Recorder(game, 1, args.games), selfplay.Seating(game, [engine])
    for _ in selfplay.play(
        game, seating, recorder, args.games, args.batch, sizes.selfplay_plies, generator, StopSignal()
    ):
        pass
    moves = len(recorder.drain())
    network.record(-1, 0)
    events = network.events
    positions, cpu_s = sum(event.positions for event in events), sum(event.cpu_s for event in events)
    print(
        f"{args.games} games, {args.batch} at a time, {moves / args.games:.0f} moves per game, {positions:,} positions"
    )
    print(f"{positions / (len(events) // 2):.0f} positions per call, {1e6 * cpu_s / positions:.1f} CPU us per position")
    for jobs in (1, 2, 3):
        print(
            f"{jobs} at a time: SIMULATED device {busy_share(events, jobs, 0):.0%} busy, "
            f"{busy_share(events, jobs, args.startup):.0%} with {args.startup:g} s between jobs"
        )


if __name__ == "__main__":
    main()
