"""A voter fetches the snapshot that its leader offers, in parts, and installs it.

A transfer goes on after a lost connection.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from executors.storage.disk_errors import trouble_with
from executors.storage.durable_files import sha256_of, sync_descriptor
from ringrift_cluster.raft import pysyncobj_guard, snapshots
from ringrift_cluster.raft.errors import DiskFailed, Diverged, JournalDamaged
from ringrift_cluster.raft.messages import FetchPart, Message, OfferSnapshot, SnapshotPart
from ringrift_cluster.raft.snapshots import BackgroundTask, SnapshotFile, load
from ringrift_cluster.raft.voter_list import of_state
from statemachine.machine import StateMachine
from statemachine.snapshot_format import Header

if TYPE_CHECKING:
    from ringrift_cluster.raft.voter import Voter

#: an unanswered request is made again after this time
RETRY_S = 1.0


@dataclass(slots=True)
class _Transfer:
    offer: OfferSnapshot
    peer: str
    path: Path
    offset: int
    asked_at: float
    complete: bool = False


class Fetch:
    """At most one transfer at a time. A bad one is thrown away and the leader's next offer starts anew."""

    def __init__(self, directory: Path, send: Callable[[str, Message], None]) -> None:
        self._directory = directory
        self._send = send
        self._transfer: _Transfer | None = None

    def want(self, peer: str, offer: OfferSnapshot, now: float) -> None:
        """The leader offers a file that is needed here."""
        running = self._transfer
        if running is not None:
            if running.complete:
                # It is being verified in another thread.
                return
            same = running.offer.sha256 == offer.sha256
            silent = now - running.asked_at > RETRY_S
            if (same and running.peer != peer) or (silent and (same or running.peer == peer)):
                running.peer = peer
                self._ask(running, now)
                return
            if same or not silent:
                # A busy leader has a newer file before the first one is here. It keeps the first one, and the entries
                # after it, for us. Changing to the newer file each time would never end.
                return
            self.drop()
        path = self._directory / f"{offer.index}-{offer.snapshot_term}-{offer.sha256[:16]}.part"
        self._transfer = _Transfer(offer, peer, path, 0, now)
        try:
            path.write_bytes(b"")
        except OSError as error:
            _give_up(path, error)
        self._ask(self._transfer, now)

    def _ask(self, transfer: _Transfer, now: float) -> None:
        transfer.asked_at = now
        offer = transfer.offer
        self._send(transfer.peer, FetchPart(offer.index, offer.snapshot_term, transfer.offset))

    def take(self, peer: str, part: SnapshotPart, now: float) -> SnapshotFile | None:
        """Store one part; returns the file (neither verified nor synced) once it is complete."""
        transfer = self._transfer
        if transfer is None or transfer.complete or peer != transfer.peer:
            return None
        offer = transfer.offer
        if (part.index, part.snapshot_term, part.offset) != (offer.index, offer.snapshot_term, transfer.offset):
            return None
        if not part.data or transfer.offset + len(part.data) > offer.size_bytes:
            self.drop()
            return None
        try:
            with transfer.path.open("r+b") as out:
                out.seek(transfer.offset)
                out.write(part.data)
                transfer.offset += len(part.data)
        except OSError as error:
            _give_up(transfer.path, error)
        if transfer.offset < offer.size_bytes:
            self._ask(transfer, now)
            return None
        transfer.complete = True
        return SnapshotFile(transfer.path, offer.index, offer.snapshot_term, offer.size_bytes, offer.sha256)

    def drop(self) -> None:
        """The transfer was bad, or its file was taken over, or is no longer needed."""
        if self._transfer is not None:
            self._transfer.path.unlink(missing_ok=True)
            self._transfer = None


def verified(file: SnapshotFile) -> tuple[Header, StateMachine] | None:
    """Load a fetched file that is durable now, or None when it is not what was offered or cannot be read.

    Any thread: a large file takes seconds. Raises DiskFailed.
    """
    try:
        if file.path.stat().st_size != file.size_bytes or sha256_of(file.path) != file.sha256:
            return None
        found = load(file.path)
        with file.path.open("rb") as stored:
            sync_descriptor(stored.fileno())
    except JournalDamaged:
        return None
    except OSError as error:
        _give_up(file.path, error)
    return found


def _give_up(path: Path, error: OSError) -> NoReturn:
    trouble = trouble_with(path, error)
    raise DiskFailed(f"storing the snapshot {path} failed: {trouble}") from trouble


def give(voter: Voter, peer: str, request: FetchPart) -> None:
    """Send one part of a file to a voter that fetches it."""
    index, term, now = request.index, request.snapshot_term, voter.clock()
    data = voter.snapshots.part(index, term, request.offset, voter.config.limits.part_bytes, now)
    voter.links.send(peer, SnapshotPart(index, term, request.offset, data))
    if data:
        voter.compaction.reading[peer] = (index, now)
    if request.offset == 0:
        snapshots.check_source(voter, peer, index, term)


def take(voter: Voter, peer: str, part: SnapshotPart) -> None:
    """Store one part; a file that is whole is verified by another thread and then installed."""
    file = voter.fetch.take(peer, part, voter.clock())
    if file is None:
        return
    loaded: list[tuple[Header, StateMachine]] = []

    def run() -> None:
        found = verified(file)
        if found is not None:
            loaded.append(found)

    def finish() -> None:
        if loaded:
            install(voter, file, *loaded[0])
        else:
            voter.fetch.drop()

    voter.background.append(BackgroundTask(run, finish))


def install(voter: Voter, file: SnapshotFile, head: Header, machine: StateMachine) -> None:
    """Replace log and state by a verified snapshot, unless what is here is newer already."""
    raft, membership = voter.raft, voter.membership
    unneeded = file.index <= max(raft.commit, raft.applied) or voter.journal.term_at(file.index) == file.term
    if unneeded or (head.index, head.term) != (file.index, file.term):
        voter.fetch.drop()
        return
    if membership.cluster_id and head.cluster_id != membership.cluster_id:
        raise Diverged(f"the leader's snapshot is of cluster {head.cluster_id}, this voter of {membership.cluster_id}")
    voter.snapshots.adopt(file)
    voter.fetch.drop()
    voter.journal.reset(file.index, file.term)
    voter.journal.configurations.restart(of_state(machine.state))
    if head.cluster_id:
        membership.learn_cluster_id(head.cluster_id)
    voter.replace_state(machine)
    voter.counters.snapshots_installed += 1
    if raft.leader_id is not None and raft.leader_id != voter.node_id:
        pysyncobj_guard.reply(voter, raft.leader_id, file.index + 1, success=True)
