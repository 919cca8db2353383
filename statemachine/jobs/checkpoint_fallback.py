"""Decides whether a failed job makes its item fall back to the previous checkpoint.

A program that is killed while it saves leaves a torn checkpoint, and only that program can tell. A checkpoint is
therefore suspected if a job resumes from it and fails with an error of its own without saving. Later jobs skip a
suspected checkpoint, but it is not deleted. If the fallback fails too, the program is the more likely cause, so the
suspected checkpoints are reinstated.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.checkpoints import CheckpointRecord, CheckpointStatus, Resumption
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.txn import Txn
from statemachine.work import checkpoints
from statemachine.work.gang_members import find_member_that_failed_gang, list_gang_members

#: Number of an item's jobs that can fail to resume before such failures count as attempts.
FREE_RESUME_FAILURES = 6
#: A program that fails later than this has probably loaded its checkpoint.
LOADING_MS = 600_000
#: A fallback that repeats more run time than this needs a second failure, because the first may be transient.
SMALL_LOSS_MS = 900_000
#: Errors that contain one of these texts have the class `user`, but a faulty GPU can cause them too.
GPU_ERRORS = ("CUDA error", "cudaError")


class Judgement(NamedTuple):
    """How the retry policy treats a failure."""

    #: Whether the failure does not count as an attempt.
    is_free: bool = False
    #: Whether the checkpoint explains the failure, so that the node is not at fault.
    is_fallback: bool = False
    #: The node of an earlier failure that the checkpoint explains too.
    cleared_node: str = ""


def judge_program_failure(txn: Txn, culprit: Job) -> Judgement:
    """Update an item's checkpoints after its program has failed with an error of its own in the job `culprit`."""
    job = get_saving_job(txn, culprit)
    resumed, work = job.resumed, txn.work.require(job.work)
    if not resumed or any(text in culprit.error for text in GPU_ERRORS):
        return Judgement()
    if not resumed.initial_contents.files:
        if not _has_saved_checkpoint(job):
            checkpoints.reinstate_suspected_checkpoints(txn, work)  # The program fails without a checkpoint too.
        return Judgement()
    records = checkpoints.list_checkpoint_records(txn.state, work)
    tried = _list_checkpoints_that_job_did_not_advance(records, resumed)
    if not tried:
        return Judgement()
    others = [record for record in records if record not in tried and record.status is not CheckpointStatus.SUSPECTED]
    is_verified = any(record.status is CheckpointStatus.VERIFIED for record in tried)
    # The item may start over only if no earlier checkpoint has been deleted.
    if is_verified or not (others or any(record.first for record in records)):
        checkpoints.reinstate_suspected_checkpoints(txn, work)
        return Judgement()
    if all(record.status is CheckpointStatus.SUSPECTED for record in tried):
        return Judgement()  # The node could not restore any other checkpoint.
    earlier_failures = _list_resume_failures_since_manual_retry(txn, work)
    txn.jobs.change(job.job, resumed=replace(resumed, failed=True))
    is_free = len(earlier_failures) < FREE_RESUME_FAILURES
    hashed_files = resumed.initial_contents.binary_files
    same_failures = [
        node for node, earlier in earlier_failures if earlier.initial_contents.binary_files == hashed_files
    ]
    lost_ms = max(record.run_ms for record in tried) - max((record.run_ms for record in others), default=0)
    if not same_failures and (lost_ms > SMALL_LOSS_MS or not _is_one_failure_conclusive(txn, work, culprit)):
        return Judgement(is_free)
    checkpoints.change_checkpoint_records(txn, work, tried, status=CheckpointStatus.SUSPECTED, failed_job=job.job)
    previous = checkpoints.latest_checkpoint(txn.state, txn.work.require(work.work))
    txn.emit(
        "CheckpointFallback",
        work.work,
        job=job.job,
        peer=culprit.peer,
        suspected=tried[0].digest,
        previous=previous.digest if previous else "",
        **txn.work_event_details(job),
    )
    return Judgement(is_free, is_fallback=True, cleared_node=same_failures[0] if len(same_failures) == 1 else "")


def _list_checkpoints_that_job_did_not_advance(
    records: list[CheckpointRecord], resumed: Resumption
) -> list[CheckpointRecord]:
    """Return the checkpoints with the contents from which a job started, or none if the job may have saved."""
    initial, final = resumed.initial_contents, resumed.final_contents
    if final is None or final.binary_files != initial.binary_files:
        return []
    if final.files == initial.files:
        return [record for record in records if record.contents.files == initial.files]
    # Only text files have changed. They are the program's save, unless another checkpoint has other binary files.
    same = [record for record in records if record.contents.binary_files == initial.binary_files]
    has_other = any(record not in same and record.status is not CheckpointStatus.SUSPECTED for record in records)
    return same if has_other else []


def _list_resume_failures_since_manual_retry(txn: Txn, work: Work) -> list[tuple[str, Resumption]]:
    """Return the node and the checkpoint of each job of an item that failed to resume, oldest first."""
    jobs = (txn.jobs.require(f"{work.work}.{number}") for number in range(work.grants_before + 1, work.grants + 1))
    return [
        (find_member_that_failed_gang(txn.jobs.rows, job).peer, job.resumed)
        for job in jobs
        if job.resumed and job.resumed.failed
    ]


def _is_one_failure_conclusive(txn: Txn, work: Work, culprit: Job) -> bool:
    """Return whether a program failed soon after its start, on a node on which it has saved a checkpoint before."""
    if culprit.started_at_ms and culprit.finished_at_ms - culprit.started_at_ms > LOADING_MS:
        return False
    jobs = (txn.jobs.require(f"{work.work}.{number}") for number in range(1, work.grants))
    saving_jobs = (job for job in jobs if _has_saved_checkpoint(job) and not has_left_checkpoint_unchanged(txn, job))
    return any(member.peer == culprit.peer for job in saving_jobs for member in list_gang_members(txn.jobs.rows, job))


def _has_saved_checkpoint(job: Job) -> bool:
    return any(output.kind != SWEEP_RESULTS for output in job.outputs)


def has_left_checkpoint_unchanged(txn: Txn, member: Job) -> bool:
    """Return whether a job, or its gang, resumed from a checkpoint and ended with the same binary files."""
    resumed = get_saving_job(txn, member).resumed
    if not resumed or resumed.final_contents is None:
        return False
    return resumed.final_contents.binary_files == resumed.initial_contents.binary_files


def get_saving_job(txn: Txn, member: Job) -> Job:
    """Return the job that reports the checkpoints of an attempt, which in a gang is rank 0."""
    return txn.jobs.require(member.gang.first_job if member.gang else member.job)
