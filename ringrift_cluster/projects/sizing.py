"""How much is played for a training and a test, and how long jobs take, chosen from the speeds of the programs.

The first training of a small project comes after a minute or two. The jobs of a large fleet are long enough that their
starts and ends cost little.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from msgspec import Struct

from statemachine.settings.game_configs import GameConfig

#: the fleet plays so long for a training, and a job lasts so long, unless programs need longer to start
ROUND_S, JOB_S = 60.0, 20.0
MOST_JOB_S = 600.0
#: jobs that end in a second in the whole fleet
ENDS_PER_S = 5
#: a start takes this part of a job at most
START_PART = 5
#: games for a training: of all, and of each job that runs at a time where games take no time
LEAST_GAMES, MOST_GAMES_A_JOB = 20, 500
#: games of a test before it may end
LEAST_TEST, MOST_TEST = 20, 100


class ProgramSpeed(Struct, frozen=True):
    """How long a program takes to start, and for each game."""

    start_s: float
    game_s: float

    def games_in(self, seconds: float) -> float:
        return max(seconds - self.start_s, 0.0) / max(self.game_s, 1e-6)


def choose(speeds: Mapping[str, ProgramSpeed], jobs: int, players: int = 2) -> dict[str, dict[str, int]]:
    """Fields of config/KEY, for the speeds of `selfplay`, `training` and `evaluation` and so many jobs at a time."""
    play, train, match = (speeds[name] for name in ("selfplay", "training", "evaluation"))
    job_s = min(max(JOB_S, START_PART * play.start_s, jobs / ENDS_PER_S), MOST_JOB_S)
    round_s = max(ROUND_S, 2 * job_s, START_PART * train.start_s)
    between = _rounded(min(max(jobs * play.games_in(round_s), LEAST_GAMES), jobs * MOST_GAMES_A_JOB))
    # A training reads ten rounds of games, or as many as it reads in the time of one round.
    window = _rounded(min(max(train.games_in(round_s), between), 10 * between))
    group = 2 if players == 2 else 2 * players
    floor = min(max(jobs * match.games_in(round_s / 2), LEAST_TEST), MOST_TEST)
    groups = math.ceil(floor / group)
    # A test is shared by two jobs, and by more where that saves time.
    parts = min(max(2, int(floor * match.game_s / max(START_PART * match.start_s, 1.0))), max(jobs, 2), groups)
    floor = groups * group
    return {
        "selfplay": {
            "games_per_job": max(min(int(play.games_in(job_s)), between), 1),
            "job_ms": int(job_s) * 1_000,
            "ahead_games": 2 * between,
        },
        "training": {"games_between": between, "window_games": window},
        "gate": {
            "groups_per_job": math.ceil(groups / parts),
            "floor_games": floor,
            "cap_games": 10 * floor,
            "watch_games": 4 * floor,
            "rating_games": 6 * floor,
        },
    }


def in_words(config: GameConfig) -> str:
    """The sizes of a config's loop, in a sentence."""
    selfplay, training, gate = config.selfplay, config.training, config.gate
    jobs = f"about {selfplay.job_ms / 1_000:.0f} s" if selfplay.job_ms else f"{selfplay.games_per_job} games"
    return (
        f"a training after {training.games_between} new games, from the last {training.window_games}; selfplay jobs of "
        f"{jobs}; tests of {gate.floor_games} to {gate.cap_games} games"
    )


def _rounded(games: float) -> int:
    """With two digits that people remember."""
    unit = int(10 ** max(len(str(int(games))) - 2, 0))
    return math.ceil(games / unit) * unit
