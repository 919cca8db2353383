"""Searches: evaluate the candidates of a generation, then ask for the next ones, until the search is over.

Both are ordinary work items. The optimizer's item carries its question in its parameters and answers in its metrics, so
the log has all that a search continues from.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from executors.engines import heuristic_weights
from executors.jobs.search_messages import Candidates, Question, join, split
from executors.text import numbers
from ringrift_cluster.controllers.work_defaults import complete
from statemachine.commands import Command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.searches import BeginGeneration, EndSearch, StartSearch, TellCandidate
from statemachine.commands.work import AddWork
from statemachine.experiments.searches import FAILED, evaluation_name, is_better, named
from statemachine.schema.searches import Search, SearchStatus
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.tallies import score_of_counts

#: the template that starts the optimizer; it is made with the first search
TEMPLATE = "search-ask"
#: the optimizer waits for no selfplay: everything else of its search waits for it
ASK_PRIORITY = 100
#: a parameter of an evaluation with this text is the candidate, as weights of a heuristic: the search finds a player
WEIGHTS = "{weights}"
#: the share of the points: a metric of the built-in evaluation, computed for programs that count their wins
SCORE = "score"
#: characters of the reason why a search or an evaluation ended
MAX_REASON = 256


def run_searches(state: State) -> list[Command]:
    """Advance every search by what its items have come to."""
    commands: list[Command] = []
    for row in state.searches.values():
        if row.status is not SearchStatus.RUNNING:
            continue
        if row.best is not None and _reached(row.spec, row.best.value):
            commands += _end(state, row, SearchStatus.COMPLETED, f"its target {row.spec.target} is reached")
        else:
            commands += _evaluate(state, row) if is_open(row) else _go_on(state, row)
    return commands


def _end(state: State, row: Search, status: SearchStatus, reason: str) -> list[Command]:
    """End a search. Before that the best of players becomes a file, with which it is tested."""
    evaluation = row.spec.evaluation
    if row.best is None or evaluation is None or not _evaluates_player(evaluation) or status is SearchStatus.FAILED:
        return [_ended(row, status, reason)]
    name = file_item(row.spec.search)
    item = state.work.get(name)
    if item is None:
        text = heuristic_weights.encode(named(row.spec, row.best.candidate))
        params = {heuristic_weights.FILE: text}
        return [AddWork(name, "search", evaluation.config, ASK_PRIORITY, TEMPLATE, params)]
    if item.status in OPEN_WORK:
        return []
    if item.status is not WorkStatus.COMPLETED:
        return [_ended(row, SearchStatus.FAILED, f"{name} is {item.status}: {item.reason}")]
    return [_ended(row, status, reason)]


def file_item(search: str) -> str:
    """The item that writes the best weights of a heuristic."""
    return f"search/{search}/{heuristic_weights.FILE}"


def _ended(row: Search, status: SearchStatus, reason: str) -> EndSearch:
    return EndSearch(row.spec.search, status, reason[:MAX_REASON])


def is_open(row: Search) -> bool:
    """Whether the present generation still needs values."""
    return sum(map(bool, row.values)) < len(row.values) - row.spec.spare


def _evaluate(state: State, row: Search) -> list[Command]:
    search = row.spec
    if search.evaluation is None:
        return []
    commands: list[Command] = []
    for number, value in enumerate(row.values):
        if value:
            continue
        name = evaluation_name(search.search, row.generation, number)
        item = state.work.get(name)
        if item is None:
            params = params_of(search.evaluation, named(search, row.candidates[number]))
            commands.append(complete(state, replace(search.evaluation, work=name, params=params)))
        elif item.status not in OPEN_WORK:
            value, failure = value_of(item, search.measure)
            commands.append(TellCandidate(search.search, row.generation, number, value, failure, source=name))
    return commands


def params_of(evaluation: AddWork, candidate: dict[str, str]) -> dict[str, str]:
    """The parameters of the item that evaluates a candidate."""
    if not _evaluates_player(evaluation):
        return evaluation.params | candidate
    text = heuristic_weights.encode(candidate)
    return {name: text if value == WEIGHTS else value for name, value in evaluation.params.items()}


def _evaluates_player(evaluation: AddWork) -> bool:
    return WEIGHTS in evaluation.params.values()


def value_of(item: Work, measure: str) -> tuple[str, str]:
    """The value that an ended evaluation found, or why there is none."""
    if item.status is not WorkStatus.COMPLETED:
        return "", f"{item.work} is {item.status}: {item.reason}"[:MAX_REASON]
    figures = {**score_of(item.counts), **item.metrics, **item.counts}
    if measure not in figures:
        known = ", ".join([*item.counts, *item.metrics]) or "nothing"
        return "", f"{item.work} reports no {measure!r}; it reports {known}"[:MAX_REASON]
    text = str(figures[measure])
    try:
        return repr(float(numbers.value(text, percent=True))), ""
    except ValueError as error:
        where = f"change what its program prints, or `summary` in template {item.spec.template}"
        return "", f"{item.work} reports {measure} = {text[:40]!r}, which {error}; {where}"[:MAX_REASON]


def score_of(counts: Mapping[str, int]) -> dict[str, float]:
    """The share of the points, of a program that counts its wins."""
    won, drawn, lost = score_of_counts(counts)
    games = won + drawn + lost
    return {SCORE: (won + drawn / 2) / games} if games else {}


def _go_on(state: State, row: Search) -> list[Command]:
    """End a search, or have its optimizer make the next generation."""
    search = row.spec
    if ending := verdict(row):
        return _end(state, row, *ending)
    name = f"search/{search.search}/{row.generation + 1}/ask"
    item = state.work.get(name)
    if item is None:
        question = Question(replace(search, evaluation=None), row.generation + 1, row.optimizer, row.values)
        ask = AddWork(work=name, work_type="search", template=TEMPLATE, priority=ASK_PRIORITY, params=split(question))
        return [ask] if state.template(TEMPLATE) else [_template(), ask]
    if item.status in OPEN_WORK:
        return []
    if item.status is not WorkStatus.COMPLETED:
        return [_ended(row, SearchStatus.FAILED, f"{name} is {item.status}: {item.reason}")]
    try:
        answer = join(item.metrics, Candidates)
    except msgspec.MsgspecError as error:
        return [_ended(row, SearchStatus.FAILED, f"the answer of {name} is not understood: {error}")]
    if answer.over:
        return _end(state, row, SearchStatus.COMPLETED, "its optimizer expects no better values")
    return [BeginGeneration(search.search, row.generation + 1, answer.candidates, answer.optimizer)]


def verdict(row: Search) -> tuple[SearchStatus, str] | None:
    """Why a search is over after its present generation; None when it goes on."""
    search, best = row.spec, row.best
    failed = row.values.count(FAILED)
    if 2 * failed > len(row.values):
        return SearchStatus.FAILED, f"{failed} of {len(row.values)} evaluations failed, the last one: {row.reason}"
    if row.generation >= search.generations:
        return SearchStatus.COMPLETED, f"its {search.generations} generations are over"
    if best is not None and 0 < search.patience <= row.generation - best.generation:
        return SearchStatus.COMPLETED, f"{search.patience} generations brought no better value"
    return None


def _reached(search: StartSearch, value: str) -> bool:
    return bool(search.target) and not is_better(search, search.target, value)


def _template() -> ChangeSetting:
    argv = ("{python}", "-m", "executors.workloads.cma_es")
    value = Template(argv=argv, require_counts=("candidates",))
    return ChangeSetting(f"template/{TEMPLATE}", settings_codec.encode(value), expected_version=0, by="searches")
