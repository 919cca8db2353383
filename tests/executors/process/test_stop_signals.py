from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest

from executors.process import job_processes, stop_signals
from tests.executors.process import stop_programs
from tests.executors.process.shims import ShimJob, run_under_shim
from tests.support.waiting import wait_until

pytestmark = pytest.mark.system

PROGRAMS = shlex.join([sys.executable, "-I", "-S", stop_programs.__file__])
TRAINER = f"{PROGRAMS} trainer"
TORCHRUN = f"{PROGRAMS} torchrun"


def run_script(folder: Path, script: str, **order_fields: Any) -> AbstractContextManager[ShimJob]:
    return run_under_shim(folder, ["bash", "-c", script], **{"stop_target": "main", **order_fields})


def wait_for_start(job: ShimJob, script: str) -> int:
    """Wait until every trainer of the script runs, and return their number."""
    count = 2 if f"{TORCHRUN} 2" in script else script.count(TRAINER)
    job.wait_for_lines("up", count)
    if TORCHRUN in script:
        job.wait_for_lines("launched")
    return count


SCRIPTS = {
    "direct": f"exec {TRAINER}",
    "shell": f"{TRAINER}; touch next",
    "nested shells": f"sh -c {shlex.quote(TRAINER + '; touch next')}; touch next",
    "tee": f"{TRAINER} 2>&1 | tee log; touch next",
    "process substitution": f"exec > >(tee log); {TRAINER}; touch next",
    "exit trap": f"trap 'kill -KILL 0' EXIT; {TRAINER}; touch next",
    "timeout": f"exec timeout 1000 {TRAINER}",
    "two trainers": f"{TRAINER} & {TRAINER} & wait; touch next",
    "parent without a handler": f"exec {PROGRAMS} spawn {TRAINER}",
    "torchrun": f"exec {TORCHRUN} 1 {TRAINER}",
    "torchrun in a pipeline": f"{TORCHRUN} 2 {TRAINER} | tee log; touch next",
    "script under torchrun": f"exec {TORCHRUN} 2 sh -c {shlex.quote(TRAINER + '; touch next')}",
}


@pytest.mark.parametrize("case", SCRIPTS)
def test_a_trainer_saves_with_its_loader_and_its_output_intact(tmp_path: Path, case: str) -> None:
    with run_script(tmp_path, SCRIPTS[case]) as job:
        count = wait_for_start(job, SCRIPTS[case])
        job.request_stop()
        assert job.wait_for_exit().cause == "stop"
        assert job.read_log().split().count("saved") == count
        assert not (tmp_path / "next").exists()


@pytest.mark.parametrize("case", ["direct", "torchrun"])
def test_the_target_group_also_terminates_the_loader(tmp_path: Path, case: str) -> None:
    with run_script(tmp_path, SCRIPTS[case], stop_target="group") as job:
        wait_for_start(job, SCRIPTS[case])
        job.request_stop()
        job.wait_for_exit()
        assert "saved" not in job.read_log()


def test_a_rank_keeps_saving_after_another_rank_has_exited_with_an_error(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "wait")
    script = f"exec {TORCHRUN} 2 {TRAINER}"
    with run_script(tmp_path, script) as job:
        wait_for_start(job, script)
        job.request_stop()
        job.wait_for_lines("reaped")
        (tmp_path / "wait").write_bytes(b"")
        job.wait_for_exit()
        assert job.read_log().split().count("saved") == 2


@pytest.mark.parametrize("case", ["direct", "tee", "torchrun"])
def test_a_program_without_a_handler_does_not_use_its_grace_period(tmp_path: Path, case: str) -> None:
    script = SCRIPTS[case].replace(TRAINER, f"{TRAINER} plain")
    with run_script(tmp_path, script) as job:
        wait_for_start(job, script)
        job.request_stop()
        assert job.wait_for_exit().signal != signal.SIGKILL
        assert "stopping" not in job.read_log()


@pytest.mark.parametrize("cause", ["stop", "lease"])
def test_no_process_survives_the_grace_period(tmp_path: Path, cause: str) -> None:
    script = f"sleep 1000 & {TORCHRUN} 2 {TRAINER} stubborn | tee log"
    with run_script(tmp_path, script, grace_s=0.1 if cause == "stop" else 600.0, margin_s=100.0) as job:
        wait_for_start(job, script)
        if cause == "stop":
            job.request_stop()
        ends_at_s = job.set_lease(100.1) if cause == "lease" else float("inf")
        record = job.wait_for_exit()
        assert (record.cause, record.signal) == (cause, signal.SIGKILL)
        assert record.ended_at_s < ends_at_s - 50  # The guard, which acts at this time, was not needed.


def test_a_trainer_saves_before_its_lease_expires(tmp_path: Path) -> None:
    with run_script(tmp_path, SCRIPTS["tee"]) as job:
        job.wait_for_lines("up")
        job.set_lease(500.0)
        assert job.wait_for_exit().cause == "lease"
        assert "saved" in job.read_log()


@pytest.mark.long("test-slow")
def test_paused_wrappers_and_the_link_to_tmpdir_do_not_outlive_a_killed_shim(tmp_path: Path) -> None:
    with run_script(tmp_path, f"echo $TMPDIR; {TRAINER} stubborn; true", short_tmpdir=True) as job:
        job.wait_for_lines("up")
        link = Path(job.read_log().split()[0]).parent
        job.request_stop()
        job.wait_for_lines("stopping")
        assert link.is_symlink()
        os.kill(job.shim.pid, signal.SIGKILL)
        wait_until(lambda: not job_processes.find_job_pids(str(tmp_path)) and not link.is_symlink(), interval_s=0.005)


def test_other_processes_are_terminated_last_but_the_commands_of_a_trap_finish(tmp_path: Path) -> None:
    trap = "echo trapped; read line; echo finished"
    script = f"trap {shlex.quote(f'sh -c {shlex.quote(trap)}; exit')} TERM; sleep 1000 & echo $!; {TRAINER}"
    pipe = subprocess.PIPE
    with subprocess.Popen(["bash", "-c", script], stdin=pipe, stdout=pipe, text=True, process_group=0) as shell:
        assert shell.stdin is not None
        assert shell.stdout is not None
        try:
            background_process = stop_signals.Process(int(shell.stdout.readline()))
            assert shell.stdout.readline() == "up\n"
            stop = stop_signals.GracefulStop(shell.pid, "main")
            stop.begin()
            wait_until(lambda: stop.advance(0.0) == stop_signals.DRAIN_S, interval_s=0.005)
            assert [shell.stdout.readline() for _ in range(3)] == ["stopping\n", "saved\n", "trapped\n"]
            assert background_process.is_alive()
            assert stop.advance(stop_signals.DRAIN_S) == float("inf")
            wait_until(lambda: not background_process.is_alive(), interval_s=0.005)
            assert shell.communicate("\n")[0] == "finished\n"
        finally:
            job_processes.signal_process_group(shell.pid, signal.SIGKILL)


@pytest.mark.parametrize("has_proc", [True, False])
def test_the_group_gets_the_signal_if_no_handler_is_known(monkeypatch: pytest.MonkeyPatch, has_proc: bool) -> None:
    if not has_proc:
        monkeypatch.setattr(stop_signals, "read_processes", dict)
    script = "sleep 1000 & sleep 1000 & echo up; wait"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE, process_group=0) as shell:
        assert shell.stdout is not None
        shell.stdout.readline()
        stop_signals.GracefulStop(shell.pid, "main").begin()
        shell.communicate(timeout=60)  # The pipe closes when all three processes have exited.
        assert shell.returncode == -signal.SIGTERM


def test_a_process_that_reuses_a_pid_is_not_signaled(monkeypatch: pytest.MonkeyPatch) -> None:
    process = stop_signals.Process(os.getpid())
    process.identity = (process.pid, process.identity[1] - 1)
    signaled_pids = []
    monkeypatch.setattr(os, "kill", lambda pid, number: signaled_pids.append(pid))
    process.send_signals(signal.SIGTERM)
    assert not signaled_pids


@pytest.mark.parametrize(
    ("env", "grace_s", "expected"),
    [({}, 90.0, "90"), ({}, 0.2, "1"), ({}, 0.0, "0"), ({"TORCH_ELASTIC_SHUTDOWN_TIMEOUT": "7"}, 90.0, "7")],
)
def test_torchrun_waits_for_the_grace_period_unless_the_user_set_a_timeout(
    env: dict[str, str], grace_s: float, expected: str
) -> None:
    assert stop_signals.add_torchrun_variables(env, grace_s, "group") == {"TORCH_ELASTIC_SHUTDOWN_TIMEOUT": expected}


def test_torchrun_keeps_the_signals_that_the_user_chose() -> None:
    env = stop_signals.add_torchrun_variables({"PET_SIGNALS_TO_HANDLE": "SIGTERM,SIGUSR1"}, 1.0, "main")
    assert env["PET_SIGNALS_TO_HANDLE"] == "SIGTERM,SIGUSR1,SIGURG"
