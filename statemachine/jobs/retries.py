"""Decides whether a work item whose job produced no result is retried after a backoff or fails permanently."""

from __future__ import annotations

from collections.abc import Collection
from zlib import crc32

from statemachine import stored_texts
from statemachine.accounting import spending, usage
from statemachine.evaluation import reviews
from statemachine.feature_levels import BLAMELESS_BACKOFF, FREE_EXTERNAL_KILLS, KILLED_SHIMS, SHARED_MEMORY_FAILURES
from statemachine.jobs import checkpoint_fallback, failure_series, run_progress, size_results, time_limits
from statemachine.jobs.run_progress import count_assignments_without_progress
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.work import BLAMELESS, LIVE_WORK, NO_PROGRAM_ERROR, Work, WorkStatus
from statemachine.txn import Txn
from statemachine.work.eligibility import missing_input_error
from statemachine.work.gang_members import list_jobs_since_manual_retry
from statemachine.work.queue import cancel_dependents
from statemachine.work.shared_memory import SHARED_MEMORY, can_remaining_nodes_run_item

#: Error class of a work item that failed on so many nodes that the item itself must be at fault.
POISONED = "poisoned"
#: A work item fails after this many jobs without progress per allowed attempt, even if none counted as an attempt.
GRANTS_PER_ATTEMPT = 20
#: Number of requeues that do not count as attempts before the backoff starts to grow with them.
FREE_REQUEUES = 3
#: Number of an item's jobs that an external signal can kill before such kills count as attempts.
FREE_KILLS = 3
#: Exit codes for SIGHUP, SIGINT, SIGQUIT, SIGKILL and SIGTERM, which are sent from outside rather than caused by a
#: crash.
SIGNAL_EXIT_CODES = frozenset({129, 130, 131, 137, 143})
#: The exit code for SIGKILL.
KILLED_EXIT_CODE = 137


def requeue_or_fail_item(txn: Txn, job: Job, error_class: str, reason: str) -> str:
    """Charge a job that ended without a result, and requeue or fail its work item. Return the item's new status."""
    charge_job_without_result(txn, job.job, error_class)
    work = txn.work.require(job.work)
    if work.status not in LIVE_WORK or job.replaced:
        return work.status
    return apply_retry_policy(txn, job, error_class, reason, was_stop_requested=job.desired is Desired.STOP)


def charge_job_without_result(txn: Txn, name: str, error_class: str) -> None:
    if error_class != "lost":
        ended_job = txn.jobs.require(name)
        usage.record_job_usage(txn, ended_job)
        spending.record_job_spending(txn, ended_job)


def apply_retry_policy(txn: Txn, job: Job, error_class: str, reason: str, *, was_stop_requested: bool) -> str:
    """Requeue a live item whose attempt failed because of `job`, or fail it permanently. Return its new status."""
    work = txn.work.require(job.work)
    lacks_shared_memory = error_class == SHARED_MEMORY and txn.cluster.supports(SHARED_MEMORY_FAILURES)
    blameless = error_class in NO_PROGRAM_ERROR or lacks_shared_memory
    ended_job = txn.jobs.require(job.job)
    is_free_kill = not blameless and _is_external_kill_within_allowance(txn, work, ended_job)
    resume = checkpoint_fallback.Judgement()
    if error_class == "user" and not was_stop_requested and not _was_killed_externally(ended_job):
        resume = checkpoint_fallback.judge_program_failure(txn, ended_job)
    # A running job has already been counted as an attempt, but a job may also fail before it is reported as running.
    attempts_used = work.attempts - 1 if work.status is WorkStatus.RUNNING else work.attempts
    is_free_timeout = False
    if run_progress.record_progress(txn, ended_job, error_class, was_interrupted=blameless):
        time_limits.clear_stops(txn, work.work)
        attempts_used = 0
        work = txn.work.change(work.work, failed_on=())
        is_free_timeout = error_class == "timeout"
        blameless = blameless or is_free_timeout
    elif blameless and not work.command:
        reason = time_limits.record_interruption(txn, ended_job) or reason
    if not blameless and not is_free_kill and not resume.is_free:
        attempts_used += 1
    # After an out-of-memory kill, prefer another node. Other external kills do not indicate a problem with the node.
    is_node_blameless = blameless or resume.is_fallback or (is_free_kill and error_class != "oom")
    failed_on = work.failed_on if is_node_blameless else (*work.failed_on, job.peer)
    if resume.cleared_node in failed_on:
        position = failed_on.index(resume.cleared_node)
        failed_on = failed_on[:position] + failed_on[position + 1 :]
    if not is_node_blameless and not resume.is_free and work.spec.gauntlet:
        reviews.record_failed_test_job(txn, job, work.spec.gauntlet, reason)
    limits = txn.state.limits
    txn.work.change(
        work.work, attempts=attempts_used, job="", reason=reason, error_class=error_class, failed_on=failed_on
    )
    input_error = ""
    if error_class == "infrastructure" and not job.claim:
        input_error = missing_input_error(txn.state, work)
    failure_reason = ""
    if _has_command_ended(work, job, blameless) and not is_free_timeout:
        failure_reason = reason or "the command ended without an exit code"
    elif input_error:
        # No node can fetch the file, and these failures consume no attempts, so the item would be requeued for hours.
        failure_reason = f"the item cannot run: {input_error}; upload the file and retry the item"
    elif lacks_shared_memory and not can_remaining_nodes_run_item(txn.state, work):
        failure_reason = (
            f"{job.peer} has too little shared memory, and no other node can run the item; enlarge /dev/shm "
            f"(`--shm-size`, or a memory emptyDir) and retry the item: {reason}"
        )
    elif attempts_used >= work.spec.max_attempts:
        failure_reason = stored_texts.ATTEMPTS_EXHAUSTED.render(txn, attempts=work.spec.max_attempts, reason=reason)
    elif len(set(failed_on)) >= limits.poisoned_after_peers and not resume.is_free:
        failure_reason = stored_texts.FAILED_ON_MANY_NODES.render(
            txn, count=len(set(failed_on)), errors=_format_errors_by_node(txn, work, failed_on)
        )
        txn.work.change(work.work, error_class=POISONED)
    elif count_assignments_without_progress(work) >= GRANTS_PER_ATTEMPT * work.spec.max_attempts:
        count = count_assignments_without_progress(work) if work.progress else work.grants
        failure_reason = stored_texts.ASSIGNMENTS_EXHAUSTED.render(txn, count=count, reason=reason)
    if failure_reason:
        _fail_permanently(txn, work, failure_reason)
    size_results.record_failure(txn, ended_job, error_class, is_program_error=not is_node_blameless)
    if failure_reason:
        return WorkStatus.FAILED
    timing = txn.state.timing
    delay = 0
    if backoff_step := _compute_backoff_step(txn, work, error_class, len(failed_on), was_stop_requested):
        delay = min(timing.backoff_ms * 2 ** (backoff_step - 1), timing.backoff_cap_ms)
        # Jobs that keep dying together must start apart, so that the node can tell which of them is the cause.
        is_bystander = was_killed_with_node(txn, error_class, ended_job.exit_code)
        jitter_percent = 100 if is_bystander else timing.backoff_jitter_percent
        delay += _compute_backoff_jitter_ms(job.job, delay * jitter_percent // 100)
    txn.work.change(work.work, status=WorkStatus.PENDING, ready_at_ms=txn.now_ms + delay)
    txn.emit(
        "WorkReturned", work.work, reason=reason[:200], error_class=error_class, **txn.work_event_details(work.spec)
    )
    return WorkStatus.PENDING


def was_killed_with_node(txn: Txn, error_class: str, exit_code: int) -> bool:
    """Return whether a job was killed together with its shim, and its node does not hold the job responsible."""
    return error_class == "infrastructure" and exit_code == KILLED_EXIT_CODE and txn.cluster.supports(KILLED_SHIMS)


def _has_command_ended(work: Work, job: Job, blameless: bool) -> bool:
    """Return whether an item is a command that must not be requeued, because it has started or cannot start."""
    return bool(work.command) and (bool(job.started_at_ms) or not blameless)


def _is_external_kill_within_allowance(txn: Txn, work: Work, last_job: Job) -> bool:
    """Return whether an item's last job was killed by an operator or the kernel, within the `FREE_KILLS` allowance."""
    if not txn.cluster.supports(FREE_EXTERNAL_KILLS):
        return False
    jobs = list_jobs_since_manual_retry(txn.jobs.rows, work)
    return _was_killed_externally(last_job) and sum(map(_was_killed_externally, jobs)) <= FREE_KILLS


def _was_killed_externally(job: Job) -> bool:
    """Return whether an external signal killed a job. Kills by the cluster have other classes, such as `timeout`."""
    return job.actual is Actual.FAILED and job.error_class in ("user", "oom") and job.exit_code in SIGNAL_EXIT_CODES


def _compute_backoff_step(txn: Txn, work: Work, error_class: str, failures: int, was_stop_requested: bool) -> int:
    """Return the backoff step before the next attempt. Step 0 means no delay, and each step after 1 doubles it."""
    step = 0 if error_class in ("stopped", "preempted", "lost") else max(failures, 1)
    unrequested_exit = not was_stop_requested and error_class in ("infrastructure", "preempted", "stopped")
    if unrequested_exit and txn.cluster.supports(BLAMELESS_BACKOFF):
        step = max(step, count_assignments_without_progress(work) - failures - FREE_REQUEUES)
    return min(step, 20)


def _compute_backoff_jitter_ms(job: str, max_ms: int) -> int:
    """Return a jitter from 0 to `max_ms`, derived from the job ID so that all replicas compute the same value."""
    return crc32(job.encode()) % (max_ms + 1)


def _format_errors_by_node(txn: Txn, work: Work, failed_on: Collection[str]) -> str:
    """Format a work item's last error on each of the given nodes."""
    errors: dict[str, str] = {}
    for job in list_jobs_since_manual_retry(txn.jobs.rows, work):
        if job.actual is Actual.FAILED and job.error_class not in BLAMELESS and job.peer in failed_on:
            errors[job.peer] = f"{job.peer} ({job.error_class}): {job.error[:200]}"
    return "; ".join(errors[peer] for peer in sorted(errors))


def _fail_permanently(txn: Txn, work: Work, reason: str) -> None:
    failed_item = txn.work.change(work.work, status=WorkStatus.FAILED, finished_at_ms=txn.now_ms, reason=reason[:1024])
    txn.emit("WorkFailed", work.work, reason=reason[:200], **txn.work_event_details(work.spec))
    cancel_dependents(txn, failed_item)
    failure_series.record_failure(txn, failed_item)
