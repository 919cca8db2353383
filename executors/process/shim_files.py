"""Reads and writes the small files through which a shim and the node process communicate.

The shim imports this module, so its rules apply here too. The docstring of `shim` lists the files.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH105, PTH123

from __future__ import annotations

import errno
import json
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


SHIM_KILLED_FILE = "shim-killed"
RESERVED_EXIT_FILE, RESERVED_EXIT_BYTES = "exit.json.reserved", 4096
#: More than the length of any lease.
LEASE_BYTES = 32


def write_atomically(path: str, text: str) -> None:
    """Atomically replace a small file, so that readers see the old or the new text. Other users cannot read it."""
    temp_path = f"{path}.{os.getpid()}.partial"
    with open(temp_path, "w", encoding="utf-8", opener=_open_owner_only_file) as file:
        file.write(text)
    os.replace(temp_path, path)


def _open_owner_only_file(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def write_lease(job_dir: str, ends_at_s: float) -> None:
    """Write the lease expiry, in seconds on the boot-time clock."""
    text = f"{ends_at_s:.3f}\n"
    try:
        write_atomically(f"{job_dir}/lease", text)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        overwrite_file(f"{job_dir}/lease", text.ljust(LEASE_BYTES))


def overwrite_file(path: str, text: str) -> None:
    """Write over the start of an existing file in one call, which needs no free space on most file systems."""
    with open(path, "r+", encoding="utf-8") as file:
        file.write(text)


def write_exit_record(job_dir: str, record: dict[str, Any]) -> None:
    """Write exit.json atomically, through a file that was reserved before the job could fill the disk."""
    path, text = f"{job_dir}/exit.json", json.dumps(record)
    reserved_path = f"{job_dir}/{RESERVED_EXIT_FILE}"
    try:
        overwrite_file(reserved_path, text)
        os.truncate(reserved_path, len(text))
        os.replace(reserved_path, path)
    except FileNotFoundError:
        write_atomically(path, text)


def read_lease(job_dir: str, default: float) -> float:
    """Return the lease expiry in seconds on the boot-time clock, or the given default if the file is unreadable."""
    try:
        with open(f"{job_dir}/lease", encoding="utf-8") as file:
            return float(file.read(64))
    except (OSError, ValueError):
        return default


def read_json_record(path: str) -> dict[str, Any] | None:
    """Return the JSON object that `write_atomically` wrote to a file, or None if it is missing or invalid."""
    try:
        with open(path, encoding="utf-8") as file:
            value = json.loads(file.read(1 << 20))
    except (OSError, ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None
