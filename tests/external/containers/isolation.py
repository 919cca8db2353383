"""Verifies that isolate.sh has protected the host's sysctls."""

from __future__ import annotations

import os
from pathlib import Path

#: The sysctls that a kubelet changes on an ordinary host, with the values that it wants. They are machine-wide.
KUBELET_SYSCTLS = {"vm/overcommit_memory": "1", "kernel/panic": "10", "kernel/panic_on_oops": "1"}


class NotIsolatedError(Exception):
    """A runtime could change the host."""


def require_masked_sysctls(root: Path = Path("/proc/sys")) -> None:
    """Raise NotIsolatedError unless the sysctls are read-only, and other files hide those that a kubelet writes."""
    problems = [
        f"{root / name} is writable" for name in ("vm", "kernel") if not os.statvfs(root / name).f_flag & os.ST_RDONLY
    ]
    for name, wanted in KUBELET_SYSCTLS.items():
        path = root / name
        if path.stat().st_dev == root.stat().st_dev:
            problems.append(f"{path} is not masked")
        elif (value := path.read_text().strip()) != wanted:
            problems.append(f"the mask of {path} contains {value!r} instead of {wanted!r}")
    if problems:
        raise NotIsolatedError(f"refusing to start a runtime: {'; '.join(problems)}; run the test with its make target")
