"""Route for the last week of metric history. Voters store the history; followers forward requests to a voter."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from fastapi import APIRouter, Response

from executors.storage.disk_errors import DiskError
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ, CurrentCall, Query
from ringrift_cluster.api.forward import ForwardedRequest, forward_request, to_streaming_response
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.reads import split_commas
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.monitoring.history_metrics import get_counter_name_for_rate, read_cumulative_game_counts
from ringrift_cluster.monitoring.history_store import MINUTE_S
from ringrift_cluster.protocol.history import WEEK_S, History, HistoryQuery
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.replica import ReplicaError

router = APIRouter(tags=["metrics"], route_class=ApiRoute)

PATH = "/metrics/history"
#: Target number of values per series if the request omits `step`.
DEFAULT_VALUES_PER_SERIES = 200
#: Maximum number of values in a response, across all series.
MAX_VALUES = 100_000


@router.get(PATH, dependencies=[READ], responses=declare_error_codes("unreachable"))
async def get_metric_history(call: CurrentCall, query: Query[HistoryQuery]) -> History | Response:
    """Get metric values over time.

    One value per minute is retained for a week. Each voter records its own history, which has gaps for periods when
    that voter was down.
    """
    store = call.services.history
    if store is None:
        return await _forward_to_voter(call)
    now_s = call.services.wall_ms() // 1000
    begin, end = (at if at > 0 else now_s + at for at in (query.begin, query.end))
    begin = max(begin, now_s - WEEK_S) // MINUTE_S
    end = max(min(end, now_s) // MINUTE_S, begin)
    step = max(query.step // MINUTE_S, 1) if query.step else max(-(-(end - begin) // DEFAULT_VALUES_PER_SERIES), 1)
    first = begin - begin % step
    try:
        series = await asyncio.to_thread(store.read_series, split_commas(query.series), first, end, step, MAX_VALUES)
        counters = {get_counter_name_for_rate(name): name for name in series if get_counter_name_for_rate(name) != name}
        before, after = [await asyncio.to_thread(store.read_counters_at, counters, minute) for minute in (begin, end)]
    except OverflowError as error:
        raise Problem(Code.INVALID, f"{error}; use a larger `step` or request fewer series") from None
    except DiskError as error:
        raise Problem("unreachable", f"cannot read this voter's metric history: {error}") from None
    if end == now_s // MINUTE_S:
        # The last sample may be a minute old, so prefer the current totals. Fall back to the sample if the replica has
        # stopped.
        with suppress(ReplicaError):
            current_totals = (await call.services.replica.read(read_cumulative_game_counts)).value
            after = {name: current_totals[rate] for name, rate in counters.items() if rate in current_totals}
    counts = {counters[name]: after[name] - before[name] for name in before.keys() & after.keys()}
    return History(first * MINUTE_S, step * MINUTE_S, series, call.services.trends(), counts)


async def _forward_to_voter(call: RequestContext) -> Response:
    """Forward the request to the leader, or to another voter if there is no leader."""
    status = call.services.replica.status()
    voters = [status.leader_id, *status.voters_heard, *status.voters]
    voter = next((name for name in voters if name and name != status.node_id), None)
    if voter is None:
        raise Problem("unreachable", "only voters store the metric history, and this node does not know any voter")
    return to_streaming_response(
        await forward_request(call, voter, ForwardedRequest("GET", PATH, call.scope["query_string"].decode("latin-1")))
    )
