"""Parameter searches, which optimize the parameters of a program.

    search     running -> completed | cancelled | failed

A search evaluates one generation of candidates at a time. Each candidate's objective value is recorded once. The leader
reads it from the result of an ordinary work item, or an external client reports it.

The optimizer is a separate program that reads one generation's values and writes the next generation's candidates,
together with its own state as text. Any leader can therefore continue a search from its stored row. Values are compared
as decimals, because the state machine must not depend on platform-specific floating point.

The best of many noisy values overstates its candidate. If the values are match results, the result of a search is
therefore the optimizer's estimate of the optimum instead of the best candidate. Any search can also end with
confirmations: new evaluations of its result, which had no part in the selection.
"""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal

from msgspec import UNSET
from msgspec.structs import replace

from statemachine import stored_texts
from statemachine.commands.searches import (
    BeginGeneration,
    ConfirmSearch,
    EndSearch,
    RecordSearchOptimum,
    StartOptionSearch,
    StartSearch,
    StartSearch2,
    TellCandidate,
)
from statemachine.commands.work import CancelWork
from statemachine.errors import Code, Refused
from statemachine.experiments import option_searches
from statemachine.generated_ids import build_search_item_id, skip_taken_id
from statemachine.schema.searches import (
    BestCandidateReevaluation,
    BestSearchCandidate,
    OptionSearch,
    Search,
    SearchStatus,
)
from statemachine.schema.work import OPEN_WORK, SWEEP_TEMPLATE_PREFIX
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Dimension
from statemachine.work import pinned_templates
from statemachine.work import queue as work_queue

#: Placeholder value for a candidate whose evaluation failed.
FAILED = "failed"
#: Maximum number of parameter values in one generation, so that it fits in one command.
MAX_NUMBERS = 4_000
#: Minimum number of candidates per generation. Smaller generations give the optimizer too little information.
MIN_POPULATION = 4
FINAL_STATUSES = frozenset(SearchStatus) - {SearchStatus.RUNNING}


def choose_search_item_id(state: State, search: str, *parts: str | int) -> str:
    """Return the ID of a search's work item. For an evaluation, `parts` are the generation and the candidate."""
    return skip_taken_id(build_search_item_id(search, *parts), state.work)


def count_best_candidate_reevaluations(search: Search) -> int:
    return search.confirmation.evaluations if search.confirmation else 0


def must_reevaluate_best_candidate(search: Search) -> bool:
    """Return whether the search has a best candidate that it must evaluate again before it completes."""
    return search.best is not None and search.confirmation is not UNSET and search.confirmation.values is None


def list_reevaluation_work_item_ids(state: State, search: Search) -> list[str]:
    """Return the IDs of the work items that evaluate a search's best candidate again."""
    numbers = range(count_best_candidate_reevaluations(search))
    return [choose_search_item_id(state, search.spec.search, "confirm", number) for number in numbers]


@handles(StartSearch2)
def start_search_with_options(txn: Txn, cmd: StartSearch2) -> dict[str, object]:
    """Start a search whose options are stored in its row, in addition to the plain `StartSearch`."""
    _refuse_invalid_names_or_confirmations(cmd)
    spec = StartSearch(*(getattr(cmd, name) for name in StartSearch.__struct_fields__))
    return start_search(txn, spec, cmd.names, cmd.confirmations)


@handles(StartOptionSearch)
def start_option_search(txn: Txn, cmd: StartOptionSearch) -> dict[str, object]:
    """Start a search for a player's options, and pin the template that plays its games."""
    _refuse_invalid_names_or_confirmations(cmd)
    if cmd.evaluation is None or not cmd.evaluation.template:
        raise Refused(Code.INVALID, f"search {cmd.search!r} tunes options, so it needs an evaluation with a template")
    result: dict[str, object] = start_search(txn, cmd, cmd.names, cmd.confirmations)
    if cmd.search not in txn.option_searches.rows:
        template = pinned_templates.pin_template(txn, cmd.evaluation.template, cmd.evaluation.config)
        txn.option_searches.put(cmd.search, OptionSearch(cmd.search, template))
    return result


def _refuse_invalid_names_or_confirmations(cmd: StartSearch2) -> None:
    if len(cmd.names) not in (0, len(cmd.space)):
        raise Refused(Code.INVALID, f"search {cmd.search!r} has {len(cmd.names)} names for {len(cmd.space)} parameters")
    if cmd.confirmations == 1 or (cmd.confirmations and cmd.evaluation is None):
        raise Refused(
            Code.INVALID,
            f"invalid confirmations {cmd.confirmations} for search {cmd.search!r}: expected 0, or at least 2 if the "
            "search has an evaluation template",
        )


@handles(StartSearch)
def start_search(txn: Txn, cmd: StartSearch, names: tuple[str, ...] = (), confirmations: int = 0) -> dict[str, object]:
    existing = txn.searches.get(cmd.search)
    if existing is not None:
        # A search that started below feature level 4 has no confirmations, although the same request now has.
        existing_confirmations = count_best_candidate_reevaluations(existing) or confirmations
        existing_names = existing.names or ()
        if existing.spec == cmd and existing_names == names and existing_confirmations == confirmations:
            return {"search": cmd.search, "status": existing.status, "repeat": True}
        raise Refused(
            Code.CONFLICT, f"search {cmd.search!r} already exists with different parameters; choose another ID"
        )
    for problem in iter_search_spec_errors(cmd, names):
        raise Refused(Code.INVALID, f"search {cmd.search!r}: {problem}")
    template = cmd.evaluation.template if cmd.evaluation else ""
    if template.startswith(SWEEP_TEMPLATE_PREFIX) or (template and txn.state.template(template) is None):
        raise Refused(Code.INVALID, f"setting template/{template} does not exist; add it or specify another template")
    confirmation = BestCandidateReevaluation(confirmations) if confirmations else UNSET
    search = Search(
        cmd,
        SearchStatus.RUNNING,
        txn.next_seq(),
        txn.now_ms,
        names=names or UNSET,
        confirmation=confirmation,
    )
    txn.searches.put(cmd.search, search)
    txn.emit("SearchStarted", cmd.search)
    return {"search": cmd.search, "status": SearchStatus.RUNNING}


def iter_search_spec_errors(cmd: StartSearch, names: tuple[str, ...] = ()) -> Iterator[str]:
    """Yield an error message for each problem in a search definition."""
    names = names or tuple(dimension.name for dimension in cmd.space)
    if len(set(names)) < len(names):
        yield "two parameters have the same name"
    for name, dimension in zip(names, cmd.space, strict=True):
        if problem := describe_invalid_search_parameter(dimension):
            yield f"parameter {name!r} {problem}"
    if cmd.evaluation is not None and not cmd.measure:
        yield "measure must name the evaluation count or metric to optimize"
    if 0 < cmd.population < MIN_POPULATION:
        yield f"a population of {cmd.population} is too small; use at least {MIN_POPULATION}, or 0 for the default"
    if len(names) * (cmd.population + cmd.spare) > MAX_NUMBERS:
        yield (
            f"the number of parameters ({len(names)}) times the number of candidates ({cmd.population + cmd.spare}) "
            f"exceeds the limit of {MAX_NUMBERS}"
        )


def describe_invalid_search_parameter(dimension: Dimension) -> str:
    """Return an error message to append to the parameter's name, or "" if the parameter is valid."""
    if dimension.choices:
        if dimension != Dimension(name=dimension.name, choices=dimension.choices):
            return "has choices, so it cannot also have bounds, log, integer or start"
        has_duplicates = len(set(dimension.choices)) < len(dimension.choices)
        if has_duplicates or len(dimension.choices) < 2:
            return "needs at least two choices, without duplicates"
        return ""
    low, high = Decimal(dimension.low), Decimal(dimension.high)
    if low >= high:
        return f"has the bounds {dimension.low} and {dimension.high}; low must be less than high"
    if dimension.log and low <= 0:
        return f"is logarithmic, so low must be greater than 0, got {dimension.low}"
    if dimension.integer and (low != low.to_integral_value() or high != high.to_integral_value()):
        return f"is an integer, so its bounds must be integers, got {dimension.low} and {dimension.high}"
    if dimension.start and not low <= Decimal(dimension.start) <= high:
        return f"starts at {dimension.start}, which is outside the range {dimension.low} to {dimension.high}"
    return ""


def _require_running_search(txn: Txn, search: str) -> Search:
    row = txn.searches.require(search)
    if row.status is not SearchStatus.RUNNING:
        raise Refused(Code.ILLEGAL_TRANSITION, f"search {search!r} is {row.status}: {row.reason}")
    return row


@handles(BeginGeneration)
def begin_generation(txn: Txn, cmd: BeginGeneration) -> int:
    """Store the next generation's candidates and cancel the previous generation's unfinished evaluations."""
    search = _require_running_search(txn, cmd.search)
    if cmd.generation != search.generation + 1:
        raise Refused(
            Code.CONFLICT,
            f"cannot start generation {cmd.generation}: search {cmd.search!r} is in generation {search.generation}",
        )
    if any(len(candidate) != len(search.spec.space) for candidate in cmd.candidates):
        raise Refused(
            Code.INVALID,
            f"wrong number of parameters in a candidate of search {cmd.search!r}; expected {len(search.spec.space)}",
        )
    _cancel_evaluations(txn, search, stored_texts.SEARCH_GENERATION_FINISHED.render(txn, generation=search.generation))
    txn.searches.change(
        cmd.search,
        generation=cmd.generation,
        candidates=cmd.candidates,
        values=("",) * len(cmd.candidates),
        optimizer=cmd.optimizer,
    )
    txn.emit(
        "SearchGenerationBegun",
        cmd.search,
        generation=str(cmd.generation),
        best=_get_best_objective_value(search),
    )
    return cmd.generation


@handles(TellCandidate)
def record_candidate_result(txn: Txn, cmd: TellCandidate) -> dict[str, object]:
    """Record a candidate's objective value or failure. Repeating the same value has no effect."""
    search = _require_running_search(txn, cmd.search)
    name = f"candidate {cmd.candidate} of generation {cmd.generation} of search {cmd.search!r}"
    if cmd.generation != search.generation or cmd.candidate >= len(search.values):
        detail = "there are no candidates yet"
        if search.values:
            detail = f"generation {search.generation} has candidates 0 to {len(search.values) - 1}"
        raise Refused(Code.CONFLICT, f"{name} is not being evaluated: {detail}")
    if bool(cmd.value) == bool(cmd.failure):
        raise Refused(Code.INVALID, f"{name} needs either a value or a failure")
    value = cmd.value or FAILED
    recorded_value = search.values[cmd.candidate]
    if recorded_value:
        if recorded_value == value:
            return {"search": cmd.search, "best": _get_best_objective_value(search), "repeat": True}
        raise Refused(Code.CONFLICT, f"{name} already has the value {recorded_value}")
    values = (*search.values[: cmd.candidate], value, *search.values[cmd.candidate + 1 :])
    if cmd.failure:
        txn.searches.change(cmd.search, values=values, failures=search.failures + 1, reason=cmd.failure)
        return {"search": cmd.search, "best": _get_best_objective_value(search)}
    item_name = choose_search_item_id(txn.state, cmd.search, cmd.generation, cmd.candidate)
    option_searches.add_evaluation_to_totals(txn, cmd.search, item_name)
    best = search.best
    if best is None or is_better_objective_value(search.spec, value, best.value):
        optimum = UNSET if best is None else best.optimum
        best = BestSearchCandidate(value, search.candidates[cmd.candidate], cmd.generation, cmd.source, optimum)
    txn.searches.change(cmd.search, values=values, evaluations=search.evaluations + 1, best=best)
    return {"search": cmd.search, "best": best.value}


@handles(RecordSearchOptimum)
def record_search_optimum(txn: Txn, cmd: RecordSearchOptimum) -> None:
    search = _require_running_search(txn, cmd.search)
    if search.best is None:
        raise Refused(Code.CONFLICT, f"search {cmd.search!r} cannot have an optimum before a candidate has a value")
    if len(cmd.optimum) != len(search.spec.space):
        raise Refused(
            Code.INVALID,
            f"the optimum of search {cmd.search!r} has {len(cmd.optimum)} parameters; "
            f"expected {len(search.spec.space)}",
        )
    txn.searches.change(cmd.search, best=replace(search.best, optimum=cmd.optimum))


def get_result_candidate(best: BestSearchCandidate) -> tuple[str, ...]:
    """Return the parameter values that a search confirms, exports and applies."""
    return best.optimum or best.candidate


@handles(ConfirmSearch)
def record_best_candidate_reevaluations(txn: Txn, cmd: ConfirmSearch) -> None:
    """Record the values of the new evaluations of the best candidate."""
    search = _require_running_search(txn, cmd.search)
    if not must_reevaluate_best_candidate(search):
        raise Refused(Code.CONFLICT, f"search {cmd.search!r} is not waiting for confirmations of its best candidate")
    for item_name in list_reevaluation_work_item_ids(txn.state, search):
        option_searches.add_evaluation_to_totals(txn, cmd.search, item_name)
    txn.searches.change(
        cmd.search, confirmation=BestCandidateReevaluation(count_best_candidate_reevaluations(search), cmd.values)
    )


def map_parameter_names_to_values(search: Search, candidate: tuple[str, ...]) -> dict[str, str]:
    """Return a candidate's parameter values, keyed by parameter name."""
    names = search.names or [dimension.name for dimension in search.spec.space]
    return dict(zip(names, candidate, strict=True))


def is_better_objective_value(spec: StartSearch, value: str, than: str) -> bool:
    """Return whether `value` is better than `than`, given whether the search maximizes or minimizes."""
    a, b = Decimal(value), Decimal(than)
    return a > b if spec.maximize else a < b


@handles(EndSearch)
def end_search(txn: Txn, cmd: EndSearch) -> str:
    search = txn.searches.require(cmd.search)
    if cmd.status not in FINAL_STATUSES:
        raise Refused(
            Code.INVALID, f"invalid final search status {cmd.status!r}; expected completed, cancelled or failed"
        )
    if search.status == cmd.status:
        return search.status
    _require_running_search(txn, cmd.search)
    _cancel_evaluations(txn, search, stored_texts.SEARCH_ENDED.render(txn, status=cmd.status))
    status = SearchStatus(cmd.status)
    if status is SearchStatus.FAILED and isinstance(search.spec, StartOptionSearch):
        # The best of the few candidates that could play is not a result, and must not be mistaken for one.
        search = txn.searches.change(cmd.search, best=None)
    # Discard the optimizer state, which is no longer needed and is by far the largest part of the row.
    txn.searches.change(cmd.search, status=status, finished_at_ms=txn.now_ms, reason=cmd.reason, optimizer="")
    txn.emit("SearchEnded", cmd.search, status=status, reason=cmd.reason, best=_get_best_objective_value(search))
    return status


def _get_best_objective_value(search: Search) -> str:
    return search.best.value if search.best else ""


def _cancel_evaluations(txn: Txn, search: Search, reason: str) -> None:
    names = [
        choose_search_item_id(txn.state, search.spec.search, search.generation, number)
        for number in range(len(search.values))
    ]
    for name in (*names, *list_reevaluation_work_item_ids(txn.state, search)):
        item = txn.work.get(name)
        if item is not None and item.status in OPEN_WORK:
            work_queue.cancel_work_item(txn, CancelWork(work=item.work, reason=reason))
