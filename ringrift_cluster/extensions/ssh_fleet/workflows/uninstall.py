"""Removes a node from the cluster and from its machine. A refusal or a failed step raises OperationAbortedError."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from executors.text.plurals import format_count
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.config.members import parse_member
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine, resolve_machine_arguments
from ringrift_cluster.extensions.ssh_fleet.maintenance import find_responding_voters
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.workflows.certificates import ca_bundle_contains_certificate
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import fetch_voter_entries, parse_configured_voters
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.drain import watch_drain
from ringrift_cluster.fleet.errors import OperationAbortedError
from ringrift_cluster.fleet.saved_inventory import fetch_inventory, read_saved_inventory
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.fleet import MachineChange, MachineView
from ringrift_cluster.protocol.peers import PeerView
from statemachine.artifacts.last_copies import describe_last_copies
from statemachine.cluster.tokens import node_token_name
from statemachine.replica import Consistency
from statemachine.schema.peers import PeerStatus

POLL_INTERVAL_S = 1.0
#: How long the cluster may list a stopped node as alive before the command gives up.
STOPPED_TIMEOUT_S = 600.0
REASON = "the node is being uninstalled"


def uninstall_node(cluster: ClusterAccess, runner: MachineRunner, host: str, *, purge: bool, drain: bool) -> None:
    """Retire a node, and delete it from its machine and the inventory. Every step can be repeated."""
    client = cluster.client
    fleet = fetch_inventory(cluster, client)
    targets = resolve_machine_arguments([host], fleet)
    runner.validate_forget_host_key_options(targets, fleet)
    (target,) = runner.confirm_unknown_host_keys(targets)
    entry = next((view for view in fleet.machines if view.name == target.name), None)
    installation = _inspect_installation(runner, target)
    node = installation["node_id"]
    view = fetch_node_details(client, node)
    name_is_reused = _is_node_alive(view) if entry is None else not target.has_same_ssh_address(entry.machine)
    if name_is_reused and not installation["installed"]:
        # Only the data of an earlier node is left here, and the name now belongs to another machine.
        _delete_installation(runner, target, installation, purge=purge)
        return
    _require_member_of_cluster(cluster, target, entry, installation)
    _retire_node(client, runner, target, node, drain=drain)
    with suppress(NotFound):
        client.token_revoke(node_token_name(node), REASON)
    _delete_installation(runner, target, installation, purge=purge)
    if entry is not None:
        (result,) = client.change_machines([MachineChange(entry.name, None, entry.version)], by="fleet uninstall")
        if result.code:
            raise OperationAbortedError(f"{result.detail}; run `ringrift-node fleet remove {entry.name}`.")
        fetch_inventory(cluster, client)


def uninstall_node_offline(cluster: ClusterAccess, runner: MachineRunner, host: str, *, purge: bool) -> None:
    """Delete a node of a cluster that has been shut down, unless one of its voters responds."""
    fleet = read_saved_inventory(cluster.saved_cluster)
    targets = resolve_machine_arguments([host], fleet)
    runner.validate_forget_host_key_options(targets, None)
    (target,) = runner.confirm_unknown_host_keys(targets)
    installation = _inspect_installation(runner, target)
    if _is_any_voter_running(runner, target, installation):
        raise OperationAbortedError(
            f"a voter of the cluster of {target.name} is running; omit --offline, or stop the cluster with "
            "`ringrift-node fleet stop --all`. Nothing was changed."
        )
    runner.send_request_or_abort(target, "stop", "nothing was deleted.")
    _delete_installation(runner, target, installation, purge=purge)


def _is_any_voter_running(runner: MachineRunner, target: NamedMachine, installation: Mapping[str, Any]) -> bool:
    """Check whether the node is a running voter, or one of its voters responds to this machine or to the node's."""
    if installation["running"] and installation["has_raft_log"]:
        return True
    addresses = [(voter.host, voter.port) for voter in parse_configured_voters([installation])]
    if find_responding_voters(addresses):
        return True
    response = runner.send_request_or_abort(target, "probe", "nothing was changed.", addresses=addresses)
    return bool(response["responding"])


def _inspect_installation(runner: MachineRunner, target: NamedMachine) -> Mapping[str, Any]:
    """Describe the installation on a machine, which must exist."""
    advice = (
        f"if the node is permanently lost, run `ringrift-node nodes retire {target.name}` and "
        f"`ringrift-node fleet remove "
        f"{target.name}`."
    )
    installation: Mapping[str, Any] = runner.send_request_or_abort(target, "inspect", f"nothing was changed; {advice}")
    if not (installation["installed"] or installation["has_leftovers"]):
        raise OperationAbortedError(
            f"no node is installed in {installation['folder']}; specify its directory with --dir, or, {advice}"
        )
    return installation


def _require_member_of_cluster(
    cluster: ClusterAccess, target: NamedMachine, entry: MachineView | None, installation: Mapping[str, Any]
) -> None:
    """Abort unless the cluster's records of this name describe this installation."""
    voters = {*map(parse_member, fetch_voter_entries(cluster.client))}
    ca = cluster.ca_certificate_path
    has_our_ca = ca is not None and ca_bundle_contains_certificate(installation["authority"], ca.read_bytes())
    has_our_voter = not voters.isdisjoint(parse_configured_voters([installation]))
    if installation["installed"] and not (has_our_ca or has_our_voter):
        raise OperationAbortedError(
            f"{installation['folder']} contains a node of another cluster; connect to that cluster, or pass --offline "
            "if it no longer exists."
        )
    if entry is None:
        return
    if not target.has_same_ssh_address(entry.machine):
        raise OperationAbortedError(
            f"the inventory has {entry.name} at {entry.machine.address}, port {entry.machine.port}; pass only the name "
            "to uninstall that node."
        )
    if entry.machine.rented is not None:
        raise OperationAbortedError(
            f"{entry.name} is a cloud machine that is still billed; run `ringrift-node fleet terminate {entry.name}`."
        )


def fetch_node_details(client: Client, node: str) -> PeerView | None:
    try:
        return client.peer(node, View(consistency=Consistency.LINEARIZABLE))
    except NotFound:
        return None


def _is_node_alive(view: PeerView | None) -> bool:
    return view is not None and view.peer.status is PeerStatus.ALIVE


def describe_possible_data_loss(node: str, view: PeerView | None) -> str:
    """Return the work or data that would be lost with a node, or an empty string."""
    if view is None:
        return ""
    if view.last_copies is None:
        return (
            "the cluster's release does not report last copies; upgrade it, or drain, stop and retire "
            f"{node} before you uninstall it"
        )
    if view.last_copies.count:
        return (
            f"{node} has the last copy of {describe_last_copies(view.last_copies)}; pass --drain while the node is "
            f"running to save them, or stop the node and run `ringrift-node nodes retire {node} --force` to discard "
            "them"
        )
    if view.jobs:
        return f"{node} has {format_count(len(view.jobs), 'running job')}; pass --drain to let them finish"
    return ""


def _retire_node(client: Client, runner: MachineRunner, target: NamedMachine, node: str, *, drain: bool) -> None:
    """Drain, stop and retire a node. Abort if it is a voter, or if work or data would be lost."""
    report_progress = runner.make_progress_callback(target.name)
    view = fetch_node_details(client, node)
    if any(row.node_id == node for row in client.voters().voters):
        raise OperationAbortedError(
            f"{node} is a voter; run `ringrift-node fleet replace-voter {node} NEW` or "
            f"`ringrift-node cluster voters remove "
            f"{node}` first. Nothing was changed."
        )
    if not drain and (loss := describe_possible_data_loss(node, view)):
        raise OperationAbortedError(f"{loss}. Nothing was changed.")
    if view is not None and not view.peer.draining:
        client.drain(node, reason=REASON)
    if drain and view is not None:
        _wait_until_drained(client, node, report_progress)
    # A job may have started before the drain.
    if loss := describe_possible_data_loss(node, fetch_node_details(client, node)):
        raise OperationAbortedError(f"{loss}. {node} remains drained, and nothing was deleted.")
    runner.send_request_or_abort(target, "stop", f"{node} remains drained, and nothing was deleted.")
    if _is_node_alive(view):
        report_progress("stopped; waiting until the cluster no longer lists the node as alive")
    view = _wait_until_not_alive(client, node)
    # Another holder of its files may have failed in the meantime.
    if loss := describe_possible_data_loss(node, view):
        raise OperationAbortedError(
            f"{loss}. Nothing was deleted; `ringrift-node fleet start {target.name}` starts the node."
        )
    if view is not None:
        client.remove_peer(node, REASON)


def _wait_until_drained(client: Client, node: str, report_progress: Callable[[str], None]) -> None:
    for progress in watch_drain(client, node, 0.0):
        if progress.problem:
            raise OperationAbortedError(f"{progress.problem}. {node} remains drained, and nothing was deleted.")
        if progress.running or progress.last_copies.count:
            jobs = format_count(progress.running, "job")
            files = format_count(progress.last_copies.count, "file")
            report_progress(f"draining: {jobs} to finish and {files} to copy")


def _wait_until_not_alive(client: Client, node: str) -> PeerView | None:
    """Return the cluster's view of a stopped node once the cluster no longer lists it as alive."""
    deadline = time.monotonic() + STOPPED_TIMEOUT_S
    while True:
        view = fetch_node_details(client, node)
        if not _is_node_alive(view):
            return view
        if time.monotonic() > deadline:
            raise OperationAbortedError(f"{node} is still alive, so another process uses its ID. Nothing was deleted.")
        time.sleep(POLL_INTERVAL_S)  # The status changes only after missed heartbeats.


def _delete_installation(
    runner: MachineRunner, target: NamedMachine, installation: Mapping[str, Any], *, purge: bool
) -> None:
    response = runner.send_request_or_abort(
        target, "uninstall", "run this command again.", setting_names=list(Settings.model_fields), purge=purge
    )
    runner.report_machine_result(target.name, describe_deletion(installation, response), **response)
    if installation["has_certificate"]:
        runner.reporter.report_notice(
            f"if its key may have been copied, run `ringrift-node cluster certs revoke {installation['node_id']}`"
        )


def describe_deletion(installation: Mapping[str, Any], response: Mapping[str, Any]) -> str:
    """Describe the response to an `uninstall` request."""
    remaining_paths = "".join(f"\n    kept {path}" for path in response["kept"])
    return f"uninstalled from {installation['folder']}{remaining_paths}"
