"""Measures a command's start-up time and its time per game, from runs of increasing size."""

from __future__ import annotations

from collections.abc import Callable

from ringrift_cluster.projects.sizing import ProgramSpeed

#: A speed measurement stops when a run takes `MIN_EXTRA_RUN_S` longer than the smallest run, or after
#: `MAX_MEASUREMENT_S` in total. Both are longer for a slow program.
MIN_EXTRA_RUN_S, MAX_MEASUREMENT_S = 3.0, 30.0
#: Maximum number of games in one trial run.
MAX_TRIAL_GAMES = 5_000


def measure_command_speed(
    run: Callable[[int], tuple[int, float]], games: int, seconds: float
) -> tuple[ProgramSpeed, int]:
    """Measure a command's speed, and return it with the number of games in the largest run.

    `games` and `seconds` describe the smallest run. `run` plays about the requested number of games, and returns the
    actual number and the duration in seconds. If startup dominates the run time, the number of games is increased until
    the games take longer than the startup.
    """
    smallest = last = games, seconds
    total_s = 0.0
    # A slow program gets a second and a third run, and the noise in their durations grows with its start-up.
    while (
        last[0] < MAX_TRIAL_GAMES / 2
        and last[1] - smallest[1] < max(min(MIN_EXTRA_RUN_S, smallest[1]), smallest[1] / 5)
        and total_s < max(MAX_MEASUREMENT_S, 1.5 * seconds)
    ):
        factor = min(max(int(8 / max(last[1], 0.1)), 3), 16)
        if last is not smallest and last[1] < 1.2 * smallest[1]:
            factor = 16  # Startup dominates the run time.
        previous, last = last, run(min(last[0] * factor, MAX_TRIAL_GAMES))
        total_s += last[1]
        if last[0] <= previous[0]:
            return ProgramSpeed(0.0, last[1] / max(last[0], 1)), last[0]
        if last[1] < smallest[1] / 1.5:
            smallest = last  # The first run has filled a cache.
    return estimate_speed_from_two_runs(smallest, last), last[0]


def estimate_speed_from_two_runs(small: tuple[int, float], large: tuple[int, float]) -> ProgramSpeed:
    if large[0] <= small[0]:
        return ProgramSpeed(0.0, small[1] / max(small[0], 1))
    game_s = max(large[1] - small[1], 0.0) / (large[0] - small[0])
    return ProgramSpeed(max(small[1] - small[0] * game_s, 0.0), game_s)
