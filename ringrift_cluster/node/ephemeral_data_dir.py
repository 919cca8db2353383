"""Chooses the data directory of an ephemeral node, and reuses that of a predecessor that was killed.

Only the builds, their packages and the artifacts are reused. The node gets a new identity, because the directory may
have arrived with a copy of a running machine's disk.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import shutil
import stat
import tempfile
from pathlib import Path

from executors.process.control import find_job_shim_process, kill_shim_and_job
from executors.storage.disk_errors import diagnose_error
from executors.storage.file_copies import remove_tree
from executors.storage.store import BlobStore
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.node.doctor.disk import describe_network_risk, find_mount

#: The parent of the directories, unless TMPDIR is set. The temporary directory may be in memory, or be cleaned.
STATE_DIR = Path("~/.local/state/ringrift-ephemeral")
#: The file that a running node locks, and the file that its process locks even while it restarts itself.
LOCK_FILE, CLAIM_FILE = "lock", "claim"
REUSED_ENTRIES = frozenset({"artifacts", "environments", "projects", LOCK_FILE, CLAIM_FILE})


def claim_data_dir(config: NodeConfig) -> Path:
    """Return a directory that no other node uses until this process exits. Raises SettingsError."""
    parent = _choose_parent(config.data_dir.parent)
    cluster = config.ca_text or " ".join(sorted(voter.address for voter in config.voters))
    prefix = f"ringrift-{hashlib.sha256(cluster.encode()).hexdigest()[:8]}-"
    # On a network volume, a lock may not be visible to the other machines.
    candidates = [] if _is_on_network(parent) else sorted(parent.glob(f"{prefix}*"))
    for directory in candidates:
        if _take_over(directory):
            return directory
    try:
        directory = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
        _lock_for_process(directory / CLAIM_FILE, os.O_CREAT)
    except OSError as error:
        raise SettingsError(
            f"Cannot create a data directory in {parent}: {diagnose_error(parent, error)}, or set --data-dir."
        ) from error
    return directory


def delete_data_dir_after_handover(directory: Path, *, has_joined: bool) -> None:
    """A process that has not joined cannot have handed over the files of an earlier one, so they await a successor."""
    with contextlib.suppress(OSError):
        if has_joined or not BlobStore(directory / "artifacts").digests():
            shutil.rmtree(directory, ignore_errors=True)


def _choose_parent(temporary_dir: Path) -> Path:
    with contextlib.suppress(OSError, RuntimeError):  # A container may have no home directory.
        state_dir = STATE_DIR.expanduser()
        if not os.environ.get("TMPDIR") and not _is_on_network(state_dir):
            state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            if os.access(state_dir, os.W_OK):
                return state_dir
    return temporary_dir


def _is_on_network(directory: Path) -> bool:
    fs_type, _ = find_mount(directory)
    return bool(describe_network_risk(fs_type))


def _take_over(directory: Path) -> bool:
    """Claim a directory of this user whose node no longer runs, and end that node's jobs and identity."""
    try:
        status = directory.lstat()
        if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid():
            return False
        with (directory / LOCK_FILE).open("r+b") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            _lock_for_process(directory / CLAIM_FILE, 0)
            for job_dir in directory.glob("jobs/*"):
                # Nobody can report such a job, and the new node would start its own jobs on the same GPU. A process
                # that outlasts SIGKILL is stuck in the kernel and never runs again, so the directory is free anyway.
                if shim := find_job_shim_process(job_dir, boot_id=""):
                    kill_shim_and_job(shim, job_dir, boot_id="")
            for entry in directory.iterdir():
                if entry.name not in REUSED_ENTRIES:
                    _remove_entry(entry)
    except OSError:
        return False
    return True


def _remove_entry(entry: Path) -> None:
    if entry.is_dir() and not entry.is_symlink():
        remove_tree(entry)
    else:
        entry.unlink()


def _lock_for_process(file: Path, flags: int) -> None:
    """The descriptor stays open, also across an exec. Raises OSError."""
    descriptor = os.open(file, os.O_RDWR | flags, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    os.set_inheritable(descriptor, True)
