"""The `fleet update` command, which deploys a release to nodes over SSH."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import msgspec
from click.exceptions import Exit

from ringrift_cluster.cli.commands.fleet.install import (
    AsyncClusterRequester,
    print_result,
    progress_printer,
    read_setting_files,
    require_wheel,
    with_host_keys,
)
from ringrift_cluster.cli.commands.fleet.saved_inventory import fetch_inventory
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliContext, fail
from ringrift_cluster.cli.render.format import format_count
from ringrift_cluster.fleet import update as updating
from ringrift_cluster.fleet import update_order
from ringrift_cluster.fleet.ssh import Shell, SshAccessOptions
from ringrift_cluster.fleet.wheel import Wheel


class UpdateOutcomeCounts(msgspec.Struct, frozen=True):
    """The number of machines with each update outcome."""

    release: str
    counts: dict[str, int]


def update_nodes(
    call: CliContext,
    way: SshAccessOptions,
    *,
    accept_new: bool,
    to: str,
    restart: bool,
    dry_run: bool,
    max_parallel: int,
    only: list[str],
    skip: list[str],
    files: list[str],
    ready_s: float,
) -> None:
    """Update nodes and print each result. Exit with code 1 if a machine that was not skipped lacks the release."""
    wheel = require_wheel(to)
    fleet, leader = fetch_inventory(call, call.client), call.client.leader().leader_id
    if unknown := update_order.unknown_names(fleet, [*only, *skip]):
        raise fail(f"unknown machine {unknown[0]!r}; see `ringrift-node fleet list`.", EXIT_USAGE)
    order = update_order.plan_rolling_update(fleet, leader, only, skip)
    if dry_run:
        print_result(order, "\n".join(_format_update_plan(order, wheel)), call.as_json)
        return
    selected = {*order.followers, *order.voters}
    machines = {view.name: view.machine for view in fleet.machines if view.name in selected}
    try:
        contents = {name: read_setting_files(files, name) for name in selected} if files else {}
    except (ValueError, OSError) as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    machines = with_host_keys(machines, way, accept_new=accept_new)
    updater = updating.RollingUpdater(
        wheel=wheel,
        nodes={view.name: view.node_id or view.name for view in fleet.machines},
        cluster=AsyncClusterRequester(call.client),
        connect=lambda name: Shell.open(name, machines[name], way, progress_printer(name)),
        files=contents,
        restart=restart,
        max_parallel=max_parallel,
        ready_s=ready_s,
        tell=lambda result: print_result(result, format_update_outcome(result), call.as_json),
    )
    results = asyncio.run(updater.run(order))
    print_result(
        UpdateOutcomeCounts(wheel.release, updating.count_outcomes(results)),
        "\n".join(_format_update_summary(results)),
        call.as_json,
    )
    if not all(result.outcome in updating.SUCCESSFUL_OUTCOMES for result in results):
        raise Exit(EXIT_REFUSED)


def format_update_outcome(result: updating.MachineUpdateResult) -> str:
    """Format a machine's update result, such as `gpu-1: rolled back to 0.2.0` or `gpu-1: down: REASON`."""
    colon = ":" if result.outcome in (updating.UpdateOutcome.FAILED, updating.UpdateOutcome.DOWN) else ""
    return f"{result.name}: {result.outcome}{colon} {result.detail}".rstrip(" :")


def _format_update_summary(results: list[updating.MachineUpdateResult]) -> Iterator[str]:
    """Count the machines by outcome, and give the reason for each machine that was not updated."""
    yield ""
    for outcome, count in updating.count_outcomes(results).items():
        yield f"{outcome}: {count}"
        if outcome != updating.UpdateOutcome.UPDATED:
            yield from (f"    {result.name}: {result.detail}" for result in results if result.outcome == outcome)
    yield format_count(len(results), "machine")


def _format_update_plan(order: update_order.RolloutOrder, wheel: Wheel) -> list[str]:
    return [
        f"{wheel.release} would be deployed to",
        f"followers, in parallel: {', '.join(order.followers) or 'none'}",
        f"voters, one at a time: {', '.join(order.voters) or 'none'}",
        *(f"skipped {name}: {reason}" for name, reason in order.skipped.items()),
    ]
