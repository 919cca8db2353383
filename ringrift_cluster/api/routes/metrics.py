"""Prometheus metrics, computed on each scrape from existing counters."""

from __future__ import annotations

import asyncio
import re
import shutil
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
from fastapi import Response
from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector

from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.gpu.health import GpuTelemetry
from executors.machine.gpu.nvml import GpuReading
from executors.machine.host import DiskSpace, read_free_memory_bytes, read_usable_memory_bytes
from executors.text import numbers
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.compression import CompressibleResponse
from ringrift_cluster.api.context import LATENCY_BUCKETS_S, Services
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.openapi import declare_response_media
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource, read_rating_source
from ringrift_cluster.diagnostics.machine_time import LOSSES, Account, FleetTime, get_fleet_time
from ringrift_cluster.monitoring.alerts.deviations import DEVIATING_NODES, DIFFERING_AUDITS
from ringrift_cluster.monitoring.alerts.failed_work import DEAD_LETTERS
from ringrift_cluster.monitoring.alerts.gpus import IDLE_GPUS
from ringrift_cluster.monitoring.alerts.late_work import STALLED
from ringrift_cluster.monitoring.alerts.learning import NOT_LEARNING, latest_training_metrics
from ringrift_cluster.monitoring.alerts.node_problems import NOT_READY
from ringrift_cluster.monitoring.process_metrics import PROCESS_METRICS
from ringrift_cluster.protocol.base import View
from statemachine import queries
from statemachine.queries import ClusterOverview
from statemachine.query_results import Alarm, Ranking
from statemachine.replica import ReplicaError
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import WorkStatus
from statemachine.state import State

router = Router("metrics")

#: Maximum number of configs whose ratings are fitted for a scrape.
MAX_RATED_CONFIGS = 64
#: Timeout for reading the cluster state, after which a scrape omits cluster metrics. Prometheus waits 10 seconds.
STATE_READ_TIMEOUT_S = 3.0
#: Fields of `psutil.cpu_times()` that count as busy time.
_BUSY_CPU_FIELDS = ("user", "nice", "system", "irq", "softirq", "steal")
_CONFIG = re.compile(r"^(?P<board>.+)_(?P<players>[0-9]+)p$")


@dataclass(frozen=True, slots=True, eq=False)
class PrecomputedMetricsCollector(Collector):
    """The metric families of one scrape, as a collector that prometheus_client can serialize."""

    families: tuple[Metric, ...]

    def collect(self) -> Iterable[Metric]:
        return self.families


def gauge(name: str, help_text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"ringrift_{name}", help_text, value=value)


def counter(name: str, help_text: str, value: float) -> Metric:
    return CounterMetricFamily(f"ringrift_{name}", help_text, value=value)


def build_labelled_gauge(name: str, help_text: str, label: str, values: Mapping[str, float]) -> Metric:
    family = GaugeMetricFamily(f"ringrift_{name}", help_text, labels=[label])
    for key, value in values.items():
        family.add_metric([key], value)
    return family


def collect_cluster_metrics(overview: ClusterOverview, alerts: Collection[Alarm]) -> Iterator[Metric]:
    """Yield cluster-wide metrics, which are identical on all replicas at the same log index."""
    work = overview.work_by_status
    jobs = overview.live_jobs_by_type
    yield gauge("cluster_peers_alive", "Nodes with a recent heartbeat", overview.peers_by_status[PeerStatus.ALIVE])
    yield gauge("cluster_peers_total", "Known nodes (a gauge, despite its name)", overview.peers_total)
    yield gauge("cluster_peers_departed", "Absent nodes that are ephemeral or left cleanly", overview.peers_departed)
    yield build_labelled_gauge("cluster_peers", "Nodes by status", "status", overview.peers_by_status)
    not_ready_count = sum(alert.count for alert in alerts if alert.kind == NOT_READY.name)
    yield gauge(
        "cluster_peers_refusing_work", "Live nodes that reject jobs, for example for low disk space", not_ready_count
    )
    alert_counts = {alert.kind: alert.count for alert in alerts}
    yield gauge(
        "nodes_deviating",
        "Nodes whose match results are statistical outliers",
        alert_counts.get(DEVIATING_NODES.name, 0),
    )
    yield gauge("cluster_gpus_idle", "GPUs that are allocated to jobs but idle", alert_counts.get(IDLE_GPUS.name, 0))
    yield gauge(
        "audits_differing",
        "Evaluations that another node could not reproduce",
        alert_counts.get(DIFFERING_AUDITS.name, 0),
    )
    open_failures = sum(alert.count for alert in alerts if alert.kind == DEAD_LETTERS.name)
    yield gauge("work_failures_open", "Failed work items that raise the alert dead_letters", open_failures)
    yield gauge("work_queue_pending", "Pending work items", work[WorkStatus.PENDING])
    yield gauge("work_queue_running", "Work items with a running job", work[WorkStatus.RUNNING])
    yield build_labelled_gauge("work_queue_items", "Retained work items by status", "status", work)
    by_type = GaugeMetricFamily(
        "ringrift_work_queue_by_type", "Unfinished work items by type and status", labels=["work_type", "status"]
    )
    for work_type, counts in overview.work_by_type.items():
        for status, count in counts.items():
            by_type.add_metric([work_type, status], count)
    yield by_type
    waited = dict.fromkeys(overview.work_by_type, 0.0)
    stalled_work = [alert for alert in alerts if alert.kind == STALLED.name and alert.work_type]
    waited |= {alert.work_type: alert.waited_ms / 1000 for alert in stalled_work}
    yield build_labelled_gauge(
        "work_stalled_seconds", "Time that a work type has had pending items but no running jobs", "work_type", waited
    )
    stalled_count = sum(alert.kind == STALLED.name and not alert.work_type for alert in alerts)
    yield gauge("configs_stalled", "Configs that make no progress for another reason than busy nodes", stalled_count)
    yield gauge("selfplay_jobs_running", "Active self-play jobs", jobs.get("selfplay", 0))
    yield gauge("training_jobs_running", "Active training jobs", jobs.get("training", 0))
    yield gauge(
        "cluster_selfplay_jobs_total",
        "Active self-play jobs (a gauge, despite its name)",
        jobs.get("selfplay", 0),
    )
    yield build_labelled_gauge("live_jobs", "Active jobs by work type", "work_type", jobs)
    for name, help_text in (
        ("games", "Self-play games recorded"),
        ("positions", "Game positions recorded"),
        ("evaluation_games", "Evaluation games recorded"),
        ("training_jobs", "Training jobs completed"),
        ("promotions", "Candidate models promoted over a champion"),
    ):
        family = CounterMetricFamily(f"ringrift_{name}", help_text, labels=["config"])
        for config, totals in overview.totals.items():
            family.add_metric([config], getattr(totals, name))
        yield family
    yield gauge("artifacts", "Registered artifacts", overview.artifacts)
    yield gauge("models", "Registered models", overview.models)
    yield gauge("matches", "Retained match results", overview.matches)
    yield gauge("cluster_clock_seconds", "Current value of the cluster clock", overview.cluster.clock_ms / 1000)
    yield gauge("cluster_paused", "1 if scheduling is paused", float(overview.cluster.paused))


def collect_machine_time_metrics(fleet_time: FleetTime) -> Iterator[Metric]:
    """The idle time is left out, because it would need a scan of the nodes."""
    period_ms = max(fleet_time.period.duration_ms, 1)
    yield build_labelled_gauge(
        "cluster_slots_used",
        "Mean number of GPUs, or else of CPU slots, in each account of machine time during the last ten minutes",
        "account",
        {
            account.name.lower(): fleet_time.total.account_ms[account] / period_ms
            for account in (Account.PROGRAMS, *LOSSES)
        },
    )


def collect_loss_and_plateau_metrics(
    training_metrics: Mapping[str, Mapping[str, str]], alerts: Collection[Alarm]
) -> Iterator[Metric]:
    """Yield the losses of each config's latest training job, and the number of configs that are not improving."""
    losses = GaugeMetricFamily("ringrift_training_loss", "Losses of the latest training job", labels=["config", "loss"])
    for config, metrics in training_metrics.items():
        for name, text in metrics.items():
            if name.endswith("_loss"):
                with suppress(ValueError):
                    losses.add_metric([config, name.removesuffix("_loss")], numbers.parse_finite_number(text))
    yield losses
    stalled_configs = sum(alert.count for alert in alerts if alert.kind == NOT_LEARNING.name)
    yield gauge(
        "configs_not_learning",
        "Configs that are not improving; see `alarms` in /status for the reasons",
        stalled_configs,
    )


def collect_rating_metrics(champions: Mapping[str, Ranking | None]) -> Iterator[Metric]:
    """Return the rating metrics of each config's champion."""
    labels = ["config", "board_type", "num_players"]
    best = GaugeMetricFamily(
        "ringrift_best_elo",
        f"Elo rating of the champion model, for up to {MAX_RATED_CONFIGS} configs with the enabled ones first",
        labels=labels,
    )
    uncertainty = GaugeMetricFamily(
        "ringrift_elo_uncertainty", "Standard error of the champion's rating", labels=labels
    )
    games = GaugeMetricFamily("ringrift_elo_games_played", "Games used to compute the champion's rating", labels=labels)
    for config, champion in champions.items():
        if champion is None:
            continue
        match = _CONFIG.match(config)
        values = [config, match["board"] if match else config, match["players"] if match else ""]
        best.add_metric(values, champion.elo)
        uncertainty.add_metric(values, champion.stderr)
        games.add_metric(values, champion.games)
    return iter((best, uncertainty, games))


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


def build_process_metric(name: str, value: float) -> Metric:
    """Return a metric that a part of the node reports by name."""
    help_text = PROCESS_METRICS.get(name, name)
    if name.endswith("_total"):
        return counter(name.removesuffix("_total"), help_text, value)
    return gauge(name, help_text, value)


def collect_machine_metrics(disk: DiskSpace, floor: FreeSpaceThreshold) -> Iterator[Metric]:
    """Yield resource metrics for this node's whole machine, including usage by other processes."""
    times = psutil.cpu_times()
    yield gauge("machine_cpus", "Number of logical CPUs", psutil.cpu_count() or 1)
    busy_s = sum(getattr(times, part, 0.0) for part in _BUSY_CPU_FIELDS)
    yield counter("machine_cpu_busy_seconds", "Busy time summed over all CPUs", busy_s)
    yield gauge("machine_memory_bytes", "Memory of the machine, or the node's cgroup limit", read_usable_memory_bytes())
    yield gauge("machine_memory_available_bytes", "Memory available to the node and its jobs", read_free_memory_bytes())
    yield gauge("machine_disk_bytes", "Size of the disk that holds this node's data directory", disk.total_bytes)
    yield gauge("machine_disk_free_bytes", "Free space on the disk that holds the data directory", disk.free_bytes)
    yield gauge(
        "machine_disk_floor_bytes",
        "Free disk space below which this node accepts no jobs",
        floor.compute_min_free_bytes(disk.total_bytes),
    )


def collect_gpu_metrics(gpus: Sequence[GpuTelemetry]) -> Iterator[Metric]:
    """Yield metrics for this node's GPUs, labelled by UUID. Values that a GPU does not report are omitted."""

    def build_per_gpu_gauge(name: str, help_text: str, value: Callable[[GpuTelemetry], float | None]) -> Metric:
        family = GaugeMetricFamily(f"ringrift_gpu_{name}", help_text, labels=["gpu"])
        for device in gpus:
            sample = value(device)
            if sample is not None:
                family.add_metric([device.gpu.uuid], sample)
        return family

    def build_reading_gauge(name: str, help_text: str, value: Callable[[GpuReading], float | None]) -> Metric:
        return build_per_gpu_gauge(name, help_text, lambda device: value(device.reading) if device.reading else None)

    yield build_per_gpu_gauge("healthy", "1 if the GPU has no fault", lambda device: float(not device.gpu.fault))
    yield build_per_gpu_gauge("memory_bytes", "Total GPU memory", lambda device: device.gpu.memory_bytes)
    yield build_reading_gauge("memory_used_bytes", "GPU memory in use", lambda reading: reading.used_bytes)
    yield build_per_gpu_gauge(
        "memory_foreign_bytes", "GPU memory used by non-cluster processes", lambda device: device.foreign_bytes
    )
    yield build_per_gpu_gauge(
        "memory_settling",
        "1 while waiting for a finished job's GPU memory to be freed",
        lambda device: float(device.settling),
    )
    yield build_reading_gauge(
        "busy_ratio", "GPU utilization, from 0 to 1", lambda reading: _percent_to_ratio(reading.utilization_percent)
    )
    yield build_reading_gauge("temperature_celsius", "GPU temperature", lambda reading: reading.temperature_c)
    yield build_reading_gauge("power_watts", "GPU power draw", lambda reading: reading.power_w)
    yield build_per_gpu_gauge("power_limit_watts", "GPU power limit", lambda device: device.gpu.power_limit_w or None)
    yield build_reading_gauge(
        "ecc_errors", "Uncorrected memory errors since the last reset", lambda reading: reading.ecc_errors
    )
    yield build_reading_gauge(
        "slowed", "1 if the hardware is throttling the GPU", lambda reading: float(bool(reading.slowdown))
    )
    yield build_reading_gauge("processes", "Processes using the GPU", lambda reading: len(reading.processes))


def _percent_to_ratio(percent: int | None) -> float | None:
    return None if percent is None else percent / 100


def collect_request_metrics(services: Services) -> Iterator[Metric]:
    """Yield HTTP request counts by route and status, and request latencies."""
    requests = CounterMetricFamily("ringrift_api_requests", "HTTP requests served", labels=["method", "path", "status"])
    latencies = HistogramMetricFamily("ringrift_api_seconds", "HTTP request latency", labels=["method", "path"])
    for meter in services.load.meters.values():
        labels = [meter.method, meter.path]
        for status, count in meter.by_status.items():
            requests.add_metric([*labels, str(status)], count)
        buckets: list[tuple[str, float]] = []
        cumulative_count = 0
        for bound_s, count in zip((*map(str, LATENCY_BUCKETS_S), "+Inf"), meter.buckets, strict=True):
            cumulative_count += count
            buckets.append((bound_s, cumulative_count))
        latencies.add_metric(labels, buckets, meter.seconds)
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
    registry = CollectorRegistry(auto_describe=False)
    families = (
        *await _collect_state_metrics(call),
        *collect_node_metrics(services),
        *collect_machine_metrics(
            await services.files.blobs.run_in_thread(_measure_disk_space, services.files.blobs.root),
            services.files.disk_floor,
        ),
        *collect_gpu_metrics(services.gpus()),
        *collect_request_metrics(services),
    )
    registry.register(PrecomputedMetricsCollector(families))
    return CompressibleResponse(generate_latest(registry), media_type=CONTENT_TYPE_LATEST)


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
    except ReplicaError, TimeoutError:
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


def _measure_disk_space(directory: Path) -> DiskSpace:
    usage = shutil.disk_usage(directory)
    return DiskSpace(usage.free, usage.total)
