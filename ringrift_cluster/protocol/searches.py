"""API types for parameter searches."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ringrift_cluster.protocol.base import Cursor, GameConfigSelector, Outcome, Scalar
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.settings import SettingChanged
from ringrift_cluster.protocol.work import NewWork
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.commands.searches import MAX_CONFIRMATIONS, OptionName
from statemachine.types import Id, Natural, Priority, Scope, SearchId, Short, Text


class Range(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The search range of one parameter: either from `low` to `high`, or one of `choices`."""

    low: int | float = 0
    high: int | float = 0
    #: Search on a logarithmic scale, as is usual for a learning rate.
    log: bool = False
    #: Whether the parameter takes only whole numbers.
    integer: bool = False
    #: The initial value. Default: the middle of the range.
    start: int | float | None = None
    choices: tuple[Scalar, ...] = ()


class SearchStart(GameConfigSelector, Write[Outcome], frozen=True, kw_only=True):
    """Start a CMA-ES search for the parameters that minimize or maximize `measure`.

    Each candidate is evaluated by a copy of the work item in `evaluation`, extended with the candidate's parameters. A
    job template reads these parameters as `{name}`, and a parameter that the program would not receive is refused. If
    `evaluation` is omitted, external workers evaluate the candidates and report the results with `POST /cmaes/report`.

    If an engine's config or a `base` is given instead of `evaluation`, the parameters are options of a player. Each
    candidate is the base with other options, and plays a match against the base.

    With any other config, the search tunes the weights of the config's heuristic. Candidates play against the current
    weights, and self-play uses the best weights after they win a test.

    Repeating the same request with the same search ID has no effect. The result has a `note` if the search waits for
    external workers or reports, or relies on spec.json.
    """

    route = Post(
        "/cmaes/start",
        Scope.SUBMIT,
        "searches",
        example={
            "search_id": "lr-1",
            "space": {
                "learning_rate": {"low": 1e-5, "high": 1e-2, "log": True},
                "steps": {"low": 200, "high": 2_000, "integer": True},
            },
            "evaluation": {"work_type": "search", "template": "probe"},
            "measure": "loss",
            "generations": 30,
        },
        example_result={"search": "lr-1", "status": "running"},
    )

    #: The range of each parameter, by name. Optional if the weights of the config's heuristic are known. A parameter
    #: name may contain spaces.
    space: dict[OptionName, Range] = {}
    search_id: SearchId | None = None
    evaluation: NewWork | None = None
    #: The count or metric in the evaluation's result that is used as the fitness.
    measure: Short = ""
    #: Whether a higher fitness is better.
    maximize: bool = False
    #: The maximum number of generations.
    generations: Annotated[int, Meta(ge=1, le=10**6)] = 100
    #: Number of candidates per generation. 0 selects 4 + 3 ln(number of parameters).
    population_size: Annotated[int, Meta(ge=0, le=1000)] = 0
    #: The `games` parameter of each evaluation. With a config, the number of games per candidate.
    games_per_eval: Annotated[int, Meta(ge=0, le=10**9)] = 0
    #: Number of extra candidates, so that a generation does not have to wait for its slowest evaluations.
    spare: Annotated[int, Meta(ge=0, le=1000)] = 0
    #: Stop after this many generations without improvement. 0 disables this rule.
    patience: Annotated[int, Meta(ge=0, le=10**6)] = 0
    #: Stop when the fitness reaches this value.
    target: int | float | None = None
    #: The initial standard deviation, as a fraction of each range.
    sigma: Annotated[float, Meta(ge=0.001, le=1)] = 0.25
    seed: Annotated[int, Meta(ge=0, lt=2**31)] = 0
    #: Number of new evaluations of the best parameters, from which `estimate` is computed. Default: 8 for a search
    #: with an `evaluation` or a base, otherwise 0.
    confirmations: Annotated[int, Meta(ge=0, le=MAX_CONFIRMATIONS)] | UnsetType = UNSET
    #: Accept parameters for which the job template has no placeholder, because the program reads spec.json.
    force: bool | UnsetType = UNSET
    #: The player whose options are tuned, and which all candidates play against, written as in an A/B test. Default for
    #: an engine's config: `current`.
    base: Text | UnsetType = UNSET
    #: In a search for options, parameters that replace those of the evaluation stage, such as the time control.
    params: Annotated[dict[Short, Scalar], Meta(max_length=64)] | UnsetType = UNSET
    #: In a search for options, the priority of the matches. Default: slightly below that of gating tests.
    priority: Priority | UnsetType = UNSET


class SearchFilter(Cursor, frozen=True, kw_only=True):
    search_id: Annotated[
        str, Meta(max_length=64, description="Return only this search, with its current candidates.")
    ] = ""


class Candidate(Struct, frozen=True):
    """One candidate of the current generation. `fitness` is null until the candidate has been evaluated."""

    #: The number of the candidate within its generation.
    individual_idx: int
    params: dict[str, str]
    fitness: float | None
    #: One of: `waits` (pending), `told` (fitness reported), `failed`, `cancelled`.
    status: str
    #: The work item that evaluates the candidate.
    work_id: str
    #: The nonzero counts of crashes and time losses that the work item has reported.
    faults: dict[str, int] = {}


class Estimate(Struct, frozen=True):
    """The mean fitness of a search's result in new evaluations, and its 95 % confidence interval."""

    fitness: float
    low: float
    high: float
    evaluations: int


class Best(Struct, frozen=True):
    """The candidate with the best single evaluation. If evaluations are noisy, `fitness` is too optimistic."""

    fitness: float
    params: dict[str, str]
    generation: int
    #: The work item or external worker that reported the fitness.
    source: str


class OptionTuning(Struct, frozen=True):
    """The base, the conditions and the games of a search for a player's options."""

    config: str
    #: The base with its options, as it is written in an A/B test.
    base: str
    conditions: PlayingConditions | None
    #: Number of games in the evaluations that have been recorded.
    games: int
    #: The totals `crashes_a` and `time_losses_a` of the candidates, and `crashes_b` and `time_losses_b` of the base.
    faults: dict[str, int]
    #: Reasons to distrust the result, such as an exhausted opening book.
    warnings: list[str]
    #: The shell command that tests the best options against the base. Empty while there is no best candidate.
    verify_command: str


class SearchState(Struct, frozen=True):
    """The state of a parameter search. `status` is running, completed, cancelled or failed.

    `reason` explains why the search ended or why an evaluation failed.
    """

    search_id: str
    status: str
    #: The current generation.
    generation: int
    #: The maximum number of generations.
    generations: int
    #: Number of evaluations that reported a fitness.
    evaluations: int
    #: Number of evaluations that failed.
    failures: int
    best: Best | None
    reason: str
    started_at_ms: int
    finished_at_ms: int
    #: The candidates of the current generation. Included only if a single search was requested.
    candidates: list[Candidate]
    #: In a heuristic search, the test that decides whether the best weights are used.
    test_id: str = ""
    #: An unbiased estimate for the parameters in `optimum`, or for those in `best` if there is no optimum. Null until
    #: the confirmations have produced two values.
    estimate: Estimate | None = None
    #: Number of new evaluations of the best parameters before the search completes.
    confirmations: int = 0
    #: If a running search depends on external reports or workers, a sentence that says so.
    waits_for: str = ""
    #: Null unless the search tunes the options of a player.
    tuning: OptionTuning | None = None
    #: The optimizer's estimate of the best parameters, which is the result of a search whose fitness is a match result.
    #: Null for other searches, and until a generation has stored an estimate. The result is then in `best`.
    optimum: dict[str, str] | None = None

    @property
    def result_params(self) -> dict[str, str] | None:
        """The parameters that the search recommends, or None if no candidate has been evaluated."""
        if self.optimum is not None:
            return self.optimum
        return self.best.params if self.best is not None else None


class SearchList(Struct, frozen=True):
    """A page of parameter searches."""

    searches: list[SearchState]
    next: str


class SearchReport(Write[Outcome], frozen=True, kw_only=True):
    """Report the fitness value of a search candidate, or the `error` that prevented its evaluation.

    Repeated reports are deduplicated. A value is rejected if it is for an earlier generation or differs from the value
    already reported.
    """

    route = Post(
        "/cmaes/report",
        Scope.SUBMIT,
        "searches",
        example={"search_id": "lr-1", "generation": 2, "individual_idx": 0, "fitness": 1.7, "worker_id": "desk"},
        example_result={"search": "lr-1", "best": "1.43"},
    )

    search_id: SearchId
    generation: Natural
    #: The number of the candidate within its generation.
    individual_idx: Natural
    fitness: int | float | None = None
    error: Short = ""
    worker_id: Short = ""


class SearchCancel(Write[Outcome], frozen=True):
    """Cancel a parameter search.

    Its unfinished evaluations are cancelled. The best parameters found so far are kept.
    """

    route = Post(
        "/cmaes/cancel",
        Scope.SUBMIT,
        "searches",
        client_method="search_cancel",
        example={"search_id": "lr-1", "reason": "good enough"},
        example_result="cancelled",
    )

    search_id: SearchId
    reason: Short = ""


class SearchApply(Write[SettingChanged], frozen=True, kw_only=True):
    """Write a search's best parameters to a cluster setting.

    These are the parameters in `optimum` if the search has one, and otherwise those in `best`. Other parameters in the
    setting are preserved. A parameter that the template does not use, or that a schedule overrides, is written too,
    with a warning.

    `path` is the object within the setting that receives them, such as `selfplay.stage.params` in `config/KEY`.
    """

    route = Post(
        "/cmaes/apply",
        Scope.ADMIN,
        "searches",
        client_method="search_apply",
        example={"search_id": "lr-1", "setting": "config/connect-four", "path": "training.stage.params"},
    )

    search_id: SearchId
    #: The name of the cluster setting to change.
    setting: Id
    path: Short = "defaults"
