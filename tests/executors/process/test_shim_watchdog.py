"""The guard stops a job whose shim is killed or frozen."""

from __future__ import annotations

import os
import signal

import pytest

from executors.process import boot_clock, job_processes, shim_client
from executors.process import control as process_control
from tests.executors.agents import UNTIL_GO
from tests.executors.process.kept_shims import BOOT, Keep, Kept, child_of, parent, there, wait_for_shim

pytestmark = pytest.mark.system


def guard_of(kept: Kept) -> int:
    (found,) = set(job_processes.find_job_pids(str(kept.folder), process_control.SHIM_VARIABLE)) - {kept.identity.pid}
    return found


@pytest.mark.parametrize("own", [False, True])
def test_killed_shim_leaves_no_processes_even_without_an_agent(keep: Keep, own: bool) -> None:
    kept = keep(parent(own=own))
    child, program, guard = child_of(kept), kept.program, guard_of(kept)
    os.kill(kept.identity.pid, signal.SIGKILL)
    wait_for_shim(lambda: not there(program) and not there(child) and not there(guard))
    assert shim_client.read_exit_record(kept.folder) is None


def test_a_guard_that_is_killed_is_replaced_and_the_attempt_goes_on(keep: Keep) -> None:
    kept = keep(parent(then="signal.pause()"))
    child, first = child_of(kept), guard_of(kept)
    os.kill(first, signal.SIGKILL)
    wait_for_shim(
        lambda: (
            not there(first) and len(job_processes.find_job_pids(str(kept.folder), process_control.SHIM_VARIABLE)) == 2
        )
    )
    second = guard_of(kept)
    os.kill(kept.identity.pid, signal.SIGKILL)
    wait_for_shim(lambda: not there(child) and not there(second))


def test_a_lease_ends_an_attempt_though_its_shim_is_frozen(keep: Keep) -> None:
    kept = keep(parent(own=True), margin_s=0.0, grace_s=0.0)
    child, guard = child_of(kept), guard_of(kept)
    # A guard sleeps until the end of the lease that it has read, so only its replacement sees the shorter lease.
    shim_client.renew_lease(kept.folder, boot_clock.seconds_since_boot() + 1.0)
    os.kill(guard, signal.SIGKILL)

    def is_replaced() -> bool:
        return bool(
            set(job_processes.find_job_pids(str(kept.folder), process_control.SHIM_VARIABLE))
            - {kept.identity.pid, guard}
        )

    wait_for_shim(lambda: is_replaced() or not process_control.is_process_alive(kept.identity, BOOT))
    os.kill(kept.identity.pid, signal.SIGSTOP)
    wait_for_shim(lambda: not there(child) and not process_control.is_process_alive(kept.identity, BOOT))


def test_a_guard_ends_with_its_shim(keep: Keep) -> None:
    kept = keep(UNTIL_GO)
    kept.wait_for_output("up")
    guard = guard_of(kept)
    (kept.folder / "go").touch()
    assert kept.ended().code == 0
    wait_for_shim(lambda: not there(guard))
