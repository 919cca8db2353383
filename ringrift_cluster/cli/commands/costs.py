"""The `cost` command: the cost of the fleet's machine time and the Elo gained from it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Annotated

from ringrift_cluster.cli.core.command import Option
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.render.branch_rows import Branches, config_label, group_under_parents
from ringrift_cluster.cli.render.format import Quantity, format_duration
from ringrift_cluster.cli.render.lineage import describe_machine_cost, format_cents
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.costs import CostQuery, CostTable


def cost(
    call: CliContext, hours: Annotated[float, Option(help="Number of past hours to include.", min=0.1, max=168)] = 24
) -> None:
    """Show recent job costs by game config and machine. Also shows the cost per Elo point."""
    call.emit(
        call.client.costs(CostQuery(hours=hours)),
        lambda value: _format_cost_report(value, call.client.status().branches),
    )


def _format_cost_report(value: CostTable, branches: Branches) -> Iterable[Printable]:
    yield f"the last {format_duration(value.hours * 3_600_000)}: {describe_machine_cost(value.total)}"
    yield Table(
        ["config", "node", "jobs", "machine time", "cents"],
        (
            [
                config_label(row.config, branches),
                row.node,
                row.jobs,
                format_duration(row.cost.machine_ms),
                Quantity(format_cents(row.cost)),
            ]
            for row in group_under_parents(value.rows, lambda row: row.config, branches)
        ),
    )
    spent: dict[str, int] = defaultdict(int)
    for row in value.rows:
        spent[row.config] += row.cost.cent_ms
    for config, elo in group_under_parents(value.elo.items(), lambda row: row[0], branches):
        unit_cost = f", {spent[config] / 3_600_000 / elo:.2g} cents per point" if elo > 0 and spent[config] else ""
        yield f"{config_label(config, branches)}: the champion's rating changed by {elo:+.0f} Elo{unit_cost}"
