"""Checkpoints: archives of an unfinished work item's progress, from which its next job resumes.

A checkpoint is an output of the job that saved it. All checkpoints of a work item are deleted when the item completes
or is deleted. A failed or cancelled item keeps its checkpoints until then, because it may be retried.

`statemachine.artifacts.checkpoint_needs` decides which checkpoints an item keeps before that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from statemachine.feature_levels import CHECKPOINT_REPLICATION
from statemachine.schema.artifacts import Artifact
from statemachine.schema.checkpoints import CheckpointRecord, CheckpointStatus
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work, WorkStatus, get_last_job_id
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.types import Output

KIND = "checkpoint"


def latest_checkpoint(state: State, work: Work) -> Output | None:
    """Return the checkpoint from which an unfinished work item's next job should resume, or None."""
    outputs = (output for _, output in _iterate_checkpoint_outputs(state, work) if output.digest in state.artifacts)
    if not work.checkpoints:
        return next(outputs, None)
    digests = list_digests_to_restore(state, work)[:1]
    return next((output for output in outputs if output.digest in digests), None)


def list_digests_to_restore(state: State, work: Work) -> list[str]:
    """Return the checkpoints that an item's next job tries to restore, in order.

    A suspected checkpoint is the last resort if the others are unreachable. If all are suspected, the item starts over.
    """
    records = sort_by_run_time(list_checkpoint_records(state, work))
    suspected = [record.digest for record in records if record.status is CheckpointStatus.SUSPECTED]
    others = [record.digest for record in records if record.digest not in suspected]
    return others + suspected if others else []


def list_checkpoint_records(state: State, work: Work) -> list[CheckpointRecord]:
    """Return a record for each retained checkpoint of an item, newest first, even if it was saved below level 5."""
    records = {record.digest: record for record in work.checkpoints or ()}
    return [records.get(row.digest, CheckpointRecord(row.digest, row.job)) for row in retained_checkpoints(state, work)]


def sort_by_run_time(records: list[CheckpointRecord]) -> list[CheckpointRecord]:
    """Sort checkpoints by the work that they contain, most first. After a fallback, the newest may contain less."""
    return sorted(records, key=lambda record: -record.run_ms)


def change_checkpoint_records(txn: Txn, work: Work, changed: Collection[CheckpointRecord], **fields: object) -> None:
    records = list_checkpoint_records(txn.state, work)
    txn.work.change(work.work, checkpoints=tuple(replace(one, **fields) if one in changed else one for one in records))


def reinstate_suspected_checkpoints(txn: Txn, work: Work) -> None:
    """Let an item's next job try the suspected checkpoints again."""
    if suspected := [record for record in work.checkpoints or () if record.status is CheckpointStatus.SUSPECTED]:
        change_checkpoint_records(txn, work, suspected, status=CheckpointStatus.REINSTATED)


def retained_checkpoints(state: State, work: Work) -> list[Artifact]:
    """Return the artifact rows of an unfinished item's checkpoints, newest first."""
    rows = ((job, state.artifacts.get(output.digest)) for job, output in _iterate_checkpoint_outputs(state, work))
    return [artifact for job, artifact in rows if artifact is not None and artifact.job == job.job]


def is_deletable_checkpoint(state: State, artifact: Artifact) -> bool:
    """Return whether an artifact is deleted with its item. Results and uploads of kind `checkpoint` are exempt."""
    job = state.jobs.get(artifact.job)
    if artifact.kind != KIND or job is None or job.fence != artifact.fence:
        return False
    return state.work[job.work].status is not WorkStatus.COMPLETED


def delete_item_checkpoints(txn: Txn, work: Work) -> None:
    """Delete the artifact rows of a work item's checkpoints. The rows of finished jobs are not changed."""
    if work.grants == 1:
        job = txn.jobs.get(work.job)
        if job is not None and not job.outputs:
            return  # Fast path for the common case: a single job that saved no checkpoint.
    for artifact in retained_checkpoints(txn.state, work):
        txn.artifacts.delete(artifact.digest)
    if work.checkpoints:
        txn.work.change(work.work, checkpoints=())


def _iterate_checkpoint_outputs(state: State, work: Work) -> Iterator[tuple[Job, Output]]:
    """Yield the checkpoints listed by a work item's jobs, newest first, including deleted checkpoints."""
    per_job = None if state.cluster.supports(CHECKPOINT_REPLICATION) else 1
    job_ids = (f"{work.work}.{number}" for number in range(work.grants, 0, -1))
    for job in filter(None, map(state.jobs.get, dict.fromkeys((get_last_job_id(work), *job_ids)))):
        outputs = {output.digest: output for output in job.outputs if output.kind == KIND}
        yield from ((job, output) for output in list(outputs.values())[:per_job])
