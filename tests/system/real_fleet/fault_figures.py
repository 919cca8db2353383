"""Describes the effect of a fault, and compares the cluster's accounts with the programs' own records."""

from __future__ import annotations

import math
from collections.abc import Iterator
from statistics import median

from tests.system.real_fleet.figures import compute_figures
from tests.system.real_fleet.record import Record

#: The period of the cluster's accounts.
ACCOUNT_MINUTES = 10
#: The number of training jobs before a fault that give the earlier rate.
EARLIER_JOBS = 4


def compare_accounts(record: Record, at_s: float, accounts: dict[str, float]) -> dict[str, tuple[float, float]]:
    """Return each account's percentage according to `accounts`, which were read at `at_s`, and to the programs."""
    minutes = (at_s - record.started_s) / 60
    figures = compute_figures(record, minutes - ACCOUNT_MINUTES, minutes)
    # A program cannot know whether its result is discarded, or why its machine has no job.
    return {
        "in programs": (accounts["programs"] + accounts["discarded"], 100 * figures.sum_shares("kept", "discarded")),
        "inputs": (accounts["inputs"], 100 * figures.sum_shares("inputs")),
        "outputs": (accounts["outputs"], 100 * figures.sum_shares("outputs")),
        "no job": (accounts["idle"] + accounts["out_of_service"], 100 * figures.sum_shares("no job")),
    }


def format_accounts(comparison: dict[str, tuple[float, float]]) -> str:
    return ", ".join(f"{name} {shown:.1f} ({own:.1f})" for name, (shown, own) in comparison.items())


def _list_training_periods(record: Record) -> list[tuple[float, float]]:
    """Return when each training job that has delivered a model was assigned, and when it was completed."""
    items = [item for item in record.tables["work"].values() if item["status"] == "completed"]
    jobs = [record.tables["jobs"][item["job"]] for item in items if item["spec"]["work_type"] == "training"]
    times_ms = sorted((job["granted_at_ms"], job["finished_at_ms"]) for job in jobs)
    return [(record.clock_origin_s + start / 1000, record.clock_origin_s + end / 1000) for start, end in times_ms]


def _compute_rate_per_hour(times_s: list[float]) -> float:
    return 3600 * (len(times_s) - 1) / (times_s[-1] - times_s[0]) if len(times_s) > 1 else math.nan


def describe_effect_of_fault(record: Record) -> Iterator[str]:
    periods = _list_training_periods(record)
    earlier = [(start_s, end_s) for start_s, end_s in periods if end_s <= record.fault_s][-EARLIER_JOBS:]
    later_ends_s = [end_s for _, end_s in periods if end_s > record.fault_s]
    yield f"the fault began on {', '.join(record.victims)} in minute {(record.fault_s - record.started_s) / 60:.1f}"
    if earlier and later_ends_s:
        usual_s, wait_s = median(end_s - start_s for start_s, end_s in earlier), later_ends_s[0] - record.fault_s
        yield f"the next model took {wait_s:.0f} s, or {wait_s / usual_s:.1f} usual training jobs of {usual_s:.0f} s"
        before, after = _compute_rate_per_hour([end_s for _, end_s in earlier]), _compute_rate_per_hour(later_ends_s)
        yield f"generations per hour: {before:.1f} before the fault, and {after:.1f} after that model"
    late_count, avoided = len(record.list_events("JobLate")), {row["key"] for row in record.list_events("PeerAvoided")}
    yield f"late jobs that were replaced: {late_count}; blamed nodes: {', '.join(sorted(avoided)) or 'none'}"
