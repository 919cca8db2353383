"""The checkpoints that an unfinished work item needs, and the nodes that receive their copies.

Below feature level 4, an item has one checkpoint, and each new checkpoint replaces it. From level 4 on, an item keeps
its two newest checkpoints, plus the two newest that have been copied to another node. From level 5 on, it also
keeps the checkpoints that a fallback needs (see `statemachine.jobs.checkpoint_fallback`). From level 6 on, a copy on a
node that is leaving the cluster does not count.
"""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.artifacts.durability import Durability, configured_copies, count_copies
from statemachine.artifacts.last_copies import list_permanent_nodes_to_upload_to
from statemachine.feature_levels import CHECKPOINT_FALLBACK, CHECKPOINT_REPLICATION, LASTING_CHECKPOINT_COPIES
from statemachine.schema.artifacts import Artifact
from statemachine.schema.checkpoints import CheckpointRecord, CheckpointStatus
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work.checkpoints import (
    KIND,
    is_deletable_checkpoint,
    list_checkpoint_records,
    retained_checkpoints,
    sort_by_run_time,
)

#: Number of checkpoints that a work item keeps if the cluster supports `CHECKPOINT_REPLICATION`.
RETAINED_CHECKPOINTS = 2


def _is_replicated(state: State, artifact: Artifact) -> bool:
    """Return whether a checkpoint survives the loss of the node that saved it."""
    origin = state.jobs[artifact.job].peer
    if state.cluster.supports(LASTING_CHECKPOINT_COPIES):
        return Durability(state).has_lasting_copy_outside(artifact, origin)
    return count_copies(artifact, set(artifact.holders) - {origin}) > 0


def list_nodes_to_replicate_checkpoint_to(state: State, digest: str) -> list[Peer]:
    """Return the nodes to upload a checkpoint to, best first. The list is empty if no further copy is needed.

    The job's own node is excluded, even if it is a storage node. The gateway of an SSH host is also excluded, because
    it has the same address as the host.
    """
    artifact = state.artifacts.get(digest)
    if artifact is None or not is_deletable_checkpoint(state, artifact) or not configured_copies(state, KIND):
        return []
    origin = state.peers.get(state.jobs[artifact.job].peer)
    origin_address = origin.address if origin else ""
    nodes = list_permanent_nodes_to_upload_to(state, digest)
    targets = [peer for peer in nodes if peer.address != origin_address and not peer.facts.not_ready]
    if count_copies(artifact, {peer.peer for peer in targets if peer.draining}):
        # A drained node may be retired soon, so its copy suffices only while there is no other choice.
        targets = [peer for peer in targets if not peer.draining]
    return [] if count_copies(artifact, {peer.peer for peer in targets}) else targets


def prune_checkpoints(txn: Txn, artifact: Artifact) -> None:
    """Delete the checkpoints that a new or newly copied checkpoint makes unnecessary."""
    if not txn.cluster.supports(CHECKPOINT_REPLICATION) or not is_deletable_checkpoint(txn.state, artifact):
        return
    job = txn.jobs.require(artifact.job)
    if txn.cluster.supports(CHECKPOINT_FALLBACK):
        _prune_checkpoints_that_no_fallback_needs(txn, txn.work.require(job.work))
        return
    retained = retained_checkpoints(txn.state, txn.work.require(job.work))
    replicated = [older.digest for older in retained if _is_replicated(txn.state, older)][:RETAINED_CHECKPOINTS]
    for older in retained[RETAINED_CHECKPOINTS:]:
        if older.digest not in replicated:
            txn.artifacts.delete(older.digest)


def _prune_checkpoints_that_no_fallback_needs(txn: Txn, work: Work) -> None:
    records = list_checkpoint_records(txn.state, work)
    replicated = [record for record in records if _is_replicated(txn.state, txn.artifacts.require(record.digest))]
    needed: set[str] = set()
    for group in (records, replicated):
        needed.update([record.digest for record in group if record.status is CheckpointStatus.VERIFIED][:1])
        needed.update([record.digest for record in group if not record.failed_job][:RETAINED_CHECKPOINTS])
        for ordered in (group, sort_by_run_time(group)):
            needed.update(_select_distinct_saves(ordered, [record.contents.files for record in ordered]))
            needed.update(_select_distinct_saves(ordered, [record.contents.binary_files for record in ordered]))
    for record in records:
        if record.digest not in needed:
            txn.artifacts.delete(record.digest)
    txn.work.change(work.work, checkpoints=tuple(record for record in records if record.digest in needed))


def _select_distinct_saves(records: list[CheckpointRecord], hashes: list[str]) -> Iterator[str]:
    """Yield the first checkpoints with distinct hashes, until `RETAINED_CHECKPOINTS` of them count.

    A checkpoint with which a job has failed does not count. Neither does the first one that an ended program left,
    because both it and the snapshot before it can be torn.
    """
    seen: set[tuple[str, bool]] = set()
    counted: list[CheckpointRecord] = []
    for record, contents_hash in zip(records, hashes, strict=True):
        key = (contents_hash or record.digest, bool(record.failed_job))
        if key in seen:
            continue
        seen.add(key)
        yield record.digest
        if not record.failed_job:
            counted.append(record)
        if len(counted) >= RETAINED_CHECKPOINTS + any(one.final for one in counted):
            return
