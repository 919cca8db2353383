"""The rows of a model: how it stands, and where it comes from."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import Since
from statemachine.schema.figures import Spent
from statemachine.types import Evidence, TextEnum


class ModelStatus(TextEnum):
    #: trained, not judged yet
    CANDIDATE = "candidate"
    #: plays the selfplay games of its config
    CHAMPION = "champion"
    #: was champion
    FORMER = "former"
    #: lost its gauntlet, or nothing could be decided within the cap
    REJECTED = "rejected"


class FailedTests(Struct, frozen=True, gc=False):
    """How often the tests of a candidate failed without a verdict, and why the last one did."""

    count: int
    at_ms: int
    reason: str


class Model(Struct, frozen=True, gc=False):
    digest: str
    config: str
    generation: int
    status: ModelStatus
    seq: int
    created_at_ms: int
    parent: str = ""
    work: str = ""
    promoted_at_ms: int = 0
    evidence: Evidence | None = None
    #: selfplay games counted for the config when the model was made
    games_seen: int = 0
    #: not written while there are none
    failed_tests: Annotated[FailedTests | UnsetType, Since(2)] = UNSET
    #: whether somebody keeps it, with what making it again needs
    kept: Annotated[bool | UnsetType, Since(3)] = UNSET
    #: by its config, when it became champion
    spent: Annotated[Spent | UnsetType, Since(3)] = UNSET


class Source(Struct, frozen=True, gc=False):
    """How many games of a window come from one model, or from one version of the code."""

    #: a digest, or the commit of files that are not packed; empty: nobody knows, or no model played
    name: str
    games: int
    #: of a version: what git calls it
    commit: str = ""


class Window(Struct, frozen=True, gc=False):
    """The games that a training read."""

    files: int
    games: int
    #: when the first and the last of the files were made
    oldest_ms: int
    newest_ms: int
    #: most games first; those beyond the first few are one, called `others`
    models: tuple[Source, ...]
    versions: tuple[Source, ...]


class Cost(Struct, frozen=True, gc=False):
    """Machine time, and what it cost."""

    #: of GPUs, or of jobs without one
    machine_ms: int = 0
    #: cents an hour, times milliseconds
    cent_ms: int = 0
    #: the part of the time for which no price is known
    unpriced_ms: int = 0


class Derivation(Struct, frozen=True, gc=False):
    """Where a model comes from: what is left of its training when the item, its jobs and the games are deleted."""

    #: the sha256 of the model
    digest: str
    template: str
    #: as its program got them, long ones cut
    params: dict[str, str]
    #: the version of the code, as an artifact names it, and what git calls that
    version: str
    commit: str
    node: str
    #: the name of its GPU, or `cpu`
    device: str
    #: of all attempts, and of the steps before the training
    cost: Cost
    window: Window | None = None
