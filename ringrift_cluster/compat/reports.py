"""Converts job reports from legacy workers, which specify a work item instead of a job and its fencing token."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeGuard

import msgspec

from ringrift_cluster.compat.names import COUNTS
from statemachine.errors import Code, Refused
from statemachine.schema.jobs import Job
from statemachine.state import State
from statemachine.types import MAX_COUNT


@dataclass(frozen=True, slots=True)
class LegacyReport:
    """Annotation for a request body that legacy clients send with `work_id` and an optional `node_id`.

    Usage: `Body[Annotated[Start, LegacyReport(find_job_for_legacy_report)]]`.
    """

    #: Looks up the job for a work item ID and a node ID.
    find_job: Callable[[State, str, str], Job]
    #: Converts the remaining fields of the body to the current format.
    convert_other_fields: Callable[[dict[str, Any]], dict[str, Any]] = dict

    def convert_body(self, job: Job, legacy_body: dict[str, Any]) -> dict[str, Any]:
        """Return the report for `job` in the current format."""
        other_fields = {name: value for name, value in legacy_body.items() if name not in ("work_id", "node_id")}
        return {"job": job.job, "fence": job.fence, **self.convert_other_fields(other_fields)}


def is_legacy_report(data: Any) -> TypeGuard[dict[str, Any]]:
    """Return whether a request body is a legacy report, which has `work_id` but no `job`."""
    return isinstance(data, dict) and isinstance(data.get("work_id"), str) and "job" not in data


def find_latest_job(state: State, work_id: str) -> Job:
    """Return the current or most recent job of a work item. Raises Refused."""
    item = state.work.get(work_id)
    if item is None:
        raise Refused(Code.NOT_FOUND, f"no work item {work_id!r} is known; it may be past its retention")
    job = state.jobs.get(f"{work_id}.{item.grants}")
    if job is None:
        raise Refused(Code.NOT_FOUND, f"no job found for work item {work_id!r}; claim an item with POST /work/claim")
    return job


def find_job_for_legacy_report(state: State, work_id: str, node_id: str) -> Job:
    """Return the job that a legacy report refers to, using `node_id`, if given, to choose among the item's jobs.

    Raises Refused if the job is unknown or ambiguous, or was not claimed by an external worker.
    """
    last_job = find_latest_job(state, work_id)
    grants = state.work[work_id].grants
    jobs = [job for n in range(1, grants + 1) if (job := state.jobs.get(f"{work_id}.{n}")) is not None]
    if node_id:
        candidates = [job for job in jobs if job.peer == node_id]
        if not candidates:
            raise Refused(
                Code.CONFLICT,
                f"node {node_id!r} has no job for work item {work_id!r}; the latest job belongs to {last_job.peer!r}",
            )
    else:
        candidates = jobs
    if len(candidates) > 1 or len(jobs) < grants:
        example_fields = msgspec.json.encode({"job": last_job.job, "fence": last_job.fence}).decode()
        raise Refused(
            Code.CONFLICT,
            f"work item {work_id!r} was assigned {grants} times, so work_id does not identify a single job; send the"
            " job and fence from the POST /work/claim response instead of work_id"
            f" (the latest values are {example_fields})",
        )
    (job,) = candidates
    if not job.claim:
        raise Refused(
            Code.CONFLICT,
            f"job {job.job!r} was not claimed by an external worker; the agent on {job.peer!r} runs and reports it",
        )
    return job


def _convert_legacy_completion_report(report: dict[str, Any]) -> dict[str, Any]:
    """Convert the legacy `result` field of a completion report into `counts` and `metrics`."""
    result = report.pop("result", None)
    if isinstance(result, dict):
        counts, metrics = split_counts_and_metrics(result)
        for name, converted in (("counts", counts), ("metrics", metrics)):
            explicit = report.get(name, {})
            # A value that is not a JSON object is left unchanged so that the decoder rejects it.
            report[name] = {**converted, **explicit} if isinstance(explicit, dict) else explicit
    return report


def _convert_legacy_failure_report(report: dict[str, Any]) -> dict[str, Any]:
    return {"error_class": "user", **report, "error": report.get("error") or "the worker gave no reason"}


def _convert_legacy_stop_or_release_report(report: dict[str, Any]) -> dict[str, Any]:
    return {"reason": "", **report}


def split_counts_and_metrics(result: dict[str, Any]) -> tuple[dict[str, int], dict[str, str]]:
    """Split a legacy worker's result into counts (integers from 0 to `MAX_COUNT`) and metrics (other values)."""
    counts: dict[str, int] = {}
    metrics: dict[str, str] = {}
    for name, value in result.items():
        if isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= MAX_COUNT:
            counts[COUNTS.get(name, name)] = value
        elif value is not None:
            metrics[name] = value if isinstance(value, str) else msgspec.json.encode(value).decode()
    return counts, metrics


START = LegacyReport(find_job_for_legacy_report)
COMPLETION = LegacyReport(find_job_for_legacy_report, _convert_legacy_completion_report)
FAILURE = LegacyReport(find_job_for_legacy_report, _convert_legacy_failure_report)
#: A request to release or stop a work item applies to the item's most recent job.
STOP_OR_RELEASE = LegacyReport(
    lambda state, work_id, _: find_latest_job(state, work_id), _convert_legacy_stop_or_release_report
)
