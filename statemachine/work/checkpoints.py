"""Checkpoints: archives of an unfinished work item's progress, from which its next job resumes.

A checkpoint is an output of the job that saved it. All checkpoints of a work item are deleted when the item completes
or is deleted. A failed or cancelled item keeps its checkpoints until then, because it may be retried.

Below feature level 4, an item has one checkpoint, and each new checkpoint replaces it. From level 4 on, an item keeps
its two newest checkpoints, plus the two newest that have been copied to another node.
"""

from __future__ import annotations

from collections.abc import Iterator
from zlib import crc32

from statemachine.feature_levels import CHECKPOINT_REPLICATION
from statemachine.schema.artifacts import Artifact
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State, Txn
from statemachine.types import Output

KIND = "checkpoint"
#: Number of checkpoints that a work item keeps if the cluster supports `CHECKPOINT_REPLICATION`.
RETAINED_CHECKPOINTS = 2


def latest_checkpoint(state: State, work: Work) -> Output | None:
    """Return the checkpoint from which an unfinished work item's next job should resume, or None."""
    return next(
        (output for _, output in _iterate_checkpoint_outputs(state, work) if output.digest in state.artifacts), None
    )


def retained_checkpoints(state: State, work: Work) -> list[Artifact]:
    """Return the artifact rows of an unfinished item's checkpoints, newest first."""
    rows = ((job, state.artifacts.get(output.digest)) for job, output in _iterate_checkpoint_outputs(state, work))
    return [artifact for job, artifact in rows if artifact is not None and artifact.job == job.job]


def is_deletable_checkpoint(state: State, artifact: Artifact) -> bool:
    """Return whether this module may delete an artifact. Final results and uploads of kind `checkpoint` are exempt."""
    job = state.jobs.get(artifact.job)
    if artifact.kind != KIND or job is None or job.fence != artifact.fence:
        return False
    return state.work[job.work].status is not WorkStatus.COMPLETED


def is_replicated(state: State, artifact: Artifact) -> bool:
    """Return whether a checkpoint has a trusted copy outside the node that saved it."""
    origin = state.jobs[artifact.job].peer
    return any(holder != origin and holder not in artifact.doubted for holder in artifact.holders)


def list_nodes_to_replicate_checkpoint_to(state: State, digest: str) -> list[Peer]:
    """Return the nodes to upload a checkpoint to, best first. The list is empty if no further copy is needed.

    Storage nodes come first, then voters. The job's own node is excluded, even if it is a storage node. The gateway of
    an SSH host is also excluded, because it has the same address as the host.
    """
    artifact, rules = state.artifacts.get(digest), state.artifact_rules
    if artifact is None or not is_deletable_checkpoint(state, artifact) or not rules.wanted(KIND):
        return []
    job = state.jobs[artifact.job]
    origin = state.peers.get(job.peer)
    excluded_addresses = ("", origin.address if origin else "")
    targets = []
    for peer in state.peers.values():
        is_durable = rules.storage_label in peer.facts.labels or peer.role == "voter"
        is_ready = peer.status is PeerStatus.ALIVE and not peer.draining and not peer.facts.not_ready
        if is_durable and is_ready and peer.address not in excluded_addresses:
            targets.append(peer)
    if any(peer.peer in artifact.holders and peer.peer not in artifact.doubted for peer in targets):
        return []
    return sorted(
        targets,
        key=lambda peer: (rules.storage_label not in peer.facts.labels, crc32(f"{digest} {peer.peer}".encode())),
    )


def prune_checkpoints(txn: Txn, artifact: Artifact) -> None:
    """Delete the checkpoints that a new or newly copied checkpoint makes unnecessary."""
    if not txn.cluster.supports(CHECKPOINT_REPLICATION) or not is_deletable_checkpoint(txn.state, artifact):
        return
    job = txn.jobs.require(artifact.job)
    retained = retained_checkpoints(txn.state, txn.work.require(job.work))
    replicated = [older.digest for older in retained if is_replicated(txn.state, older)][:RETAINED_CHECKPOINTS]
    for older in retained[RETAINED_CHECKPOINTS:]:
        if older.digest not in replicated:
            txn.artifacts.delete(older.digest)


def delete_item_checkpoints(txn: Txn, work: Work) -> None:
    """Delete the artifact rows of a work item's checkpoints. The rows of finished jobs are not changed."""
    if work.grants == 1:
        job = txn.jobs.get(work.job)
        if job is not None and not job.outputs:
            return  # Fast path for the common case: a single job that saved no checkpoint.
    for artifact in retained_checkpoints(txn.state, work):
        txn.artifacts.delete(artifact.digest)


def _iterate_checkpoint_outputs(state: State, work: Work) -> Iterator[tuple[Job, Output]]:
    """Yield the checkpoints listed by a work item's jobs, newest first, including deleted checkpoints."""
    per_job = None if state.cluster.supports(CHECKPOINT_REPLICATION) else 1
    jobs = (state.jobs.get(f"{work.work}.{number}") for number in range(work.grants, 0, -1))
    for job in filter(None, jobs):
        outputs = {output.digest: output for output in job.outputs if output.kind == KIND}
        yield from ((job, output) for output in list(outputs.values())[:per_job])
