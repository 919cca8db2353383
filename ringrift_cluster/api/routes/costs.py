"""Route that reports the fleet's bill: the cost of its jobs, by config and node, and the cost of idle time."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

from msgspec import structs

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state, read_state_per_key, split_into_chunks
from ringrift_cluster.api.router import Router
from ringrift_cluster.monitoring import champion_history
from ringrift_cluster.monitoring.bill import (
    JobCharge,
    compute_charge_of_deleted_jobs,
    compute_job_charge,
    compute_node_bill,
)
from ringrift_cluster.protocol.champions import ChampionPeriodView
from ringrift_cluster.protocol.costs import ConfigCost, CostQuery, CostRow, CostTable, NodeCost
from statemachine.accounting import costs
from statemachine.schema.job_times import JobTime
from statemachine.schema.jobs import Job
from statemachine.schema.models import Cost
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
    since_ms = time_range.start_ms

    def list_recent_job_chunks(state: State) -> list[Sequence[Job | JobTime]]:
        # One read selects both kinds of rows, because a job can move into a sum between two reads.
        jobs = (job for job in state.jobs.values() if not job.finished_at_ms or job.finished_at_ms > since_ms)
        sums = (row for row in state.job_times.values() if row.end_ms > since_ms)
        return split_into_chunks([*jobs, *sums], ROWS_PER_READ)

    def compute_job_charges(state: State, rows: Iterable[Job | JobTime]) -> list[JobCharge]:
        return [
            compute_job_charge(state, row, time_range)
            if isinstance(row, Job)
            else compute_charge_of_deleted_jobs(state, row, time_range)
            for row in rows
        ]

    charges_by_node: dict[str, list[JobCharge]] = defaultdict(list)
    charges_by_key: dict[tuple[str, str], list[JobCharge]] = defaultdict(list)
    for chunk in await read_state_per_key(call, list_recent_job_chunks, compute_job_charges, query):
        for charge in chunk:
            charges_by_node[charge.node].append(charge)
            charges_by_key[charge.config, charge.node].append(charge)
    rows = [
        CostRow(*key, sum(charge.jobs for charge in charges), costs.sum_costs(charge.cost for charge in charges))
        for key, charges in charges_by_key.items()
    ]
    rows.sort(key=lambda row: (*_descending_cost_sort_key(row.cost), row.config, row.node))

    def list_node_name_chunks(state: State) -> list[Sequence[str]]:
        return split_into_chunks([*{*state.peers, *state.prices, *charges_by_node}], ROWS_PER_READ)

    def compute_node_bills(state: State, names: Iterable[str]) -> list[NodeCost]:
        return [compute_node_bill(state, name, charges_by_node.get(name, ()), time_range) for name in names]

    bills = await read_state_per_key(call, list_node_name_chunks, compute_node_bills, query)
    nodes = [node for chunk in bills for node in chunk if node.bill.machine_ms]
    nodes.sort(key=lambda node: (*_descending_cost_sort_key(node.bill), node.node))
    elo_gains, rollbacks = await _read_champion_changes(call, since_ms)
    return CostTable(
        hours=period_ms / 3_600_000,
        total=costs.sum_costs(row.cost for row in rows),
        rows=rows,
        elo=elo_gains,
        currency=currency,
        bill=costs.sum_costs(node.bill for node in nodes),
        idle=costs.sum_costs(node.idle for node in nodes),
        nodes=nodes,
        configs=_sum_costs_by_config(rows),
        at_ms=time_range.end_ms,
        rollbacks=rollbacks,
    )


def _descending_cost_sort_key(cost: Cost) -> tuple[int, int]:
    return -cost.cent_ms, -cost.machine_ms


def _sum_costs_by_config(rows: Iterable[CostRow]) -> list[ConfigCost]:
    job_counts = Counter[str]()
    costs_by_config: dict[str, list[Cost]] = defaultdict(list)
    for row in rows:
        job_counts[row.config] += row.jobs
        costs_by_config[row.config].append(row.cost)
    sums = (ConfigCost(config, jobs, costs.sum_costs(costs_by_config[config])) for config, jobs in job_counts.items())
    return sorted(sums, key=lambda row: (*_descending_cost_sort_key(row.cost), row.config))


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
