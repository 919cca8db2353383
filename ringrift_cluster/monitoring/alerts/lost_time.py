"""The alert for machines that do little useful work, whatever the cause."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.diagnostics.lost_time import LOSS_NAMES, advise_on_loss
from ringrift_cluster.diagnostics.machine_time import LOSSES, PERIOD_MS, get_fleet_time, sum_machine_time
from ringrift_cluster.monitoring.alerts.kinds import MAX_NAMED, AlertKind
from ringrift_cluster.monitoring.bill import get_hourly_price_cents
from statemachine.query_results import Alarm
from statemachine.state import State

LOST_TIME = AlertKind(
    "lost_time",
    "Nodes have lost most of the last ten minutes to inputs, outputs, discarded work or being out of service.",
)


def find_lost_time_alerts(state: State) -> Iterator[Alarm]:
    """Yield one alert for the nodes that share their largest loss."""
    fleet_time = get_fleet_time(state)
    for account in LOSSES:
        nodes = [name for name in fleet_time.wasteful_nodes if fleet_time.by_node[name].largest_fault is account]
        if not nodes:
            continue
        times = [fleet_time.by_node[name] for name in nodes]
        total = sum_machine_time(times)
        names = ", ".join(nodes[:MAX_NAMED]) + (f" and {len(nodes) - MAX_NAMED} more" if len(nodes) > MAX_NAMED else "")
        headline = (
            f"{names} lost {total.lost_ms / sum(total.account_ms):.0%} of the last {PERIOD_MS // 60_000} min, "
            f"mostly to {LOSS_NAMES[account]}"
        )
        cents = sum(
            (get_hourly_price_cents(state, name) or 0) * time.lost_ms / sum(time.account_ms)
            for name, time in zip(nodes, times, strict=True)
        )
        cost = f", which costs {cents / 100:.2f} {state.billing.currency}/h" if cents >= 1 else ""
        details = f"{cost}; {advise_on_loss(account, nodes[0])}"
        yield LOST_TIME.build_alert(len(nodes), headline, details, faulty_node=nodes[0])
