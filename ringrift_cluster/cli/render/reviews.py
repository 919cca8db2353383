"""Formats the crashes, time losses, nodes and opening book of an A/B test or a gating test."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import astuple

from executors.text.plurals import format_count
from ringrift_cluster.cli.render.format import escape_to_one_line
from ringrift_cluster.cli.render.styles import mark_verbatim
from ringrift_cluster.cli.render.table import INDENT, Printable, Table
from ringrift_cluster.protocol.reviews import BookStatus, FaultCounts, NodeReview, VerdictReview

#: The table cell for counts that the evaluation program has not reported.
NOT_REPORTED = "-"


def format_crashes(row: VerdictReview | NodeReview | None) -> str:
    """Format the crashes of both players as a table cell."""
    return f"{row.faults.crashes_a}/{row.faults.crashes_b}" if row and row.faults else NOT_REPORTED


def format_time_losses(row: VerdictReview | NodeReview | None) -> str:
    """Format the time losses of both players as a table cell."""
    return f"{row.faults.time_losses_a}/{row.faults.time_losses_b}" if row and row.faults else NOT_REPORTED


def format_summary_with_notes(summary: str, review: VerdictReview | None) -> str:
    """Join the first line of a test's summary and the notes of its review."""
    first_line, _, _ = summary.partition("\n")
    notes = review.notes if review else []
    return "; ".join(filter(None, [first_line, *notes]))


def format_further_lines_of_reason(review: VerdictReview | None) -> Iterator[str]:
    """Yield the lines after the first of the reason for a test's end, such as the end of a build log."""
    if review is not None:
        for line in review.reason.rstrip().split("\n")[1:]:
            yield mark_verbatim(INDENT + escape_to_one_line(line.rstrip().expandtabs()))


def format_review(review: VerdictReview | None, name_a: str, name_b: str) -> Iterator[Printable]:
    """Yield the crashes, the time losses and the book, and the nodes if there are several or one has a problem."""
    if review is None:
        return
    if faults := review.faults:
        yield f"crashes: {faults.crashes_a} by {name_a}, {faults.crashes_b} by {name_b}"
        yield f"time losses: {faults.time_losses_a} by {name_a}, {faults.time_losses_b} by {name_b}"
    elif not review.has_expired:
        yield "crashes and time losses: not reported"
    if review.book is not None:
        yield _format_book(review.book)
    if len(review.nodes) > 1 or any(map(_has_problem, review.nodes)):
        columns = "node games score:.1% crashes time_losses voided problem"
        cells = {
            "node": lambda row: row.node or "(external)",
            "crashes": format_crashes,
            "time_losses": format_time_losses,
            "voided": _describe_voided_games,
            "problem": _describe_problem,
        }
        yield Table.from_objects(review.nodes, columns, cells)


def _describe_voided_games(node: NodeReview) -> int | str:
    """Count a node's voided games and their faults, because an excluded node would otherwise seem to have had none."""
    faults = node.voided_faults
    if faults is None or not _has_faults(faults):
        return node.voided_games
    crashes = f"crashes {faults.crashes_a}/{faults.crashes_b}"
    time_losses = f"time losses {faults.time_losses_a}/{faults.time_losses_b}"
    return f"{node.voided_games} ({crashes}, {time_losses})"


def _format_book(book: BookStatus) -> str:
    parts = [format_count(book.size, "opening")]
    if book.deterministic:
        parts.append("deterministic games")
    if book.exhausted:
        parts.append("exhausted")
    return f"book: {', '.join(parts)}"


def _has_faults(faults: FaultCounts | None) -> bool:
    return faults is not None and any(astuple(faults))


def _has_problem(node: NodeReview) -> bool:
    return bool(node.exclusion_reason or node.failed_jobs or node.voided_games) or _has_faults(node.faults)


def _describe_problem(node: NodeReview) -> str:
    problems = []
    if node.exclusion_reason:
        problems.append(f"excluded: {node.exclusion_reason}")
    if node.failed_jobs:
        problems.append(f"{format_count(node.failed_jobs, 'job')} failed: {node.error}")
    return "; ".join(problems)
