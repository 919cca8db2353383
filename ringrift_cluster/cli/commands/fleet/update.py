"""The command `fleet update`: brings another release to nodes over SSH."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import msgspec
from click.exceptions import Exit

from ringrift_cluster.cli.commands.fleet.install import (
    ClusterRequests,
    files_of,
    say,
    tell_progress,
    wheel_of,
    with_host_keys,
)
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliCall, fail
from ringrift_cluster.fleet import update as updating
from ringrift_cluster.fleet import update_order
from ringrift_cluster.fleet.ssh import Access, Shell
from ringrift_cluster.fleet.wheel import Wheel


class Summary(msgspec.Struct, frozen=True):
    """What became of all machines."""

    release: str
    counts: dict[str, int]


def update_nodes(
    call: CliCall,
    way: Access,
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
    """Update nodes and print what became of each. Exits with 1 when one that was not left out lacks the release."""
    wheel = wheel_of(to)
    fleet, leader = call.client.fleet(), call.client.leader().leader_id
    if unknown := update_order.unknown_names(fleet, [*only, *skip]):
        raise fail(f"no machine {unknown[0]!r} is known; see `ringrift-node fleet list`.", EXIT_USAGE)
    order = update_order.plan(fleet, leader, only, skip)
    if dry_run:
        say(order, "\n".join(_plan_lines(order, wheel)), call.as_json)
        return
    chosen = {*order.followers, *order.voters}
    machines = {view.name: view.machine for view in fleet.machines if view.name in chosen}
    try:
        contents = {name: files_of(files, name) for name in chosen} if files else {}
    except (ValueError, OSError) as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    machines = with_host_keys(machines, way, accept_new=accept_new)
    updater = updating.Updater(
        wheel=wheel,
        nodes={view.name: view.node_id or view.name for view in fleet.machines},
        cluster=ClusterRequests(call.client),
        connect=lambda name: Shell.open(name, machines[name], way, tell_progress(name)),
        files=contents,
        restart=restart,
        max_parallel=max_parallel,
        ready_s=ready_s,
        tell=lambda one: say(one, outcome_of(one), call.as_json),
    )
    done = asyncio.run(updater.run(order))
    say(Summary(wheel.release, updating.counts(done)), "\n".join(_summary_lines(done)), call.as_json)
    if not all(one.outcome in updating.GOOD for one in done):
        raise Exit(EXIT_REFUSED)


def outcome_of(one: updating.Update) -> str:
    """`gpu-1: rolled back to 0.2.0`, or with the reason as a sentence: `gpu-1: down: it does not answer`."""
    colon = ":" if one.outcome in (updating.UpdateOutcome.FAILED, updating.UpdateOutcome.DOWN) else ""
    return f"{one.name}: {one.outcome}{colon} {one.detail}".rstrip(" :")


def _summary_lines(done: list[updating.Update]) -> Iterator[str]:
    """Machines by outcome, with the reasons of those that do not have the release."""
    yield ""
    for outcome, count in updating.counts(done).items():
        yield f"{outcome}: {count}"
        if outcome != updating.UpdateOutcome.UPDATED:
            yield from (f"    {one.name}: {one.detail}" for one in done if one.outcome == outcome)
    yield f"{len(done)} machines"


def _plan_lines(order: update_order.Rollout, wheel: Wheel) -> list[str]:
    return [
        f"{wheel.release} would go to",
        f"followers, in parallel: {', '.join(order.followers) or 'none'}",
        f"voters, one at a time: {', '.join(order.voters) or 'none'}",
        *(f"left out: {name}: {why}" for name, why in order.skipped.items()),
    ]
