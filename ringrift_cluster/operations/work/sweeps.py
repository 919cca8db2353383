"""Queues the lines of a sweep, and reports the progress of a work type."""

from __future__ import annotations

from executors.text.shell_lines import describe_invalid_line
from executors.text.suggestions import known_names_hint
from ringrift_cluster.diagnostics.node_survey import is_job_on_unreachable_node
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.planning import Planner, Proposal, Sender
from ringrift_cluster.operations.work.command_results import list_omitted_files
from ringrift_cluster.operations.work.command_runs import choose_timeout_ms
from ringrift_cluster.operations.work.line_models import add_model_inputs
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.sweeps import NewLines, QueuedLines, VersionCount, WorkProgress, WorkTypeQuery
from ringrift_cluster.protocol.work import explain_unused_gpu_memory
from ringrift_cluster.scheduler.failing_sweeps import count_items_to_repeat
from statemachine import queries
from statemachine.commands.sweeps import AddLines
from statemachine.errors import Code
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, WorkStatus
from statemachine.state import State
from statemachine.work.lost_results import has_lost_result
from statemachine.work.project_versions import name_code_version


@Planner
def queue_lines(request: NewLines, sender: Sender, state: State) -> Proposal[QueuedLines]:
    if problem := explain_unused_gpu_memory(request.needs):
        raise Problem(Code.INVALID, problem)
    for line in request.lines:
        if problem := describe_invalid_line(line.text):
            raise Problem(Code.INVALID, f"line {line.number} {problem}")
    command = AddLines(
        work_type=request.work_type,
        lines=add_model_inputs(state, request.work_type, request.lines),
        timeout_ms=choose_timeout_ms(state, request.timeout_seconds),
        project=request.project,
        needs=request.needs,
        priority=request.priority,
        depends_on=request.depends_on,
        at_ms=sender.wall_ms,
        version=request.version,
    )

    def build_reply(outcome: Outcome) -> QueuedLines:
        result = outcome.result if isinstance(outcome.result, dict) else {"queued": outcome.result, "version": ""}
        return QueuedLines(
            request.work_type, result["queued"], len(request.lines) - result["queued"], result["version"]
        )

    return Proposal(command, build_reply)


def require_work_type(state: State, work_type: str) -> dict[WorkStatus, int]:
    """Return the number of a type's items in each status. Raises Problem if the type has no item."""
    counts = state.index.work_by_type_and_status
    by_status = {status: counts[work_type, status] for status in WorkStatus if (work_type, status) in counts}
    if not by_status:
        hint = known_names_hint(work_type, {known_type for known_type, _ in counts})
        raise Problem(Code.NOT_FOUND, f"no work item of the type {work_type!r} is known{hint}")
    # A client that waits for the type must not take these failures for final.
    if repeated_count := count_items_to_repeat(state, work_type):
        by_status[WorkStatus.FAILED] -= repeated_count
        by_status[WorkStatus.PENDING] = by_status.get(WorkStatus.PENDING, 0) + repeated_count
    return {status: by_status[status] for status in WorkStatus if by_status.get(status)}


def get_work_progress(state: State, query: WorkTypeQuery) -> WorkProgress:
    """Count the work items of one type by status."""
    by_status = require_work_type(state, query.work_type)
    if LIVE_WORK.isdisjoint(by_status):
        waiting_items = queries.pending_work_items(state, query.work_type, 1)
    else:
        live_jobs = (state.jobs[job_id] for job_ids in state.index.live_jobs.values() for job_id in job_ids)
        jobs = (job for job in live_jobs if job.work_type == query.work_type and is_job_on_unreachable_node(state, job))
        waiting_items = [state.work[job.work] for job in jobs]
    why = SchedulingExplainer(state).explain_item(waiting_items[0]).sentence if waiting_items else ""
    # Counting reads every row, which the polls of a running sweep could not afford.
    lost_count = _count_lost_results(state, query.work_type) if OPEN_WORK.isdisjoint(by_status) else 0
    omitted_results = list_omitted_files(state, query.work_type) if OPEN_WORK.isdisjoint(by_status) else {}
    versions = _count_items_by_version(state, query.work_type)
    return WorkProgress(query.work_type, by_status, why, versions, lost_count, omitted_results)


def _count_lost_results(state: State, work_type: str) -> int:
    return sum(has_lost_result(state, item) for item in state.work.values() if item.spec.work_type == work_type)


def _count_items_by_version(state: State, work_type: str) -> list[VersionCount]:
    counts = [
        VersionCount(digest, name_code_version(state, digest), count)
        for (item_type, digest), count in state.index.item_versions.items()
        if item_type == work_type
    ]
    return sorted(counts, key=lambda version: (-version.items, version.digest))
