"""Raises early warnings by extrapolating the metrics of the last few hours."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from statistics import linear_regression

from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.query_results import Alarm

#: Trends are computed from means over `STEP_MIN` within the last `WINDOW_MIN`.
STEP_MIN = 10
WINDOW_MIN = 180
#: Raise an alert if disk space or memory is projected to run out within this many hours.
FORECAST_HORIZON_H = 4.0
#: Minimum number of samples required to fit a trend line.
MIN_SAMPLES = 6
#: Raise an alert if the queue has grown by at least this many items and has at least doubled.
MIN_QUEUE_GROWTH = 20

Series = Mapping[str, Sequence[float | None]]
PATTERNS = ("node/*/disk_free", "node/*/memory_free", "pending")
GIB = 2**30


def forecast_hours_until_zero(values: Sequence[float | None], current: float) -> float | None:
    """Return the hours until `current` reaches zero at the trend of `values`, or None unless they fall steadily."""
    points = [(n * STEP_MIN / 60, value) for n, value in enumerate(values) if value is not None]
    if len(points) < MIN_SAMPLES or current <= 0:
        return None
    hours, samples = zip(*points, strict=True)
    slope = float(linear_regression(hours, samples).slope)
    deltas = [b - a for a, b in pairwise(samples)]
    falls, rises = sum(step < 0 for step in deltas), sum(step > 0 for step in deltas)
    if slope >= 0 or falls < 3 or rises > falls // 2:
        return None
    return current / -slope


def find_trend_alerts(recent: Series, latest: Mapping[str, float] | None = None) -> tuple[Alarm, ...]:
    """Return the alerts for predicted problems, most urgent first.

    `recent` has means over `STEP_MIN`, and `latest` has each series' newest sample.
    """
    shortages = _forecast_shortages(recent, latest or {})
    return group_into_alerts((*shortages, *_find_queue_growth(recent.get("pending", ()))))


DISK_FILLING = AlertKind("disk_filling", "A node's disk will be full within hours at the current rate.")
MEMORY_FILLING = AlertKind("memory_filling", "A node's memory will be exhausted within hours at the current rate.")


def _forecast_shortages(recent: Series, latest: Mapping[str, float]) -> Iterator[AlertCondition]:
    for resource, kind, remedy in (
        ("disk", DISK_FILLING, "free up disk space, or the node will stop accepting jobs"),
        ("memory", MEMORY_FILLING, "a process on that node may be leaking memory"),
    ):
        forecasts = []
        for name, values in recent.items():
            if not name.endswith(f"/{resource}_free"):
                continue
            last_mean = next((value for value in reversed(values) if value is not None), 0.0)
            free_bytes = latest.get(name, last_mean)
            hours = forecast_hours_until_zero(values, free_bytes)
            if hours is not None and hours <= FORECAST_HORIZON_H:
                # The series is named `node/NODE/METRIC`.
                node = name.split("/", 1)[1].rpartition("/")[0]
                forecasts.append((hours, node, free_bytes))
        for hours, node, free_bytes in sorted(forecasts):
            cause = (
                f"the {resource} of {node} will be full in {max(hours, 0.1):.1f} h at the current rate "
                f"({free_bytes / GIB:.0f} GiB free)"
            )
            yield AlertCondition(kind.name, cause, remedy, node=node)


QUEUE_GROWING = AlertKind("queue_growing", "The number of pending work items keeps growing.")


def _find_queue_growth(pending: Sequence[float | None]) -> Iterator[AlertCondition]:
    """Report a work queue that grew in every 30-minute interval of the window."""
    samples = [value for value in pending if value is not None]
    if len(samples) < WINDOW_MIN // STEP_MIN:
        return
    half_hour_means = [sum(samples[n : n + 3]) / 3 for n in range(0, len(samples) - 2, 3)]
    first, last = half_hour_means[0], half_hour_means[-1]
    if all(b > a for a, b in pairwise(half_hour_means)) and last >= max(2 * first, first + MIN_QUEUE_GROWTH):
        cause = (
            f"the work queue keeps growing: the average number of pending items rose from {first:.0f} to {last:.0f} "
            f"in {WINDOW_MIN // 60} h"
        )
        yield AlertCondition(QUEUE_GROWING.name, cause, "add machines or submit less work", count=round(last))
