"""Manages an agent's directory on an SSH host: ownership, input files and checkpoints."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import json
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from executors.jobs import checkpoint_archive
from executors.process import control as process_control
from executors.process import shim_files
from executors.storage import verified_marks
from executors.storage.durable_files import sync_descriptor
from executors.storage.publishing import publish_file
from executors.storage.working_copies import WORKING_COPIES_DIR, WorkingCopies

#: Name of the checkpoint archive in a job directory.
CHECKPOINT_ARCHIVE = "checkpoint.tar"
#: Working copies leave the smaller of these free, which is a quarter more than the default low-disk threshold.
MIN_FREE_FRACTION, MIN_FREE_BYTES = 0.125, 25 << 30
#: The free space that even the copies of small inputs leave for logs and exit records.
PROTECTED_BYTES = 32 << 20


class HostClaimedByOtherAgent(Exception):  # noqa: N818
    """Another agent has claimed the host."""


class RemoteAgentDirectory:
    """Paths and lock files in the agent's directory on the host."""

    def __init__(self, path: str) -> None:
        self.path = Path(path)
        self.jobs = self.path / "jobs"
        self.files = self.path / "files"
        self.checkpoints = self.path / "checkpoints"
        for directory in (self.path, self.files, self.checkpoints):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        process_control.ensure_private_dir(self.jobs)
        self.working_copies = WorkingCopies(
            self.path / WORKING_COPIES_DIR, self._measure_room_for_working_copies, self._measure_unprotected_bytes
        )
        self._incarnation = -1

    def job_dir_path(self, name: str) -> Path:
        """Return the directory of a job. Raises ValueError."""
        return self.jobs / _validate_dir_name(name)

    def checkpoint_dir_path(self, name: str) -> Path:
        """Return the checkpoint directory that the jobs of a work item share. Raises ValueError."""
        return self.checkpoints / _validate_dir_name(name)

    def input_file_path(self, digest: str) -> Path:
        """Return the path of an input file, which may not exist yet. Raises ValueError."""
        if len(digest) != 64 or not set(digest) <= set("0123456789abcdef"):
            raise ValueError(f"{digest!r} is not a valid SHA-256 digest")
        return self.files / digest

    def measure_disk_space(self) -> tuple[int, int, int]:
        """Return the free, total and used bytes of the disk."""
        usage = shutil.disk_usage(self.path)
        return usage.free, usage.total, usage.used

    def _measure_room_for_working_copies(self) -> int:
        free_bytes, total_bytes, _ = self.measure_disk_space()
        return free_bytes - min(int(total_bytes * MIN_FREE_FRACTION), MIN_FREE_BYTES)

    def _measure_unprotected_bytes(self) -> int:
        free_bytes, _, _ = self.measure_disk_space()
        return free_bytes - PROTECTED_BYTES

    def claim(self, incarnation: int) -> None:
        """Take exclusive ownership of the host. Raises HostClaimedByOtherAgent if a newer agent has claimed it."""
        with self.hold_file_lock("owner"):
            owner = self.read_owner_incarnation()
            if owner > incarnation:
                raise HostClaimedByOtherAgent(
                    f"this host is claimed by agent incarnation {owner}, which is newer than {incarnation}"
                )
            shim_files.write_atomically(str(self.path / "owner"), json.dumps({"incarnation": incarnation}))
            self._incarnation = incarnation

    @contextlib.contextmanager
    def hold_ownership_lock(self) -> Iterator[None]:
        """Keep other agents from claiming the host during the block. Raises HostClaimedByOtherAgent if one has."""
        with self.hold_file_lock("owner"):
            if self.read_owner_incarnation() != self._incarnation:
                raise HostClaimedByOtherAgent("another agent has claimed this host")
            yield

    def read_owner_incarnation(self) -> int:
        owner = shim_files.read_json_record(str(self.path / "owner")) or {}
        return int(owner.get("incarnation", -1))

    @contextlib.contextmanager
    def hold_file_lock(self, name: str) -> Iterator[None]:
        """Hold an exclusive file lock, because the server program of a lost connection may still be running.

        Always acquire a job's lock before the owner lock.
        """
        path = self.path / f"{name}.lock"
        while True:
            with path.open("w") as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                try:
                    if not os.path.samestat(path.stat(), os.fstat(file.fileno())):
                        continue
                except FileNotFoundError:
                    continue  # The previous lock holder removed the file.
                try:
                    yield
                finally:
                    path.unlink()
                return


def _validate_dir_name(name: str) -> str:
    if "/" in name or name in ("", ".", ".."):
        raise ValueError(f"invalid job directory name {name!r}")
    return name


def pack_checkpoint(folder: Path) -> int:
    """Archive a job's checkpoint into the job directory. Return the archive size, or 0 if the checkpoint is empty.

    Raises BadCheckpoint.
    """
    with (folder / CHECKPOINT_ARCHIVE).open("wb") as file:
        has_files = checkpoint_archive.pack_checkpoint_directory(
            (folder / "checkpoint").resolve(), file, comment=folder.name
        )
        return file.tell() if has_files else 0


def delete_old_checkpoints(root: RemoteAgentDirectory, retention_s: float) -> None:
    """Delete checkpoints that no job uses and that have not been modified within the retention period."""
    used = {(job / "checkpoint").resolve().name for job in root.jobs.iterdir()}
    checkpoint_archive.delete_old_checkpoints(root.checkpoints, used, retention_s)


class DigestMismatch(Exception):  # noqa: N818
    """A file's contents do not match its digest."""


class InputFileCache:
    """The cache of job input files, which are named by SHA-256 digest."""

    def __init__(self, root: RemoteAgentDirectory) -> None:
        self._root = root

    def get_upload_status(self, digest: str) -> dict[str, Any]:
        """Report whether the host has the file, and the size of any partial upload. Delete a changed file."""
        path = self._root.input_file_path(digest)
        if path.is_file():
            if verified_marks.is_verified(path.stat()) or compute_sha256(path) == digest:
                verified_marks.mark_as_verified(path, time.time_ns())
                return {"whole": True, "partial": 0}
            path.unlink()
        partial = path.with_suffix(".partial")
        return {"whole": False, "partial": partial.stat().st_size if partial.exists() else 0}

    def write_upload_chunk(self, digest: str, offset: int, body: bytes = b"") -> dict[str, Any]:
        handle = os.open(self._root.input_file_path(digest).with_suffix(".partial"), os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.pwrite(handle, body, offset)
        finally:
            os.close(handle)
        return {}

    def verify_and_finalize_upload(self, digest: str, size: int) -> dict[str, Any]:
        """Finalize an upload after all chunks have arrived. Delete the file if its digest does not match."""
        path = self._root.input_file_path(digest)
        partial = path.with_suffix(".partial")
        if path.is_file():
            return {}
        os.truncate(partial, size)
        if compute_sha256(partial) != digest:
            partial.unlink()
            raise DigestMismatch(f"the uploaded file does not match its digest {digest}")
        with partial.open("rb") as file:
            sync_descriptor(file.fileno())  # The mark must not be more durable than the contents.
        verified_marks.mark_as_verified(partial)
        partial.chmod(0o444)
        publish_file(partial, path)
        return {}

    def evict_unused_files(self, max_bytes: int, max_partial_age_s: float) -> int:
        """Evict unused files in LRU order, and delete stale partial uploads. Return the bytes that remain in use."""
        entries, now = [], time.time()
        with contextlib.suppress(FileNotFoundError):
            for path in self._root.files.iterdir():
                status = path.stat()
                entries.append((status.st_mtime, status.st_size, status.st_nlink, path))
        total = sum(size for _, size, _, _ in entries)
        copied_files = self._root.working_copies.list_sources_in_use()
        for last_used, size, links, path in sorted(entries):
            is_unused = links == 1 and path not in copied_files
            is_stale_upload = path.suffix == ".partial" and now - last_used > max_partial_age_s
            if is_unused and (total > max_bytes or is_stale_upload):
                path.unlink()
                total -= size
        return total


def compute_sha256(path: Path) -> str:
    hasher = hashlib.sha256()
    with path.open("rb") as file:
        while chunk := file.read(1024 * 1024):
            hasher.update(chunk)
    return hasher.hexdigest()
