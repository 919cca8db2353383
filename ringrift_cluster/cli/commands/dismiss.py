"""`jobs dismiss`, which clears the alerts of failed work."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

from executors.text.plurals import format_count
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.lookups import fetch_if_exists
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Reason
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.protocol.base import Outcome

#: The kinds of alerts that failed jobs can cause and that last as long as their condition.
CONDITION_KINDS = ("failed_tests", "nodes_failing_tests", "jobs_not_starting", "no_program", "stalled")


def dismiss_failures(
    call: CliContext,
    target: Annotated[str, Argument(help="A failed job, its work item, or a config.", names="item")] = "",
    config: Annotated[str, Option(help="Dismiss the failures of this config.", names="config", excludes="TARGET")] = "",
    work_type: Annotated[str, Option("--type", help="Dismiss only this stage or work type, such as training.")] = "",
    everything: Annotated[
        bool, Option("--all", help="Dismiss all failures.", excludes="TARGET --config --type")
    ] = False,
    reason: Reason = "",
) -> None:
    """Dismiss the alert about failed work.

    The work items stay failed, and a new failure raises the alert again. Alerts about conditions, such as a candidate
    without a verdict, remain until the condition ends.
    """
    if not (target or config or work_type or everything):
        raise fail("name a failed job or a config, or add --all; `ringrift-node status` lists the alerts.", EXIT_USAGE)
    client = call.client
    work_id = _find_work_item(client, target) if target else None
    if work_id and work_type:
        raise fail(f"--type applies to a config, but {target} is a job or a work item.", EXIT_USAGE)
    selected_config = None if work_id else target or config or None
    try:
        outcome = client.work_dismiss(
            work_id, config=selected_config, work_type=work_type or None, everything=everything, reason=reason
        )
    except NotFound as error:
        exit_if_config_is_unknown(client, config)
        noun = "job, work item or config" if target else "config"
        raise fail(
            f"no {noun} {target or config!r} is known; `ringrift-node status` lists the alerts.", EXIT_NOT_FOUND
        ) from error
    call.emit(outcome, lambda _: _format_dismissal(client, outcome))


def _find_work_item(client: Client, name: str) -> str | None:
    """Return the ID of the work item with this ID or with this job, or None."""
    return fetch_if_exists(lambda: client.work(name).work.work) or fetch_if_exists(lambda: client.job(name).job.work)


def _format_dismissal(client: Client, outcome: Outcome) -> Iterator[str]:
    if outcome.result:
        yield f"dismissed {format_count(outcome.result, 'failed work item')}; a new failure raises the alert again"
    else:
        yield "nothing was dismissed, because no such failure raises an alert"
    for alert in client.status().alarms:
        if alert.kind in CONDITION_KINDS:
            yield f"this alert remains until its condition ends: {alert.sentence}"
