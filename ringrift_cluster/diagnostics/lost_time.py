"""Names the largest loss of machine time, and its remedy."""

from __future__ import annotations

from ringrift_cluster.diagnostics.machine_time import Account, FleetTime, sum_machine_time

#: Each text completes "time is lost to".
LOSS_NAMES = {
    Account.INPUTS: "waiting for inputs",
    Account.OUTPUTS: "delivering outputs",
    Account.DISCARDED: "discarded work",
    Account.OUT_OF_SERVICE: "being out of service",
}
_REMEDIES = {
    Account.INPUTS: "for the awaited files or builds, run `ringrift-node nodes show {node}`",
    Account.OUTPUTS: "check the uplink of {node}, and for upload errors, run `ringrift-node artifacts status`",
    Account.DISCARDED: "for the errors of its jobs, run `ringrift-node jobs --ended --node {node}`",
    Account.OUT_OF_SERVICE: "for the reason, run `ringrift-node nodes show {node}`",
}


def advise_on_loss(account: Account, node: str) -> str:
    return _REMEDIES[account].format(node=node)


def find_largest_fault(fleet_time: FleetTime) -> Account:
    """Return the account to which the wasteful nodes have lost the most time."""
    return sum_machine_time(fleet_time.by_node[name] for name in fleet_time.wasteful_nodes).largest_fault


def describe_obstacle_to_more_machines(fleet_time: FleetTime) -> str:
    """Return the loss to remove before adding machines, or an empty string if the machines mostly run programs."""
    total = fleet_time.total
    if fleet_time.wasteful_nodes:
        account = find_largest_fault(fleet_time)
    elif total.lost_ms > total.account_ms[Account.PROGRAMS]:
        account = total.largest_loss
    else:
        return ""
    return f"the present machines lose time to {LOSS_NAMES[account]}"


def is_fleet_waiting_for_files(fleet_time: FleetTime, node_count: int) -> bool:
    """Return whether most nodes wait for transfers. A single node that waits says nothing about the others."""
    faults = (fleet_time.by_node[name].largest_fault for name in fleet_time.wasteful_nodes)
    waiting_count = sum(fault in (Account.INPUTS, Account.OUTPUTS) for fault in faults)
    return waiting_count > max(node_count / 2, 1)
