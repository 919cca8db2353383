"""API types for experiment branches, which fork a game config with different training settings."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor
from ringrift_cluster.protocol.player_tests import PlayerTestResult
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.quantities import HOURS
from statemachine.types import NamePart, Scope, Short

#: Maximum number of runs per experiment. One command starts them together with an equal number of control runs.
MAX_RUNS = 32
#: Maximum number of members in population-based training (PBT).
MAX_MEMBERS = 16
#: Minimum budget. A smaller value is assumed to be a mistake.
MIN_GPU_HOURS = 0.001


class PopulationStarted(Struct, frozen=True):
    """The members of a new population, each with its initial values."""

    population: str
    members: dict[str, dict[str, str]]
    #: Total budget of all members.
    gpu_hours: float
    #: True if the population already existed, so nothing was started.
    repeat: bool
    index: int
    #: Advice about the request, such as a parameter that has no effect.
    warnings: list[str] = []


class BranchesStarted(Struct, frozen=True):
    """The runs of a new experiment branch. Each run is a config of its own."""

    #: The config names of the runs.
    branches: list[str]
    #: Runs with unchanged settings, against which the other runs are compared.
    controls: list[str]
    #: Budget per run. 0 means no limit.
    gpu_hours: float
    #: Number of configs that share the game's machines equally: the parent and all its branches.
    sharing: int
    #: True if the branch already existed, so nothing was started.
    repeat: bool
    index: int
    #: Advice about the request, such as a parameter that has no effect.
    warnings: list[str] = []


class BranchStart(Write[BranchesStarted], frozen=True, kw_only=True):
    """Start an experiment branch of the config `parent`.

    The branch starts from the parent config's champion and games, or from scratch if it uses a different network
    architecture. If there are several runs or the architecture differs, the same number of control runs with unchanged
    settings is also started. Repeating the same request has no effect.

    `changes` maps field paths of that config to new values, given as strings or as JSON:
    `{"training.stage.params.learning_rate": "3e-4"}`.
    """

    route = Post(
        "/branches/start",
        Scope.ADMIN,
        "branches",
        example={
            "parent": "connect-four",
            "name": "slow",
            "changes": {"training.stage.params.learning_rate": "3e-4"},
            "gpu_hours": 40.0,
            "runs": 3,
        },
    )

    parent: NamePart
    #: The full name of the branch is PARENT.NAME.
    name: NamePart
    changes: Annotated[dict[Short, Any], Meta(max_length=64)] = {}
    #: The code version to use, as a prefix of its commit or digest.
    version: Short = ""
    #: Budget per run, in hours on the fastest machine that plays the game. 0 means no limit.
    gpu_hours: Annotated[float, Meta(ge=0, le=10**6), HOURS] = 0
    #: Number of independent runs. Several runs show whether the settings are better, rather than one champion being
    #: stronger by chance.
    runs: Annotated[int, Meta(ge=1, le=MAX_RUNS)] = 1


class PopulationStart(Write[PopulationStarted], frozen=True, kw_only=True):
    """Start population-based training (PBT) for the config `parent`.

    The members are branches that train on each other's games. Their initial settings are spread over the ranges in
    `vary`. The members' champions play each other in 20 rounds. If the weakest member is clearly weaker than the
    strongest, it continues from the strongest member's champion, with a perturbed copy of that member's settings.

    `vary` maps field paths to ranges: `{"training.stage.params.learning_rate": "1e-4..1e-2,log"}`. Use `2..8` for
    integers, or `64|128` for a choice of values. A parameter that only one stage has needs no path.
    """

    route = Post(
        "/branches/population",
        Scope.ADMIN,
        "branches",
        example={
            "parent": "connect-four",
            "vary": {"training.stage.params.learning_rate": "1e-4..1e-2,log"},
            "gpu_hours": 40.0,
        },
    )

    parent: NamePart
    name: NamePart = "population"
    #: Number of members.
    size: Annotated[int, Meta(ge=2, le=MAX_MEMBERS)] = 4
    vary: Annotated[dict[Short, Short], Meta(min_length=1, max_length=16)]
    #: Total budget of all members, in hours on the fastest machine that plays the game.
    gpu_hours: Annotated[float, Meta(ge=MIN_GPU_HOURS, le=10**6), HOURS]


class BranchChange(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Base class for the requests that change an existing branch."""

    #: The config from which the branch was started.
    parent: NamePart
    #: The name of the branch, without the parent's name.
    name: NamePart
    reason: Annotated[str, Meta(min_length=1, max_length=256)]


class BranchesEnded(Struct, frozen=True):
    """The branches that this request stopped."""

    ended: list[str]
    index: int


class BranchMoved(Struct, frozen=True):
    """The parent's champion and changed settings after a branch was applied to the parent or reverted."""

    branch: str
    #: The parent's current champion.
    champion: str
    #: The parent's previous champion.
    previous: str
    #: The settings that changed.
    settings: list[str]
    index: int
    #: The other experiments that this request has changed.
    warnings: list[str] = []


class BranchEnd(BranchChange, Write[BranchesEnded], frozen=True):
    """Stop an experiment branch, including its control runs, or stop a single run.

    Unfinished work items are cancelled. Models and games are kept.
    """

    route = Post(
        "/branches/end",
        Scope.ADMIN,
        "branches",
        client_method="branch_end",
        example={"parent": "connect-four", "name": "slow", "reason": "it learns more slowly"},
    )


class BranchTakeOver(BranchChange, Write[BranchMoved], frozen=True):
    """Apply a branch's settings, code version, champion and games to its parent config."""

    route = Post(
        "/branches/take-over",
        Scope.ADMIN,
        "branches",
        client_method="branch_take_over",
        example={"parent": "connect-four", "name": "slow", "reason": "it learns faster"},
    )


class BranchTakeBack(BranchChange, Write[BranchMoved], frozen=True):
    """Undo a take-over, restoring the parent config to its state before the branch was applied."""

    route = Post(
        "/branches/take-back",
        Scope.ADMIN,
        "branches",
        client_method="branch_take_back",
        example={"parent": "connect-four", "name": "slow", "reason": "it stopped improving"},
    )


class BranchFilter(Cursor, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Filter by parent config or by full branch name.")] = ""
    name: Annotated[str, Meta(max_length=64, description="Return only this branch, including all its runs.")] = ""


class OwnSetting(Struct, frozen=True, omit_defaults=True):
    """A field that a branch overrides. The branch keeps this value when its parent changes."""

    #: The path of the field in the settings, or `version`.
    field: str
    #: The branch's value.
    value: str
    #: The parent's value when the branch started. Empty if the parent has none.
    parent: str
    #: The values that the parent was given during the experiment, oldest first. Omitted if there are none.
    parent_later: tuple[str, ...] = ()


class BranchRun(Struct, frozen=True):
    """One run of an experiment branch. It is a config with its own models, games and totals."""

    #: The name of the run's config.
    branch: str
    #: One of: running, completed, cancelled, failed, taken over.
    status: str
    #: Why the run ended, or why it is not training at the moment.
    reason: str
    #: True for a control run, which has unchanged settings and serves as the reference for the other runs.
    control: bool
    #: The settings in which the run differs from its parent.
    differences: list[OwnSetting]
    #: Machine hours that the run has used.
    gpu_hours: float
    #: The run's budget in machine hours. 0 means no limit.
    promised_gpu_hours: float
    #: Machine hours that the parent had used when this run started. The totals of the run's models include them.
    start_gpu_hours: float
    #: Number of games played since the run started.
    games: int
    #: The run's champion, which is the parent's champion until the run promotes a model of its own.
    champion: str
    #: The generation of the champion, or -1 if there is no champion.
    generation: int
    started_at_ms: int
    finished_at_ms: int
    #: The cost of `gpu_hours` in hundredths of the cluster's currency. Null unless every machine has a price.
    cents: float | None = None
    #: True if the status is `running`, but the parent config is paused.
    paused: bool = False


class ParentUsage(Struct, frozen=True):
    """The resources that the parent config has used from the start of a branch until their final comparison."""

    gpu_hours: float
    #: The cost of `gpu_hours` in hundredths of the cluster's currency. Null unless every machine has a price.
    cents: float | None


class BranchReading(Struct, frozen=True):
    """The Elo difference between a branch and its parent or control runs, at equal machine time or cost."""

    #: The resource of which both sides have used the same amount.
    at: Literal["machine time", "cost"]
    #: The machine time or cost that each side has used since the start.
    spent: str
    #: The Elo difference, which is positive if the branch is stronger.
    difference: int
    #: The lower bound of the confidence interval of `difference`.
    low: int
    #: The upper bound of that interval.
    high: int
    #: `champions` compares two individual models. `settings` compares several runs of each side.
    about: Literal["champions", "settings"]
    #: How the branch compares with the other side.
    verdict: Literal["better", "worse", "undecided"]
    #: The conclusion that the data supports, as a human-readable sentence.
    sentence: str
    #: The confidence level of the interval.
    confidence: float = 0.95


class RatedMember(Struct, frozen=True):
    """The rating of one population member in a round of matches."""

    #: The name of the member's config.
    branch: str
    #: Elo relative to the mean of all members.
    elo: int
    #: The standard error of `elo`.
    stderr: int
    #: The member's values of the varied fields in this round.
    settings: dict[str, str]


class PopulationRound(Struct, frozen=True):
    """The results of one round of matches between population members, and the resulting replacement."""

    #: Machine hours that the population had used by this round.
    gpu_hours: float
    #: Strongest first. Empty if all members had the same champion or no games were played.
    members: list[RatedMember]
    #: The member that restarted from `strongest` with `settings`. Empty if no member was restarted.
    weakest: str
    #: The member with the highest rating.
    strongest: str
    #: The new values of the varied fields for the restarted member.
    settings: dict[str, str]


class PopulationView(Struct, frozen=True):
    """The history of a population-based training run."""

    #: The range of each varied field, by path.
    vary: dict[str, str]
    #: Total budget of all members.
    gpu_hours: float
    #: The strongest member in the latest round. Empty before the first round.
    strongest: str
    rounds: list[PopulationRound]


class BranchView(Struct, frozen=True):
    """An experiment branch with all its runs."""

    #: The config from which the branch was started.
    parent: str
    name: str
    #: Whether the branch is still running.
    running: bool
    runs: list[BranchRun]
    #: The Elo comparisons of the branch with its parent or control runs. Empty until there are results to compare.
    readings: list[BranchReading]
    #: The next step, or what is needed to reach a conclusion.
    next: str
    #: Null unless the runs belong to population-based training.
    population: PopulationView | None = None
    #: The result of a finished experiment: `better`, `worse`, `no difference above N Elo`, `better than the starting
    #: model` if only the branch has promoted a model, `no difference: same champion` if neither side has, or
    #: `none, because REASON`. Empty until the result is known.
    verdict: str = ""
    #: The ID of the A/B test that decides the experiment. Empty if there is none.
    test: str = ""
    #: Null unless the branch is compared with its parent.
    parent_usage: ParentUsage | None = None
    #: The settings, code and champions that users have changed during the experiment.
    outside_changes: list[str] = []
    #: `passed` if the evidence supports a promotion, `failed` if the branch is worse, and `abandoned` or `cancelled` if
    #: it cannot get a verdict.
    result: PlayerTestResult = PlayerTestResult.RUNNING

    @property
    def is_final(self) -> bool:
        return self.result is not PlayerTestResult.RUNNING

    @property
    def summary(self) -> str:
        return self.next.removesuffix(".")


class BranchList(Struct, frozen=True):
    """A page of experiment branches, newest first."""

    branches: list[BranchView]
    next: str
