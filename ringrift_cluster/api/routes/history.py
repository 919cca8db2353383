"""Route for the last week of metric history. Voters store the history; followers forward requests to a voter."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from fastapi import Response

from executors.storage.disk_errors import DiskError
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.forward import ForwardedRequest, forward_request, to_streaming_response
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.reads import read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.monitoring import champion_history
from ringrift_cluster.monitoring.history_metrics import (
    get_counter_name_for_rate,
    list_series_of_deleted_configs,
    read_cumulative_game_counts,
)
from ringrift_cluster.monitoring.history_store import MINUTE_S
from ringrift_cluster.operations.lookups import split_commas
from ringrift_cluster.protocol.champions import ChampionPeriodView
from ringrift_cluster.protocol.history import WEEK_S, History, HistoryQuery, SeriesSummary
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.replica import ReplicaError

router = Router("metrics")

PATH = "/metrics/history"
#: Target number of values per series if the request omits `step`.
DEFAULT_VALUES_PER_SERIES = 200
#: Maximum number of values in a response, across all series.
MAX_VALUES = 100_000


@router.get(PATH, dependencies=[READ], responses=declare_error_codes("unreachable"))
async def get_metric_history(call: RequestContext, query: HistoryQuery) -> History | Response:
    """Get metric values over time.

    One value per minute is retained for a week. Each voter records its own history, which has gaps for periods when
    that voter was down. `series` has the mean of each interval, and `summaries` has the last, lowest and highest
    sample. If the period ends now, the summary of an `elo/` series includes the champion's current rating.
    """
    store = call.services.history
    if store is None:
        return await _forward_to_voter(call)
    wall_ms = call.services.wall_ms()
    clock = call.services.read_clock()
    now_s = wall_ms // 1000
    begin, end = (at if at > 0 else now_s + at for at in (query.begin, query.end))
    begin = max(begin, now_s - WEEK_S) // MINUTE_S
    end = max(min(end, now_s) // MINUTE_S, begin)
    step = max(query.step // MINUTE_S, 1) if query.step else max(-(-(end - begin) // DEFAULT_VALUES_PER_SERIES), 1)
    first = begin - begin % step
    ends_now = end == now_s // MINUTE_S
    deletions: dict[str, int] = {}
    # The samples remain readable after the replica has stopped.
    with suppress(ReplicaError):
        deletions = (await call.services.replica.read(list_series_of_deleted_configs)).value
    try:
        await asyncio.to_thread(store.delete_series_once, deletions)
        series = await asyncio.to_thread(store.read_series, split_commas(query.series), first, end, step, MAX_VALUES)
        summaries = await asyncio.to_thread(store.summarize_series, series, begin, end + 1 if ends_now else end)
        counters = {get_counter_name_for_rate(name): name for name in series if get_counter_name_for_rate(name) != name}
        before, after = [await asyncio.to_thread(store.read_counters_at, counters, minute) for minute in (begin, end)]
    except OverflowError as error:
        raise Problem(Code.INVALID, f"{error}; use a larger `step` or request fewer series") from None
    except DiskError as error:
        raise Problem("unreachable", f"cannot read this voter's metric history: {error}") from None
    if ends_now:
        # The last sample may be a minute old, so prefer the current totals. Fall back to the sample if the replica has
        # stopped.
        with suppress(ReplicaError):
            current_totals = (await call.services.replica.read(read_cumulative_game_counts)).value
            after = {name: current_totals[rate] for name, rate in counters.items() if rate in current_totals}
    counts = {counters[name]: after[name] - before[name] for name in before.keys() & after.keys()}
    since_ms = clock.find_earliest_time_ms(wall_ms - begin * MINUTE_S * 1000) - 1
    until_ms = clock.now_ms if ends_now else clock.find_earliest_time_ms(wall_ms - end * MINUTE_S * 1000) - 1
    current_ratings, rollbacks = await _read_champions_of_series(call, series, since_ms, until_ms)
    if ends_now:
        # A champion that is less than a minute old has no sample yet.
        for name, elo in current_ratings.items():
            summary = summaries.get(name, SeriesSummary(elo, elo, elo))
            summaries[name] = SeriesSummary(elo, min(summary.min, elo), max(summary.max, elo))
    return History(
        begin=first * MINUTE_S,
        step=step * MINUTE_S,
        series=series,
        warnings=call.services.trends(),
        counts=counts,
        summaries=summaries,
        rollbacks=rollbacks,
        clock_ms=clock.now_ms,
        wall_ms=wall_ms,
    )


async def _read_champions_of_series(
    call: RequestContext, names: Iterable[str], since_ms: int, until_ms: int
) -> tuple[dict[str, float], list[ChampionPeriodView]]:
    """Return the current value of each `elo/` series, and the rollbacks of its config in a time range."""
    configs = [name.removeprefix("elo/") for name in names if name.startswith("elo/")]
    current_ratings = {}
    rollbacks = []
    # The samples remain readable after the replica has stopped.
    with suppress(ReplicaError):
        histories = await read_state_per_key(call, lambda state: configs, champion_history.read_source_and_periods)
        for source, periods in histories:
            rollbacks += champion_history.list_rollbacks(periods, since_ms, until_ms)
            ratings = (await call.services.ratings.get_ratings(source)).by_model
            if periods and periods[-1].model in ratings:
                current_ratings[f"elo/{source.config}"] = round(ratings[periods[-1].model].elo, 1)
    return current_ratings, rollbacks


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
