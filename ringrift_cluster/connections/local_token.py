"""The secret that proves that a process belongs to a node's user, on a system that cannot identify peers.

All nodes and clients of one user share the file, so that local nodes form a cluster without any setting.
"""

from __future__ import annotations

import fcntl
import os
import stat
from errno import EACCES
from pathlib import Path

from ringrift_cluster.connections.peer_user import can_identify_peers
from ringrift_cluster.security.secret_text import generate_secret

#: The path depends on neither RINGRIFT_HOME nor the data directory, which differ among the processes of one user.
LOCAL_TOKEN_FILE = "~/.local/state/ringrift-local-token"  # noqa: S105


def create_local_token() -> str:
    """Return this user's token, which the first call generates. Raises OSError, and RuntimeError without a home."""
    path = Path(LOCAL_TOKEN_FILE).expanduser()
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+", encoding="ascii", errors="ignore") as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # Several nodes can start at once.
        status = os.fstat(file.fileno())
        if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            raise PermissionError(EACCES, "other users have access to the file; delete it", str(path))
        token = file.read().strip()
        if not token:
            token = generate_secret()
            file.write(f"{token}\n")
    return token


def find_local_authorization(host: str) -> str:
    """Return the Authorization header for a request without a token to `host`, or an empty string if it needs none."""
    if can_identify_peers():
        return ""
    from executors.storage.addresses import is_loopback  # Imported lazily, because it loads the state machine.

    try:
        token = Path(LOCAL_TOKEN_FILE).expanduser().read_text(encoding="ascii", errors="ignore").strip()
    except OSError, RuntimeError:
        return ""
    return f"Bearer {token}" if token and is_loopback(host) else ""
