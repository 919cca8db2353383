"""API types for models and champions."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor, Outcome, View
from ringrift_cluster.protocol.champions import ChampionPeriodView
from ringrift_cluster.protocol.configs import HeadView
from ringrift_cluster.protocol.writes import DeduplicatedWrite, Post, Write
from statemachine.errors import Code
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.models import Derivation, Model
from statemachine.types import Digest, Id, Scope, Short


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
_EXAMPLE_CHANGE = {"model": "3f2a" * 16, "previous": "91c0" * 16}


class ChampionChanged(Outcome, frozen=True, omit_defaults=True):
    """The result of a manual promotion or rollback."""

    #: The experiments that this request has changed. Omitted if there are none.
    warnings: list[str] = []


class Promotion(DeduplicatedWrite[ChampionChanged], frozen=True, kw_only=True):
    """Manually promote a model to champion.

    A manual promotion overrides any gating decision, so even a rejected model can be promoted. The `reason` is stored
    as the evidence for the promotion and appears in the event. `previous` guards against a concurrent change of
    champion.
    """

    route = Post(
        "/models/promote",
        Scope.ADMIN,
        "models",
        client_method="promote",
        example={"config": "connect-four", "reason": "wins in the arena", **_EXAMPLE_CHANGE},
        example_result=_EXAMPLE_CHANGE,
        errors=(Code.EVIDENCE,),
    )

    config: Id
    #: The name or digest of the model that becomes the champion.
    model: ModelName
    reason: Short
    #: The champion that the caller expects to replace. Default: the current champion.
    previous: Digest | None = None


class Rollback(Promotion, frozen=True, kw_only=True):
    """Restore a former champion.

    `previous` guards against a concurrent change of champion.
    """

    route = Post(
        "/models/rollback",
        Scope.ADMIN,
        "models",
        client_method="rollback",
        example={"config": "connect-four", "reason": "loses to random", **_EXAMPLE_CHANGE},
        example_result=_EXAMPLE_CHANGE,
    )


class Keeping(Write[Outcome], frozen=True, kw_only=True):
    """Pin or unpin a model and the data needed to reproduce it.

    The data consists of the work item that trained the model, that item's input artifacts, and the code version. Pinned
    data is exempt from retention limits.
    """

    route = Post("/models/keep", Scope.ADMIN, "models", example={"model": "3f2a" * 16, "config": "connect-four"})

    #: The name or digest of the model.
    model: ModelName
    #: Required if the model name exists in several configs.
    config: Annotated[str, Meta(max_length=64)] = ""
    #: True to protect the model from deletion, and false to remove the protection.
    keep: bool = True
    #: Recorded in the event.
    reason: Short = ""


class Remade(Struct, frozen=True):
    """The work item that reproduces a model."""

    work_id: str
    #: The status of the work item.
    status: str
    #: Differences from the conditions of the original training job.
    notes: list[str]
    index: int


class Remaking(Write[Remade], frozen=True, kw_only=True):
    """Retrain a model to reproduce it.

    The new job uses the same code version, template, parameters, inputs and seed. The request is rejected, with a list
    of what is missing, if any of these were deleted. The job does not count toward the config's training pipeline. Its
    output is stored only as an artifact unless `candidate` is set.
    """

    route = Post("/models/reproduce", Scope.SUBMIT, "models", example={"model": "3f2a" * 16, "config": "connect-four"})

    #: The name or digest of the model.
    model: ModelName
    #: Required if the model name exists in several configs.
    config: Annotated[str, Meta(max_length=64)] = ""
    #: The ID of the new work item. Default: a generated ID.
    work_id: Id | None = None
    #: If true, the new model is evaluated like any other candidate. Otherwise it is only stored as an artifact.
    candidate: bool = False
