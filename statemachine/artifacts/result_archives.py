"""The lifetime of the archives with the results of `run` commands and of lines.

An archive is deleted with the last job that lists it. These rules are transitions, and not decisions of the retention
controller, because a repeated command can produce the same archive again while a decision is on its way.

An archive that no job lists is never deleted here. An earlier release or a restore has left it, and it may be the only
copy of a user's results.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import islice

from statemachine.artifacts.needs import FileNeeds
from statemachine.feature_levels import KEPT_RESULTS
from statemachine.indexes.results import list_result_archives
from statemachine.schema.artifacts import SWEEP_RESULTS, Artifact
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK, Work, get_last_job_id
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work import queue as work_queue
from statemachine.work import retention

#: Bounds the duration of a pass after the loss of many archives.
MAX_LOST_ARCHIVES_PER_PASS = 2_000


def list_archives_to_delete(state: State, job_counts: Mapping[str, int]) -> list[Artifact]:
    """Return the archives that nothing else refers to. `job_counts` has the number of deleted jobs that list each."""
    needs, index = FileNeeds(state), state.index
    digests = sorted(digest for digest, count in job_counts.items() if count == len(index.jobs_by_archive[digest]))
    # A user may have uploaded the same content before a job produced it.
    rows = (row for row in map(state.artifacts.get, digests) if row and row.kind == SWEEP_RESULTS and row.job)
    return [row for row in rows if not any(needs.iter_uses(row, index.readers.get(row.digest, 0)))]


def delete_archives_of_jobs(txn: Txn, deleted_jobs: Iterable[Job]) -> list[Artifact]:
    """Delete and return the archives that only these jobs list. Pass all jobs that the transaction deletes."""
    job_counts = Counter(archive.digest for job in deleted_jobs for archive in list_result_archives(job))
    archives = list_archives_to_delete(txn.state, job_counts)
    for archive in archives:
        txn.artifacts.delete(archive.digest)
    return archives


def handle_item_deadline(txn: Txn, item: Work) -> None:
    """Extend the deadline of the work queue: a command's results expire with its item, unless all files are kept."""
    work_queue.cancel_dependents_of_expiring_item(txn, item)
    is_finished_command = item.is_ad_hoc and item.status not in OPEN_WORK
    if not (is_finished_command and txn.cluster.supports(KEPT_RESULTS) and txn.state.controller("retention").enabled):
        work_queue.handle_item_deadline(txn, item)
        return
    for archive in delete_archives_of_jobs(txn, retention.delete_finished_item(txn, item)):
        txn.emit("ArtifactForgotten", archive.digest, reason=f"the results of {item.work} have expired with it")


def forget_replaced_lost_archives(txn: Txn, _now_ms: int) -> None:
    """Delete the rows of lost archives whose commands have all been retried. Such a row would fail every backup."""
    state = txn.state
    rows = map(state.artifacts.__getitem__, sorted(state.index.lost_archives))
    replaced_rows = (row for row in rows if _is_replaced(state, row))
    for row in islice(replaced_rows, MAX_LOST_ARCHIVES_PER_PASS):
        txn.artifacts.delete(row.digest)
        txn.emit("ArtifactForgotten", row.digest, reason="no copy remains, and its commands have been retried")


def _is_replaced(state: State, archive: Artifact) -> bool:
    job_ids = state.index.jobs_by_archive.get(archive.digest, ())
    if not job_ids or archive.digest in state.index.readers:
        return False
    return all(_was_command_retried(state, state.jobs[name]) for name in job_ids)


def _was_command_retried(state: State, job: Job) -> bool:
    item = state.work[job.work]
    # The outputs of a shared job belong to its last line, which lists them too.
    return item.status in OPEN_WORK or bool(item.shares) or job.job != (item.job or get_last_job_id(item))
