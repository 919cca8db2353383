"""Checks the size of /dev/shm, through which PyTorch's DataLoader and NCCL pass data between processes."""

from __future__ import annotations

from executors.agent.probe_jobs import ProbeError, ProbeRunner
from executors.agent.self_check import TEST_JOB_TIMEOUT_S
from statemachine.conditions import Condition, Severity

NAME = "shm"
MIB = 2**20
#: Containers have 64 MiB by default. The shipped Compose and Kubernetes files provide 2 GiB.
MIN_FREE_BYTES = 1024 * MIB
ENLARGE = (
    "provide at least 2 GiB: `--shm-size 2g` for Docker, `shm_size` for Compose, an emptyDir with `medium: Memory` at "
    "/dev/shm for Kubernetes, or `mount -o remount,size=2g /dev/shm`"
)
#: Prints the total and the free bytes, or nothing if the machine has no /dev/shm.
PROBE = """
import os, shutil
if os.path.isdir("/dev/shm"):
    usage = shutil.disk_usage("/dev/shm")
    print(usage.total, usage.free)
"""


async def check_shared_memory(probes: ProbeRunner | None) -> Condition:
    """Measure /dev/shm as a job sees it. `probes` is None if the machine cannot run jobs."""
    if probes is None:
        return Condition(NAME, "no test job ran", severity=Severity.SKIPPED)
    try:
        total_bytes, free_bytes = map(int, (await probes.run(PROBE, TEST_JOB_TIMEOUT_S)).split())
    except ProbeError as error:
        return Condition(NAME, f"cannot measure /dev/shm: {error}", severity=Severity.SKIPPED)
    except ValueError:
        return Condition(NAME, "the machine has no /dev/shm", severity=Severity.SKIPPED)
    return judge_shared_memory(total_bytes, free_bytes)


def judge_shared_memory(total_bytes: int, free_bytes: int) -> Condition:
    if not total_bytes:  # A tmpfs that is mounted with size=0 reports no size.
        return Condition(NAME, "the size of /dev/shm is not limited", severity=Severity.OK)
    cause = f"{free_bytes // MIB} of {total_bytes // MIB} MiB free in /dev/shm"
    if free_bytes >= MIN_FREE_BYTES:
        return Condition(NAME, cause, severity=Severity.OK)
    cause += f"; with less than {MIN_FREE_BYTES // MIB} MiB, DataLoader workers and multi-GPU training may fail"
    is_occupied = total_bytes >= 2 * MIN_FREE_BYTES
    remedy = "delete the files that ended programs have left in /dev/shm, or enlarge it" if is_occupied else ENLARGE
    return Condition(NAME, cause, remedy)
