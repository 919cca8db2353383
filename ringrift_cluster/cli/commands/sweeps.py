"""The commands for sweeps: `work add --each` and `work wait`."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Annotated

from click.exceptions import Exit
from msgspec import UNSET

from executors.text.plurals import format_count
from executors.text.units import format_readable_duration
from ringrift_cluster.cli.core.argument_values import read_text_argument
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.durations import parse_duration_seconds
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_TIMED_OUT, EXIT_USAGE, fail
from ringrift_cluster.cli.core.id_prefixes import fetch_all_pages
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.core.project_arguments import resolve_project_name
from ringrift_cluster.cli.render.format import escape_to_one_line, summarize_error
from ringrift_cluster.cli.render.live_area import can_redraw
from ringrift_cluster.cli.render.output import print_notice
from ringrift_cluster.cli.render.progress import format_progress_bar, show_progress
from ringrift_cluster.client import Client, Invalid
from ringrift_cluster.protocol.sweeps import NewLines, QueuedLines, WorkProgress
from ringrift_cluster.protocol.unit_fields import add_units_to_unusual_numbers
from ringrift_cluster.protocol.work import WorkFilter
from statemachine.quantities import TIME_LIMIT_IN_SECONDS
from statemachine.schema.work import Work, WorkStatus
from statemachine.types import Needs

MAX_LISTED_FAILURES = 20
#: The interval between two lines of progress if stderr is not a terminal.
NOTICE_INTERVAL_S = 30.0

_STATUS_WORDS = {
    "completed": (WorkStatus.COMPLETED,),
    "failed": (WorkStatus.FAILED,),
    "cancelled": (WorkStatus.CANCELLED,),
    "expired": (WorkStatus.EXPIRED,),
    "assigned": (WorkStatus.CLAIMED, WorkStatus.RUNNING),
    "pending": (WorkStatus.PENDING,),
}


def add_sweep(
    call: CliContext,
    work_type: str,
    file: str,
    *,
    project: str,
    needs: Needs,
    timeout: str | None,
    priority: int,
    depends_on: Sequence[str],
) -> None:
    timeout_s = parse_duration_seconds(timeout, "--timeout", TIME_LIMIT_IN_SECONDS) if timeout is not None else UNSET
    if timeout_s == 0:
        raise fail(f"--timeout cannot be {timeout!r}: expected a positive duration, such as 2h.", EXIT_USAGE)
    limits = add_units_to_unusual_numbers(NewLines(work_type, (), needs=needs, timeout_seconds=timeout_s), NewLines)
    text = read_text_argument(file if file == "-" or file.startswith("@") else f"@{file}")
    lines = (match[0] for match in re.finditer(".*\n?", text))  # A list of far too many lines would exhaust the memory.
    with show_progress() as show:
        try:
            result = call.client.add_sweep(
                work_type,
                lines,
                project=resolve_project_name(call.client, project),
                needs=limits.needs,
                timeout_s=limits.timeout_seconds or None,
                priority=priority,
                depends_on=depends_on,
                on_progress=lambda sent, total: show(f"{format_progress_bar(sent, total)} queueing {total:,} lines"),
            )
        except Invalid as error:
            raise fail(f"cannot queue the sweep: {error}.", EXIT_USAGE) from error
    call.emit(result, _format_queued_lines)
    if result.version:
        print_mixed_versions(call.client, work_type)


def _format_queued_lines(result: QueuedLines) -> Iterable[str]:
    existing = f", and {result.existing:,} already existed" if result.existing else ""
    code = f" with code version {result.version[:12]}" if result.version and result.queued else ""
    yield f"queued {format_count(result.queued, 'line')}{code}{existing}"
    yield f"wait for the sweep with `ringrift-node work wait --type {result.work_type}`"


def wait_for_work_items(
    call: CliContext,
    work_type: Annotated[str, Option("--type", help="The work type, such as the name of a sweep.")],
    timeout: Annotated[str, Option(help="Stop waiting after this time, such as 90s or 8h. Default: no limit.")] = "",
) -> None:
    """Wait until all work items of a type have finished.

    The exit code is 1 if any item has not completed or has lost its result, and those items are listed. It is 124 after
    --timeout. The timeout and Ctrl-C end only the wait.
    """
    timeout_s = parse_duration_seconds(timeout, "--timeout", TIME_LIMIT_IN_SECONDS) if timeout else None
    with show_progress() as show:
        progress = call.client.wait_for_work(work_type, timeout_s=timeout_s, on_progress=_create_progress_printer(show))
    result = {"work_type": work_type, "by_status": progress.by_status, "versions": progress.versions}
    if progress.unfinished:
        call.emit(result, lambda _: _format_outcome(progress, ()))
        raise fail(f"{work_type} has not finished within --timeout {timeout}; its items continue.", EXIT_TIMED_OUT)
    items = _list_unsuccessful_items(call.client, work_type) if progress.unsuccessful else []
    if progress.lost:
        items += list_items_with_lost_results(call.client, work_type)
    call.emit(
        {**result, "unsuccessful": items, "omitted_results": progress.omitted_results},
        lambda _: _format_outcome(progress, items),
    )
    if progress.unsuccessful:
        raise Exit(EXIT_REFUSED)


def _create_progress_printer(show: Callable[..., None]) -> Callable[[WorkProgress], None]:
    started_s = noticed_s = time.monotonic()
    last_text = ""

    def print_progress(progress: WorkProgress) -> None:
        nonlocal noticed_s, last_text
        now_s, counts = time.monotonic(), format_work_counts(progress)
        reasons = [f"waiting: {escape_to_one_line(progress.why)}"] if progress.why else []
        bar = format_progress_bar(progress.total - progress.unfinished, progress.total)
        show(f"{bar} {counts}, {format_readable_duration(int(now_s - started_s) * 1000)}", *reasons)
        text = "; ".join([counts, *reasons])
        if not can_redraw(sys.stderr) and text != last_text and now_s >= noticed_s + NOTICE_INTERVAL_S:
            print_notice(text)
            noticed_s, last_text = now_s, text

    return print_progress


def format_work_counts(progress: WorkProgress) -> str:
    counts = {word: sum(progress.by_status.get(status, 0) for status in group) for word, group in _STATUS_WORDS.items()}
    counts["completed"] -= progress.lost
    counts["lost"] = progress.lost
    return ", ".join(f"{count:,} {word}" for word, count in counts.items() if count)


def describe_code_versions(progress: WorkProgress) -> str:
    """Name the code that the items of a type run, or return an empty string if they belong to no project."""
    if len(progress.versions) < 2:
        return "".join(f"code version: {version.name}" for version in progress.versions)
    counts = (f"{version.name} ({format_count(version.items, 'item')})" for version in progress.versions)
    return f"{progress.work_type} mixes code versions: {', '.join(counts)}; `work show` names that of an item"


def print_mixed_versions(client: Client, work_type: str) -> None:
    progress = client.work_progress(work_type)
    if len(progress.versions) > 1:
        print_notice(describe_code_versions(progress))


def list_items_with_lost_results(client: Client, work_type: str, config: str = "") -> list[Work]:
    """Return the items in the order in which they were added."""
    query_type = partial(WorkFilter, lost=True, work_type=work_type, config=config)
    return [item for page in fetch_all_pages(client.work_list, query_type) for item in page.items][::-1]


def format_omitted_results(omitted_results: Mapping[str, str]) -> Iterable[str]:
    for name, files in islice(omitted_results.items(), MAX_LISTED_FAILURES):
        yield escape_to_one_line(f"the results of {name} omit {files}")
    if len(omitted_results) > MAX_LISTED_FAILURES:
        yield f"... and those of {len(omitted_results) - MAX_LISTED_FAILURES:,} more omit files, which --json lists"


def _list_unsuccessful_items(client: Client, work_type: str) -> list[Work]:
    """Return the items in the order in which they were added."""
    query_type = partial(WorkFilter, status="failed,cancelled,expired", work_type=work_type)
    return [item for page in fetch_all_pages(client.work_list, query_type) for item in page.items][::-1]


def _format_outcome(progress: WorkProgress, items: Sequence[Work]) -> Iterable[str]:
    for item in items[:MAX_LISTED_FAILURES]:
        if item.status is WorkStatus.COMPLETED:
            yield f"{item.work} lost: no copy of its result remains"
            continue
        cause = summarize_error(item.reason).removeprefix(item.status)
        yield f"{item.work} {item.status}" + (f": {summarize_error(item.reason)}" if cause else "")
    if len(items) > MAX_LISTED_FAILURES:
        yield f"... and {len(items) - MAX_LISTED_FAILURES:,} more, which --json lists"
    yield from format_omitted_results(progress.omitted_results)
    yield f"{progress.work_type}: {format_work_counts(progress)}"
    if versions := describe_code_versions(progress):
        yield versions
    if progress.lost:
        yield f"produce the lost results again with `ringrift-node jobs retry --type {progress.work_type}`"
    if failed_item := next((item for item in items if item.status is WorkStatus.FAILED), None):
        yield (
            f"see a log with `ringrift-node logs {failed_item.work}`, and run the failed items again with "
            f"`ringrift-node jobs retry --type {progress.work_type}`"
        )
    if WorkStatus.CANCELLED in progress.by_status:
        command = f"ringrift-node jobs retry --type {progress.work_type} --status cancelled"
        yield f"queue the cancelled items again with `{command}`"
