"""The files of one voter: `<data>/raft/journal.db`, `<data>/raft/snapshots/` and a lock file."""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from ringrift_cluster.raft.errors import DataDirLocked


@dataclass(frozen=True, slots=True)
class DataDir:
    """Paths within a node's data directory."""

    root: Path

    @property
    def raft_dir(self) -> Path:
        return self.root / "raft"

    @property
    def journal_file(self) -> Path:
        return self.raft_dir / "journal.db"

    @property
    def snapshots_dir(self) -> Path:
        return self.raft_dir / "snapshots"

    @property
    def lock_file(self) -> Path:
        return self.raft_dir / "lock"

    def create(self) -> None:
        """Create the directories, accessible only to their owner."""
        # Create each level separately, because `parents=True` gives parent directories the default mode.
        self.root.mkdir(parents=True, exist_ok=True, mode=0o700)
        for folder in (self.raft_dir, self.snapshots_dir):
            folder.mkdir(exist_ok=True, mode=0o700)

    def shared_lock(self) -> contextlib.AbstractContextManager[None]:
        """Hold a shared lock, which prevents a node from starting on this directory. Nothing is written.

        Raises DataDirLocked if a node is running.
        """
        return self._hold_file_locks(fcntl.LOCK_SH)

    def exclusive_lock(self) -> contextlib.AbstractContextManager[None]:
        """Hold an exclusive lock on the directory. Raises DataDirLocked if a node or a reader is using it."""
        (self.root / "lock").touch()
        return self._hold_file_locks(fcntl.LOCK_EX)

    @contextlib.contextmanager
    def _hold_file_locks(self, lock_mode: int) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for path in (self.root / "lock", self.lock_file):
                if not path.exists():
                    continue
                lock = stack.enter_context(path.open("rb"))
                try:
                    fcntl.flock(lock, lock_mode | fcntl.LOCK_NB)
                except BlockingIOError as error:
                    raise DataDirLocked(
                        f"a node is running on the data directory {self.root}; stop the node first"
                    ) from error
            yield

    def lock(self) -> BinaryIO:
        """Lock the directory for this process until the returned file is closed. Raises DataDirLocked."""
        self.create()
        lock_file = self.lock_file.open("a+b")
        try:
            fcntl.flock(lock_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            lock_file.seek(0)
            owner_pid = lock_file.read(32).decode(errors="replace").strip()
            lock_file.close()
            raise DataDirLocked(
                f"the data directory {self.root} is in use by process {owner_pid or '?'}; "
                "stop that process, or start this node with a different --data-dir"
            ) from error
        lock_file.seek(0)
        lock_file.truncate()
        lock_file.write(f"{os.getpid()}\n".encode())
        lock_file.flush()
        return lock_file


def is_node_running(data_dir: Path) -> bool:
    try:
        with DataDir(data_dir).shared_lock():
            return False
    except DataDirLocked:
        return True
    except OSError:
        return False
