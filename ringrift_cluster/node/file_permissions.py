"""Restricts the files in a node's data directory to the node's user, regardless of the directory's own mode."""

from __future__ import annotations

import logging
from pathlib import Path

from ringrift_cluster.config.members import OWN_TOKEN_FILE
from ringrift_cluster.config.voter_credentials import CREDENTIALS_DIRECTORY

log = logging.getLogger("ringrift.node")

#: Subdirectories that are created before any component writes to them. The `raft` package creates its own.
PRIVATE_DIRECTORIES = (
    "artifacts",
    "checkpoints",
    "environments",
    "feed",
    "hosts",
    "jobs",
    "projects",
    "shown",
    "trials",
)
#: Patterns for everything in the data directory that may contain secrets, logs or user data.
PRIVATE_PATTERNS = (
    *PRIVATE_DIRECTORIES,
    CREDENTIALS_DIRECTORY,
    "raft",
    "raft.*",
    "ledger.sqlite*",
    "history.sqlite*",
    f"{OWN_TOKEN_FILE}*",
)


def restrict_data_dir_permissions(data_dir: Path) -> None:
    """Create missing subdirectories with mode 700, and remove group and other permissions from existing private paths.

    The mode of the data directory itself is not changed, because it may also contain unrelated files. Raises OSError.
    """
    for name in PRIVATE_DIRECTORIES:
        (data_dir / name).mkdir(mode=0o700, exist_ok=True)
    for path in sorted({path for pattern in PRIVATE_PATTERNS for path in data_dir.glob(pattern)}):
        mode = path.stat().st_mode & 0o777
        if not mode & 0o077:
            continue
        try:
            path.chmod(mode & 0o700)
        except OSError as error:
            log.warning(
                "event=data_open path=%s mode=%s detail=%s",
                path,
                f"{mode:o}",
                f"other users may be able to read this path, and its mode cannot be changed ({error.strerror})",
            )
        else:
            log.warning(
                "event=data_closed path=%s mode=%s detail=%s",
                path,
                f"{mode:o}",
                "removed other users' access to this path",
            )
