"""Reads backups without restoring them."""

from __future__ import annotations

from pathlib import Path

from ringrift_cluster.raft.backup_archive import BackupContents, hash_artifact, read_backup_stream


def read_backup(path: Path) -> BackupContents:
    """Load and fully verify an uncompressed backup. Raises SnapshotDamaged or OSError."""
    with path.open("rb") as source:
        return read_backup_stream(source, hash_artifact)
