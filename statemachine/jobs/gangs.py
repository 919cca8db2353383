"""State transitions of a gang: the jobs that run one attempt of a work item on several nodes.

    placed -> every member is ready -> the programs run -> rank 0 succeeds    the item completes; the others are stopped
    at any point, a member fails, is lost or must stop                        the others are stopped in that transaction

A member is never replaced on its own. The item stays claimed or running until all members have ended, so two attempts
never overlap. It is then requeued or failed once, for the failure of one member. Only an item of the pipeline need not
wait for the members on unreliable nodes (see `replacements`).
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting import price_shares
from statemachine.commands.gangs import ReportMemberReady
from statemachine.commands.jobs import CompleteJob
from statemachine.errors import Code, Refused
from statemachine.feature_levels import GANG_EXCUSES, KILLED_SHIMS, SHARED_MEMORY_FAILURES
from statemachine.jobs import input_waits, program_failures, retries, start_failures
from statemachine.reasons import get_not_ready_code
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job, MemberFailure, Membership
from statemachine.schema.work import LIVE_WORK
from statemachine.txn import Txn
from statemachine.types import NotReadyCode
from statemachine.work.gang_members import failure_precedence, find_member_that_failed_gang, list_gang_members
from statemachine.work.shared_memory import SHARED_MEMORY

#: The precedences of a failure. When one member dies, the others fail with connection errors, which may be reported
#: first. The first failure is therefore the cause of the gang's end only until one with a higher precedence occurs.
PROGRAM_ERROR, INTERRUPTED, NODE_LOSS, NODE_KILLED_BY_JOB = 1, 2, 3, 4
MAX_REASON_CHARS = 4096
#: Maximum length of the reason for a stop request. The agent sends the reason back if it releases the job.
MAX_STOP_REASON_CHARS = 256


def _require_gang_membership(job: Job) -> Membership:
    if not job.gang:
        raise Refused(Code.INVALID, f"job {job.job!r} is not a member of a gang")
    return job.gang


def mark_member_ready(txn: Txn, job: Job, cmd: ReportMemberReady) -> None:
    """Record that a member has reached the start barrier, and open the barrier if it is the last one."""
    gang = _require_gang_membership(job)
    if job.desired is Desired.STOP:
        return
    if gang.ready:
        # A restarted agent prepares the job again. The first port stays, because other members may already use it.
        if cmd.checkpoint != gang.checkpoint:
            _stop_for_checkpoint_mismatch(txn, job)
        return
    if not gang.rank and not (cmd.address and cmd.port):
        raise Refused(Code.INVALID, f"job {job.job!r} has rank 0 and must report the rendezvous address and port")
    gang = replace(gang, ready=True, checkpoint=cmd.checkpoint, address=cmd.address, port=cmd.port)
    all_members = list_gang_members(txn.jobs.rows, txn.jobs.change(job.job, actual=Actual.STARTING, gang=gang))
    memberships = [_require_gang_membership(member) for member in all_members]
    if not all(membership.ready for membership in memberships):
        return
    first = memberships[0]
    for member, membership in zip(all_members, memberships, strict=True):
        if membership.checkpoint != first.checkpoint:
            _penalize_nodes_missing_checkpoint(txn, all_members)
            _stop_for_checkpoint_mismatch(txn, member)
            return
    for member, membership in zip(all_members, memberships, strict=True):
        txn.jobs.change(member.job, gang=replace(membership, may_start=True, address=first.address, port=first.port))


def _penalize_nodes_missing_checkpoint(txn: Txn, all_members: list[Job]) -> None:
    """Count a start failure for each member that restored no checkpoint, although another member restored one."""
    for member in all_members:
        if not _require_gang_membership(member).checkpoint:
            start_failures.record_failed_start(txn, member, "the node could not restore the item's checkpoint")


def _stop_for_checkpoint_mismatch(txn: Txn, job: Job) -> None:
    """Release a gang whose members would resume from different steps and then wait for each other forever."""
    stop_gang(txn, job, "released", "it could not restore the same checkpoint as the other members", PROGRAM_ERROR)


def require_all_members_ready(job: Job) -> None:
    """Refuse a report that a member's program has run before all members were ready."""
    if not _require_gang_membership(job).may_start:
        raise Refused(Code.INVALID, f"job {job.job!r} cannot run before all members of its gang are ready")


def validate_member_success_report(job: Job, cmd: CompleteJob) -> None:
    """Refuse a member's success if it cannot be the result of a complete run."""
    require_all_members_ready(job)
    if cmd.stopped:
        raise Refused(Code.INVALID, f"job {job.job!r} belongs to a gang, which has no partial results; report a stop")


def complete_nonzero_rank_job(txn: Txn, job: Job, cmd: CompleteJob) -> None:
    """Record the success of a member other than rank 0. Its outputs and counts are ignored."""
    txn.jobs.change(
        job.job,
        actual=Actual.SUCCEEDED,
        desired=Desired.STOP,
        finished_at_ms=txn.now_ms,
        exit_code=cmd.exit_code,
        **price_shares.close_share(txn, job),
    )
    program_failures.record_success(txn, job)
    handle_ended_gang_member(txn, job, "")


def stop_gang_after_member_failure(txn: Txn, job: Job, error_class: str, reason: str, exit_code: int = 0) -> None:
    """Stop the gang of a member that is about to end without success. Call this while the member's row is live."""
    node = txn.peers.rows[job.peer]
    is_leaving = get_not_ready_code(node) in (NotReadyCode.STOPPING, NotReadyCode.OWNER_HOURS)
    is_shutdown = error_class == "stopped" and is_leaving
    was_killed_with_node = retries.was_killed_with_node(txn, error_class, exit_code)
    is_out_of_memory = error_class == "oom" or (
        error_class == SHARED_MEMORY and txn.cluster.supports(SHARED_MEMORY_FAILURES)
    )
    if _has_killed_own_node(txn, job, error_class, exit_code):
        precedence = NODE_KILLED_BY_JOB
    elif error_class in ("lost", "preempted") or is_shutdown or was_killed_with_node:
        precedence = NODE_LOSS
    elif is_out_of_memory or (error_class == "user" and exit_code in retries.SIGNAL_EXIT_CODES):
        precedence = INTERRUPTED
    else:
        precedence = PROGRAM_ERROR
    if _record_as_gang_failure_cause(txn, job, error_class, reason, precedence):
        _stop_other_members(txn, job, _describe_member_failure(job, reason))


def _has_killed_own_node(txn: Txn, job: Job, error_class: str, exit_code: int) -> bool:
    """Return whether a member reports an OOM kill after the silence of its node has stopped the gang."""
    failure = _require_gang_membership(job).failure
    was_node_silent = failure is not None and failure.error_class == "lost"
    is_oom_kill = error_class == "oom" and exit_code == retries.KILLED_EXIT_CODE
    return was_node_silent and is_oom_kill and txn.cluster.supports(KILLED_SHIMS)


def stop_gang(txn: Txn, job: Job, error_class: str, reason: str, precedence: int) -> None:
    """Ask all members of a gang to stop, because of a problem with its live member `job`."""
    if _record_as_gang_failure_cause(txn, job, error_class, reason, precedence):
        _stop_member(txn, txn.jobs.require(job.job), reason)
        _stop_other_members(txn, job, _describe_member_failure(job, reason))


def stop_gangs_on_node(txn: Txn, peer: str, error_class: str, reason: str) -> None:
    """Stop every gang with a member on a node that is failing or going away. The others would only wait for it."""
    for name in txn.state.index.live_jobs_of(peer):
        if (job := txn.jobs.require(name)).gang:
            stop_gang(txn, job, error_class, reason, NODE_LOSS)


def stop_members_after_success(txn: Txn, job: Job) -> None:
    """Ask the remaining members to exit after rank 0 has succeeded. They have the usual grace period."""
    _stop_other_members(txn, job, "rank 0 has finished")


def find_unready_members(txn: Txn, job: Job) -> list[Job]:
    """Return the members that have not reached the start barrier, or only `job` if all have."""
    members = list_gang_members(txn.jobs.rows, job)
    unready_members = [member for member in members if not _require_gang_membership(member).ready]
    return unready_members or [job]


def handle_ended_gang_member(txn: Txn, job: Job, error_class: str) -> str:
    """Charge a member that has just ended. If it was the last, requeue or fail the item. Return the item's status."""
    retries.charge_job_without_result(txn, job.job, error_class)
    work = txn.work.require(job.work)
    all_members = list_gang_members(txn.jobs.rows, job)
    if job.replaced or work.status not in LIVE_WORK or any(member.actual in LIVE_JOB for member in all_members):
        return work.status
    culprit = find_member_that_failed_gang(txn.jobs.rows, all_members[0])
    failure = _require_gang_membership(culprit).failure
    assert failure is not None  # Rank 0 ended without a result, which records a failure unless one exists.
    is_node_suspected = failure.error_class not in ("lost", "stopped", "released", "preempted")
    if failure.error_class == "infrastructure" and _is_failure_excused(txn, culprit, failure):
        is_node_suspected = False
    if is_node_suspected:
        program_failures.record_failure(txn, culprit, failure.error_class)
    reason = _describe_member_failure(culprit, failure.reason)
    return retries.apply_retry_policy(txn, culprit, failure.error_class, reason, was_stop_requested=False)


def _is_failure_excused(txn: Txn, job: Job, failure: MemberFailure) -> bool:
    if failure.is_excused is UNSET:  # The failure was recorded without `GANG_EXCUSES`.
        return input_waits.may_be_delayed_by_another_node(txn, job)
    return failure.is_excused


def _record_as_gang_failure_cause(txn: Txn, job: Job, error_class: str, reason: str, precedence: int) -> bool:
    """Make a live member's failure the cause of its gang's end. Return False if it is only a consequence."""
    if job.replaced or txn.work.require(job.work).status not in LIVE_WORK:
        return False
    if precedence <= max(map(failure_precedence, list_gang_members(txn.jobs.rows, job))):
        return False
    failure = MemberFailure(precedence, error_class, reason)
    if error_class == "infrastructure" and txn.cluster.supports(GANG_EXCUSES):
        # The holders of a file can change before the other members have stopped.
        failure = replace(failure, is_excused=input_waits.may_be_delayed_by_another_node(txn, job))
    txn.jobs.change(job.job, gang=replace(_require_gang_membership(job), failure=failure))
    return True


def _describe_member_failure(job: Job, reason: str) -> str:
    return f"rank {job.rank} on {job.peer}: {reason}"[:MAX_REASON_CHARS]


def _stop_other_members(txn: Txn, job: Job, reason: str) -> None:
    for member in list_gang_members(txn.jobs.rows, job):
        if member.job != job.job:
            _stop_member(txn, member, reason)


def _stop_member(txn: Txn, member: Job, reason: str) -> None:
    # A job that has ended also has the desired state `stop`.
    if member.desired is Desired.RUN:
        reason = reason.partition("\n")[0][:MAX_STOP_REASON_CHARS]
        txn.jobs.change(member.job, desired=Desired.STOP, reason=reason)
        txn.emit("JobStopping", member.job, peer=member.peer, reason=reason, **txn.work_event_details(member))
