"""Route that reports the fleet's machine time and its cost, by config and node."""

from __future__ import annotations

from collections.abc import Iterable

from fastapi import APIRouter

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ, CurrentCall, Query
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.protocol.costs import CostQuery, CostRow, CostTable
from statemachine.accounting import costs
from statemachine.evaluation.elo import best_ranking_per_model, config_results
from statemachine.schema.models import Cost
from statemachine.state import State

router = APIRouter(tags=["status"], route_class=ApiRoute)

#: Number of jobs processed in one read of the cluster state.
JOBS_PER_READ = 500


@router.get("/costs", dependencies=[READ])
async def table(call: CurrentCall, query: Query[CostQuery]) -> CostTable:
    """Get machine time and cost by config and node.

    The report covers jobs that ran in the last `hours` hours. Idle time is not included. `elo` is the rating that each
    config's champion gained in that period.
    """
    period_ms = round(query.hours * 3_600_000)
    period_ms = min(period_ms, await read_state(call, lambda state: state.retention.work_ms, query))
    since_ms = call.services.replica.status().clock_ms - period_ms

    def recent(state: State) -> list[list[str]]:
        names = [name for name, job in state.jobs.items() if not job.finished_at_ms or job.finished_at_ms > since_ms]
        return [names[first : first + JOBS_PER_READ] for first in range(0, len(names), JOBS_PER_READ)]

    def spent(state: State, names: Iterable[str]) -> list[tuple[str, str, Cost]]:
        jobs = (job for name in names if (job := state.jobs.get(name)) is not None)
        return [(job.config, job.peer, costs.job_cost(state, job, since_ms)) for job in jobs]

    costs_by_key: dict[tuple[str, str], list[Cost]] = {}
    for chunk in await read_state_per_key(call, recent, spent, query):
        for config, node, cost in chunk:
            costs_by_key.setdefault((config, node), []).append(cost)
    rows = [CostRow(*key, len(job_costs), costs.sum_costs(job_costs)) for key, job_costs in costs_by_key.items()]
    rows.sort(key=lambda row: (-row.cost.cent_ms, -row.cost.machine_ms, row.config, row.node))
    return CostTable(
        period_ms / 3_600_000, costs.sum_costs(row.cost for row in rows), rows, await _elo_gains(call, since_ms)
    )


async def _elo_gains(call: RequestContext, since_ms: int) -> dict[str, float]:
    """Return, per config, the Elo gain of the latest champion over the champion at `since_ms`."""
    gains = {}
    for results in await read_state_per_key(call, lambda state: sorted(state.index.champions), config_results):
        rated = {
            row.model: row for row in best_ranking_per_model(await call.services.ratings.of(results)) if row.anchored
        }
        promoted = sorted((row.promoted_at_ms, row.digest) for row in results.models.values() if row.promoted_at_ms)
        earlier_champions = [digest for at_ms, digest in promoted if at_ms <= since_ms]
        if (
            earlier_champions
            and promoted[-1][1] != earlier_champions[-1]
            and {earlier_champions[-1], promoted[-1][1]} <= rated.keys()
        ):
            gains[results.config] = round(rated[promoted[-1][1]].elo - rated[earlier_champions[-1]].elo, 1)
    return gains
