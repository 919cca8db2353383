"""Starts and stops nodes over SSH, which works even if the cluster is down."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from ringrift_cluster.extensions.ssh_fleet.install import wait_until_node_ready
from ringrift_cluster.extensions.ssh_fleet.machines import (
    NamedMachine,
    list_managed_machines,
    resolve_machine_arguments,
    select_named_or_all_machines,
)
from ringrift_cluster.extensions.ssh_fleet.quorum import QuorumGuard
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.workflows.cluster_requests import AsyncClusterRequester
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import parse_configured_voters
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError
from ringrift_cluster.fleet.saved_inventory import OPTIONAL_RETRY_S, fetch_inventory_or_saved_copy
from ringrift_cluster.protocol.fleet import Fleet


def start_nodes(cluster: ClusterAccess, runner: MachineRunner, hosts: Sequence[str], ready_s: float) -> bool:
    """Start the named nodes, or all nodes. Return whether all of them are ready."""
    fleet, is_current = fetch_inventory_or_saved_copy(cluster)
    if hosts:
        targets = resolve_machine_arguments(hosts, fleet)
        runner.validate_forget_host_key_options(targets, fleet if is_current else None)
        return _start_and_wait_until_ready(runner, targets, ready_s)
    if not fleet.machines:
        raise InvalidFleetInputError(
            "no machines are known; name the voters, as in `ringrift-node fleet start a=USER@ADDRESS "
            "b=USER@ADDRESS`, and then run `ringrift-node fleet start` for the other nodes."
        )
    if is_current:
        runner.validate_forget_host_key_options(list_managed_machines(fleet), fleet)
    voter_names = {view.name for view in fleet.machines if view.votes}
    voters = [target for target in list_managed_machines(fleet) if target.name in voter_names]
    voters_are_ready = _start_and_wait_until_ready(runner, voters, ready_s)
    # The saved inventory may be outdated, and the running voters have the current one.
    fleet, _ = fetch_inventory_or_saved_copy(cluster)
    followers = [target for target in list_managed_machines(fleet) if target.name not in voter_names]
    if not is_current:
        # The followers were not known earlier. The voters already run, so an unknown name only causes a warning.
        runner.validate_forget_host_key_options([*voters, *followers], None)
    followers_are_ready = _start_and_wait_until_ready(runner, followers, ready_s)
    return voters_are_ready and followers_are_ready


def _start_and_wait_until_ready(runner: MachineRunner, targets: Sequence[NamedMachine], ready_s: float) -> bool:
    """Start all nodes before waiting for any, because no node is ready without a quorum. Return whether all are."""
    targets = runner.confirm_unknown_host_keys(targets)
    responses = runner.broadcast_request(targets, "start")

    async def wait_and_report(name: str, shell: SshMachineConnection) -> None:
        await wait_until_node_ready(shell, ready_s, runner.make_progress_callback(name))
        response = responses[name]
        status = "started" if response["started"] else "already running"
        runner.report_machine_result(name, f"{status} ({response['release']})", **response)

    ready = runner.run_action([target for target in targets if target.name in responses], wait_and_report)
    return len(ready) == len(targets)


def stop_nodes(cluster: ClusterAccess, runner: MachineRunner, hosts: Sequence[str], *, force: bool) -> bool:
    """Stop the named nodes, or all nodes. Return whether all of them have stopped. Raises FleetError."""
    fleet, is_current = fetch_inventory_or_saved_copy(cluster)
    targets = select_named_or_all_machines(hosts, fleet)
    runner.validate_forget_host_key_options(targets, fleet if is_current else None)
    targets = runner.confirm_unknown_host_keys(targets)

    async def inspect_installation(name: str, shell: SshMachineConnection) -> Any:
        installation = await shell.send_request("inspect")
        if not installation["installed"]:
            raise MachineFailed(f"no node is installed in {installation['folder']}")
        return installation

    async def stop_node(name: str, shell: SshMachineConnection) -> None:
        await shell.send_request("stop")
        runner.report_machine_result(name, "stopped", stopped=True)

    installations = runner.run_action(targets, inspect_installation)
    reachable = [target for target in targets if target.name in installations]
    # The Raft log identifies a voter even if the inventory is outdated or missing.
    voters = [target for target in reachable if installations[target.name]["has_raft_log"]]
    if hosts and not force and not _includes_every_voter(targets, fleet, installations):
        running_voters = [target for target in voters if installations[target.name]["running"]]
        _require_quorum_without_voters(cluster, runner, running_voters, installations)
    # The voters stop last, so that the followers can still report to them.
    stopped = runner.run_action([target for target in reachable if target not in voters], stop_node)
    stopped |= runner.run_action(voters, stop_node)
    return len(stopped) == len(targets)


def _includes_every_voter(targets: Sequence[NamedMachine], fleet: Fleet, installations: Mapping[str, Any]) -> bool:
    """Check whether the operator has named all voters, and therefore means to stop the cluster."""
    voter_ids = {view.node_id or view.name for view in fleet.machines if view.votes}
    voter_ids |= {voter.id for voter in parse_configured_voters(installations.values())}
    named_ids = {installations.get(target.name, {}).get("node_id", target.name) for target in targets}
    return voter_ids <= named_ids


def _require_quorum_without_voters(
    cluster: ClusterAccess, runner: MachineRunner, voters: Sequence[NamedMachine], installations: Mapping[str, Any]
) -> None:
    if not voters:
        return
    voter_ids = {target.name: installations[target.name]["node_id"] for target in voters}
    with cluster.connect(retry_s=OPTIONAL_RETRY_S) as client:
        fetch_voters = AsyncClusterRequester(client).fetch_voters
        guard = QuorumGuard(fetch_voters, runner.make_ssh_connect_function(voters), voter_ids)
        obstacle = asyncio.run(guard.find_obstacle_to_stopping(list(voter_ids)))
    if obstacle:
        raise OperationAbortedError(
            f"cannot stop {', '.join(voter_ids)}: {obstacle}. Pass --force to give up the quorum, or stop the whole "
            "cluster with `ringrift-node fleet stop --all`. Nothing was changed."
        )
