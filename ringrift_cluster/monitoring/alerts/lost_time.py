"""The alert for machines that do little useful work, whatever the cause."""

from __future__ import annotations

from collections.abc import Iterator

from executors.text.plurals import format_names
from ringrift_cluster.diagnostics.lost_time import LOSS_NAMES, advise_on_loss
from ringrift_cluster.diagnostics.machine_time import LOSSES, PERIOD_MS, get_fleet_time, sum_machine_time
from ringrift_cluster.monitoring.alerts.grouping import MAX_NAMED_NODES
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.monitoring.bill import get_hourly_price_cents
from statemachine.state import State

LOST_TIME = AlertKind(
    "lost_time",
    "Nodes have lost most of the last ten minutes to inputs, outputs, discarded work or being out of service.",
)


def find_lost_time(state: State) -> Iterator[AlertCondition]:
    """Yield one condition for the nodes that share their largest loss."""
    fleet_time = get_fleet_time(state)
    for account in LOSSES:
        nodes = [name for name in fleet_time.wasteful_nodes if fleet_time.by_node[name].largest_fault is account]
        if not nodes:
            continue
        times = [fleet_time.by_node[name] for name in nodes]
        total = sum_machine_time(times)
        cents = sum(
            (get_hourly_price_cents(state, name) or 0) * time.lost_ms / sum(time.account_ms)
            for name, time in zip(nodes, times, strict=True)
        )
        cost = f", which costs {cents / 100:.2f} {state.billing.currency}/h" if cents >= 1 else ""
        cause = (
            f"{format_names(nodes, MAX_NAMED_NODES)} lost {total.lost_ms / sum(total.account_ms):.0%} of the last "
            f"{PERIOD_MS // 60_000} min, mostly to {LOSS_NAMES[account]}{cost}"
        )
        remedy = advise_on_loss(account, nodes[0])
        yield AlertCondition(LOST_TIME.name, cause, remedy, scope=account.name, count=len(nodes), node=nodes[0])
