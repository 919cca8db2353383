"""Row types for job statistics: totals, gaps in progress, speeds and machine time."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import (
    BRANCH_POSITION_COUNTS,
    EXPERIMENT_BRANCHES,
    IMPORTED_GAME_COUNTS,
    PIPELINE_ITEM_LIMIT,
    PROGRESS_TIMES,
    RECORDED_RATINGS,
    SPENDING_ACCOUNTING,
    TEMPLATE_PACES,
)
from statemachine.versioned_structs import SinceLevel


class Spent(Struct, frozen=True, gc=False):
    """A config's spending on its training pipeline, as computed by `statemachine.accounting.spending`."""

    #: Machine time in milliseconds, normalized to the fastest device.
    machine_ms: int = 0
    #: The cost, as the price in cents per hour multiplied by milliseconds.
    cent_ms: int = 0


class Totals(Struct, frozen=True, gc=False):
    """A config's running totals over its completed jobs and imported games, each counted once."""

    config: str
    games: int = 0
    positions: int = 0
    selfplay_jobs: int = 0
    training_jobs: int = 0
    evaluation_games: int = 0
    #: Number of models of the config.
    generations: int = 0
    promotions: int = 0
    #: The value of `games` when the last training job completed. Negative for a branch that can train on older games.
    games_at_training: int = 0
    #: The machine time and money that the config has used.
    spent: Annotated[Spent | UnsetType, SinceLevel(SPENDING_ACCOUNTING)] = UNSET
    #: For a branch, the number of games that its parent had trained on when the branch started.
    games_before: Annotated[int | UnsetType, SinceLevel(EXPERIMENT_BRANCHES)] = UNSET
    #: The champion's rating at the leader's last fit. Recorded only for configs that have a `target_elo`.
    champion_elo: Annotated[int | UnsetType, SinceLevel(RECORDED_RATINGS)] = UNSET
    #: For a branch, the number of positions that its parent had when the branch started.
    positions_before: Annotated[int | UnsetType, SinceLevel(BRANCH_POSITION_COUNTS)] = UNSET
    #: The part of `games` that was imported. `positions` does not include these games.
    imported_games: Annotated[int | UnsetType, SinceLevel(IMPORTED_GAME_COUNTS)] = UNSET
    #: When the newest job ended that was deleted because of `retention.pipeline_items`, without a sum of its time.
    jobs_deleted_until_ms: Annotated[int | UnsetType, SinceLevel(PIPELINE_ITEM_LIMIT)] = UNSET

    @property
    def played_game_count(self) -> int:
        """The number of games to which `positions` refers."""
        return self.games - (self.imported_games or 0)

    @property
    def untrained_game_count(self) -> int:
        """The number of games that no training job has used yet."""
        return self.games - self.games_at_training

    @property
    def champion_game_count(self) -> int:
        """The number of games that contributed to the champion, including those inherited from a parent config."""
        return self.games + (self.games_before or 0)


class ProgressGapHistory(Struct, frozen=True, gc=False):
    """The longest time without progress in each recent successful job of one kind, oldest first."""

    work_type: str
    config: str
    silences_ms: tuple[int, ...] = ()
    #: Unset for the jobs of external workers, and in a history that all templates shared.
    template: Annotated[str | UnsetType, SinceLevel(TEMPLATE_PACES)] = UNSET

    @property
    def key(self) -> str:
        return f"{self.work_type} {self.config}" + (f" {self.template}" if self.template else "")


class Speed(Struct, frozen=True, gc=False):
    """The games per hour of the recent jobs of a work type and config on one device type, oldest first."""

    work_type: str
    config: str
    #: The GPU name, `cpu`, or `worker NAME` for an external worker.
    device: str
    #: Number of jobs that shared the GPU.
    sharers: int
    games_per_hour: tuple[int, ...]
    at_ms: int


class Usage(Struct, frozen=True, gc=False):
    """The GPU time or CPU slot time used by one work type and config."""

    work_type: str
    config: str
    on_gpu: bool
    total_ms: int
    #: The exponentially decayed usage as of `at_ms`.
    recent_ms: int
    #: Number of games played in `total_ms`.
    games: int
    at_ms: int
    #: When the last job that made progress ended, or 0.
    progress_at_ms: Annotated[int | UnsetType, SinceLevel(PROGRESS_TIMES)] = UNSET

    @property
    def last_progress_ms(self) -> int:
        return self.at_ms if self.progress_at_ms is UNSET else self.progress_at_ms


def speed_key(work_type: str, config: str, device: str, sharers: int) -> str:
    """Return the key of a `Speed` row. The device comes last, because only its name can contain spaces."""
    return f"{work_type} {sharers} {config} {device}"


def usage_key(work_type: str, config: str, on_gpu: bool) -> str:
    return f"{work_type} {'gpu' if on_gpu else 'cpu'} {config}"
