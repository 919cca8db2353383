"""Keeps a program that runs as root from writing to the inputs that are hard links to stored files.

The shim imports this module, so its rules apply here too.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH123

from __future__ import annotations

import json
import os
import sys

#: This file exists in a job directory whose inputs include links. It is a JSON list of their relative paths.
LINKED_INPUTS_FILE = "linked-inputs"
#: The time that the kernel needs grows with the square of the number of mounts.
MAX_MOUNTS = 10_000
_CLONE_NEWNS = 0x20000
_MS_RDONLY, _MS_REMOUNT, _MS_BIND, _MS_REC, _MS_SLAVE = 0x1, 0x20, 0x1000, 0x4000, 0x80000
#: nosuid, nodev and noexec, which a user namespace may not clear. `statvfs` and `mount` use the same bits.
_INHERITED_FLAGS = 0x2 | 0x4 | 0x8
_CAPABILITY_VERSION_3 = 0x20080522
_CAP_DAC_OVERRIDE = 1
_PR_SET_NO_NEW_PRIVS = 38


def protect_linked_inputs(job_dir: str) -> None:
    """Make a job's linked inputs read-only for this process and its descendants. Raises OSError and ValueError."""
    list_path = f"{job_dir}/{LINKED_INPUTS_FILE}"
    if sys.platform == "linux" and os.geteuid() == 0 and os.access(list_path, os.F_OK):
        with open(list_path, encoding="utf-8") as file:
            paths = [f"{job_dir}/{path}" for path in json.load(file)]
        if not mount_files_read_only(paths):
            enforce_file_modes_for_root()


def mount_files_read_only(paths: list[str]) -> bool:
    """Mount each file over itself in a new mount namespace. Return False if that fails, as in most containers.

    A mount of the whole directory would keep programs from creating files there, and from moving copies out of it.
    """
    import ctypes  # Imported lazily, because few jobs need it.

    libc = ctypes.CDLL(None)

    def mount_path(path: str, flags: int) -> bool:
        encoded_path = os.fsencode(path)
        return bool(libc.mount(encoded_path, encoded_path, None, ctypes.c_ulong(flags), None) == 0)

    if len(paths) > MAX_MOUNTS or libc.unshare(_CLONE_NEWNS) != 0:
        return False
    # The job still sees the machine's later mounts, such as those of an automounter, but its own mounts stay private.
    if not mount_path("/", _MS_REC | _MS_SLAVE):
        return False
    for path in paths:
        if not mount_path(path, _MS_BIND):
            return False
        inherited_flags = os.statvfs(path).f_flag & _INHERITED_FLAGS
        if not mount_path(path, _MS_REMOUNT | _MS_BIND | _MS_RDONLY | inherited_flags):
            return False
    return True


def enforce_file_modes_for_root() -> None:
    """Take the ability to write to read-only files from this process and its descendants. Raises OSError.

    Linux only. Unlike a change of the capability bounding set, this needs no privilege.
    """
    import ctypes  # Imported lazily, because few jobs need it.

    libc = ctypes.CDLL(None, use_errno=True)

    def require_success(result: int) -> None:
        if result != 0:
            raise OSError(ctypes.get_errno(), "cannot make the inputs read-only; free up disk space for copies of them")

    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    capability_sets = (ctypes.c_uint32 * 6)()
    require_success(libc.capget(header, capability_sets))
    for index in range(3):  # The lower halves of the effective, permitted and inheritable sets.
        capability_sets[index] &= ~(1 << _CAP_DAC_OVERRIDE)
    require_success(libc.capset(header, capability_sets))
    # Without this, root would regain the capability with the next exec.
    require_success(libc.prctl(_PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))))
