"""Downloads a snapshot from another voter in chunks, and verifies it. A download resumes after a lost connection."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from executors.storage.durable_files import sha256_of, sync_descriptor
from executors.storage.paced_writes import write_back_in_steps
from ringrift_cluster.raft.errors import JournalDamaged, raise_disk_failure
from ringrift_cluster.raft.messages import FetchSnapshotPart, Message, OfferSnapshot, SnapshotPart
from ringrift_cluster.raft.snapshot_store import SnapshotFile, load_voter_snapshot
from statemachine.machine import StateMachine
from statemachine.snapshot_format import SnapshotHeader
from statemachine.state import State

#: Time after which an unanswered chunk request is sent again.
RETRY_S = 1.0


@dataclass(slots=True)
class _SnapshotDownload:
    offer: OfferSnapshot
    peer: str
    path: Path
    offset: int
    requested_at: float
    complete: bool = False


class SnapshotDownloader:
    """Downloads one snapshot at a time. A failed download is discarded and restarts with the leader's next offer."""

    def __init__(self, directory: Path, send: Callable[[str, Message], None]) -> None:
        self._directory = directory
        self._send = send
        self._transfer: _SnapshotDownload | None = None

    def start_download(self, peer: str, offer: OfferSnapshot, now: float) -> None:
        """Start or resume the download of an offered snapshot that this voter needs."""
        transfer = self._transfer
        if transfer is not None:
            if transfer.complete:
                # The downloaded file is being verified in another thread.
                return
            is_same_file = transfer.offer.sha256 == offer.sha256
            is_stalled = now - transfer.requested_at > RETRY_S
            if (is_same_file and transfer.peer != peer) or (is_stalled and (is_same_file or transfer.peer == peer)):
                transfer.peer = peer
                self._request_next_chunk(transfer, now)
                return
            if is_same_file or not is_stalled:
                # A busy leader creates a newer snapshot before the download finishes, but retains the old one and the
                # entries after it. Switching to each newer snapshot could prevent the download from ever finishing.
                return
            self.discard_download()
        path = self._directory / f"{offer.index}-{offer.snapshot_term}-{offer.sha256[:16]}.part"
        self._transfer = _SnapshotDownload(offer, peer, path, 0, now)
        try:
            path.write_bytes(b"")
        except OSError as error:
            raise_disk_failure(f"storing the snapshot {path}", path, error)
        self._request_next_chunk(self._transfer, now)

    def _request_next_chunk(self, transfer: _SnapshotDownload, now: float) -> None:
        transfer.requested_at = now
        offer = transfer.offer
        self._send(transfer.peer, FetchSnapshotPart(offer.index, offer.snapshot_term, transfer.offset))

    def store_chunk(self, peer: str, part: SnapshotPart, now: float) -> SnapshotFile | None:
        """Store one chunk. Return the file, not yet verified or synced, once it is complete."""
        transfer = self._transfer
        if transfer is None or transfer.complete or peer != transfer.peer:
            return None
        offer = transfer.offer
        if (part.index, part.snapshot_term, part.offset) != (offer.index, offer.snapshot_term, transfer.offset):
            return None
        if not part.data or transfer.offset + len(part.data) > offer.size_bytes:
            self.discard_download()
            return None
        try:
            with transfer.path.open("r+b") as out:
                out.seek(transfer.offset)
                out.write(part.data)
                transfer.offset += len(part.data)
        except OSError as error:
            raise_disk_failure(f"storing the snapshot {transfer.path}", transfer.path, error)
        if transfer.offset < offer.size_bytes:
            self._request_next_chunk(transfer, now)
            return None
        transfer.complete = True
        return SnapshotFile(transfer.path, offer.index, offer.snapshot_term, offer.size_bytes, offer.sha256)

    def discard_download(self) -> None:
        """Discard the current transfer because it failed, has been installed, or is no longer needed."""
        if self._transfer is not None:
            self._transfer.path.unlink(missing_ok=True)
            self._transfer = None


def verify_and_load_snapshot(file: SnapshotFile, previous: State) -> tuple[SnapshotHeader, StateMachine] | None:
    """Verify, load and sync a downloaded snapshot. Return None if it is corrupt or does not match the offer.

    This takes seconds for a large file and may run in any thread. Raises DiskFailed.
    """
    try:
        if file.path.stat().st_size != file.size_bytes or sha256_of(file.path) != file.sha256:
            return None
        snapshot = load_voter_snapshot(file.path, previous)
        write_back_in_steps(file.path)
        with file.path.open("rb") as stored:
            sync_descriptor(stored.fileno())
    except JournalDamaged:
        return None
    except OSError as error:
        raise_disk_failure(f"storing the snapshot {file.path}", file.path, error)
    return snapshot
