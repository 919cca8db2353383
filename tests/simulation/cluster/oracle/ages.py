"""Checks that ages are real time, across elections, stops and restores."""

from __future__ import annotations

from statemachine.clock import MIN_GAP_MS
from statemachine.cluster.clock_gaps import MAX_GAPS
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World

#: The share by which an age may be too low once gaps have been merged.
MERGE_TOLERANCE = 0.25


class AgeOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The true wall time of some cluster times.
        self._wall_times_ms: dict[int, int] = {}

    def observe_restore(self) -> None:
        now_ms = self._world.state.now_ms
        self._wall_times_ms = {at_ms: wall_ms for at_ms, wall_ms in self._wall_times_ms.items() if at_ms <= now_ms}

    def check_ages(self) -> None:
        """Compare the age of each remembered time with the truth, and remember the current time."""
        cluster = self._world.cluster
        if not cluster.state.cluster.wall_clock or cluster.has_just_elected:
            return
        clock = cluster.state.clock
        tolerance = MERGE_TOLERANCE if len(clock.gaps) == MAX_GAPS else 0
        for at_ms, wall_ms in self._wall_times_ms.items():
            true_age_ms = cluster.wall_ms - wall_ms
            age_ms = clock.compute_age_ms(at_ms)
            if not true_age_ms * (1 - tolerance) - 2 * MIN_GAP_MS <= age_ms <= true_age_ms + 2 * MIN_GAP_MS:
                self._world.findings.report(Rule.AGES, f"the time {at_ms} is {true_age_ms} ms old, not {age_ms} ms")
        self._wall_times_ms[clock.now_ms] = cluster.wall_ms
