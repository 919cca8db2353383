"""Registers the file of loss curves that the last report of a training job names."""

from __future__ import annotations

from statemachine.artifacts.result_copies import get_store_node
from statemachine.commands.jobs import LossFile
from statemachine.schema.artifacts import LOSS_CURVES, Artifact
from statemachine.schema.jobs import Job
from statemachine.txn import Txn


def register_loss_file(txn: Txn, job: Job, file: LossFile | None) -> None:
    """Register a job's loss curves. An unsuitable file is ignored, because it must not cost the job its result.

    The file is not among the job's outputs, so later stages do not receive it, and no upload waits for it.
    """
    # The curves of a replaced job would pass for those of the model that its replacement has trained.
    if file is None or job.work_type != "training" or job.rank or job.replaced or file.digest in txn.artifacts.rows:
        return
    txn.jobs.change(job.job, loss_file=file.digest)
    txn.artifacts.put(
        file.digest,
        Artifact(
            digest=file.digest,
            size_bytes=file.size_bytes,
            kind=LOSS_CURVES,
            config=job.config,
            seq=txn.next_seq(),
            created_at_ms=txn.now_ms,
            holders=(get_store_node(txn.state, job),),
            job=job.job,
            fence=job.fence,
            name=job.work,
            origin=txn.work.require(job.work).origin,
        ),
    )
