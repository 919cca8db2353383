"""Builds the Prometheus metrics of the cluster, a machine and its GPUs."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import psutil
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.gpu.health import GpuTelemetry
from executors.machine.gpu.nvml import GpuReading
from executors.machine.host import DiskSpace, read_cpu_time, read_free_memory_bytes, read_usable_memory_bytes
from executors.text import numbers
from ringrift_cluster.diagnostics.machine_time import LOSSES, Account, FleetTime
from ringrift_cluster.monitoring.alerts.deviations import DEVIATING_NODES, DIFFERING_AUDITS
from ringrift_cluster.monitoring.alerts.failed_work import DEAD_LETTERS
from ringrift_cluster.monitoring.alerts.gpus import IDLE_GPUS
from ringrift_cluster.monitoring.alerts.late_work import STALLED
from ringrift_cluster.monitoring.alerts.learning import NOT_LEARNING
from ringrift_cluster.monitoring.alerts.node_problems import NOT_READY
from ringrift_cluster.monitoring.process_metrics import PROCESS_METRICS
from statemachine.queries import ClusterOverview
from statemachine.query_results import Alarm, Ranking
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import WorkStatus

#: Maximum number of configs whose ratings are fitted for a scrape.
MAX_RATED_CONFIGS = 64


_CONFIG = re.compile(r"^(?P<board>.+)_(?P<players>[0-9]+)p$")


def gauge(name: str, help_text: str, value: float) -> Metric:
    return GaugeMetricFamily(f"ringrift_{name}", help_text, value=value)


def counter(name: str, help_text: str, value: float) -> Metric:
    return CounterMetricFamily(f"ringrift_{name}", help_text, value=value)


def build_family(
    kind: type[GaugeMetricFamily | CounterMetricFamily],
    name: str,
    help_text: str,
    labels: Sequence[str],
    samples: Iterable[Sequence[Any]],
) -> Metric:
    """Return a metric with labels. A sample has the values of the labels and then its own, or None to omit it."""
    family = kind(f"ringrift_{name}", help_text, labels=labels)
    for *label_values, value in samples:
        if value is not None:
            family.add_metric(label_values, value)
    return family


def build_labelled_gauge(name: str, help_text: str, label: str, values: Mapping[str, float | None]) -> Metric:
    return build_family(GaugeMetricFamily, name, help_text, [label], values.items())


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
    yield build_family(
        GaugeMetricFamily,
        "work_queue_by_type",
        "Unfinished work items by type and status",
        ["work_type", "status"],
        ((work_type, *entry) for work_type, counts in overview.work_by_type.items() for entry in counts.items()),
    )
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
        samples = ((config, getattr(totals, name)) for config, totals in overview.totals.items())
        yield build_family(CounterMetricFamily, name, help_text, ["config"], samples)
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
    """Yield the rating metrics of each config's champion."""
    labels = ["config", "board_type", "num_players"]
    for name, field, help_text in (
        (
            "best_elo",
            "elo",
            f"Elo rating of the champion model, for up to {MAX_RATED_CONFIGS} configs with the enabled ones first",
        ),
        ("elo_uncertainty", "stderr", "Standard error of the champion's rating"),
        ("elo_games_played", "games", "Games used to compute the champion's rating"),
    ):
        samples = ((key, *_split_config_key(key), getattr(rank, field)) for key, rank in champions.items() if rank)
        yield build_family(GaugeMetricFamily, name, help_text, labels, samples)


def _split_config_key(key: str) -> tuple[str, str]:
    match = _CONFIG.match(key)
    return (match["board"], match["players"]) if match else (key, "")


def build_process_metric(name: str, value: float) -> Metric:
    """Return a metric that a part of the node reports by name."""
    help_text = PROCESS_METRICS.get(name, name)
    if name.endswith("_total"):
        return counter(name.removesuffix("_total"), help_text, value)
    return gauge(name, help_text, value)


def collect_machine_metrics(disk: DiskSpace, floor: FreeSpaceThreshold) -> Iterator[Metric]:
    """Yield resource metrics for this node's whole machine, including usage by other processes."""
    yield gauge("machine_cpus", "Number of logical CPUs", psutil.cpu_count() or 1)
    yield counter("machine_cpu_busy_seconds", "Busy time summed over all CPUs", read_cpu_time().busy_s)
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
        return build_labelled_gauge(
            f"gpu_{name}", help_text, "gpu", {device.gpu.uuid: value(device) for device in gpus}
        )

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
