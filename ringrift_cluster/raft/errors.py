"""Errors that prevent a voter from starting or make it stop. Their messages are written for the operator."""

from __future__ import annotations

from pathlib import Path
from typing import NoReturn

from executors.storage.disk_errors import diagnose_error

#: Repair instructions for a voter that finds corrupt data in its files. The other voters have a complete copy.
REPAIR_INSTRUCTIONS = (
    "if other voters are running, run `ringrift-node cluster voters remove` with this voter's name, move its raft "
    "directory elsewhere, restart it and run `ringrift-node cluster voters add`; if this is the only voter, do not "
    "remove anything and run `ringrift-node cluster raft recover --accept-damage` to recover the data that is still "
    "readable"
)


class RaftError(Exception):
    """Base class for the errors of this package."""


class PortTaken(RaftError):  # noqa: N818
    """The Raft address is in use by another process or does not belong to this machine."""


class DataDirLocked(RaftError):  # noqa: N818
    """Another process is using the data directory."""


class NodeIdMismatch(RaftError):  # noqa: N818
    """The data directory was created for a different node ID."""


class VoterRemoved(RaftError):  # noqa: N818
    """The cluster's configuration does not include this node as a voter, so its Raft log is obsolete."""


class JournalDamaged(RaftError):  # noqa: N818
    """The journal or a snapshot is corrupt or inconsistent."""


class JournalNeverWritten(RaftError):  # noqa: N818
    """The journal was never written, because the node's first start was interrupted."""


class DiskFailed(RaftError):  # noqa: N818
    """A disk operation failed. The cause is a `DiskError`, which does not imply that the stored data is corrupt.

    A failed write or fsync is never retried on the open file, because the state of the file on disk is unknown.
    """


class LogDiverged(RaftError):  # noqa: N818
    """A request from a peer or from pysyncobj is inconsistent with this voter's Raft log."""


class RaftLogLost(RaftError):  # noqa: N818
    """The cluster has a different log ID on record for this voter, so the voter's original Raft log has been lost."""


def raise_disk_failure(action: str, path: Path, error: OSError) -> NoReturn:
    """Raise DiskFailed with the diagnosis of the disk that holds `path`."""
    disk_error = diagnose_error(path, error)
    raise DiskFailed(f"{action} failed: {disk_error}") from disk_error
