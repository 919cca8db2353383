"""Starts and stops nodes over SSH, which works even if the cluster is down."""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.fleet.install import wait_until_node_ready
from ringrift_cluster.fleet.machines import (
    NamedMachine,
    list_managed_machines,
    resolve_machine_arguments,
    select_named_or_all_machines,
)
from ringrift_cluster.fleet.runner import MachineRunner
from ringrift_cluster.fleet.saved_inventory import fetch_inventory_or_saved_copy
from ringrift_cluster.fleet.ssh import MachineFailed, SshMachineConnection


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


def stop_nodes(cluster: ClusterAccess, runner: MachineRunner, hosts: Sequence[str]) -> bool:
    """Stop the named nodes, or all nodes. Return whether all of them have stopped."""
    fleet, is_current = fetch_inventory_or_saved_copy(cluster)
    targets = select_named_or_all_machines(hosts, fleet)
    runner.validate_forget_host_key_options(targets, fleet if is_current else None)
    targets = runner.confirm_unknown_host_keys(targets)

    async def stop_node(name: str, shell: SshMachineConnection) -> None:
        installation = await shell.send_request("inspect")
        if not installation["installed"]:
            raise MachineFailed(f"no node is installed in {installation['folder']}")
        await shell.send_request("stop")
        runner.report_machine_result(name, "stopped", stopped=True)

    # The voters stop last, so that the followers can still report to them.
    voter_names = {view.name for view in fleet.machines if view.votes}
    stopped = runner.run_action([target for target in targets if target.name not in voter_names], stop_node)
    stopped |= runner.run_action([target for target in targets if target.name in voter_names], stop_node)
    return len(stopped) == len(targets)
