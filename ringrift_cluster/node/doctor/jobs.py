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
from statemachine.conditions import Condition, Severity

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


def check_interpreter(executable: str = sys.executable) -> Condition:
    """Check that this process's interpreter has all required modules and can still be used to start job shims."""
    description = f"Python {platform.python_version()} at {executable}"
    if not os.access(executable, os.X_OK):
        cause = f"{description} has been deleted or is not executable"
        return Condition("interpreter", cause, f"{REINSTALL}, then restart the node", severity=Severity.FAILED)
    if missing := [name for name in OPTIONAL_MODULES if not _is_importable(name)]:
        cause = f"{description} was built without {', '.join(missing)}"
        return Condition("interpreter", cause, REINSTALL, severity=Severity.FAILED)
    return Condition("interpreter", description, severity=Severity.OK)


def _is_importable(module: str) -> bool:
    try:
        importlib.import_module(module)
    except ImportError:
        return False
    return True


async def check_test_job(test_job: Awaitable[str], env_file: Path | None) -> Condition:
    """Wait for the test job, which returns the version of its interpreter, and describe the result."""
    try:
        version = await test_job
    except ProbeError as error:
        remedy = next((remedy for phrase, remedy in JOB_FIXES.items() if phrase in str(error)), DEFAULT_JOB_FIX)
        return Condition("job", str(error), remedy, severity=Severity.FAILED)
    if problem := secrets_file.describe_secrets_file_error(env_file):
        return Condition("job", problem, f"correct {env_file}; the node needs no restart", severity=Severity.FAILED)
    return Condition("job", f"a test job ran with {version}", severity=Severity.OK)
