"""Returns a cluster's rented machines before the cluster is uninstalled.

Only the leader's autoscaler calls the provider. It applies the same guards as for `fleet terminate`, so a machine with
the last copy of a file stays until the file has been copied.
"""

from __future__ import annotations

import time
from collections.abc import Collection

from ringrift_cluster.client import Client
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.workflows.uninstall import POLL_INTERVAL_S, REASON, fetch_node_details
from ringrift_cluster.fleet.errors import OperationAbortedError
from ringrift_cluster.fleet.inventory import mark_for_termination
from ringrift_cluster.protocol.fleet import Fleet, MachineChange, MachineView
from ringrift_cluster.protocol.wire import decode_response
from statemachine.artifacts import last_copies
from statemachine.nodes.rentals import machine_name_prefix
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Autoscaling

#: How long the machines are given to hand over their files and to be terminated, in addition to `late_ms`.
RETURN_TIMEOUT_S = 1_800.0
#: The jobs would be stopped with the cluster anyway, so no machine is paid for until they finish.
_JOB_DEADLINE_S = 10.0
_PAUSE_REASON = "`fleet uninstall --all` has stopped the launch of machines"


def list_rented_machines(fleet: Fleet) -> list[str]:
    return [*(view.name for view in fleet.machines if view.machine.rented), *fleet.unknown_machines]


def select_machines_to_return(client: Client, fleet: Fleet) -> list[MachineView]:
    """Return the machines that the cluster has launched or is terminating already, except for voters.

    Raises OperationAbortedError if one of them is dead and has files that exist nowhere else.
    """
    if not _fetch_policy(client).may_terminate:
        return []
    prefix = machine_name_prefix(client.raft_state().cluster_id)
    views = [
        view
        for view in fleet.machines
        if (rented := view.machine.rented) and (view.name.startswith(prefix) or rented.ending) and not view.votes
    ]
    for view in views:
        _refuse_loss_of_last_copies(client, view)
    return views


def _fetch_policy(client: Client) -> Autoscaling:
    return decode_response(bytes(client.setting("autoscaling").value), Autoscaling)


def _refuse_loss_of_last_copies(client: Client, view: MachineView) -> None:
    if not view.node_id or (view.machine.rented and view.machine.rented.may_lose_files):
        return
    node = fetch_node_details(client, view.node_id)
    if node and node.peer.status is PeerStatus.DEAD and node.last_copies and node.last_copies.count:
        files = last_copies.describe_last_copies(node.last_copies, last_copies.MAX_LISTED)
        raise OperationAbortedError(
            f"the rented machine {view.name} is dead and has the last copy of {files}, so nothing was uninstalled; "
            f"start its node, or give up the files with `ringrift-node fleet terminate {view.name} --force`."
        )


def return_rented_machines(client: Client, runner: MachineRunner, confirmed_names: Collection[str]) -> list[str]:
    """Stop launches, have the machines terminated, and wait until they are gone. Return the machines that remain.

    Raises OperationAbortedError if a machine was launched after the confirmation, or does not end in time.
    """
    policy = _fetch_policy(client)
    if policy.enabled or (policy.may_terminate and confirmed_names):
        # The pause also keeps the jobs of these machines from starting again on the other nodes.
        client.pause(True, _PAUSE_REASON)
        runner.reporter.report_notice("paused the cluster, so that it launches no machine and starts no job")
    fleet = client.fleet()
    if new_names := sorted({*list_rented_machines(fleet)} - {*confirmed_names}):
        raise OperationAbortedError(
            f"the autoscaler has launched {', '.join(new_names)} in the meantime, so nothing was uninstalled; run this "
            "command again."
        )
    if views := select_machines_to_return(client, fleet):
        runner.reporter.report_notice(f"terminating {', '.join(view.name for view in views)}")
    deadline = time.monotonic() + RETURN_TIMEOUT_S + policy.late_ms / 1000
    while views:
        for view in views:
            _request_termination(client, view)
        if time.monotonic() >= deadline:
            raise OperationAbortedError(
                "these rented machines still exist, so nothing was uninstalled: "
                f"{', '.join(view.name for view in views)}; `ringrift-node fleet scaling` and `ringrift-node status` "
                "show why. Fix the cause and run this command again. To terminate them at the provider instead, first "
                "run `ringrift-node settings change autoscaling dry_run=true`."
            )
        time.sleep(POLL_INTERVAL_S)  # The API has no request that waits for a termination.
        fleet = client.fleet()
        views = select_machines_to_return(client, fleet)
    return list_rented_machines(fleet)


def _request_termination(client: Client, view: MachineView) -> None:
    """Mark a machine for termination, and stop its jobs. The next poll repeats a change that loses to another."""
    if view.machine.rented and not view.machine.rented.ending:
        marked = mark_for_termination(view.machine, "the cluster is being uninstalled", may_lose_files=False)
        client.change_machines([MachineChange(view.name, marked, view.version)], by="fleet uninstall")
    node = fetch_node_details(client, view.node_id) if view.node_id else None
    if node and node.jobs and not node.peer.drain_deadline_ms:
        client.drain(view.node_id, reason=REASON, deadline_s=_JOB_DEADLINE_S)
