"""The directory of one agent on an SSH host: its owner, inputs and checkpoints."""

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
from executors.process import shim

#: a packed checkpoint in a job's directory
PACKED = "checkpoint.tar"


class Superseded(Exception):  # noqa: N818
    """Another agent has claimed the host."""


class HostDir:
    """The paths in it, and its lock files."""

    def __init__(self, path: str) -> None:
        self.path = Path(path)
        self.jobs = self.path / "jobs"
        self.files = self.path / "files"
        self.checkpoints = self.path / "checkpoints"
        for directory in (self.path, self.files, self.checkpoints):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        process_control.private_dir(self.jobs)
        self._incarnation = -1

    def job(self, name: str) -> Path:
        """The directory of a job. Raises ValueError."""
        return self.jobs / _one_part(name)

    def checkpoint(self, name: str) -> Path:
        """The checkpoint directory that the jobs of one item share. Raises ValueError."""
        return self.checkpoints / _one_part(name)

    def file(self, digest: str) -> Path:
        """Where an input is or would be. Raises ValueError."""
        if len(digest) != 64 or not set(digest) <= set("0123456789abcdef"):
            raise ValueError(f"{digest!r} is not a sha256")
        return self.files / digest

    def disk(self) -> tuple[int, int]:
        """Free and total bytes of its disk."""
        usage = shutil.disk_usage(self.path)
        return usage.free, usage.total

    def claim(self, incarnation: int) -> None:
        """Become the only agent that starts jobs here. Raises Superseded when a newer one has claimed the host."""
        with self.alone("owner"):
            owner = self._owner()
            if owner > incarnation:
                raise Superseded(f"incarnation {owner} has this host, newer than {incarnation}")
            shim.write_atomically(str(self.path / "owner"), json.dumps({"incarnation": incarnation}))
            self._incarnation = incarnation

    @contextlib.contextmanager
    def owned(self) -> Iterator[None]:
        """Keep other agents from claiming the host until the block ends. Raises Superseded when one has."""
        with self.alone("owner"):
            if self._owner() != self._incarnation:
                raise Superseded("another agent has this host now")
            yield

    def _owner(self) -> int:
        owner = shim.read_record(str(self.path / "owner")) or {}
        return int(owner.get("incarnation", -1))

    @contextlib.contextmanager
    def alone(self, what: str) -> Iterator[None]:
        """Take a lock file: the server program of a lost connection may still be running.

        The lock of a job is taken before that of the owner.
        """
        path = self.path / f"{what}.lock"
        while True:
            with path.open("w") as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                try:
                    if not os.path.samestat(path.stat(), os.fstat(file.fileno())):
                        continue
                except FileNotFoundError:
                    continue  # the previous owner of the lock has removed the file
                try:
                    yield
                finally:
                    path.unlink()
                return


def _one_part(name: str) -> str:
    if "/" in name or name in ("", ".", ".."):
        raise ValueError(f"{name!r} is not the name of a job directory")
    return name


def pack_checkpoint(folder: Path) -> int:
    """Pack the checkpoint of a job into one file of its directory; its size, 0 when there is nothing to pack.

    Raises BadCheckpoint.
    """
    with (folder / PACKED).open("wb") as file:
        found = checkpoint_archive.pack((folder / "checkpoint").resolve(), file, comment=folder.name)
        return file.tell() if found else 0


def delete_old_checkpoints(root: HostDir, kept_s: float) -> None:
    """Delete checkpoints that no job uses and that were not written to for `kept_s`."""
    used = {(job / "checkpoint").resolve().name for job in root.jobs.iterdir()}
    checkpoint_archive.delete_old(root.checkpoints, used, kept_s)


class WrongDigest(Exception):  # noqa: N818
    """The bytes do not match the digest."""


class InputFiles:
    """The input files of jobs, named by their sha256."""

    def __init__(self, root: HostDir) -> None:
        self._root = root

    def do_have(self, digest: str) -> dict[str, Any]:
        """Whether a file is complete here, and the size of an incomplete one."""
        path = self._root.file(digest)
        if path.is_file():
            os.utime(path)
            return {"whole": True, "partial": 0}
        partial = path.with_suffix(".partial")
        return {"whole": False, "partial": partial.stat().st_size if partial.exists() else 0}

    def do_put(self, digest: str, offset: int, body: bytes = b"") -> dict[str, Any]:
        handle = os.open(self._root.file(digest).with_suffix(".partial"), os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.pwrite(handle, body, offset)
        finally:
            os.close(handle)
        return {}

    def do_verify(self, digest: str, size: int) -> dict[str, Any]:
        """Complete a file after all its pieces have arrived; delete it when its digest is wrong."""
        path = self._root.file(digest)
        partial = path.with_suffix(".partial")
        if path.is_file():
            return {}
        os.truncate(partial, size)
        if sha256(partial) != digest:
            partial.unlink()
            raise WrongDigest(f"the file {digest} arrived with other bytes")
        partial.chmod(0o444)
        partial.replace(path)
        return {}

    def tidy(self, most_bytes: int, partial_s: float) -> int:
        """Delete unused files, the least recently used first, and old incomplete ones; returns the remaining bytes."""
        found, now = [], time.time()
        with contextlib.suppress(FileNotFoundError):
            for path in self._root.files.iterdir():
                about = path.stat()
                found.append((about.st_mtime, about.st_size, about.st_nlink, path))
        total = sum(size for _, size, _, _ in found)
        for used, size, links, path in sorted(found):
            if links == 1 and (total > most_bytes or (path.suffix == ".partial" and now - used > partial_s)):
                path.unlink()
                total -= size
        return total


def sha256(path: Path) -> str:
    made = hashlib.sha256()
    with path.open("rb") as file:
        while chunk := file.read(1024 * 1024):
            made.update(chunk)
    return made.hexdigest()
