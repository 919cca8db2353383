"""Gives a job a short path to its private temporary directory.

The path of a Unix socket has at most 107 bytes, and programs such as Python's `multiprocessing` create sockets in
TMPDIR. The job therefore reaches its directory through a symbolic link. The files stay in the job directory.

    /tmp/ringrift-tmp-<uid>/            accessible only to this user
        <random name>                   link to a job directory; TMPDIR is <random name>/tmp

This module is part of the shim, so it uses only the Python 3.8 standard library.
"""

# pathlib would double the start-up time of the shim.
# ruff: noqa: PTH102, PTH108, PTH115, PTH120, PTH208, PTH211
# The owner and mode of the directory in /tmp are checked.
# ruff: noqa: S108

from __future__ import annotations

import os
import stat

#: A TMPDIR of at most this length is used as it is. It leaves 67 bytes for the rest of a socket's path.
MAX_TMPDIR_BYTES = 40
#: The first usable directory holds the links. In a container with a read-only root, only the last one is writable.
PARENT_DIRS = ("/tmp", "/var/tmp", "/dev/shm")


def list_link_dirs() -> list[str]:
    return [f"{parent}/ringrift-tmp-{os.geteuid()}" for parent in PARENT_DIRS]


def is_private_dir(path: str) -> bool:
    """Return whether the path is a directory of this user, not a link to one, that no other user can access."""
    try:
        status = os.lstat(path)
    except OSError:
        return False
    return stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid() and not status.st_mode & 0o077


class ShortTmpdir:
    """The link to one job directory. `path` is the value for TMPDIR, or empty if the job has no link."""

    def __init__(self, job_dir: str) -> None:
        self._job_dir = job_dir
        self._link = ""

    @property
    def path(self) -> str:
        return f"{self._link}/tmp" if self._link else ""

    def create_link_if_needed(self) -> bool:
        """Create the link unless the real path is short enough. Return False if no directory can hold the link."""
        return len(os.fsencode(f"{self._job_dir}/tmp")) <= MAX_TMPDIR_BYTES or bool(self.create_link())

    def create_link(self) -> str:
        """Create the link and return its path, or an empty string if no directory can hold it."""
        links = (f"{link_dir}/{os.urandom(4).hex()}" for link_dir in list_link_dirs())
        self._link = next(filter(self._create_link, links), "")
        return self._link

    def restore_link(self) -> None:
        """Create the link again if it is gone. Many systems delete the entries of /tmp after some days."""
        if self._link and not os.path.lexists(self._link):
            self._create_link(self._link)

    def _create_link(self, link: str) -> bool:
        link_dir = os.path.dirname(link)
        try:
            os.mkdir(link_dir, 0o700)
        except OSError:
            pass  # The directory usually exists, and is checked below.
        try:
            if not is_private_dir(link_dir):
                return False
            os.symlink(self._job_dir, link)
        except OSError:
            return False
        return True


def delete_links(job_dir: str) -> None:
    """Delete the links to a job directory, and to the jobs that ran inside it. Call this after the job has ended."""
    for link_dir in filter(is_private_dir, list_link_dirs()):
        try:
            names = os.listdir(link_dir)
        except OSError:
            continue
        for name in names:
            try:
                if f"{os.readlink(f'{link_dir}/{name}')}/".startswith(f"{job_dir}/"):
                    os.unlink(f"{link_dir}/{name}")
            except OSError:
                continue  # The entry is not a link, or another process has deleted it.
