"""API types for Elo ratings."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import View
from statemachine.query_results import Ranking


class RankingQuery(View, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Filter by config. Default: all configs.")] = ""


class GenerationsQuery(RankingQuery, frozen=True, kw_only=True):
    champions: Annotated[bool, Meta(description="Return only current and former champions, the current one last.")] = (
        False
    )
    model: Annotated[str, Meta(max_length=64, description="Return only the model with this sha256.")] = ""
    most: Annotated[
        int,
        Meta(
            ge=0,
            le=10_000,
            description="Maximum number of models per config. If there are more, half of the results are the newest "
            "models and the rest are sampled evenly from earlier ones.",
        ),
    ] = 0


class RankingTable(Struct, frozen=True, omit_defaults=True):
    """The ratings of each config, strongest first. Every node computes the same table from the same results."""

    configs: dict[str, list[Ranking]]
    #: The configs with a long history whose ratings and statuses are from before their latest results.
    outdated: list[str] = []


class Generation(Struct, frozen=True):
    """One model in a config's history, with its current rating and the times of its creation and promotion."""

    #: The model's number within its config, such as 12 for `g12`.
    generation: int
    #: The digest of the model.
    model: str
    #: One of: candidate, champion, former, rejected.
    status: str
    elo: float
    #: The standard error of `elo`.
    stderr: float
    #: Number of games on which the rating is based.
    games: int
    #: Whether the rating is comparable with the ratings of other configs and of baselines.
    anchored: bool
    created_at_ms: int
    #: The start of the model's latest period as champion, by promotion or rollback. 0 if it was never champion.
    promoted_at_ms: int
    #: Machine hours that the config had used at the model's promotion, measured as for experiment branches.
    gpu_hours: float = 0
    #: The config's total number of games when the model was created, including imported and inherited games.
    games_seen: int | None = None


class EloHistory(Struct, frozen=True, omit_defaults=True):
    """The models of each config, oldest generation first. A list of only champions is sorted by `promoted_at_ms`."""

    configs: dict[str, list[Generation]]
    #: The configs with a long history whose ratings and statuses are from before their latest results.
    outdated: list[str] = []
