"""Formats gating tests, regression tests and A/B tests."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from msgspec.structs import astuple

from executors.text.plurals import format_count
from ringrift_cluster.cli.render.format import Quantity, escape_to_one_line, shorten_digest
from ringrift_cluster.cli.render.reviews import (
    format_crashes,
    format_further_lines_of_reason,
    format_summary_with_notes,
    format_time_losses,
)
from ringrift_cluster.cli.render.sprt import format_elo, format_elo_interval, format_llr, is_finite_elo
from ringrift_cluster.cli.render.styles import join_styled, style_state
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.protocol.player_tests import CANCELLED_NOTE, PlayerTest, PlayerTestKind, PlayerTestResult
from ringrift_cluster.protocol.reviews import describe_unchecked_versions
from statemachine.clock import ClusterClock

KIND_LABELS = {PlayerTestKind.GATING: "gating", PlayerTestKind.REGRESSION: "regression", PlayerTestKind.AB: "A/B"}
#: The player and the opponent share a column, so that the score can never appear beside the wrong name.
COLUMNS = (
    "test=name +config +kind players result +status W-D-L elo +95%_CI LLR +started=started_at_ms:ago +crashes"
    " +time_losses +ID=test_id +summary"
)
CELLS: Cells = {
    "kind": lambda test: KIND_LABELS[test.kind],
    "players": lambda test: f"{shorten_digest(test.name_a)} vs {shorten_digest(test.name_b)}",
    "status": lambda test: (
        f"{test.status} (withdrawn)" if test.review and test.review.is_status_withdrawn else test.status
    ),
    "W-D-L": lambda test: Quantity(f"{test.wins}-{test.draws}-{test.losses}"),
    "elo": lambda test: Quantity(_format_elo_cell(test)),
    "95%_CI": lambda test: format_elo_interval(test.elo_low, test.elo_high) if test.games else "",
    "LLR": lambda test: Quantity(f"{test.sprt.llr:z.1f}" if test.sprt and test.games else ""),
    "crashes": lambda test: format_crashes(test.review),
    "time_losses": lambda test: format_time_losses(test.review),
    "summary": lambda test: format_summary_with_notes(test.summary, test.review),
}


def format_test_table(
    tests: Sequence[PlayerTest], clock: ClusterClock, *, has_more: bool, wide: bool
) -> Iterator[Printable]:
    """Yield one row per test, and a line for each test that waits, is in doubt or has had failures."""
    yield Table.from_objects(tests, COLUMNS, CELLS, clock, empty="no tests; start one with `ringrift-node tests start`")
    if not wide:
        yield from _format_notes(tests)
    if has_more:
        yield "more results: increase --limit"


def _format_notes(tests: Sequence[PlayerTest]) -> Iterator[str]:
    """The caveat about unchecked code appears once, because it would bury the notes of single tests."""
    unchecked_versions = set()
    for test in tests:
        cause = test.summary.partition("\n")[0] if test.result is PlayerTestResult.ABANDONED else ""
        notes = list(test.review.notes) if test.review else []
        if test.conditions and (caveat := describe_unchecked_versions([test.conditions.version])) in notes:
            notes.remove(caveat)
            unchecked_versions.add(test.conditions.version)
        if note := "; ".join(filter(None, [cause, *notes, _format_faults(test), test.progress])):
            yield f"{test.name}: {escape_to_one_line(note)}"
    if unchecked_versions:
        yield f"warning: {describe_unchecked_versions(sorted(unchecked_versions))}"


def _format_faults(test: PlayerTest) -> str:
    if test.review is None or test.review.faults is None or not any(astuple(test.review.faults)):
        return ""
    return f"crashes {format_crashes(test.review)} and time losses {format_time_losses(test.review)}"


def _format_elo_cell(test: PlayerTest) -> str:
    if not test.games:
        return ""
    if is_finite_elo(test.elo):
        return format_elo(test.elo, test.elo_low, test.elo_high)
    return "+inf" if test.elo > 0 else "-inf"


def format_test_headline(test: PlayerTest) -> str:
    """Return the name, the result and the summary of a test."""
    verb = " " if test.result in (PlayerTestResult.PASSED, PlayerTestResult.FAILED) else " is "
    # The recorded reason of a cancellation repeats the result.
    summary = escape_to_one_line(re.sub(f"^{CANCELLED_NOTE}(: |$)", "", test.summary))
    if test.result is PlayerTestResult.INCONCLUSIVE:
        summary = re.sub(
            r"^inconclusive after (\d+) games",
            r"the game limit ended the test after \1 games, before the SPRT could decide",
            summary,
        )
    return join_styled(test.name, verb, style_state(test.result), f": {summary}" if summary else "")


def format_test_progress(test: PlayerTest) -> str:
    """Return the score of a running test in one line."""
    llr = f", LLR {format_llr(test.sprt)}" if test.sprt else ""
    notes = "".join(f"; {note}" for note in test.review.notes) if test.review else ""
    return escape_to_one_line(f"{test.name}: {test.wins} won, {test.draws} drawn, {test.losses} lost{llr}{notes}")


def format_test_result(test: PlayerTest) -> Iterator[Printable]:
    """Yield the result, the circumstances that qualify it, the score, the Elo estimate and any next step."""
    a, b = shorten_digest(test.name_a), shorten_digest(test.name_b)
    yield format_test_headline(test)
    yield from format_further_lines_of_reason(test.review)
    if test.progress:
        yield test.progress
    if test.review:
        yield from test.review.notes
    yield f"{a} against {b}: {test.wins} won, {test.draws} drawn, {test.losses} lost"
    if test.games:
        interval = (
            f"{100 * test.confidence:.3g} % confidence interval {format_elo_interval(test.elo_low, test.elo_high)}"
        )
        elo = f"{format_elo(test.elo, test.elo_low, test.elo_high)} Elo"
        yield f"{a} relative to {b}: {elo if is_finite_elo(test.elo) else 'no finite Elo estimate'}, {interval}"
    if test.kind is PlayerTestKind.AB and test.result is PlayerTestResult.INCONCLUSIVE and test.is_final:
        yield f"next: {_suggest_step_after_inconclusive_test(test)}"


def _suggest_step_after_inconclusive_test(test: PlayerTest) -> str:
    if test.sprt and test.sprt.method == "two-sided" and test.sprt.llr <= test.sprt.lower:
        return f"treat the players as equal, or start a longer test with --elo below {test.sprt.elo1:g}"
    book = test.review.book if test.review else None
    if book and book.exhausted and book.deterministic:
        return f"start a new test with a book of more than {format_count(book.size, 'opening')}"
    return f"start a new test with --games above {test.max_games}; a finished test cannot be extended"
