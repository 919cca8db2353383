"""Chooses the initial job durations and numbers of games for training and gating from measured command speeds.

A small project starts its first training job after 1 to 2 minutes. In a large fleet, jobs are long enough that the
overhead of starting and finishing them is small.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from msgspec import Struct

from statemachine.settings.game_configs import GameConfig, count_games_per_group

#: Target self-play time between training jobs, and target job duration. Both grow if commands start slowly.
ROUND_S, JOB_S = 60.0, 20.0
MAX_JOB_S = 600.0
#: Target maximum number of jobs that finish per second in the whole fleet.
MAX_COMPLETIONS_PER_S = 5
#: A job should last at least this many times as long as its startup.
MIN_JOB_TO_STARTUP_RATIO = 5
#: Limits on the games between training jobs: the minimum in total, and the maximum per concurrent job.
MIN_TRAINING_GAMES, MAX_GAMES_PER_JOB = 20, 500
#: Range for the minimum number of games in a gating test.
MIN_GATE_FLOOR_GAMES, MAX_GATE_FLOOR_GAMES = 20, 100
#: A gating test may play at least this many game groups. Winning every game decides only after 17 to 35 groups.
MIN_GATE_CAP_GROUPS = 60


class ProgramSpeed(Struct, frozen=True):
    """A command's startup time and its time per game, in seconds."""

    start_s: float
    game_s: float

    def estimate_games_in_duration(self, seconds: float) -> float:
        return max(seconds - self.start_s, 0.0) / max(self.game_s, 1e-6)


#: Stand-ins for the speeds of GPU stages that could not be measured. They give round sizes, and are no measurements.
ASSUMED_GPU_SPEEDS = {
    "selfplay": ProgramSpeed(4.0, 0.1),
    "training": ProgramSpeed(4.0, 0.01),
    "evaluation": ProgramSpeed(4.0, 0.1),
}


def choose_pipeline_sizes(speeds: Mapping[str, ProgramSpeed], jobs: int, players: int = 2) -> dict[str, dict[str, int]]:
    """Return config/KEY fields for `jobs` concurrent jobs and the speeds of self-play, training and evaluation."""
    play, train, match = (speeds[name] for name in ("selfplay", "training", "evaluation"))
    job_s = min(max(JOB_S, MIN_JOB_TO_STARTUP_RATIO * play.start_s, jobs / MAX_COMPLETIONS_PER_S), MAX_JOB_S)
    round_s = max(ROUND_S, 2 * job_s, MIN_JOB_TO_STARTUP_RATIO * train.start_s)
    games_between = _round_up_to_two_significant_digits(
        min(max(jobs * play.estimate_games_in_duration(round_s), MIN_TRAINING_GAMES), jobs * MAX_GAMES_PER_JOB)
    )
    # The training window holds as many games as training reads in the time of one round, up to 10 rounds' worth.
    window = _round_up_to_two_significant_digits(
        min(max(train.estimate_games_in_duration(round_s), games_between), 10 * games_between)
    )
    group_size = count_games_per_group(players)
    min_games = min(
        max(jobs * match.estimate_games_in_duration(round_s / 2), MIN_GATE_FLOOR_GAMES), MAX_GATE_FLOOR_GAMES
    )
    groups = math.ceil(min_games / group_size)
    # Split a gating test into two jobs, or more if that saves time.
    job_count = min(
        max(2, int(min_games * match.game_s / max(MIN_JOB_TO_STARTUP_RATIO * match.start_s, 1.0))), max(jobs, 2), groups
    )
    min_games = groups * group_size
    return {
        "selfplay": {
            "games_per_job": max(min(int(play.estimate_games_in_duration(job_s)), games_between), 1),
            "job_ms": int(job_s) * 1_000,
            "ahead_games": 2 * games_between,
        },
        "training": {"games_between": games_between, "window_games": window},
        "gate": {
            "groups_per_job": math.ceil(groups / job_count),
            "floor_games": min_games,
            "cap_games": max(10 * min_games, MIN_GATE_CAP_GROUPS * group_size),
            "watch_games": 4 * min_games,
            "rating_games": 6 * min_games,
        },
    }


def summarize_pipeline_sizes(config: GameConfig) -> str:
    """Summarize a config's pipeline sizes in one line."""
    selfplay, training, gate = config.selfplay, config.training, config.gate
    jobs = f"about {selfplay.job_ms / 1_000:.0f} s" if selfplay.job_ms else f"{selfplay.games_per_job} games"
    is_growing = training.is_automatic("games_between") or training.is_automatic("games_per_job")
    return ("at first, " if is_growing else "") + (
        f"training after every {training.games_between} new games, on the last {training.window_games} games; "
        f"self-play jobs of {jobs}; gating tests of {gate.floor_games} to {gate.cap_games} games"
    )


def _round_up_to_two_significant_digits(games: float) -> int:
    """Round a number of games up to two significant digits."""
    unit = int(10 ** max(len(str(int(games))) - 2, 0))
    return math.ceil(games / unit) * unit
