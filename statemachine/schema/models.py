"""Row types for a model's status and provenance."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import (
    INDEPENDENT_STAGES,
    MODEL_REPRODUCTION,
    REPEATABLE_GATING,
    SPENDING_ACCOUNTING,
    TORCH_PROVENANCE,
    TRAINING_STATES,
)
from statemachine.schema.figures import Spent
from statemachine.types import Evidence, TextEnum
from statemachine.versioned_structs import SinceLevel


class ModelStatus(TextEnum):
    """The stage of a model's life cycle."""

    #: The model is trained and awaits a gating decision.
    CANDIDATE = "candidate"
    #: The model is the best of its config, as far as the gate has shown.
    CHAMPION = "champion"
    #: The model was previously the champion.
    FORMER = "former"
    #: The model is no longer a candidate. Its evidence says whether it has lost a match, or was not tested.
    REJECTED = "rejected"


class FailedTests(Struct, frozen=True, gc=False):
    """The number of a candidate's gating tests that failed without a decision, and the latest error."""

    count: int
    at_ms: int
    reason: str


class Model(Struct, frozen=True, gc=False):
    """A trained or imported model of a config."""

    digest: str
    config: str
    #: The model's number within its config, such as 12 for `g12`.
    generation: int
    status: ModelStatus
    seq: int
    created_at_ms: int
    #: The digest of the model from which this model was trained.
    parent: str = ""
    #: The work item that trained the model.
    work: str = ""
    #: When the model's latest period as champion started, by promotion or rollback. 0 if it never was champion.
    promoted_at_ms: int = 0
    #: The statistics on which its promotion or rejection was based.
    evidence: Evidence | None = None
    #: The config's total number of self-play games when the model was created.
    games_seen: int = 0
    #: The gating tests that could not be played. Omitted if there are none.
    failed_tests: Annotated[FailedTests | UnsetType, SinceLevel(REPEATABLE_GATING)] = UNSET
    #: Whether the model and the files needed to reproduce it are exempt from the retention settings.
    kept: Annotated[bool | UnsetType, SinceLevel(MODEL_REPRODUCTION)] = UNSET
    #: The config's spending when this model became champion.
    spent: Annotated[Spent | UnsetType, SinceLevel(SPENDING_ACCOUNTING)] = UNSET
    #: The digest of the training state that the model's training job left.
    state: Annotated[str | UnsetType, SinceLevel(TRAINING_STATES)] = UNSET


class Source(Struct, frozen=True, gc=False):
    """The number of games in a training window that came from one model or one code version."""

    #: A digest, or the commit of code that was not uploaded. Empty if the source is unknown or no model played.
    name: str
    games: int
    #: For a code version, its Git revision.
    commit: str = ""


class Window(Struct, frozen=True, gc=False):
    """A summary of the games that a training job read."""

    files: int
    games: int
    #: The creation time of the oldest file.
    oldest_ms: int
    #: The creation time of the newest file.
    newest_ms: int
    #: The models that played the games, most games first. All sources after the first few are combined as `others`.
    models: tuple[Source, ...]
    #: The code versions that produced the games, in the same form.
    versions: tuple[Source, ...]


class Cost(Struct, frozen=True, gc=False):
    """An amount of machine time and its cost."""

    #: GPU time, or the run time of jobs without a GPU.
    machine_ms: int = 0
    #: The cost, as the price in cents per hour multiplied by milliseconds.
    cent_ms: int = 0
    #: The part of `machine_ms` for which no price is known.
    unpriced_ms: int = 0


class Derivation(Struct, frozen=True, gc=False):
    """A model's provenance, which is retained after its training item, jobs and games have been deleted."""

    #: The SHA-256 digest of the model.
    digest: str
    template: str
    #: The parameters passed to the training program, with long values truncated.
    params: dict[str, str]
    #: The code version: the digest of an uploaded version, or the commit of a node's own files.
    version: str
    #: The Git revision of the code version.
    commit: str
    #: The node that trained the model.
    node: str
    #: The name of the GPU used for training, or `cpu`.
    device: str
    #: The cost of all attempts, including the stages before and after training.
    cost: Cost
    #: The games that the model was trained on.
    window: Window | None = None
    #: The digest of the training state from which the training job started.
    state: Annotated[str | UnsetType, SinceLevel(TRAINING_STATES)] = UNSET
    #: Whether the model belongs to a collapse of training. No training job reads the games of such a model.
    collapsed: Annotated[bool | UnsetType, SinceLevel(INDEPENDENT_STAGES)] = UNSET
    #: The version and build of torch in the training job's Python environment, such as `2.16.0+cu132`.
    torch: Annotated[str | UnsetType, SinceLevel(TORCH_PROVENANCE)] = UNSET
