"""Assigns ranges of an opening book to evaluations, so that the jobs of a match do not repeat each other's openings.

The cluster does not read the book. A job shuffles it with `opening_seed` and plays the entries from `first_opening` on,
modulo the length of the book. A position counts the entries from the test's first opening.

If the program reports the size of its book and that its games are deterministic, a two-player test never goes beyond
the end of the book. The test then plays the openings whose games were voided or lost, and is finally exhausted.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from operator import attrgetter

from executors.jobs.templates import FIRST_OPENING, OPENING_SEED, derive_seed_from_id, used_parameter_names
from statemachine.commands import Command
from statemachine.commands.work import AddWork, CancelWork
from statemachine.evaluation.match_details import OPENING_RANGE, find_book_of_test, read_opening_range
from statemachine.evaluation.reviews import find_two_player_test
from statemachine.reasons import add_reason_code
from statemachine.schema.work import WorkStatus
from statemachine.settings.game_configs import Stage
from statemachine.state import State
from statemachine.types import ReasonCode

ALL_POSITIONS = range(sys.maxsize)


def count_openings_of_job(params: Mapping[str, str], group_games: int) -> int:
    """Return how many openings a job may play. A stage can fix `games` at more than the job's groups have."""
    groups, games = params.get("groups", ""), params.get("games", "")
    group_count = int(groups) if groups.isdecimal() else 0
    game_count = int(games) if games.isdecimal() else 0
    return max(group_count, -(-game_count // group_games))


def uses_opening_ranges(state: State, template_name: str) -> bool:
    template = state.template(template_name)
    return template is not None and FIRST_OPENING in used_parameter_names(template)


def build_opening_params(state: State, item: AddWork, first_item_name: str, positions: range) -> dict[str, str]:
    """Return the parameters with which an evaluation plays the openings at `positions`.

    Each test has its own order and starts elsewhere in the book. Otherwise deterministic players would repeat the games
    of an earlier test, which would count twice in the ratings.
    """
    test = item.gauntlet
    seed = derive_seed_from_id(test or f"{first_item_name} {state.cluster.seq}")
    params = {FIRST_OPENING: str(seed + positions.start)}
    template = state.template(item.template)
    if test and template is not None and OPENING_SEED in used_parameter_names(template):
        has_own_seed = OPENING_SEED in item.params or OPENING_SEED in template.defaults
        if not has_own_seed:
            params[OPENING_SEED] = str(seed)
    if find_two_player_test(state, test) is not None:
        params[OPENING_RANGE] = f"{positions.start}:{positions.stop}"
    return params


def iter_free_opening_ranges(state: State, test: str, stem: str, group_games: int) -> Iterator[range]:
    """Yield the ranges of positions that the next evaluations `{stem}-{number}` of a test may play."""
    if not test:
        yield ALL_POSITIONS
        return
    unfinished_ranges = _list_ranges_of_items_without_result(state, stem)
    next_position = max(
        _find_position_after_latest_item(state, test, stem, group_games),
        state.index.opening_stops.get(test, 0),
        *(positions.stop for positions in unfinished_ranges),
    )
    book = find_book_of_test(state, test)
    if book is None or not book.deterministic:
        yield ALL_POSITIONS[next_position:]
        return
    yield range(next_position, book.book_size)
    yield from _iter_unplayed_ranges(state, test, unfinished_ranges, min(next_position, book.book_size))


def is_book_exhausted(state: State, test: str, stem: str, stage: Stage, group_games: int) -> bool:
    """Return whether a test could only repeat its games, and has no unfinished evaluation."""
    book = find_book_of_test(state, test)
    if book is None or not book.deterministic or test in state.index.gauntlet_work:
        return False
    min_length = max(count_openings_of_job(stage.params, group_games), 1)
    return all(len(positions) < min_length for positions in iter_free_opening_ranges(state, test, stem, group_games))


def cancel_items_beyond_end_of_book(state: State, test: str) -> list[Command]:
    """Cancel the evaluations that were queued before the book's size was known, and could only repeat games."""
    book = find_book_of_test(state, test)
    if book is None or not book.deterministic:
        return []
    commands: list[Command] = []
    for name in state.index.gauntlet_work.get(test, ()):
        positions = read_opening_range(state.work[name].spec)
        if positions and positions.start >= book.book_size:
            cancellation = CancelWork(name, "its openings lie beyond the end of the book")
            commands.append(add_reason_code(cancellation, ReasonCode.BOOK_EXHAUSTED))
    return commands


def describe_exhausted_book(state: State, test: str, games: int) -> str:
    book = find_book_of_test(state, test)
    size = book.book_size if book is not None else 0
    return (
        f"undecided after {games} games: the opening book is exhausted (openings: {size}), and the games are "
        "deterministic, so repeating them would add no evidence; use a larger book"
    )


def _find_position_after_latest_item(state: State, test: str, stem: str, group_games: int) -> int:
    for _, name in reversed(state.index.numbered_evaluations.get(stem, ())):
        params = state.work[name].spec.params
        if params.get(FIRST_OPENING, "").isdecimal():
            return int(params[FIRST_OPENING]) - derive_seed_from_id(test) + count_openings_of_job(params, group_games)
    return 0


def _list_ranges_of_items_without_result(state: State, stem: str) -> list[range]:
    """Return the positions of unfinished items, and of failed and cancelled items, which a user can still retry."""
    ranges = []
    for _, name in state.index.numbered_evaluations.get(stem, ()):
        item = state.work[name]
        if item.status is not WorkStatus.COMPLETED and (positions := read_opening_range(item.spec)):
            ranges.append(positions)
    return ranges


def _iter_unplayed_ranges(state: State, test: str, unfinished_ranges: list[range], stop: int) -> Iterator[range]:
    """Yield the ranges below `stop` that have neither valid games nor an item. This reads every match of the test."""
    used_ranges = list(unfinished_ranges)
    for match in state.index.test_matches[test].values():
        if match.voided or not match.peer:
            continue
        if not match.openings:
            # The match was played before an upgrade, and may have used any opening.
            return
        used_ranges.append(range(match.openings.start, match.openings.stop))
    position = 0
    for used in sorted(used_ranges, key=attrgetter("start")):
        if position < min(used.start, stop):
            yield range(position, min(used.start, stop))
        position = max(position, used.stop)
    yield range(position, stop)
