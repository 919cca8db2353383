"""The `cluster cost` command: the fleet's bill, and the Elo gained for it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Annotated

from executors.text.plurals import format_names
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.render.branch_rows import format_config_label, group_branches_under_parents
from ringrift_cluster.cli.render.champions import format_rollbacks
from ringrift_cluster.cli.render.format import format_duration
from ringrift_cluster.cli.render.money import HOUR_MS, format_cost, format_money
from ringrift_cluster.cli.render.table import WIDE_MARK, Printable, Table
from ringrift_cluster.protocol.costs import CostQuery, CostTable
from ringrift_cluster.protocol.status import Status
from statemachine.clock import ClusterClock
from statemachine.quantities import HOURS

#: Maximum number of machines without a price that are listed by name.
MAX_LISTED_UNPRICED = 5


def show_cost_report(
    call: CliContext,
    hours: Annotated[float, Option(help="Number of past hours to include.", quantity=HOURS, min=0.1, max=168)] = 24,
) -> None:
    """Show the cost of jobs, of idle time and per Elo point."""
    call.emit(
        call.client.costs(CostQuery(hours=hours)),
        lambda value: _format_cost_report(value, call.client.status()),
    )


def _format_cost_report(value: CostTable, status: Status) -> Iterable[Printable]:
    branches = status.branches
    yield f"the last {format_duration(value.hours * HOUR_MS)}: {_summarize_bill(value)}"
    job_rows = [
        (format_config_label(row.config, branches) or "(no config)", row.node, row.jobs, row.cost)
        for row in group_branches_under_parents(value.rows, lambda row: row.config, branches)
    ]
    idle_rows = [("(idle)", node.node, "", node.idle) for node in value.nodes if node.idle.machine_ms]
    has_prices = any(format_cost(amount) for *_, amount in (*job_rows, *idle_rows))
    yield Table(
        ["config", "node", "jobs", "machine time", value.currency if has_prices else WIDE_MARK + value.currency],
        (
            [config, node, jobs, format_duration(amount.machine_ms), format_cost(amount)]
            for config, node, jobs, amount in (*job_rows, *idle_rows)
        ),
    )
    spent = Counter[str]()
    for row in value.rows:
        spent[row.config] += row.cost.cent_ms
    for config, elo in group_branches_under_parents(value.elo.items(), lambda row: row[0], branches):
        has_unit_cost = elo > 0 and spent[config]
        unit_cost = f", {format_money(spent[config] / elo)} {value.currency} per point" if has_unit_cost else ""
        yield f"{format_config_label(config, branches)}: the champion's rating changed by {elo:+.0f} Elo{unit_cost}"
    yield from format_rollbacks(value.rollbacks, ClusterClock(value.at_ms, status.clock_gaps))
    if unpriced := [node.node for node in value.nodes if node.bill.unpriced_ms]:
        yield (
            f"no price is set for {format_names(unpriced, MAX_LISTED_UNPRICED)}; "
            f"run `ringrift-node settings change machine/{unpriced[0]} price_per_hour=PRICE`"
        )


def _summarize_bill(value: CostTable) -> str:
    if not format_cost(value.bill):
        return f"jobs {format_duration(value.total.machine_ms)}, idle {format_duration(value.idle.machine_ms)}"
    bill, jobs, idle = (format_money(amount.cent_ms) for amount in (value.bill, value.total, value.idle))
    return f"{bill} {value.currency} (jobs {jobs}, idle {idle})"
