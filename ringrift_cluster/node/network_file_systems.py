"""Keeps new voters off NFS and Lustre, and warns other nodes whose data directory is on a network file system."""

from __future__ import annotations

import logging
from pathlib import Path

from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.node.doctor.disk import MOVE_DATA_DIR_FIX, describe_network_risk, find_mount
from ringrift_cluster.raft.data_dir import DataDir

log = logging.getLogger("ringrift.node")

#: Other network types cause only a warning, because some container runtimes present local disks that way.
REFUSED_TYPES = frozenset({"lustre", "nfs", "nfs4"})


def check_data_dir_mount(data_dir: Path, *, is_voter: bool) -> None:
    """Raise SettingsError for a new voter on NFS or Lustre. An existing voter starts, so that the quorum is kept."""
    try:
        fs_type, _ = find_mount(data_dir)
        is_new_voter = is_voter and not DataDir(data_dir).journal_file.exists()
    except OSError, RuntimeError:
        return  # Opening the data directory reports the cause.
    risk = describe_network_risk(fs_type)
    if not risk:
        return
    problem = f"the data directory {data_dir} ({fs_type}) is on {risk}"
    if is_new_voter and fs_type in REFUSED_TYPES:
        raise SettingsError(f"cannot start a voter: {problem}; {MOVE_DATA_DIR_FIX}")
    log.warning("event=data_dir_on_network detail=%s", f"{problem}; {MOVE_DATA_DIR_FIX}")
