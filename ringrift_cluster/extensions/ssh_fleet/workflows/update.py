"""Runs a rolling update on the machines of the inventory."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from ringrift_cluster.client import Client
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.update import MachineUpdateResult, RollingUpdater, UpdateOutcome
from ringrift_cluster.extensions.ssh_fleet.update_order import RolloutOrder
from ringrift_cluster.extensions.ssh_fleet.workflows.cluster_requests import AsyncClusterRequester
from ringrift_cluster.fleet.wheel import Wheel
from ringrift_cluster.protocol.fleet import Fleet


def update_nodes(
    client: Client,
    runner: MachineRunner,
    fleet: Fleet,
    order: RolloutOrder,
    wheel: Wheel,
    *,
    level: int,
    files: Mapping[str, Mapping[str, bytes]],
    restart: bool,
    ready_s: float,
) -> list[MachineUpdateResult]:
    """Deploy a release and report each machine's result. See `RollingUpdater` for the parameters."""
    selected_names = {*order.followers, *order.voters}
    targets = [NamedMachine(view.name, view.machine) for view in fleet.machines if view.name in selected_names]
    updater = RollingUpdater(
        wheel=wheel,
        nodes={view.name: view.node_id or view.name for view in fleet.machines},
        cluster=AsyncClusterRequester(client),
        connect=runner.make_ssh_connect_function(runner.confirm_unknown_host_keys(targets)),
        files=files,
        outdated_nodes={row.peer for row in client.peers().peers if row.facts.feature_level < level},
        restart=restart,
        max_parallel=runner.max_parallel,
        ready_s=ready_s,
        on_result=lambda result: runner.reporter.report_result(result, format_update_outcome(result)),
    )
    return asyncio.run(updater.run(order))


def format_update_outcome(result: MachineUpdateResult) -> str:
    """Format a machine's update result, such as `gpu-1: rolled back to 0.2.0` or `gpu-1: down: REASON`."""
    colon = ":" if result.outcome in (UpdateOutcome.FAILED, UpdateOutcome.DOWN) else ""
    return f"{result.name}: {result.outcome}{colon} {result.detail}".rstrip(" :")
