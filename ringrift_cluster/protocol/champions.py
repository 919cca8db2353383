"""API types for the history of champions."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.elo import RankingQuery
from statemachine.schema.champions import PeriodCause


class ChampionHistoryQuery(RankingQuery, frozen=True, kw_only=True):
    limit: Annotated[
        int,
        Meta(
            ge=0,
            le=10_000,
            description="Approximate number of periods per config, or 0 for all. A longer history is sampled evenly, "
            "but keeps its first period, its newest periods, and every rollback with the period before it.",
        ),
    ] = 0


class ChampionPeriodView(Struct, frozen=True, omit_defaults=True):
    """A period in which a model was the champion of a config."""

    config: str
    #: The digest of the champion. Empty if a branch restarted without a champion.
    model: str
    #: The model's number when the period started, such as 12 for `g12`.
    generation: int
    started_at_ms: int
    cause: PeriodCause
    #: The start of the next period. Omitted for the current period.
    ended_at_ms: int = 0
    #: The reason that an operator or a controller gave for the change.
    reason: str = ""
    #: The generation of the champion that this period replaced. Omitted if there was none, or if it is not known.
    replaced_generation: int | None = None
    #: Whether a rollback ended the period.
    is_rolled_back: bool = False
    #: Whether the period was inferred from other records in an upgrade, so that periods around it may be missing.
    is_inferred: bool = False
    #: False if the period started at an unknown time before `started_at_ms`.
    is_start_exact: bool = True
    #: Machine hours that the config had used when the period started. Omitted if not known.
    gpu_hours: float | None = None
    #: The model's current rating. Only `GET /elo/champions` includes it, for models that have played.
    elo: float | None = None
    #: The standard error of `elo`.
    stderr: float | None = None
    #: The total number of games when the model was created, as in `GET /elo/history`. Only set together with `elo`.
    games_seen: int | None = None


class EloChange(Struct, frozen=True):
    """The rating of a config's champion, compared with the rating of an earlier champion."""

    #: The Elo difference. It is 0 if a rollback has restored the earlier champion.
    elo: float
    #: The start of the requested time range or, if the first rated champion came later, the start of its period.
    since_ms: int
    #: Number of changes of champion since `since_ms`.
    changes: int
    #: Number of those changes that were rollbacks.
    rollbacks: int


class ConfigChampions(Struct, frozen=True, omit_defaults=True):
    """The history of one config's champions."""

    #: The periods, oldest first.
    periods: list[ChampionPeriodView]
    #: The change in the last 24 hours, computed from all periods. Null while the champion has no rating.
    day_change: EloChange | None
    #: Whether the periods lack ratings because the node is still computing its first fit of a long history.
    is_rating_pending: bool = False


class ChampionHistory(Struct, frozen=True):
    """The history of the champions of each config and branch."""

    configs: dict[str, ConfigChampions]
