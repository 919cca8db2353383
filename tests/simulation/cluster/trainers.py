"""The time and the memory that a training program needs."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

#: The duration of a job on the usual number of games, and the part of it that is start-up.
USUAL_MINUTES, START_MINUTES = 12, 0.6
USUAL_GAMES = 600
#: The part of the usual duration in which a trainer with a step schedule loads its window.
LOADING_SHARE = 0.1
POSITIONS_PER_GAME = 20
USUAL_BATCH_SIZE = 64


def count_usual_steps(params: Mapping[str, str]) -> int:
    """Return the number of steps with the usual batch that take as long as the steps of a job."""
    return int(params.get("steps", 0)) * int(params.get("batch_size", USUAL_BATCH_SIZE)) // USUAL_BATCH_SIZE


class Workload(StrEnum):
    FIXED = "a fixed number of steps"
    #: As the built-in trainer does, the program also omits the positions that do not fit into memory.
    SCHEDULED = "the scheduled steps"
    EPOCH = "one pass over the window"


@dataclass(frozen=True, slots=True)
class Trainer:
    workload: Workload = Workload.FIXED
    #: The largest window that fits into memory.
    memory_games: float = math.inf
    #: Whether a trainer with a schedule reports the time of its steps.
    reports_step_time: bool = False

    def compute_minutes(self, window_games: int, steps: int) -> float:
        """Return the duration on a machine of the usual speed. One step takes as long as one game of an epoch."""
        if self.workload is Workload.FIXED:
            return USUAL_MINUTES
        size: float = window_games
        if self.workload is Workload.SCHEDULED:
            size = (1 - LOADING_SHARE) * steps + LOADING_SHARE * window_games
        return START_MINUTES + (USUAL_MINUTES - START_MINUTES) * size / USUAL_GAMES

    def compute_step_share(self, window_games: int, steps: int) -> float:
        """Return the part of a job's duration that depends on its steps."""
        return 1 - self.compute_minutes(window_games, 0) / self.compute_minutes(window_games, steps)

    def runs_out_of_memory(self, window_games: int) -> bool:
        return self.workload is not Workload.SCHEDULED and window_games > self.memory_games

    def build_metrics(self, window_games: int) -> dict[str, str]:
        if self.workload is not Workload.SCHEDULED:
            return {}
        loaded_games = int(min(window_games, self.memory_games))
        metrics = {"positions": str(POSITIONS_PER_GAME * loaded_games)}
        if loaded_games < window_games:
            metrics["omitted_positions"] = str(POSITIONS_PER_GAME * (window_games - loaded_games))
        return metrics
