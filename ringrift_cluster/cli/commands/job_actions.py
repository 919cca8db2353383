"""`jobs cancel` and `jobs retry`, which act on the work items of jobs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Annotated

import click
import msgspec

from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.sweeps import list_items_with_lost_results, print_mixed_versions
from ringrift_cluster.cli.core.confirmation import require_confirmation
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.id_prefixes import expand_id_prefix, expand_shortened_argument, fetch_all_pages
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Reason
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown
from ringrift_cluster.cli.render.output import print_notice, print_text
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.client.proposals import propose_commands
from ringrift_cluster.protocol.work import WorkFilter
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.errors import Rejected
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.work import COMMAND_WORK_TYPE, Work

JobOrItem = Annotated[str, Argument(help="A job or a work item, or a unique prefix of a job.", names="item", ids="job")]
JobsOrItems = Annotated[
    list[str] | None,
    Argument(
        help="Jobs or work items, or unique prefixes of jobs.", names="item", excludes="--status --config --type --all"
    ),
]
ConfigFilter = Annotated[str, Option(help="Select the items of this config.", names="config")]
TypeFilter = Annotated[str, Option("--type", help="Select the items of this work type, such as training.")]

#: For each value of `--status`, the statuses of the work items that it selects.
CANCELLABLE = {"pending": "pending", "queued": "pending", "running": "claimed,running"}
RETRYABLE = ("failed", "cancelled", "expired", "lost")
MAX_LISTED_ITEMS = 100


class ItemOutcome(msgspec.Struct, frozen=True):
    """The result for one of several work items. `problem` is the reason that the item was skipped, if any."""

    work: str
    problem: str = ""


def cancel_job(
    call: CliContext,
    job_ids: JobsOrItems = None,
    status: Annotated[
        str | None, Option(help="Select the items with this status.", parser=click.Choice(list(CANCELLABLE)))
    ] = None,
    config: ConfigFilter = "",
    work_type: TypeFilter = "",
    select_all: Annotated[bool, Option("--all", help="Select all queued and running items.")] = False,
    yes: Annotated[bool, Option("--yes", "-y", "--force", help="Cancel the selected items without asking.")] = False,
    reason: Reason = "",
) -> None:
    """Stop jobs and cancel their work items.

    Specify either IDs or filters. With filters, the command lists the items and asks for a confirmation.

    The items are not attempted again. The pipeline replaces the items that it created; use `pause CONFIG` to stop it.
    """
    _require_ids_or_filters(job_ids, has_filter=bool(status or config or work_type or select_all))
    if job_ids:
        work_ids = [name for job_id in job_ids for name in _resolve_items_to_cancel(call.client, job_id)]
    else:
        statuses = CANCELLABLE[status] if status else "pending,claimed,running"
        work_ids = [item.work for item in _select_items(call.client, statuses, config, work_type)]
        if work_ids and not yes:
            listed_ids = [*work_ids[:MAX_LISTED_ITEMS], *["..."] * (len(work_ids) > MAX_LISTED_ITEMS)]
            print_text("\n  ".join(["The selected work items are:", *listed_ids]), err=True)
            require_confirmation(f"Cancel {format_count(len(work_ids), 'work item')}", yes=yes, as_json=call.as_json)
    if job_ids and len(work_ids) == 1:
        call.confirm_write(call.client.work_cancel(work_ids[0], reason), f"{work_ids[0]} is cancelled")
    else:
        commands = [CancelWork(work_id, reason) for work_id in dict.fromkeys(work_ids)]
        _apply_to_items(call, commands, "is cancelled", are_named=bool(job_ids))


def retry_job(
    call: CliContext,
    job_ids: JobsOrItems = None,
    status: Annotated[
        str | None,
        Option(
            help="Select the items with this status. Default: failed, and with --type also lost.",
            parser=click.Choice(RETRYABLE),
        ),
    ] = None,
    config: ConfigFilter = "",
    work_type: TypeFilter = "",
    select_all: Annotated[bool, Option("--all", help="Select all failed items.")] = False,
    current_code: Annotated[
        bool, Option("--current-code", help="Run the project's selected code, not the version that was queued.")
    ] = False,
    reason: Reason = "",
) -> None:
    """Queue the work items of finished jobs again.

    Specify either IDs or filters. An item that the pipeline has replaced is reported and skipped. A command of `run`
    is retried only by its ID or with `--type command`. An item is `lost` if it has completed, but its output files
    no longer exist.
    """
    _require_ids_or_filters(job_ids, has_filter=bool(status or config or work_type or select_all))
    if job_ids:
        work_ids = [_resolve_item(call.client, job_id)[0] for job_id in job_ids]
    else:
        items = _select_items_to_retry(call.client, status, config, work_type)
        # A command of `run` may have had effects, so a general filter must not run it again.
        work_ids = [item.work for item in items if work_type or item.spec.work_type != COMMAND_WORK_TYPE]
    if job_ids and len(work_ids) == 1:
        call.confirm_write(
            call.client.work_retry(work_ids[0], reason, current_code=current_code), f"{work_ids[0]} is pending again"
        )
    else:
        commands = [RetryWork(work_id, reason, current_code) for work_id in dict.fromkeys(work_ids)]
        _apply_to_items(call, commands, "is pending again", are_named=bool(job_ids))
    if work_type and work_ids:
        print_mixed_versions(call.client, work_type)


def _select_items_to_retry(client: Client, status: str | None, config: str, work_type: str) -> list[Work]:
    """Return the items oldest first, because an item can be retried only after the items that it depends on."""
    items = []
    if status == "lost" or (work_type and not status and _has_lost_results(client, work_type)):
        items = list_items_with_lost_results(client, work_type, config)
    if status != "lost":
        items += _select_items(client, status or "failed", config, work_type, explains_absence=not items)
    return sorted(items, key=lambda item: item.seq)


def _has_lost_results(client: Client, work_type: str) -> bool:
    try:
        return client.work_progress(work_type).lost > 0
    except NotFound:
        return False


def _require_ids_or_filters(job_ids: list[str] | None, *, has_filter: bool) -> None:
    if not (job_ids or has_filter):
        raise fail("specify either job IDs or filters (--status, --config, --type or --all).", EXIT_USAGE)


def _resolve_item(client: Client, text: str) -> tuple[str, Job | None]:
    """Return the ID of the work item that `text` means, and the job if `text` names one. Raises NotFound."""
    name = expand_shortened_argument(client, text, "job", "item")
    try:
        job = client.job(name).job
    except NotFound:
        try:
            return client.work(name).work.work, None
        except NotFound:
            if (job_id := expand_id_prefix(client, "job", name)) == name:
                raise
        job = client.job(job_id).job
    return job.work, job


def _resolve_items_to_cancel(client: Client, text: str) -> list[str]:
    work_id, job = _resolve_item(client, text)
    item = client.job(job.job).work if job is not None else client.work(work_id).work
    if item is not None and item.shares:
        return _list_lines_to_cancel(client, item)
    if job is not None and job.replaced:
        raise fail(
            f"the job {job.job} has been replaced. To cancel its work item, including the replacement, run "
            f"`ringrift-node jobs cancel {job.work}`.",
            EXIT_REFUSED,
        )
    if job is not None and job.actual not in LIVE_JOB:
        # A later attempt may be running, which the user has not named.
        raise fail(
            f"the job {job.job} has already ended ({job.actual}). To cancel any further attempt, run "
            f"`ringrift-node jobs cancel {job.work}`.",
            EXIT_REFUSED,
        )
    return [work_id]


def _list_lines_to_cancel(client: Client, item: Work) -> list[str]:
    """Return the unfinished lines of a shared job, so that the user sees which lines are cancelled."""
    sweep = item.spec.work_type
    lines = _select_items(client, CANCELLABLE["running"], "", sweep, explains_absence=False)
    names = [line.work for line in sorted(lines, key=lambda line: line.seq) if line.job == item.job]
    advice = f"`ringrift-node jobs cancel --type {sweep}` cancels the whole sweep"
    if not names:
        raise fail(f"{item.work} ran some lines of a sweep, and has no unfinished line; {advice}.", EXIT_REFUSED)
    print_notice(f"{item.work} runs only some lines of its sweep; {advice}")
    return names


def _select_items(
    client: Client, statuses: str, config: str, work_type: str, *, explains_absence: bool = True
) -> list[Work]:
    query_type = partial(WorkFilter, status=statuses, config=config, work_type=work_type)
    items = [item for page in fetch_all_pages(client.work_list, query_type) for item in page.items]
    if not items:
        exit_if_config_is_unknown(client, config)
    if not items and work_type and explains_absence:
        print_notice(_describe_items_of_type(client, work_type))
    return items


def _describe_items_of_type(client: Client, work_type: str) -> str:
    try:
        counts = client.work_progress(work_type).by_status
    except NotFound as error:
        return str(error)
    listed_counts = ", ".join(f"{count:,} {status}" for status, count in counts.items())
    return f"the items of the type {work_type!r} are {listed_counts}; --status selects among them"


def _apply_to_items(
    call: CliContext, commands: Sequence[CancelWork | RetryWork], success_text: str, *, are_named: bool
) -> None:
    """Commit a command for each item. A refusal skips the item, and is an error only if the user named the item."""
    results = call.client.run(propose_commands(call.client.session, commands))
    outcomes = [
        ItemOutcome(command.work, result.detail if isinstance(result, Rejected) else "")
        for command, result in zip(commands, results, strict=True)
    ]
    call.emit({"items": outcomes}, lambda _: _format_outcomes(outcomes, success_text))
    if are_named and any(outcome.problem for outcome in outcomes):
        raise click.exceptions.Exit(EXIT_REFUSED)


def _format_outcomes(outcomes: Sequence[ItemOutcome], success_text: str) -> Iterable[str]:
    if not outcomes:
        yield "no work item matches; `ringrift-node work list` shows the status of each item"
    for outcome in outcomes:
        yield f"{outcome.work} is skipped: {outcome.problem}" if outcome.problem else f"{outcome.work} {success_text}"
