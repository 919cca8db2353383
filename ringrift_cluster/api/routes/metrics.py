"""Routes for Prometheus metrics and for the last week of metric history, which only voters store."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate

from fastapi import Response
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector

from executors.machine.host import measure_disk_space
from executors.storage.disk_errors import DiskError
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.compression import CompressibleResponse
from ringrift_cluster.api.context import LATENCY_BUCKETS_S, Services
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.forward import ForwardedRequest, forward_request, to_streaming_response
from ringrift_cluster.api.openapi import declare_error_codes, declare_response_media
from ringrift_cluster.api.reads import admit_local_read, read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource, read_rating_source
from ringrift_cluster.diagnostics.machine_time import FleetTime, get_fleet_time
from ringrift_cluster.monitoring import champion_history
from ringrift_cluster.monitoring.alerts.learning import latest_training_metrics
from ringrift_cluster.monitoring.history_metrics import (
    get_counter_name_for_rate,
    list_series_of_deleted_configs,
    read_cumulative_game_counts,
)
from ringrift_cluster.monitoring.history_store import MINUTE_S
from ringrift_cluster.monitoring.prometheus import (
    MAX_RATED_CONFIGS,
    build_labelled_gauge,
    build_process_metric,
    collect_cluster_metrics,
    collect_gpu_metrics,
    collect_loss_and_plateau_metrics,
    collect_machine_metrics,
    collect_machine_time_metrics,
    collect_rating_metrics,
    gauge,
)
from ringrift_cluster.operations.lookups import split_commas
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.champions import ChampionPeriodView
from ringrift_cluster.protocol.history import WEEK_S, History, HistoryQuery, SeriesSummary
from ringrift_cluster.protocol.problems import Problem
from statemachine import queries
from statemachine.errors import Code
from statemachine.queries import ClusterOverview
from statemachine.query_results import Alarm
from statemachine.replica import ReplicaError
from statemachine.state import State

router = Router("metrics")

#: Timeout for reading the cluster state, after which a scrape omits cluster metrics. Prometheus waits 10 seconds.
STATE_READ_TIMEOUT_S = 3.0
HISTORY_PATH = "/metrics/history"
#: Target number of values per series if the request omits `step`.
DEFAULT_VALUES_PER_SERIES = 200
#: Maximum number of values in a response, across all series.
MAX_VALUES = 100_000


@dataclass(frozen=True, slots=True, eq=False)
class PrecomputedMetricsCollector(Collector):
    """The metric families of one scrape, as a collector that prometheus_client can serialize."""

    families: tuple[Metric, ...]

    def collect(self) -> Iterable[Metric]:
        return self.families


def collect_node_metrics(services: Services) -> Iterator[Metric]:
    """Yield the metrics of this node's replica and process."""
    status = services.replica.status()
    agent = services.agent()
    yield gauge("is_leader", "1 if this node is the Raft leader", float(status.role == "leader"))
    yield gauge("node_alive", "1 if this node's replica is running", float(status.halted is None))
    yield gauge(
        "orchestrator_uptime_seconds",
        "Time since the node process started",
        services.monotonic_s() - services.process.started_s,
    )
    yield gauge("raft_term", "Current Raft term", status.term)
    yield gauge("raft_commit_index", "Highest committed Raft log index known to this node", status.commit)
    yield gauge("raft_applied_index", "Highest Raft log index applied on this node", status.applied)
    yield gauge("raft_voters", "Number of Raft voters", len(status.voters))
    yield gauge("raft_voters_heard", "Voters that were recently in contact with this node", len(status.voters_heard))
    yield gauge(
        "raft_leader_contact_age_seconds", "Time since the last contact with the leader", status.contact_age_ms / 1000
    )
    yield gauge("replica_ready", "1 if this replica has caught up with the Raft log", float(status.ready))
    yield gauge("agent_healthy", "1 if this node's agent is healthy", float(agent.healthy))
    yield gauge("agent_takes_work", "1 if this node accepts jobs", float(agent.healthy and not agent.not_ready))
    yield gauge("agent_jobs_active", "Active jobs on this node's agent", agent.jobs_active)
    yield build_labelled_gauge(
        "loop_age_seconds", "Time since a background loop's last iteration", "loop", services.process.loop_ages()
    )
    loops = services.process.loops()
    yield build_labelled_gauge(
        "loop_success_ratio",
        "Fraction of a background loop's runs that succeeded",
        "loop",
        {loop_name: loop_status.success_rate / 100 for loop_name, loop_status in loops.items()},
    )
    for name, value in services.process.counters().items():
        yield build_process_metric(name, value)


def collect_request_metrics(services: Services) -> Iterator[Metric]:
    """Yield HTTP request counts by route and status, and request latencies."""
    requests = CounterMetricFamily("ringrift_api_requests", "HTTP requests served", labels=["method", "path", "status"])
    latencies = HistogramMetricFamily("ringrift_api_seconds", "HTTP request latency", labels=["method", "path"])
    for meter in services.load.meters.values():
        labels = [meter.method, meter.path]
        for status, count in meter.by_status.items():
            requests.add_metric([*labels, str(status)], count)
        buckets = zip((*map(str, LATENCY_BUCKETS_S), "+Inf"), accumulate(meter.buckets), strict=True)
        latencies.add_metric(labels, list(buckets), meter.seconds)
    yield requests
    yield latencies
    refusals = CounterMetricFamily("ringrift_auth_refused", "Requests denied by token checks", labels=["reason"])
    for reason in ("missing", "unknown", "over", "scope", "forbidden"):
        refusals.add_metric([reason], services.authorizer.refused[reason] if services.authorizer else 0)
    yield refusals
    yield gauge("api_streams_open", "Open streaming responses", services.load.streams)


@router.get(
    "/metrics", dependencies=[READ], responses=declare_response_media({"text/plain": "The Prometheus text format."})
)
async def get_prometheus_metrics(call: RequestContext) -> Response:
    """Get metrics in the Prometheus text format.

    The metrics cover the cluster and this node's replica, machine and HTTP API.

    Cluster metrics are omitted while this node cannot read the cluster state. Node metrics are always included.
    """
    services = call.services
    families = (
        *await _collect_state_metrics(call),
        *collect_node_metrics(services),
        *collect_machine_metrics(
            await services.files.blobs.run_in_thread(measure_disk_space, services.files.blobs.root),
            services.files.disk_floor,
        ),
        *collect_gpu_metrics(services.gpus()),
        *collect_request_metrics(services),
    )
    return CompressibleResponse(generate_latest(PrecomputedMetricsCollector(families)), media_type=CONTENT_TYPE_LATEST)


async def _collect_state_metrics(call: RequestContext) -> tuple[Metric, ...]:
    """Return the metrics derived from the cluster state, or none if the state cannot be read."""

    def read_metric_sources(
        state: State,
    ) -> tuple[ClusterOverview, tuple[Alarm, ...], list[RatingSource], dict[str, dict[str, str]], FleetTime]:
        overview = queries.cluster_overview(state)
        # Finished branches keep their champions, and must not displace the configs that are training.
        enabled_configs = {name for name, config in state.configs().items() if config.enabled}
        rated_configs = sorted(overview.champions, key=lambda name: name not in enabled_configs)[:MAX_RATED_CONFIGS]
        training_metrics = {name: latest_training_metrics(state, name) for name in overview.champions}
        return (
            overview,
            call.services.summarize_alerts(state).alerts,
            [read_rating_source(state, name) for name in rated_configs],
            training_metrics,
            get_fleet_time(state),
        )

    try:
        async with asyncio.timeout(STATE_READ_TIMEOUT_S):
            overview, alerts, sources, training_metrics, fleet_time = await read_state(
                call, read_metric_sources, View()
            )
    except Problem, ReplicaError, TimeoutError:
        return ()
    ratings = {
        source.config: (await call.services.ratings.get_ratings(source)).get_own_champion_ranking()
        for source in sources
    }
    return (
        *collect_cluster_metrics(overview, alerts),
        *collect_loss_and_plateau_metrics(training_metrics, alerts),
        *collect_rating_metrics(ratings),
        *collect_machine_time_metrics(fleet_time),
    )


@router.get(HISTORY_PATH, dependencies=[READ], responses=declare_error_codes("unreachable"))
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
    admit_local_read(call)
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
        await forward_request(
            call, voter, ForwardedRequest("GET", HISTORY_PATH, call.scope["query_string"].decode("latin-1"))
        )
    )
