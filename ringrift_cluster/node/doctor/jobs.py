"""Checks the interpreter, and that a job can start."""

from __future__ import annotations

import importlib
import os
import platform
import sys
from collections.abc import Awaitable
from pathlib import Path

from executors.agent.probe_jobs import ProbeError
from executors.jobs import secrets_file
from ringrift_cluster.protocol.doctor import CheckStatus, DoctorCheck

#: Standard library modules that are missing if Python was compiled without their C libraries.
OPTIONAL_MODULES = ("ctypes", "sqlite3", "ssl", "zlib")
REINSTALL = "reinstall ringrift-cluster with Python 3.14 from your distribution, conda-forge or uv"
#: Fixes for a failed test job, keyed by a fragment of the error message. The first match is used.
JOB_FIXES = {
    "No space left": "free space on the disk of the data directory",
    "quota exceeded": "free space on the disk of the data directory, or raise the user's quota",
    "Read-only file system": "remount the disk of the data directory read-write; `dmesg` shows why it is read-only",
    "Permission denied": "give the node's user access to the path in the error (`chown`, `chmod`)",
    "Too many open files": "raise the node's limit of open files (`ulimit -n`, or LimitNOFILE in its unit)",
    "temporarily unavailable": "raise the node's limit of processes (`ulimit -u`, or TasksMax in its unit)",
    "allocate memory": "free memory on the machine, or raise MemoryMax in the node's unit",
    "did not finish": "look for an overloaded machine or a hung disk (`uptime`, `dmesg`)",
    "could not be started": "restore the missing interpreter, or reinstall ringrift-cluster and restart the node",
    "File exists": "move the file named in the error; the node needs a directory at that path",
    "Not a directory": "move the file that blocks the path named in the error",
}
DEFAULT_JOB_FIX = (
    "remove any wrong PYTHONHOME, PYTHONPATH or LD_LIBRARY_PATH from the node's environment and program_env_file,"
    " or repair the interpreter"
)


def check_interpreter(executable: str = sys.executable) -> DoctorCheck:
    """Check that this process's interpreter has all required modules and can still be used to start job shims."""
    description = f"Python {platform.python_version()} at {executable}"
    if not os.access(executable, os.X_OK):
        detail = f"{description} has been deleted or is not executable"
        return DoctorCheck("interpreter", CheckStatus.FAILED, detail, f"{REINSTALL}, then restart the node")
    if missing := [name for name in OPTIONAL_MODULES if not _is_importable(name)]:
        detail = f"{description} was built without {', '.join(missing)}"
        return DoctorCheck("interpreter", CheckStatus.FAILED, detail, REINSTALL)
    return DoctorCheck("interpreter", CheckStatus.OK, description)


def _is_importable(module: str) -> bool:
    try:
        importlib.import_module(module)
    except ImportError:
        return False
    return True


async def check_test_job(test_job: Awaitable[str], env_file: Path | None) -> DoctorCheck:
    """Wait for the test job, which returns the version of its interpreter, and describe the result."""
    try:
        version = await test_job
    except ProbeError as error:
        fix = next((fix for phrase, fix in JOB_FIXES.items() if phrase in str(error)), DEFAULT_JOB_FIX)
        return DoctorCheck("job", CheckStatus.FAILED, str(error), fix)
    if problem := secrets_file.describe_secrets_file_error(env_file):
        return DoctorCheck("job", CheckStatus.FAILED, problem, f"correct {env_file}; the node needs no restart")
    return DoctorCheck("job", CheckStatus.OK, f"a test job ran with {version}")
