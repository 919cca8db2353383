"""API types for models and champions."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor, DeduplicatedRequest, View
from ringrift_cluster.protocol.champions import ChampionPeriodView
from ringrift_cluster.protocol.configs import HeadView
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.models import Derivation, Model
from statemachine.types import Digest, Id, Short


class ModelFilter(Cursor, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Filter by config.")] = ""
    status: Annotated[
        str, Meta(max_length=16, description="Filter by status: candidate, champion, former or rejected.")
    ] = ""


class ModelList(Struct, frozen=True):
    """A page of models, and the current champions."""

    models: list[Model]
    #: The digest of each config's champion.
    champions: dict[str, str]
    next: str
    #: The periods in which the listed models were champion of their configs, oldest first.
    periods: list[ChampionPeriodView] = []


class PlayerNamesQuery(View, frozen=True, kw_only=True):
    players: Annotated[
        str, Meta(max_length=8_192, description="Comma-separated digests of models, or full names of players.")
    ] = ""
    config: Annotated[
        str,
        Meta(
            max_length=64,
            description="The config in which the names are used. Without it, only models are named, as `CONFIG/g12`.",
        ),
    ] = ""


class PlayerNames(Struct, frozen=True):
    """The names by which commands show and accept players."""

    #: The short name, such as `g12` or `g12@gumbel-mcts:64`, by digest or full name.
    names: dict[str, str]


class ModelQuery(View, frozen=True, kw_only=True):
    config: Annotated[
        str, Meta(max_length=64, description="The model's config. Required if the model name is ambiguous.")
    ] = ""
    opponent: Annotated[
        str, Meta(max_length=64, description="List only the results against the model with this digest.")
    ] = ""


class Opponent(Struct, frozen=True):
    """A model's combined results against one player.

    `elo` is the model's Elo advantage, and `elo_low` to `elo_high` is its 95 % confidence interval.
    """

    #: The opponent.
    player: str
    won: int
    drawn: int
    lost: int
    elo: float
    elo_low: float
    elo_high: float


class ModelView(Struct, frozen=True):
    """A model, the gauntlets in which it was the candidate, and its provenance."""

    model: Model
    gauntlets: list[Gauntlet]
    #: Null if the provenance is no longer retained, or if the model was imported.
    derivation: Derivation | None = None
    #: The short display names of the models in this response, by digest.
    names: dict[str, str] = {}
    #: Why the model cannot be reproduced. Empty if it can.
    missing: str = ""
    #: The model's opponents, sorted by number of games, highest first. A long list is truncated.
    opponents: list[Opponent] = []
    #: The ISO 4217 code of the currency of `derivation.cost`.
    currency: str = "USD"
    #: The periods in which the model was champion of its config or of that config's parent, oldest first.
    periods: list[ChampionPeriodView] = []
    #: The head of the model's config. Null if the config trains no models.
    head: HeadView | None = None


#: A model name: `champion`, a generation such as `g12`, or at least 6 leading digits of a sha256.
ModelName = Annotated[str, Meta(min_length=1, max_length=64)]


class Promotion(DeduplicatedRequest, frozen=True, kw_only=True):
    """A request to promote a candidate or rejected model. `previous` guards against a concurrent change of champion."""

    config: Id
    #: The name or digest of the model that becomes the champion.
    model: ModelName
    reason: Short
    #: The champion that the caller expects to replace. Default: the current champion.
    previous: Digest | None = None


class Rollback(Promotion, frozen=True, kw_only=True):
    """A request to restore the former champion `model`. `previous` guards against a concurrent change of champion."""


class Keeping(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to pin or unpin a model, along with the games, parent model and code version needed to reproduce it."""

    #: The name or digest of the model.
    model: ModelName
    #: Required if the model name exists in several configs.
    config: Annotated[str, Meta(max_length=64)] = ""
    #: True to protect the model from deletion, and false to remove the protection.
    keep: bool = True
    #: Recorded in the event.
    reason: Short = ""


class Remaking(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to reproduce a model by running its training job again."""

    #: The name or digest of the model.
    model: ModelName
    #: Required if the model name exists in several configs.
    config: Annotated[str, Meta(max_length=64)] = ""
    #: The ID of the new work item. Default: a generated ID.
    work_id: Id | None = None
    #: If true, the new model is evaluated like any other candidate. Otherwise it is only stored as an artifact.
    candidate: bool = False


class Remade(Struct, frozen=True):
    """The work item that reproduces a model."""

    work_id: str
    #: The status of the work item.
    status: str
    #: Differences from the conditions of the original training job.
    notes: list[str]
    index: int
