"""Checks the free space of a data directory, and that its file system supports the operations that a node needs."""

from __future__ import annotations

import contextlib
import fcntl
import os
import sqlite3
import tempfile
from collections.abc import Iterable
from pathlib import Path

import psutil

from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import GIB, DiskSpace
from executors.storage.disk_errors import diagnose_error
from executors.storage.durable_files import sync_directory, write_atomically
from statemachine.conditions import Condition, Severity

#: Network file systems, on which SQLite's write-ahead log is unsafe.
NETWORK_TYPES = frozenset(
    {
        "9p",
        "afpfs",
        "beegfs",
        "ceph",
        "cifs",
        "fuse.glusterfs",
        "fuse.sshfs",
        "gpfs",
        "lustre",
        "nfs",
        "nfs4",
        "smb3",
        "smbfs",
    }
)
#: FUSE file systems that are layers over local disks. Rootless containers have their root on fuse-overlayfs.
_LOCAL_FUSE_TYPES = frozenset({"fuse.bindfs", "fuse.encfs", "fuse.fuse-overlayfs", "fuse.gocryptfs", "fuse.mergerfs"})
MEMORY_TYPES = frozenset({"ramfs", "tmpfs"})
#: A Python environment with only torch installed already has tens of thousands of files.
MIN_FREE_INODES = 50_000
MOVE_DATA_DIR_FIX = "set data_dir to a directory on a local disk (ext4, XFS or APFS, for example)"


def check_free_space(disk: DiskSpace, floor: FreeSpaceThreshold, place: str) -> Condition:
    """Compare a disk's free space with the threshold below which a node accepts no jobs."""
    if shortage := floor.describe_disk_shortage(disk.free_bytes, disk.total_bytes):
        remedy = "free up space on that disk, or lower disk_floor_gib or disk_floor_percent"
        return Condition("disk", f"{place}: {shortage}", remedy, severity=Severity.FAILED)
    cause = f"{place}: {disk.free_bytes / GIB:.1f} of {disk.total_bytes / GIB:.1f} GiB free"
    return Condition("disk", cause, severity=Severity.OK)


def check_file_system(directory: Path, *, is_voter: bool) -> list[Condition]:
    """Test file operations in a temporary subdirectory of `directory`, and inspect its mount. This call blocks."""
    fs_type, options = find_mount(directory)
    place = f"{directory} ({fs_type})" if fs_type else str(directory)
    checks = [
        *_try_file_operations(directory, place),
        *_check_mount_type_and_options(place, fs_type, options, is_voter=is_voter),
    ]
    with contextlib.suppress(OSError):  # `_try_file_operations` has already reported an unusable directory.
        usage = os.statvfs(directory)
        if usage.f_files and usage.f_favail < MIN_FREE_INODES:  # Some file systems have no inode limit.
            severity = Severity.WARNING if usage.f_favail else Severity.FAILED
            remedy = "delete small files on that file system; find them with `du --inodes`"
            checks.append(
                Condition("filesystem", f"{place} has only {usage.f_favail} free inodes", remedy, severity=severity)
            )
    return checks or [Condition("filesystem", f"{place} supports syncs, locks, links and SQLite", severity=Severity.OK)]


def find_mount(directory: Path) -> tuple[str, list[str]]:
    """Return the type and the options of the mount that holds a directory; both are empty if it is unknown."""
    path = directory.resolve()
    mounts = [mount for mount in psutil.disk_partitions(all=True) if path.is_relative_to(mount.mountpoint)]
    # If several mounts share a mount point, the last one is visible.
    mount = max(reversed(mounts), key=lambda mount: len(mount.mountpoint), default=None)
    return (mount.fstype, mount.opts.split(",")) if mount else ("", [])


def describe_network_risk(fs_type: str) -> str:
    """Describe a type of file system that is or may be a network volume. Return an empty string for other types."""
    if fs_type in NETWORK_TYPES:
        return "a network file system, where SQLite is not safe"
    if fs_type.partition(".")[0] == "fuse" and fs_type not in _LOCAL_FUSE_TYPES:
        return (
            "a FUSE file system, probably a network volume, where SQLite is not safe "
            "and the reported free space may exceed your quota"
        )
    return ""


def _check_mount_type_and_options(
    place: str, fs_type: str, options: list[str], *, is_voter: bool
) -> Iterable[Condition]:
    # A follower can fetch its state again, but a voter's log is part of the cluster's only copy.
    severity = Severity.FAILED if is_voter else Severity.WARNING
    if risk := describe_network_risk(fs_type):
        # An unknown FUSE file system may be local, so even a voter gets only a warning.
        network_severity = severity if fs_type in NETWORK_TYPES else Severity.WARNING
        yield Condition("filesystem", f"{place} is {risk}", MOVE_DATA_DIR_FIX, severity=network_severity)
    if fs_type in MEMORY_TYPES:
        yield Condition(
            "filesystem",
            f"{place} is in memory and loses its content at a reboot",
            MOVE_DATA_DIR_FIX,
            severity=severity,
        )
    if "noexec" in options:
        cause = f"{place} is mounted noexec, so programs and environments of projects cannot run from it"
        yield Condition("filesystem", cause, f"remount it with `exec`, or {MOVE_DATA_DIR_FIX}")


def _try_file_operations(directory: Path, place: str) -> Iterable[Condition]:
    try:
        scratch = tempfile.TemporaryDirectory(prefix="doctor-", dir=directory, ignore_cleanup_errors=True)
    except OSError as error:
        cause = f"{place} is not writable: {error.strerror}"
        yield Condition("filesystem", cause, str(diagnose_error(directory, error)), severity=Severity.FAILED)
        return
    operations = {
        "sync a file": _try_fsync,
        "lock a file": _try_file_lock,
        "create a symbolic link": _try_symlink,
        "use SQLite": _try_sqlite,
    }
    with scratch as name:
        for description, operation in operations.items():
            try:
                operation(Path(name))
            except (OSError, sqlite3.Error) as error:
                cause = f"cannot {description} in {place}: {error}"
                yield Condition(
                    "filesystem", cause, f"unless the disk is full, {MOVE_DATA_DIR_FIX}", severity=Severity.FAILED
                )


def _try_fsync(scratch: Path) -> None:
    write_atomically(scratch / "synced", bytes(4096))
    sync_directory(scratch)


def _try_file_lock(scratch: Path) -> None:
    with (scratch / "locked").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _try_symlink(scratch: Path) -> None:
    (scratch / "link").symlink_to("synced")


def _try_sqlite(scratch: Path) -> None:
    with contextlib.closing(sqlite3.connect(scratch / "test.sqlite", isolation_level=None)) as database:
        (mode,) = database.execute("PRAGMA journal_mode=WAL").fetchone()
        if mode != "wal":
            raise sqlite3.OperationalError("the write-ahead log is not available")
        database.execute("CREATE TABLE test (value)")
