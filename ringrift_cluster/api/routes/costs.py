"""Route that reports the fleet's bill: the cost of its jobs, by config and node, and the cost of idle time."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain

from msgspec import structs

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state, read_state_per_key, split_into_chunks
from ringrift_cluster.api.router import Router
from ringrift_cluster.monitoring import champion_history
from ringrift_cluster.monitoring.bill import (
    compute_job_charges,
    compute_node_bill,
    descending_cost_sort_key,
    group_charges_by_node,
    limit_charges_to_bill,
    sum_charges_by_config_and_node,
    sum_costs_by_config,
)
from ringrift_cluster.protocol.champions import ChampionPeriodView
from ringrift_cluster.protocol.costs import CostQuery, CostTable, NodeCost
from statemachine.accounting import costs
from statemachine.schema.job_times import JobTime
from statemachine.schema.jobs import Job
from statemachine.state import State
from statemachine.work.retention import compute_job_history_ms

router = Router("status")

#: Number of jobs or nodes processed in one read of the cluster state.
ROWS_PER_READ = 500


@router.get("/costs", dependencies=[READ])
async def get_cost_report(call: RequestContext, query: CostQuery) -> CostTable:
    """Get the bill of the last `hours` hours, with the cost of jobs and of idle time.

    `bill` is the cost of the machines while they were up. `total` and `rows` are the part that jobs used, and `idle` is
    the rest. Time is charged at the price that applied at that time. `elo` is the rating that each config's champion
    gained in the period.

    In a large cluster, the report of the default period is cached for up to a minute. `at_ms` is the end of the period.
    """
    cache = call.services.costs
    is_cacheable = structs.replace(query, rows=True, nodes=True) == CostQuery()
    report = await read_state(call, lambda state: cache.lookup(state, "")) if is_cacheable else None
    if report is None:
        report = await _build_cost_report(call, query)
        if is_cacheable:
            cache.store(report.at_ms, "", report)
    return structs.replace(report, rows=report.rows if query.rows else [], nodes=report.nodes if query.nodes else [])


async def _build_cost_report(call: RequestContext, query: CostQuery) -> CostTable:
    history_ms, currency, clock = await read_state(
        call, lambda state: (compute_job_history_ms(state), state.billing.currency, state.cost_clock), query
    )
    period_ms = min(round(query.hours * 3_600_000), history_ms)
    # Use one end time for all reads, so that jobs and idle time add up to the bill.
    time_range = clock.select_recent_period(period_ms)
    list_jobs = partial(_list_recent_job_chunks, since_ms=time_range.start_ms)
    charges = await read_state_per_key(call, list_jobs, partial(compute_job_charges, time_range=time_range), query)
    charges_by_node = group_charges_by_node(chain.from_iterable(charges))

    def list_node_name_chunks(state: State) -> list[Sequence[str]]:
        return split_into_chunks([*{*state.peers, *state.prices, *charges_by_node}], ROWS_PER_READ)

    def compute_node_bills(state: State, names: Iterable[str]) -> list[NodeCost]:
        return [compute_node_bill(state, name, charges_by_node.get(name, ()), time_range) for name in names]

    bills = await read_state_per_key(call, list_node_name_chunks, compute_node_bills, query)
    nodes = [*chain.from_iterable(bills)]
    rows = sum_charges_by_config_and_node(
        charge for node in nodes for charge in limit_charges_to_bill(charges_by_node.get(node.node, ()), node)
    )
    nodes = [node for node in nodes if node.bill.machine_ms]
    nodes.sort(key=lambda node: (*descending_cost_sort_key(node.bill), node.node))
    elo_gains, rollbacks = await _read_champion_changes(call, time_range.start_ms)
    return CostTable(
        hours=period_ms / 3_600_000,
        total=costs.sum_costs(row.cost for row in rows),
        rows=rows,
        elo=elo_gains,
        currency=currency,
        bill=costs.sum_costs(node.bill for node in nodes),
        idle=costs.sum_costs(node.idle for node in nodes),
        nodes=nodes,
        configs=sum_costs_by_config(rows),
        at_ms=time_range.end_ms,
        rollbacks=rollbacks,
    )


async def _read_champion_changes(
    call: RequestContext, since_ms: int
) -> tuple[dict[str, float], list[ChampionPeriodView]]:
    """Return the Elo gain of each config whose champion has changed since `since_ms`, and the rollbacks since then."""
    gains = {}
    rollbacks = []
    for source, periods in await read_state_per_key(
        call, lambda state: sorted(state.index.champions), champion_history.read_source_and_periods
    ):
        ratings = (await call.services.ratings.get_ratings(source)).by_model
        change = champion_history.compute_elo_change(periods, ratings, since_ms)
        if change is not None and change.changes and ratings[periods[-1].model].anchored:
            gains[source.config] = change.elo
        rollbacks += champion_history.list_rollbacks(periods, since_ms)
    return gains, rollbacks


def _list_recent_job_chunks(state: State, since_ms: int) -> list[Sequence[Job | JobTime]]:
    # One read selects both kinds of rows, because a job can move into a sum between two reads.
    jobs = (
        job
        for job in state.jobs.values()
        if not job.shared and (not job.finished_at_ms or job.finished_at_ms > since_ms)
    )
    sums = (row for row in state.job_times.values() if row.end_ms > since_ms)
    return split_into_chunks([*jobs, *sums], ROWS_PER_READ)
