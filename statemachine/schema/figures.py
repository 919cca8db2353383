"""The rows of what jobs have made and taken: totals, silences, speeds and machine time."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import Since


class Spent(Struct, frozen=True, gc=False):
    """What a config has spent on learning, as `statemachine.accounting.spending` counts it."""

    #: on the fastest machine, in milliseconds
    machine_ms: int = 0
    #: cents an hour, times milliseconds
    cent_ms: int = 0


class Totals(Struct, frozen=True, gc=False):
    """What one config has made so far: folds over completed jobs and added games, so each counts once."""

    config: str
    games: int = 0
    positions: int = 0
    selfplay_jobs: int = 0
    training_jobs: int = 0
    evaluation_games: int = 0
    generations: int = 0
    promotions: int = 0
    #: games counted when the last training was completed; below zero for a branch that may learn from those before it
    games_at_training: int = 0
    spent: Annotated[Spent | UnsetType, Since(3)] = UNSET
    #: of a branch: the games that its parent had learnt from at its start
    games_before: Annotated[int | UnsetType, Since(3)] = UNSET
    #: the champion's rating at the leader's last fit; recorded only for configs that have a `target_elo`
    champion_elo: Annotated[int | UnsetType, Since(4)] = UNSET

    @property
    def new_games(self) -> int:
        """Those that no training has learnt from."""
        return self.games - self.games_at_training

    @property
    def games_behind(self) -> int:
        """All the games that made its champion what it is."""
        return self.games + (self.games_before or 0)


class Pace(Struct, frozen=True, gc=False):
    """The longest silences of the last jobs of one kind that succeeded, oldest first."""

    work_type: str
    config: str
    silences_ms: tuple[int, ...] = ()


class Speed(Struct, frozen=True, gc=False):
    """Games an hour of the last jobs of a work type and config on one kind of device, oldest first."""

    work_type: str
    config: str
    #: the name of a GPU, `cpu`, or `worker NAME` for one that claims its items
    device: str
    #: jobs that shared the GPU
    sharers: int
    games_per_hour: tuple[int, ...]
    at_ms: int


class Usage(Struct, frozen=True, gc=False):
    """The machine time of one work type and config, of GPUs or of CPU slots."""

    work_type: str
    config: str
    on_gpu: bool
    total_ms: int
    #: what the jobs of a while ago still count, as of `at_ms`
    recent_ms: int
    #: games that were played in `total_ms`
    games: int
    at_ms: int


def speed_key(work_type: str, config: str, device: str, sharers: int) -> str:
    """Only a device's name has spaces."""
    return f"{work_type} {sharers} {config} {device}"


def usage_key(work_type: str, config: str, on_gpu: bool) -> str:
    return f"{work_type} {'gpu' if on_gpu else 'cpu'} {config}"
