"""The `fleet uninstall` command, which removes a node from the cluster and from its machine."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from ringrift_cluster.cli.commands.fleet.certificates import trusts_authority
from ringrift_cluster.cli.commands.fleet.install import NamedMachine, progress_printer, voter_addresses
from ringrift_cluster.cli.commands.fleet.machines import Machines, configured_voters, named_machines
from ringrift_cluster.cli.commands.fleet.saved_inventory import fetch_inventory, read_inventory
from ringrift_cluster.cli.commands.peers import watch_drain
from ringrift_cluster.cli.core.context import EXIT_REFUSED, CliContext, fail
from ringrift_cluster.cli.render.format import format_count
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.config.members import parse_member
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.fleet.maintenance import responding_voters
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


def uninstall_node(call: CliContext, machines: Machines, host: str, *, purge: bool, drain: bool) -> None:
    """Retire a node, and delete it from its machine and the inventory. Every step can be repeated."""
    client = call.client
    fleet = fetch_inventory(call, client)
    (target,) = machines.trusted(named_machines([host], fleet))
    entry = next((view for view in fleet.machines if view.name == target.name), None)
    installation = _inspect(machines, target)
    node = installation["node_id"]
    view = _read_node(client, node)
    is_alive = view is not None and view.peer.status is PeerStatus.ALIVE
    if not installation["installed"] and (not target.is_at(entry.machine) if entry is not None else is_alive):
        # Only the data of an earlier node is left here, and the name now belongs to another machine.
        _delete_installation(machines, target, installation, purge=purge)
        return
    _require_member_of_cluster(call, target, entry, installation)
    _retire(client, machines, target, node, drain=drain)
    with suppress(NotFound):
        client.token_revoke(node_token_name(node), REASON)
    _delete_installation(machines, target, installation, purge=purge)
    if entry is not None:
        (result,) = client.change_machines([MachineChange(entry.name, None, entry.version)], by="fleet uninstall")
        if result.code:
            raise fail(f"{result.detail}; run `ringrift-node fleet remove {entry.name}`.", EXIT_REFUSED)
        fetch_inventory(call, client)


def uninstall_offline(call: CliContext, machines: Machines, host: str, *, purge: bool) -> None:
    """Delete a node of a cluster that has been shut down. Exit with an error if one of its voters responds."""
    (target,) = machines.trusted(named_machines([host], read_inventory(call.saved_cluster)))
    installation = _inspect(machines, target)
    voters = configured_voters([installation])
    addresses = [(voter.host, voter.port) for voter in voters]
    is_running_voter = installation["running"] and installation["has_raft_log"]
    if (
        is_running_voter
        or responding_voters(addresses)
        or machines.require(target, "probe", "nothing was changed.", addresses=addresses)["responding"]
    ):
        raise fail(
            f"a voter of the cluster of {target.name} is running; omit --offline, or stop the cluster with "
            "`ringrift-node fleet stop --all`. Nothing was changed.",
            EXIT_REFUSED,
        )
    machines.require(target, "stop", "nothing was deleted.")
    _delete_installation(machines, target, installation, purge=purge)


def _inspect(machines: Machines, target: NamedMachine) -> Mapping[str, Any]:
    """Describe the installation on a machine. Exit with an error if there is none."""
    if_lost = (
        f"if the node is permanently lost, run `ringrift-node retire {target.name}` and `ringrift-node fleet remove "
        f"{target.name}`."
    )
    installation: Mapping[str, Any] = machines.require(target, "inspect", f"nothing was changed; {if_lost}")
    if not (installation["installed"] or installation["has_leftovers"]):
        raise fail(
            f"no node is installed in {installation['folder']}; specify its directory with --dir, or, {if_lost}",
            EXIT_REFUSED,
        )
    return installation


def _require_member_of_cluster(
    call: CliContext, target: NamedMachine, entry: MachineView | None, installation: Mapping[str, Any]
) -> None:
    """Exit with an error unless the cluster's records of this name describe this installation."""
    voters = {*map(parse_member, voter_addresses(call.client))}
    has_our_ca = call.ca is not None and trusts_authority(installation["authority"], call.ca.read_bytes())
    if installation["installed"] and not (has_our_ca or voters & {*configured_voters([installation])}):
        raise fail(
            f"{installation['folder']} contains a node of another cluster; connect to that cluster, or pass --offline "
            "if it no longer exists.",
            EXIT_REFUSED,
        )
    if entry is not None and not target.is_at(entry.machine):
        raise fail(
            f"the inventory has {entry.name} at {entry.machine.address}, port {entry.machine.port}; pass only the name "
            "to uninstall that node.",
            EXIT_REFUSED,
        )
    if entry is not None and entry.machine.rented is not None:
        raise fail(
            f"{entry.name} is a cloud machine that is still billed; run `ringrift-node fleet terminate {entry.name}`.",
            EXIT_REFUSED,
        )


def _read_node(client: Client, node: str) -> PeerView | None:
    try:
        return client.peer(node, View(consistency=Consistency.LINEARIZABLE))
    except NotFound:
        return None


def _voter_obstacle(client: Client, node: str) -> str:
    if any(row.node_id == node for row in client.voters().voters):
        return (
            f"{node} is a voter; run `ringrift-node fleet replace-voter {node} NEW` or `ringrift-node voters remove "
            f"{node}` first"
        )
    return ""


def data_obstacle(node: str, view: PeerView | None) -> str:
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
            f"running to save them, or stop the node and run `ringrift-node retire {node} --force` to discard them"
        )
    if view.jobs:
        return f"{node} has {format_count(len(view.jobs), 'running job')}; pass --drain to let them finish"
    return ""


def _retire(client: Client, machines: Machines, target: NamedMachine, node: str, *, drain: bool) -> None:
    """Drain, stop and retire a node. Exit with an error if it is a voter, or if work or data would be lost."""
    tell, view = progress_printer(target.name), _read_node(client, node)
    if obstacle := _voter_obstacle(client, node) or ("" if drain else data_obstacle(node, view)):
        raise fail(f"{obstacle}. Nothing was changed.", EXIT_REFUSED)
    if view is not None and not view.peer.draining:
        client.drain(node, reason=REASON)
    for progress in watch_drain(client, node, 0.0) if drain and view is not None else ():
        if progress.problem:
            raise fail(f"{progress.problem}. {node} remains drained, and nothing was deleted.", EXIT_REFUSED)
        if progress.running or progress.last_copies.count:
            jobs, files = format_count(progress.running, "job"), format_count(progress.last_copies.count, "file")
            tell(f"draining: {jobs} to finish and {files} to copy")
    # A job may have started before the drain.
    if obstacle := data_obstacle(node, _read_node(client, node)):
        raise fail(f"{obstacle}. {node} remains drained, and nothing was deleted.", EXIT_REFUSED)
    machines.require(target, "stop", f"{node} remains drained, and nothing was deleted.")
    deadline = time.monotonic() + STOPPED_TIMEOUT_S
    if view is not None and view.peer.status is PeerStatus.ALIVE:
        tell("stopped; waiting until the cluster no longer lists the node as alive")
    while (view := _read_node(client, node)) is not None and view.peer.status is PeerStatus.ALIVE:
        if time.monotonic() > deadline:
            raise fail(f"{node} is still alive, so another process uses its ID. Nothing was deleted.", EXIT_REFUSED)
        time.sleep(POLL_INTERVAL_S)  # The status changes only after missed heartbeats.
    # Another holder of its files may have failed in the meantime.
    if obstacle := data_obstacle(node, view):
        raise fail(
            f"{obstacle}. Nothing was deleted; `ringrift-node fleet start {target.name}` starts the node.", EXIT_REFUSED
        )
    if view is not None:
        client.remove_peer(node, REASON)


def _delete_installation(
    machines: Machines, target: NamedMachine, installation: Mapping[str, Any], *, purge: bool
) -> None:
    names = list(Settings.model_fields)
    response = machines.require(target, "uninstall", "run this command again.", setting_names=names, purge=purge)
    kept = "".join(f"\n    kept {path}" for path in response["kept"])
    machines.report(target.name, f"uninstalled from {installation['folder']}{kept}", **response)
    if installation["has_certificate"]:
        print_text(
            f"if its key may have been copied, run `ringrift-node certs revoke {installation['node_id']}`", err=True
        )
