"""Searches for the best parameters of a program.

    search     running -> completed | cancelled | failed

A search has one generation of candidates at a time. The leader tells their values, which it reads in the results of
ordinary work items, or they are reported from outside; each counts once. The optimizer is a program of its own: it
reads the values of a generation and writes the candidates of the next one, with its state as text. So a search goes on
from its row, whoever leads. Values are compared as decimals, since nothing here may depend on a machine's floating
point.
"""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal

from statemachine.commands.searches import BeginGeneration, EndSearch, StartSearch, TellCandidate
from statemachine.commands.work import CancelWork
from statemachine.errors import Code, Refused
from statemachine.schema.searches import Found, Search, SearchStatus
from statemachine.schema.work import OPEN_WORK
from statemachine.state import Txn
from statemachine.types import Dimension
from statemachine.work import queue as work_queue

#: a value of a candidate that has none
FAILED = "failed"
#: numbers in one generation, so that it fits into one command
MAX_NUMBERS = 4_000
#: with fewer candidates a generation says too little
MIN_POPULATION = 4
ENDED = frozenset(SearchStatus) - {SearchStatus.RUNNING}


def evaluation_name(search: str, generation: int, candidate: int) -> str:
    """The work item that evaluates a candidate."""
    return f"search/{search}/{generation}/{candidate}"


def evaluates_candidate(txn: Txn, item: str) -> bool:
    """Whether a work item belongs to a search."""
    prefix, _, rest = item.partition("/")
    return prefix == "search" and rest.rsplit("/", 2)[0] in txn.searches.rows


def start(txn: Txn, cmd: StartSearch) -> dict[str, object]:
    old = txn.searches.get(cmd.search)
    if old is not None:
        if old.spec == cmd:
            return {"search": cmd.search, "status": old.status, "repeat": True}
        raise Refused(Code.CONFLICT, f"search {cmd.search!r} exists with other content; choose another id")
    for problem in problems(cmd):
        raise Refused(Code.INVALID, f"search {cmd.search!r}: {problem}")
    template = cmd.evaluation.template if cmd.evaluation else ""
    if template and txn.state.template(template) is None:
        raise Refused(Code.INVALID, f"no setting template/{template} exists; add it or name another template")
    txn.searches.put(cmd.search, Search(cmd, SearchStatus.RUNNING, txn.next_seq(), txn.now_ms))
    txn.emit("SearchStarted", cmd.search)
    return {"search": cmd.search, "status": SearchStatus.RUNNING}


def problems(cmd: StartSearch) -> Iterator[str]:
    """What is wrong with the description of a search."""
    names = [one.name for one in cmd.space]
    if len(set(names)) < len(names):
        yield "two parameters have the same name"
    for one in cmd.space:
        if problem := problem_of(one):
            yield f"parameter {one.name!r} {problem}"
    if cmd.evaluation is not None and not cmd.measure:
        yield "measure must name the count or metric of an evaluation that is its value"
    if 0 < cmd.population < MIN_POPULATION:
        yield f"a population of {cmd.population} is too small; take {MIN_POPULATION} or more, or 0"
    if len(names) * (cmd.population + cmd.spare) > MAX_NUMBERS:
        yield f"{len(names)} parameters of {cmd.population + cmd.spare} candidates are more than {MAX_NUMBERS} numbers"


def problem_of(one: Dimension) -> str:
    """What is wrong with one parameter of a search, after its name; empty when nothing is."""
    if one.choices:
        if one != Dimension(name=one.name, choices=one.choices):
            return "has choices, so it takes no bounds, log, integer or start"
        return "" if len(set(one.choices)) == len(one.choices) > 1 else "needs two different choices or more"
    low, high = Decimal(one.low), Decimal(one.high)
    if low >= high:
        return f"lies between {one.low} and {one.high}; low must be below high"
    if one.log and low <= 0:
        return f"is logarithmic, so low must be above 0 and not {one.low}"
    if one.integer and not low.to_integral_value() == low != high == high.to_integral_value():
        return f"is an integer; its bounds {one.low} and {one.high} must be too"
    if one.start and not low <= Decimal(one.start) <= high:
        return f"starts at {one.start}, outside of {one.low} to {one.high}"
    return ""


def _running(txn: Txn, search: str) -> Search:
    row = txn.searches.require(search)
    if row.status is not SearchStatus.RUNNING:
        raise Refused(Code.ILLEGAL_TRANSITION, f"search {search!r} is {row.status}: {row.reason}")
    return row


def begin_generation(txn: Txn, cmd: BeginGeneration) -> int:
    """Take the next candidates; evaluations of the generation before that are still open are cancelled."""
    row = _running(txn, cmd.search)
    if cmd.generation != row.generation + 1:
        raise Refused(Code.CONFLICT, f"search {cmd.search!r} is in generation {row.generation}, not {cmd.generation}")
    if any(len(one) != len(row.spec.space) for one in cmd.candidates):
        raise Refused(Code.INVALID, f"a candidate of search {cmd.search!r} has not {len(row.spec.space)} parameters")
    _cancel_evaluations(txn, row, f"generation {row.generation} of its search is over")
    txn.searches.change(
        cmd.search,
        generation=cmd.generation,
        candidates=cmd.candidates,
        values=("",) * len(cmd.candidates),
        optimizer=cmd.optimizer,
    )
    txn.emit(
        "SearchGenerationBegun", cmd.search, generation=str(cmd.generation), best=row.best.value if row.best else ""
    )
    return cmd.generation


def tell(txn: Txn, cmd: TellCandidate) -> dict[str, object]:
    """Count the value of one candidate once; the same value again changes nothing."""
    row = _running(txn, cmd.search)
    name = f"candidate {cmd.candidate} of generation {cmd.generation} of search {cmd.search!r}"
    if cmd.generation != row.generation or cmd.candidate >= len(row.values):
        known = f"generation {row.generation} has the candidates 0 to {len(row.values) - 1}"
        raise Refused(Code.CONFLICT, f"{name} is not asked for: {known if row.values else 'none is known yet'}")
    if bool(cmd.value) == bool(cmd.failure):
        raise Refused(Code.INVALID, f"{name} needs either a value or a failure")
    value = cmd.value or FAILED
    old = row.values[cmd.candidate]
    if old:
        if old == value:
            return {"search": cmd.search, "best": row.best.value if row.best else "", "repeat": True}
        raise Refused(Code.CONFLICT, f"{name} has the value {old} already")
    values = (*row.values[: cmd.candidate], value, *row.values[cmd.candidate + 1 :])
    if cmd.failure:
        txn.searches.change(cmd.search, values=values, failures=row.failures + 1, reason=cmd.failure)
        return {"search": cmd.search, "best": row.best.value if row.best else ""}
    best = row.best
    if best is None or is_better(row.spec, value, best.value):
        best = Found(value, row.candidates[cmd.candidate], cmd.generation, cmd.source)
    txn.searches.change(cmd.search, values=values, evaluations=row.evaluations + 1, best=best)
    return {"search": cmd.search, "best": best.value}


def named(search: StartSearch, candidate: tuple[str, ...]) -> dict[str, str]:
    """The parameters of a candidate by their names."""
    return dict(zip((one.name for one in search.space), candidate, strict=True))


def is_better(spec: StartSearch, value: str, than: str) -> bool:
    """Whether a value is better than another one, in the sense of the search."""
    a, b = Decimal(value), Decimal(than)
    return a > b if spec.maximize else a < b


def end(txn: Txn, cmd: EndSearch) -> str:
    row = txn.searches.require(cmd.search)
    if cmd.status not in ENDED:
        raise Refused(Code.INVALID, f"a search ends as completed, cancelled or failed, not as {cmd.status!r}")
    if row.status == cmd.status:
        return row.status
    _running(txn, cmd.search)
    _cancel_evaluations(txn, row, f"its search is {cmd.status}")
    status = SearchStatus(cmd.status)
    # Nobody continues from the optimizer's state, by far the longest part of the row.
    txn.searches.change(cmd.search, status=status, finished_at_ms=txn.now_ms, reason=cmd.reason, optimizer="")
    txn.emit("SearchEnded", cmd.search, status=status, reason=cmd.reason, best=row.best.value if row.best else "")
    return status


def _cancel_evaluations(txn: Txn, row: Search, reason: str) -> None:
    for candidate in range(len(row.values)):
        item = txn.work.get(evaluation_name(row.spec.search, row.generation, candidate))
        if item is not None and item.status in OPEN_WORK:
            work_queue.cancel(txn, CancelWork(work=item.work, reason=reason))
