"""Branches: other ways of learning beside a config, and what they have come to."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor
from statemachine.types import NamePart, Short

#: runs of one way of learning; with as many control runs one command starts them
MAX_RUNS = 32
#: members of a population
MAX_MEMBERS = 16
#: less machine time than this is a slip
LEAST_GPU_HOURS = 0.001


class BranchStart(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A way of learning beside the config `parent`, which it begins from.

    `changes` has paths of fields of that config with their new values, as text or as JSON:
    `{"training.stage.params.learning_rate": "3e-4"}`.
    """

    parent: NamePart
    #: the branch is called PARENT.NAME
    name: NamePart
    changes: Annotated[dict[Short, Any], Meta(max_length=64)] = {}
    #: of the project's code: the beginning of a commit or digest
    version: Short = ""
    #: what each run may use, in hours of the fastest machine that plays the game; 0: until a person ends it
    gpu_hours: Annotated[float, Meta(ge=0, le=10**6)] = 0
    #: more than one tells whether the settings are better, and not a champion by chance
    runs: Annotated[int, Meta(ge=1, le=MAX_RUNS)] = 1


class PopulationStart(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Branches of the config `parent` that learn from each other's games; weak ones go on from the strongest.

    `vary` has paths of fields with the ranges in which they vary: `{"training.stage.params.learning_rate":
    "1e-4..1e-2,log"}`, `2..8` for whole numbers, or `64|128` for one of several values.
    """

    parent: NamePart
    name: NamePart = "population"
    size: Annotated[int, Meta(ge=2, le=MAX_MEMBERS)] = 4
    vary: Annotated[dict[Short, Short], Meta(min_length=1, max_length=16)]
    #: what all members may use together, in hours of the fastest machine that plays the game
    gpu_hours: Annotated[float, Meta(ge=LEAST_GPU_HOURS, le=10**6)]


class PopulationStarted(Struct, frozen=True):
    """The members, each with the values that it begins with."""

    population: str
    members: dict[str, dict[str, str]]
    #: of all together
    gpu_hours: float
    #: it was started before, and nothing new was
    repeat: bool
    index: int


class BranchesStarted(Struct, frozen=True):
    """The configs that learn from now on."""

    branches: list[str]
    #: runs without changes, which the others are compared with
    controls: list[str]
    #: of each run; 0: until a person ends it
    gpu_hours: float
    #: configs that share the machines of the game alike: it and all its branches
    sharing: int
    #: it was started before, and nothing new was
    repeat: bool
    index: int


class BranchChange(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Which branch ends, is taken over or back, and why."""

    parent: NamePart
    name: NamePart
    reason: Annotated[str, Meta(min_length=1, max_length=256)]


class BranchesEnded(Struct, frozen=True):
    """The branches that were running until now."""

    ended: list[str]
    index: int


class BranchMoved(Struct, frozen=True):
    """What the parent of a branch goes on with."""

    branch: str
    #: of the parent now, and before
    champion: str
    previous: str
    #: settings that changed
    settings: list[str]
    index: int


class BranchFilter(Cursor, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Only branches of this game config, or this branch.")] = ""
    name: Annotated[str, Meta(max_length=64, description="Only this branch, with its other runs.")] = ""


class OwnSetting(Struct, frozen=True):
    """A field that a branch names, so that it keeps its value there when its parent changes."""

    #: its path in the settings, or `version`
    field: str
    value: str
    #: of the parent now, or before it took the branch over; empty where it has none
    parent: str


class BranchRun(Struct, frozen=True):
    """One run: a config of its own, with its models, games and totals."""

    branch: str
    #: running, completed, cancelled, failed or taken over
    status: str
    #: why it ended, or why it learns nothing now
    reason: str
    #: it changes nothing, so that the others have something to be compared with
    control: bool
    differences: list[OwnSetting]
    #: used, and promised; 0: until a person ends it
    gpu_hours: float
    promised_gpu_hours: float
    #: that its parent had used by its start; its models count on from there
    start_gpu_hours: float
    #: played since its start
    games: int
    #: plays for it; that of its parent until it has one of its own
    champion: str
    #: of that champion; -1: it has none
    generation: int
    started_at_ms: int
    finished_at_ms: int


class BranchReading(Struct, frozen=True):
    """How much better a branch is than its parent or its control runs, after equal machine time or cost."""

    at: Literal["machine time", "cost"]
    #: by each since its start
    spent: str
    #: in Elo, positive in favour of the branch, with its 95 % interval
    difference: int
    low: int
    high: int
    about: Literal["champions", "settings"]
    verdict: Literal["better", "worse", "undecided"]
    #: all that may be concluded
    sentence: str


class RatedMember(Struct, frozen=True):
    """A member in a round of matches."""

    branch: str
    #: beside the mean of all, with its standard error
    elo: int
    stderr: int
    #: the fields that vary, as it had them
    settings: dict[str, str]


class PopulationRound(Struct, frozen=True):
    """What the members' matches said, and what followed from it."""

    #: what the population had used
    gpu_hours: float
    #: the strongest first; empty when all had one champion, or nobody played
    members: list[RatedMember]
    #: went on from `strongest` with `settings`; empty when nobody did
    weakest: str
    strongest: str
    settings: dict[str, str]


class PopulationView(Struct, frozen=True):
    """How a population went on."""

    #: ranges by path
    vary: dict[str, str]
    #: what all members may use together
    gpu_hours: float
    #: in the last matches; empty before there were any
    strongest: str
    rounds: list[PopulationRound]


class BranchView(Struct, frozen=True):
    """A way of learning with all its runs."""

    parent: str
    name: str
    running: bool
    runs: list[BranchRun]
    #: empty while there is nothing to compare
    readings: list[BranchReading]
    #: what comes next, or what would settle it
    next: str
    #: null for runs that do not learn from each other
    population: PopulationView | None = None


class BranchList(Struct, frozen=True):
    """The ways of learning, newest first."""

    branches: list[BranchView]
    next: str
