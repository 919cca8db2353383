"""Snapshot installation: a leader sends the snapshot that it offered, and the receiving voter installs it."""

from __future__ import annotations

from ringrift_cluster.raft import pysyncobj_guard, snapshots
from ringrift_cluster.raft.algorithm_state import BackgroundTask
from ringrift_cluster.raft.errors import LogDiverged
from ringrift_cluster.raft.messages import FetchSnapshotPart, SnapshotPart
from ringrift_cluster.raft.snapshot_download import verify_and_load_snapshot
from ringrift_cluster.raft.snapshot_store import SnapshotFile
from ringrift_cluster.raft.voter_core import VoterCore
from ringrift_cluster.raft.voter_list import get_voter_configuration_from_state
from statemachine.machine import StateMachine
from statemachine.snapshot_format import SnapshotHeader


def send_snapshot_chunk(voter: VoterCore, peer: str, request: FetchSnapshotPart) -> None:
    """Send the requested chunk of a snapshot to a voter."""
    index, term, now = request.index, request.snapshot_term, voter.clock()
    data = voter.snapshots.read_chunk(index, term, request.offset, voter.config.limits.part_bytes, now)
    voter.links.send(peer, SnapshotPart(index, term, request.offset, data))
    if data:
        voter.compaction.reading[peer] = (index, now)
    if request.offset == 0:
        snapshots.verify_snapshot_if_downloaded_again(voter, peer, index, term)


def receive_snapshot_chunk(voter: VoterCore, peer: str, part: SnapshotPart) -> None:
    """Store one chunk. When the file is complete, verify it in a background thread and then install it."""
    file = voter.snapshot_downloader.store_chunk(peer, part, voter.clock())
    if file is None:
        return
    loaded: list[tuple[SnapshotHeader, StateMachine]] = []

    def run() -> None:
        snapshot = verify_and_load_snapshot(file, voter.machine.state)
        if snapshot is not None:
            loaded.append(snapshot)

    def finish() -> None:
        if loaded:
            install_snapshot(voter, file, *loaded.pop())
        else:
            voter.snapshot_downloader.discard_download()

    voter.background.append(BackgroundTask(run, finish))


def install_snapshot(voter: VoterCore, file: SnapshotFile, head: SnapshotHeader, machine: StateMachine) -> None:
    """Replace the log and the state with a verified snapshot, unless this voter has already caught up."""
    raft, membership = voter.raft, voter.membership
    unneeded = file.index <= max(raft.commit, raft.applied) or voter.journal.term_at(file.index) == file.term
    if unneeded or (head.index, head.term) != (file.index, file.term):
        machine.retire()
        voter.snapshot_downloader.discard_download()
        return
    if membership.cluster_id and head.cluster_id != membership.cluster_id:
        raise LogDiverged(
            f"the leader's snapshot belongs to cluster {head.cluster_id}, "
            f"but this voter belongs to cluster {membership.cluster_id}"
        )
    voter.snapshots.rename_into_place(file)
    voter.snapshot_downloader.discard_download()
    voter.journal.reset_to_snapshot(file.index, file.term)
    voter.journal.configurations.reset_to_snapshot(get_voter_configuration_from_state(machine.state))
    if head.cluster_id:
        membership.store_cluster_id(head.cluster_id)
    voter.replace_state(machine)
    voter.counters.snapshots_installed += 1
    if raft.leader_id is not None and raft.leader_id != voter.node_id:
        pysyncobj_guard.send_append_reply(voter, raft.leader_id, file.index + 1, success=True)
