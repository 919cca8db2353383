"""Decides whether a job that ended without a result has made progress, which restarts its item's retry limits."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.feature_levels import DEFAULT_TIME_LIMITS, RETRIES_WITHOUT_PROGRESS
from statemachine.jobs.checkpoint_fallback import LOADING_MS, get_saving_job
from statemachine.schema.checkpoints import CheckpointRecord
from statemachine.schema.jobs import Job
from statemachine.schema.work import Progress, Work
from statemachine.txn import Txn

#: The number of an item's runs that can reach a default time limit without using an attempt. It bounds a program that
#: saves checkpoints but never ends.
MAX_FREE_TIMEOUTS = 20


def count_assignments_without_progress(work: Work) -> int:
    """Return an item's assignments since its last progress or manual retry, unless an unreliable node caused them."""
    excused_count = (work.replacements or 0) + (work.progress.excused_assignments if work.progress else 0)
    return max(work.grants - work.grants_before - excused_count, 0)


def record_progress(txn: Txn, member: Job, error_class: str, *, was_interrupted: bool) -> bool:
    """Record the progress of a job that has just ended, and return whether it has made any.

    `was_interrupted` means that the program has not failed by itself.
    """
    job, work = get_saving_job(txn, member), txn.work.require(member.work)
    has_timed_out = error_class == "timeout"
    if not txn.cluster.supports(RETRIES_WITHOUT_PROGRESS) or (has_timed_out and not _may_outlast_time_limit(txn, work)):
        return False
    was_interrupted = was_interrupted or has_timed_out
    saved = _find_new_checkpoint(work, job, accepts_text_changes=was_interrupted)
    if saved is None:
        return False
    previous = work.progress or Progress(0, 0)
    excused_count = previous.excused_assignments
    if was_interrupted:
        # An item whose checkpoints are lost with their nodes starts over each time, and never gets further.
        if work.progress and not (job.resumed and job.resumed.initial_contents.files):
            return False
        excused_count += count_assignments_without_progress(work)
    elif saved.run_ms < previous.run_ms + LOADING_MS:
        # A program can rewrite its checkpoint before each crash. If it does so late, the assignment limit ends it.
        return False
    progress = Progress(excused_count, max(saved.run_ms, previous.run_ms), previous.timeout_count)
    if has_timed_out:
        progress = replace(progress, timeout_count=(previous.timeout_count or 0) + 1)
    txn.work.change(work.work, progress=progress)
    return True


def _may_outlast_time_limit(txn: Txn, work: Work) -> bool:
    """An item stores a time limit only if one was chosen for it. Otherwise its jobs get a default."""
    timeout_count = (work.progress and work.progress.timeout_count) or 0
    return txn.cluster.supports(DEFAULT_TIME_LIMITS) and not work.spec.timeout_ms and timeout_count < MAX_FREE_TIMEOUTS


def _find_new_checkpoint(work: Work, job: Job, *, accepts_text_changes: bool) -> CheckpointRecord | None:
    """Return a job's newest checkpoint if its contents differ from those with which the job started."""
    records = work.checkpoints or ()
    saved = next((record for record in records if record.job == job.job), None)
    if saved is None or not job.resumed:
        return saved
    initial = job.resumed.initial_contents
    if saved.contents.binary_files != initial.binary_files:
        return saved
    # Text files are the program's save, unless other checkpoints show that it saves binary files.
    saves_only_text = all(record.contents.binary_files == initial.binary_files for record in records)
    return saved if accepts_text_changes and saves_only_text and saved.contents.files != initial.files else None
