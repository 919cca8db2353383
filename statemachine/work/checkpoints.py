"""Checkpoints: packed files with the progress of an unfinished work item, from which its next attempt continues.

A checkpoint is an output of the job that saved it. All checkpoints of an item are deleted when the item completes or
is deleted. A failed or cancelled item keeps them until then, because it may be retried.

Below feature level 4 an item has one checkpoint, which the next one replaces. From level 4 on it keeps its last two,
and also the last two that have left the node that saved them.
"""

from __future__ import annotations

from collections.abc import Iterator
from zlib import crc32

from statemachine.schema.artifacts import Artifact
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State, Txn
from statemachine.types import Output

KIND = "checkpoint"
#: the feature level from which checkpoints are replicated while their job runs
REPLICATION_LEVEL = 4
#: how many checkpoints an item keeps from that level on
KEPT = 2


def latest(state: State, work: Work) -> Output | None:
    """Return the checkpoint that an unfinished item's next attempt should have; None when it has none."""
    return next((output for _, output in _outputs(state, work) if output.digest in state.artifacts), None)


def kept(state: State, work: Work) -> list[Artifact]:
    """Return the artifact rows of an unfinished item's checkpoints, newest first."""
    rows = ((job, state.artifacts.get(output.digest)) for job, output in _outputs(state, work))
    return [row for job, row in rows if row is not None and row.job == job.job]


def is_managed(state: State, row: Artifact) -> bool:
    """Tell whether this module deletes a file. A result or an upload of kind `checkpoint` is an ordinary file."""
    job = state.jobs.get(row.job)
    if row.kind != KIND or job is None or job.fence != row.fence:
        return False
    return state.work[job.work].status is not WorkStatus.COMPLETED


def is_replicated(state: State, row: Artifact) -> bool:
    """Tell whether a checkpoint has a trusted copy outside the node that saved it."""
    origin = state.jobs[row.job].peer
    return any(holder != origin and holder not in row.doubted for holder in row.holders)


def upload_targets(state: State, digest: str) -> list[Peer]:
    """Return the nodes to upload a checkpoint to, best first; none when one of them has it or no copy is wanted.

    Storage nodes come first, then voters. The job's own node never counts, even if it is a storage node, and neither
    does the gateway of an SSH host, which has the host's address.
    """
    row, rules = state.artifacts.get(digest), state.artifact_rules
    if row is None or not is_managed(state, row) or not rules.wanted(KIND):
        return []
    job = state.jobs[row.job]
    origin = state.peers.get(job.peer)
    targets = [
        peer
        for peer in state.peers.values()
        if (rules.storage_label in peer.facts.labels or peer.role == "voter")
        and peer.status is PeerStatus.ALIVE
        and not (peer.draining or peer.facts.not_ready)
        and peer.address not in ("", origin.address if origin else "")
    ]
    if any(peer.peer in row.holders and peer.peer not in row.doubted for peer in targets):
        return []
    return sorted(
        targets,
        key=lambda peer: (rules.storage_label not in peer.facts.labels, crc32(f"{digest} {peer.peer}".encode())),
    )


def prune(txn: Txn, row: Artifact) -> None:
    """Delete the checkpoints that a new or newly copied checkpoint makes unnecessary."""
    if txn.cluster.feature_level < REPLICATION_LEVEL or not is_managed(txn.state, row):
        return
    rows = kept(txn.state, txn.work.require(txn.jobs.require(row.job).work))
    replicated = [older.digest for older in rows if is_replicated(txn.state, older)][:KEPT]
    for older in rows[KEPT:]:
        if older.digest not in replicated:
            txn.artifacts.delete(older.digest)


def drop(txn: Txn, work: Work) -> None:
    """Delete the artifact rows of an item's checkpoints. The rows of ended jobs stay as they are."""
    if work.grants == 1 and (job := txn.jobs.get(work.job)) is not None and not job.outputs:
        return  # the usual case for every completed job, and much cheaper to check
    for row in kept(txn.state, work):
        txn.artifacts.delete(row.digest)


def _outputs(state: State, work: Work) -> Iterator[tuple[Job, Output]]:
    """Yield the checkpoints that the jobs of an item list, newest first, including deleted ones."""
    per_job = None if state.cluster.feature_level >= REPLICATION_LEVEL else 1
    jobs = (state.jobs.get(f"{work.work}.{number}") for number in range(work.grants, 0, -1))
    for job in filter(None, jobs):
        outputs = {output.digest: output for output in job.outputs if output.kind == KIND}
        yield from ((job, output) for output in list(outputs.values())[:per_job])
