"""Replays recordings of self-play in virtual time against a SIMULATED GPU of an H100's estimated speed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.bench.gpu_feed_job import Event

#: The estimate for 128 channels and 10 blocks on 361 cells: 2,156 MFLOP at 400 TFLOPS plus 23 MB at 3 TB/s for each
#: position. Other networks are scaled from these times.
ARITHMETIC_S, MEMORY_S = 2_156e6 / 400e12, 23e6 / 3e12
#: CPU time to launch one forward pass: 200 operators, as counted by the profiler on a CPU, at 10 microseconds each.
LAUNCH_S = 200 * 10e-6
#: As in `executors.workloads.nn.device_network`, which is not imported because it needs torch.
PADDING, CELLS_AT_A_TIME = 32, 1 << 19
#: The slowest search process takes this much longer than the recording, so that the processes do not run in lockstep.
SPEED_SPREAD = 0.05


class SimulatedGpu(NamedTuple):
    positions_per_s: float
    positions_per_pass: int

    @classmethod
    def for_network(cls, cells: int, channels: int, blocks: int) -> SimulatedGpu:
        width = channels / 128
        position_s = cells / 361 * blocks / 10 * (ARITHMETIC_S * width**2 + MEMORY_S * width)
        return cls(1 / position_s, PADDING * (CELLS_AT_A_TIME // (PADDING * cells)))

    def compute_launch_s(self, positions: int) -> float:
        return LAUNCH_S * -(-positions // self.positions_per_pass)

    def compute_device_s(self, positions: int) -> float:
        return (positions + -positions % PADDING) / self.positions_per_s


def busy_share(gpu: SimulatedGpu, events: Sequence[Event], jobs: int, startup_s: float) -> float:
    """Return the share of time in which the device computes positions, excluding padding.

    Each job has one process, and repeats the recording with `startup_s` between the repetitions. The jobs start at
    evenly spaced points.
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
            clocks[job] += gpu.compute_launch_s(event.positions)
            device_free_at = max(device_free_at, clocks[job]) + gpu.compute_device_s(event.positions)
            finish_times[job][event.call] = device_free_at
            useful_s += event.positions / gpu.positions_per_s
        else:
            clocks[job] = max(clocks[job], finish_times[job].pop(event.call, 0.0))
        if cursors[job] % len(events) == 0:
            clocks[job] += startup_s
    return useful_s / max(device_free_at, *clocks)


@dataclass
class _Searcher:
    events: Sequence[Event]
    slowdown: float
    cursor: int = 0
    clock_s: float = 0.0
    #: The time of the response to each submitted call, or None if it has not been answered.
    answered_at: dict[int, float | None] = field(default_factory=dict)

    def run_until_blocked(self, queue: list[_Request]) -> None:
        while self.cursor < len(self.events):
            event = self.events[self.cursor]
            answered_at = self.answered_at.get(event.call, 0.0)
            if answered_at is None:
                return
            self.cursor += 1
            self.clock_s = max(self.clock_s + event.cpu_s * self.slowdown, answered_at)
            if event.positions:
                self.answered_at[event.call] = None
                queue.append(_Request(self.clock_s, self, event))


class _Request(NamedTuple):
    sent_at_s: float
    searcher: _Searcher
    event: Event


class SharedJob(NamedTuple):
    """The outcome of a replay. `useful_s` is the device's time without padding."""

    duration_s: float
    useful_s: float
    inference_cpu_s: float
    positions_per_pass: float


def replay_shared_job(
    gpu: SimulatedGpu, events: Sequence[Event], processes: int, inference_s_per_position: float
) -> SharedJob:
    """Replay one job whose search processes each repeat `events`. Every process has a core.

    The inference process follows `NetworkServer`: it launches all waiting requests, and then answers the previous pass.
    """
    searchers = [_Searcher(events, 1 + SPEED_SPREAD * (index + 1) / processes) for index in range(processes)]
    queue: list[_Request] = []
    for searcher in searchers:
        searcher.run_until_blocked(queue)
    running: list[_Request] = []
    pass_sizes = []
    now_s = device_free_at = inference_cpu_s = 0.0
    while queue or running:
        if not running:
            now_s = max(now_s, min(request.sent_at_s for request in queue))
        launched = [request for request in queue if request.sent_at_s <= now_s]
        queue = [request for request in queue if request.sent_at_s > now_s]
        running_ends_at = device_free_at
        if launched:
            positions = sum(request.event.positions for request in launched)
            pass_sizes.append(positions)
            cpu_s = gpu.compute_launch_s(positions) + positions * inference_s_per_position
            inference_cpu_s += cpu_s
            now_s += cpu_s
            device_free_at = max(device_free_at, now_s) + gpu.compute_device_s(positions)
        for request in running:
            now_s = max(now_s, running_ends_at)
            request.searcher.answered_at[request.event.call] = now_s
            request.searcher.run_until_blocked(queue)
        running = launched
    duration_s = max(searcher.clock_s for searcher in searchers)
    total_positions = sum(pass_sizes)
    return SharedJob(
        duration_s, total_positions / gpu.positions_per_s, inference_cpu_s, total_positions / len(pass_sizes)
    )
