"""All processes of a job are found and killed, in any process group."""

from __future__ import annotations

import os
import signal

import pytest

from executors.process import control as process_control
from executors.process import shim_client
from tests.executors.process.kept_shims import BOOT, Keep, child_of, parent, there, wait_for_shim
from tests.executors.process.test_shim_watchdog import guard_of

pytestmark = pytest.mark.system


def test_grandchildren_die_with_the_program_that_is_stopped(keep: Keep) -> None:
    kept = keep(parent(), grace_s=0.2)
    child = child_of(kept)
    process_control.request_graceful_stop(kept.identity, BOOT)
    kept.ended()
    assert not there(child)


def test_grandchildren_do_not_outlive_a_program_that_ends_by_itself(keep: Keep) -> None:
    kept = keep(parent(then=""))
    kept.ended()
    assert not there(child_of(kept))


def test_grandchild_outside_the_process_group_is_found_by_its_marker(keep: Keep) -> None:
    kept = keep(parent(then="", own=True))
    record = kept.ended()
    assert record.error == ""
    assert not there(child_of(kept))


def test_leftover_processes_are_killed_by_marker_and_record(keep: Keep) -> None:
    kept = keep(parent())
    child, program = child_of(kept), kept.program
    guard = guard_of(kept)
    os.kill(kept.identity.pid, signal.SIGSTOP)
    os.kill(guard, signal.SIGKILL)
    os.kill(kept.identity.pid, signal.SIGKILL)
    wait_for_shim(lambda: not process_control.is_process_alive(kept.identity, BOOT))
    assert there(program)
    assert process_control.kill_leftover_processes(kept.folder, BOOT)
    wait_for_shim(lambda: not there(program) and not there(child))
    assert shim_client.read_exit_record(kept.folder) is None
