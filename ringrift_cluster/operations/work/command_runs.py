"""Runs a command on the cluster and reports its outcome."""

from __future__ import annotations

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from ringrift_cluster.diagnostics.waits import is_item_blocked
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.planning import Planner, Proposal, Sender
from ringrift_cluster.operations.settings.secret_references import refuse_references
from ringrift_cluster.operations.work.command_results import find_results_of_item
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.command_runs import CommandStatus, NewCommand, QueuedCommand
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import explain_unused_gpu_memory
from statemachine.commands.work import DEFAULT_COMMAND_TIMEOUT_MS, RunCommand
from statemachine.errors import Code
from statemachine.feature_levels import COMMAND_RESULTS, DEFAULT_TIME_LIMITS
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.work.project_versions import describe_build_job_waits_for

#: The error classes of a command that did not end by itself. Its exit code is then only its response to a signal.
INTERRUPTIONS = frozenset({"stopped", "timeout", "lost", "preempted"})
MAX_NAMED_JOBS = 2


@Planner
def run_command(request: NewCommand, sender: Sender, state: State) -> Proposal[QueuedCommand]:
    if problem := _describe_invalid_command(request):
        raise Problem(Code.INVALID, problem)
    refuse_references("env", request.env.values())
    command = RunCommand(
        work=sender.choose_resource_id(request.work_id, "run"),
        argv=request.argv,
        timeout_ms=choose_timeout_ms(state, request.timeout_seconds),
        env=request.env,
        project=request.project,
        needs=request.needs,
        priority=request.priority,
        at_ms=sender.wall_ms,
    )
    keeps_results = state.cluster.supports(COMMAND_RESULTS)
    return Proposal(
        command, lambda outcome: QueuedCommand(command.work, bool(outcome.result.get("repeat")), keeps_results)
    )


def choose_timeout_ms(state: State, timeout_seconds: float | UnsetType) -> int:
    """Return the time limit with which a command or a line is queued. 0 records that the user has chosen none."""
    if timeout_seconds is not UNSET:
        return round(timeout_seconds * 1000)
    return 0 if state.cluster.supports(DEFAULT_TIME_LIMITS) else DEFAULT_COMMAND_TIMEOUT_MS


def _describe_invalid_command(command: NewCommand) -> str:
    """Describe why no node could start a command as requested, or return an empty string."""
    if not command.argv[0].strip():
        return "the name of the program is empty; specify the program to run"
    if any("\0" in text for text in (*command.argv, *command.env, *command.env.values())):
        return "the command or its environment contains a NUL character, which no program can receive; remove it"
    for name in command.env:
        if not name or "=" in name:
            return f"invalid environment variable name {name!r}; expected a name without `=`"
        if name.startswith("RINGRIFT_") or name == "CUDA_VISIBLE_DEVICES":
            return f"cannot set {name}, because the node sets RINGRIFT_* and CUDA_VISIBLE_DEVICES for each job; omit it"
    return explain_unused_gpu_memory(command.needs)


def get_command_status(state: State, work_id: str, query: View) -> CommandStatus:
    """Get the status and the exit code of a command."""
    item = state.work.get(work_id)
    if item is None or not item.command:
        raise Problem(Code.NOT_FOUND, f"no command {work_id!r} is known; its retention period may have expired")
    job = _find_current_job(state, item)
    explainer = SchedulingExplainer(state)
    why = explainer.explain_item(item)
    lacks_only_capacity = item.status is WorkStatus.PENDING and why.reasons and not is_item_blocked(explainer, item)
    if lacks_only_capacity and not state.cluster.paused and (jobs := _list_competing_jobs(state, item)):
        why = replace(why, sentence=f"{why.sentence}; now running: {jobs}")
    if job is not None and (build := describe_build_job_waits_for(state, job)):
        why = replace(why, sentence=build)
    has_ended = item.status not in OPEN_WORK
    results, expiry_ms = find_results_of_item(state, item), state.row_deadline_ms("work", work_id)
    return CommandStatus(
        work_id=work_id,
        argv=item.command.argv,
        status=item.status,
        finished=has_ended and (job is None or job.actual not in LIVE_JOB),
        why=why,
        job=job.job if job is not None and job.started_at_ms else "",
        node=job.peer if job is not None else "",
        exit_code=_find_exit_code(item, job),
        error_class=item.error_class if item.status is WorkStatus.FAILED else "",
        error=item.reason if has_ended else "",
        file_count=results.counts.get("files", 0) if results else 0,
        omitted=results.omitted if results else "",
        expires_in_ms=max(expiry_ms - state.now_ms, 0) if has_ended else 0,
    )


def _list_competing_jobs(state: State, item: Work) -> str:
    """Name some of the jobs that occupy the resources for which a command waits."""
    needs = state.resource_needs(item.spec)
    jobs = (state.jobs[name] for node in needs.peers or state.peers for name in state.index.live_jobs.get(node, ()))
    names = [job.job for job in jobs if bool(job.gpus) == bool(needs.gpus)]
    others = f" and {len(names) - MAX_NAMED_JOBS} more" if len(names) > MAX_NAMED_JOBS else ""
    return ", ".join(names[:MAX_NAMED_JOBS]) + others


def _find_current_job(state: State, item: Work) -> Job | None:
    """Return an item's latest job, unless the item is queued or has had no job since it was retried."""
    if item.status is WorkStatus.PENDING or item.grants == item.grants_before:
        return None
    return state.jobs.get(f"{item.work}.{item.grants}")


def _find_exit_code(item: Work, job: Job | None) -> int | None:
    if item.status is WorkStatus.COMPLETED:
        return 0
    if item.status is not WorkStatus.FAILED or job is None or item.error_class in INTERRUPTIONS:
        return None
    return job.exit_code or None
