"""Finds the stored files that were changed after they had been verified. See `verified_marks`."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from threading import Lock

from executors.storage import verified_marks
from executors.storage.durable_files import sha256_of


def require_unchanged_file(path: Path, earlier_status: os.stat_result) -> None:
    """Raise OSError if a file was written since `earlier_status` was read."""
    status = path.stat()
    if (status.st_size, status.st_mtime_ns) != (earlier_status.st_size, earlier_status.st_mtime_ns):
        raise OSError(f"{path} changed while it was being read; stop the process that writes to it")


class StoreIntegrity:
    """Verifies the files of one store on demand, and collects work for the scrubber. Thread-safe."""

    def __init__(self, quarantine: Callable[[str], Path | None]) -> None:
        self._quarantine = quarantine
        #: The digests of the files that were seen without the mark.
        self.unverified: set[str] = set()
        #: Where each corrupt file is kept, by digest, until the scrubber has reported it to the cluster.
        self.unreported_quarantined: dict[str, Path] = {}
        self._lock = Lock()

    def verify_or_quarantine(self, path: Path) -> bool:
        """Return whether a stored file is intact. Only a file without the mark is hashed. Blocks. Raises OSError."""
        try:
            if verified_marks.is_verified(path.stat()):
                return True
            with self._lock:  # Jobs that start together hash their model only once.
                return verified_marks.is_verified(path.stat()) or self._hash_and_mark_or_quarantine(path)
        except FileNotFoundError:
            return False

    def _hash_and_mark_or_quarantine(self, path: Path) -> bool:
        digest = path.name
        self.unverified.discard(digest)
        if sha256_of(path) == digest:
            verified_marks.mark_as_verified(path)
            return True
        if quarantine_path := self._quarantine(digest):
            self.unreported_quarantined[digest] = quarantine_path
        return False
