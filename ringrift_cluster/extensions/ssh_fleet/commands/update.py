"""The arguments and output of `fleet update`, which deploys a release to nodes over SSH."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
from click.exceptions import Exit

from executors.text.plurals import format_count
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.extensions.ssh_fleet.commands.node_options import read_setting_files
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.update import (
    SUCCESSFUL_OUTCOMES,
    MachineUpdateResult,
    UpdateOutcome,
    count_outcomes,
)
from ringrift_cluster.extensions.ssh_fleet.update_order import (
    RolloutOrder,
    find_unknown_machine_names,
    plan_rolling_update,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.install import get_wheel_or_raise
from ringrift_cluster.extensions.ssh_fleet.workflows.update import update_nodes
from ringrift_cluster.fleet.saved_inventory import fetch_inventory
from ringrift_cluster.fleet.wheel import Wheel


class UpdateOutcomeCounts(msgspec.Struct, frozen=True):
    """The number of machines with each update outcome."""

    release: str
    counts: dict[str, int]


def run_update_command(
    call: CliContext,
    runner: MachineRunner,
    *,
    to: str,
    restart: bool,
    dry_run: bool,
    only: list[str],
    skip: list[str],
    files: list[str],
    ready_s: float,
) -> None:
    """Update nodes and print each result. Exit with code 1 if a machine that was not skipped lacks the release."""
    wheel = get_wheel_or_raise(to)
    fleet = fetch_inventory(call, call.client)
    leader = call.client.leader().leader_id
    if unknown := find_unknown_machine_names(fleet, [*only, *skip]):
        raise fail(f"unknown machine {unknown[0]!r}; see `ringrift-node fleet list`.", EXIT_USAGE)
    order = plan_rolling_update(fleet, leader, only, skip)
    runner.reject_unused_forget_host_key_options([*order.followers, *order.voters])
    if dry_run:
        runner.reporter.report_result(order, "\n".join(_format_update_plan(order, wheel)))
        return
    try:
        contents = {name: read_setting_files(files, name) for name in (*order.followers, *order.voters)}
    except (ValueError, OSError) as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    results = update_nodes(call.client, runner, fleet, order, wheel, files=contents, restart=restart, ready_s=ready_s)
    counts = UpdateOutcomeCounts(wheel.release, count_outcomes(results))
    runner.reporter.report_result(counts, "\n".join(_format_update_summary(results)))
    if not all(result.outcome in SUCCESSFUL_OUTCOMES for result in results):
        raise Exit(EXIT_REFUSED)


def _format_update_summary(results: list[MachineUpdateResult]) -> Iterator[str]:
    """Count the machines by outcome, and give the reason for each machine that was not updated."""
    yield ""
    for outcome, count in count_outcomes(results).items():
        yield f"{outcome}: {count}"
        if outcome != UpdateOutcome.UPDATED:
            yield from (f"    {result.name}: {result.detail}" for result in results if result.outcome == outcome)
    yield format_count(len(results), "machine")


def _format_update_plan(order: RolloutOrder, wheel: Wheel) -> list[str]:
    return [
        f"{wheel.release} would be deployed to",
        f"followers, in parallel: {', '.join(order.followers) or 'none'}",
        f"voters, one at a time: {', '.join(order.voters) or 'none'}",
        *(f"skipped {name}: {reason}" for name, reason in order.skipped.items()),
    ]
