"""State transitions for the checkpoints that a job saves and restores."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.artifacts import checkpoint_needs
from statemachine.artifacts import registry as artifact_registry
from statemachine.commands.checkpoints import CheckpointContents, ReportResume, SaveCheckpoint2
from statemachine.commands.jobs import ReportCheckpointProblem, SaveCheckpoint
from statemachine.errors import Code, Refused
from statemachine.feature_levels import CHECKPOINT_FALLBACK, CHECKPOINT_REPLICATION, CHECKPOINTS_AFTER_CANCELLATION
from statemachine.jobs.lifecycle import get_job_checking_fencing_token
from statemachine.schema.checkpoints import CheckpointRecord, CheckpointStatus, Resumption
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus, get_last_job_id
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Output
from statemachine.work import checkpoints


@handles(SaveCheckpoint)
def register_checkpoint(txn: Txn, cmd: SaveCheckpoint | SaveCheckpoint2) -> bool:
    """Register a checkpoint. Return False if the work item has no use for it, or if it is already registered."""
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    if job.actual not in LIVE_JOB:
        raise Refused(Code.ILLEGAL_TRANSITION, f"cannot save a checkpoint: job {job.job!r} is already {job.actual}")
    if job.rank:
        raise Refused(Code.INVALID, f"job {job.job!r} has rank {job.rank}, but only rank 0 saves checkpoints")
    work = txn.work.require(job.work)
    if not _has_use_for_checkpoint(txn, work, job, is_final=isinstance(cmd, SaveCheckpoint2) and cmd.final):
        return False
    latest_checkpoint = checkpoints.latest_checkpoint(txn.state, work)
    if latest_checkpoint is not None and latest_checkpoint.digest == cmd.digest:
        return False
    artifact = txn.artifacts.get(cmd.digest)
    if artifact is not None and artifact.kind != checkpoints.KIND:
        raise Refused(
            Code.CONFLICT,
            f"artifact {cmd.digest} is already registered as {artifact.kind} and cannot become a checkpoint",
        )
    if not txn.cluster.supports(CHECKPOINT_REPLICATION):
        checkpoints.delete_item_checkpoints(txn, work)
    elif artifact in checkpoints.retained_checkpoints(txn.state, work):
        return False
    elif artifact is not None:
        raise Refused(Code.CONFLICT, f"artifact {cmd.digest} already exists and is not a checkpoint of {work.work!r}")
    output = Output(checkpoints.KIND, cmd.digest, cmd.size_bytes, checkpoints.KIND)
    remaining = {checkpoint.digest for checkpoint in checkpoints.retained_checkpoints(txn.state, work)}
    txn.jobs.change(job.job, outputs=(output, *(older for older in job.outputs if older.digest in remaining)))
    artifact_registry.register_output(txn, output, work, job)
    if txn.cluster.supports(CHECKPOINT_FALLBACK):
        _record_new_checkpoint(txn, job, cmd)
    checkpoint_needs.prune_checkpoints(txn, txn.artifacts.require(cmd.digest))
    txn.emit("CheckpointSaved", job.work, job=job.job, peer=job.peer, **txn.work_event_details(job))
    return True


def _has_use_for_checkpoint(txn: Txn, work: Work, job: Job, *, is_final: bool) -> bool:
    if job.replaced:
        # A job that continues registers its checkpoint when it is reinstated.
        return is_final and work.status is WorkStatus.PENDING and job.job == get_last_job_id(work)
    is_kept_for_retry = work.status is WorkStatus.CANCELLED and txn.cluster.supports(CHECKPOINTS_AFTER_CANCELLATION)
    return work.status in LIVE_WORK or is_kept_for_retry


@handles(ReportCheckpointProblem)
def report_checkpoint_problem(txn: Txn, cmd: ReportCheckpointProblem) -> None:
    """Emit an event for a checkpoint that could not be restored or saved. A lost one also sets the item's `reason`."""
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    if job.actual not in LIVE_JOB:
        raise Refused(
            Code.ILLEGAL_TRANSITION, f"cannot report a checkpoint problem: job {job.job!r} is already {job.actual}"
        )
    if cmd.lost:
        txn.emit("CheckpointLost", job.work, job=job.job, peer=job.peer, error=cmd.error, **txn.work_event_details(job))
        if txn.work.require(job.work).status in LIVE_WORK and not job.replaced:
            txn.work.change(job.work, reason=cmd.error)
    else:
        txn.emit(
            "CheckpointNotSaved", job.work, job=job.job, peer=job.peer, error=cmd.error, **txn.work_event_details(job)
        )


@handles(SaveCheckpoint2)
def register_checkpoint_with_contents(txn: Txn, cmd: SaveCheckpoint2) -> bool:
    """Register a checkpoint. Even one that is already registered shows what the program left when it ended."""
    is_new = register_checkpoint(txn, cmd)
    job = txn.jobs.require(cmd.job)
    if cmd.final and job.resumed:
        txn.jobs.change(job.job, resumed=replace(job.resumed, final_contents=cmd.contents))
    return is_new


def _record_new_checkpoint(txn: Txn, job: Job, cmd: SaveCheckpoint | SaveCheckpoint2) -> None:
    """Record a checkpoint that has just been registered. `job` is the row from before the registration."""
    work, resumed = txn.work.require(job.work), job.resumed
    new_record, *older = checkpoints.list_checkpoint_records(txn.state, work)
    run_ms = txn.now_ms - (job.started_at_ms or txn.now_ms)
    if resumed:
        run_ms = resumed.run_ms + txn.now_ms - resumed.at_ms
    is_first = not job.outputs and not (resumed.digest if resumed else older)
    new_record = replace(new_record, run_ms=run_ms, first=is_first)
    if isinstance(cmd, SaveCheckpoint2):
        is_first = is_first or any(record.first and record.contents.files == cmd.contents.files for record in older)
        new_record = replace(new_record, contents=cmd.contents, final=cmd.final, first=is_first)
    work = txn.work.change(work.work, checkpoints=(new_record, *older))
    if resumed and resumed.initial_contents.files:
        initial = resumed.initial_contents
        if new_record.contents.binary_files not in ("", initial.binary_files):
            loaded = [record for record in older if record.contents.files == initial.files]
            checkpoints.change_checkpoint_records(txn, work, loaded, status=CheckpointStatus.VERIFIED, failed_job="")


@handles(ReportResume)
def record_resumption(txn: Txn, cmd: ReportResume) -> None:
    """Record from which checkpoint a job's program starts, and why."""
    job = get_job_checking_fencing_token(txn, cmd.job, cmd.fence)
    if job.actual not in LIVE_JOB:
        raise Refused(Code.ILLEGAL_TRANSITION, f"cannot report a resumption: job {job.job!r} is already {job.actual}")
    if job.times_restarted:
        # A restart continues in the same directory, so only the contents are new.
        resumed = job.resumed or Resumption("", "started from the beginning", 0, job.started_at_ms, cmd.contents)
        txn.jobs.change(job.job, resumed=replace(resumed, initial_contents=cmd.contents))
        return
    work = txn.work.require(job.work)
    records = checkpoints.sort_by_run_time(checkpoints.list_checkpoint_records(txn.state, work))
    restored = next((record for record in records if record.digest == cmd.digest), None)
    reason = _describe_resumption(records, restored, cmd.contents)
    run_ms = restored.run_ms if restored else 0
    txn.jobs.change(job.job, resumed=Resumption(cmd.digest, reason, run_ms, txn.now_ms, cmd.contents))
    if restored and not restored.contents.files:
        # The checkpoint was saved at an earlier feature level.
        checkpoints.change_checkpoint_records(txn, work, [restored], contents=cmd.contents)


def _describe_resumption(
    records: list[CheckpointRecord], restored: CheckpointRecord | None, contents: CheckpointContents
) -> str:
    """Describe where a job starts and why. `records` are the item's checkpoints, with the most run time first."""
    if restored is None:
        start = (
            "resumed from files that an earlier job left on the node"
            if contents.files
            else "started from the beginning"
        )
        skipped = records
    else:
        start = f"resumed from checkpoint {restored.digest[:12]} of {restored.job}"
        skipped = records[: records.index(restored)]
    if skipped:
        last_skipped = skipped[-1]
        if last_skipped.status is CheckpointStatus.SUSPECTED:
            cause = f"may be torn: {last_skipped.failed_job} resumed from it and failed without saving"
        else:
            cause = "could not be restored"
        return f"{start}, because checkpoint {last_skipped.digest[:12]} of {last_skipped.job} {cause}"
    if restored is None:
        return start
    if restored.failed_job:
        return f"{start}, the latest, which is tried again although {restored.failed_job} failed with it"
    return f"{start}, the latest"
