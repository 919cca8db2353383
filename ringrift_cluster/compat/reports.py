"""Job reports of older workers: they name a work item instead of a job and its fence."""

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
class OldReport:
    """`Body[Annotated[Start, OldReport()]]`: older clients send `work_id`, and perhaps `node_id`."""

    #: finds the job that a work item and a node stand for
    job: Callable[[State, str, str], Job]
    #: makes the rest of the body what it is today
    rest: Callable[[dict[str, Any]], dict[str, Any]] = dict

    def body(self, job: Job, given: dict[str, Any]) -> dict[str, Any]:
        """The report as it is today, about this job."""
        others = {name: value for name, value in given.items() if name not in ("work_id", "node_id")}
        return {"job": job.job, "fence": job.fence, **self.rest(others)}


def names_item(data: Any) -> TypeGuard[dict[str, Any]]:
    """Whether a body is such a report."""
    return isinstance(data, dict) and isinstance(data.get("work_id"), str) and "job" not in data


def last_attempt(state: State, work_id: str) -> Job:
    """The attempt of an item that is there now, or was the last one. Raises Refused."""
    row = state.work.get(work_id)
    if row is None:
        raise Refused(Code.NOT_FOUND, f"no work item {work_id!r} is known; it may be past its retention")
    job = state.jobs.get(f"{work_id}.{row.grants}")
    if job is None:
        raise Refused(Code.NOT_FOUND, f"no attempt of item {work_id!r} is known; POST /work/claim takes an item")
    return job


def attempt_of(state: State, work_id: str, node_id: str) -> Job:
    """The one attempt of an item that a worker can mean; the node tells its own from others'. Raises Refused."""
    last = last_attempt(state, work_id)
    grants = state.work[work_id].grants
    known = [job for n in range(1, grants + 1) if (job := state.jobs.get(f"{work_id}.{n}")) is not None]
    if node_id:
        mine = [job for job in known if job.peer == node_id]
        if not mine:
            raise Refused(Code.CONFLICT, f"node {node_id!r} holds no attempt of item {work_id!r}; {last.peer!r} does")
    else:
        mine = known
    if len(mine) > 1 or len(known) < grants:
        shown = msgspec.json.encode({"job": last.job, "fence": last.fence}).decode()
        raise Refused(
            Code.CONFLICT,
            f"item {work_id!r} was taken {grants} times, so its id does not tell which attempt this is about; send the"
            f" job and fence that POST /work/claim answered with instead of work_id (the last ones are {shown})",
        )
    (job,) = mine
    if not job.claim:
        raise Refused(Code.CONFLICT, f"job {job.job!r} was not claimed: the agent of {job.peer!r} runs and reports it")
    return job


def _completion(report: dict[str, Any]) -> dict[str, Any]:
    """The numbers of `result` are counts, all else is kept as metrics."""
    result = report.pop("result", None)
    if isinstance(result, dict):
        counts, metrics = counts_and_metrics(result)
        for name, found in (("counts", counts), ("metrics", metrics)):
            given = report.get(name, {})
            # What is no object is left as it is, for the decoder to refuse.
            report[name] = {**found, **given} if isinstance(given, dict) else given
    return report


def _failure(report: dict[str, Any]) -> dict[str, Any]:
    return {"error_class": "user", **report, "error": report.get("error") or "the worker gave no reason"}


def _order(report: dict[str, Any]) -> dict[str, Any]:
    return {"reason": "", **report}


def counts_and_metrics(result: dict[str, Any]) -> tuple[dict[str, int], dict[str, str]]:
    """What an older worker tells of its work, as counts and metrics."""
    counts: dict[str, int] = {}
    metrics: dict[str, str] = {}
    for name, value in result.items():
        if isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= MAX_COUNT:
            counts[COUNTS.get(name, name)] = value
        elif value is not None:
            metrics[name] = value if isinstance(value, str) else msgspec.json.encode(value).decode()
    return counts, metrics


START = OldReport(attempt_of)
COMPLETION = OldReport(attempt_of, _completion)
FAILURE = OldReport(attempt_of, _failure)
#: a release or a stop is about the attempt that is there now
ORDER = OldReport(lambda state, work_id, _: last_attempt(state, work_id), _order)
