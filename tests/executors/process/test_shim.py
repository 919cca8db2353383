from __future__ import annotations

import asyncio
import errno
import json
import os
import resource
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from executors.machine import host
from executors.process import boot_clock, job_processes, program_start, shim_client, shim_files
from executors.process import control as process_control
from executors.process.control import ProcessIdentity
from executors.process.shim_client import ExitRecord, ShimJobSpec
from tests.executors.agents import STUBBORN, UNTIL_GO, WAIT
from tests.support.selection import UNSUPPORTED
from tests.support.waiting import wait_until

pytestmark = pytest.mark.system

BOOT = host.boot_id()
wait_for_shim = partial(wait_until, timeout_s=60.0, interval_s=0.005, retry_on=())


class Kept:
    """A shim started by a test."""

    def __init__(self, folder: Path, code: str, lease_s: float, **terms: object) -> None:
        folder.mkdir()
        self.folder = folder
        environment = dict(os.environ) | {"RINGRIFT_JOB_DIR": str(folder)}
        order = ShimJobSpec((sys.executable, "-c", code), environment, str(folder), **terms)  # type: ignore[arg-type]
        self.identity = shim_client.start_shim(folder, order, boot_clock.seconds_since_boot() + lease_s, BOOT)

    @property
    def program(self) -> int:
        wait_for_shim(lambda: (self.folder / "pids.json").exists())
        return int(json.loads((self.folder / "pids.json").read_text())["pid"])

    def wait_for_output(self, text: str) -> None:
        log = self.folder / "stdout.log"
        wait_for_shim(lambda: log.exists() and text in log.read_text())

    def set_lease(self, seconds: float) -> float:
        """Set the lease to expire after `seconds` and return the expiry time."""
        ends_at_s = boot_clock.seconds_since_boot() + seconds
        shim_client.renew_lease(self.folder, ends_at_s)
        os.kill(self.identity.pid, signal.SIGCHLD)  # wakes the shim, which otherwise reads the lease once a second
        return ends_at_s

    def ended(self) -> ExitRecord:
        wait_for_shim(lambda: shim_client.read_exit_record(self.folder) is not None)
        record = shim_client.read_exit_record(self.folder)
        assert record is not None
        wait_for_shim(lambda: not process_control.is_process_alive(self.identity, BOOT))
        return record


Keep = Callable[..., Kept]


@pytest.fixture
def keep(tmp_path: Path) -> Iterator[Keep]:
    kept: list[Kept] = []

    def start(code: str, lease_s: float = 600.0, **terms: object) -> Kept:
        kept.append(Kept(tmp_path / f"job-{len(kept)}", code, lease_s, **terms))
        return kept[-1]

    yield start
    for one in kept:
        process_control.force_kill(one.identity, one.folder, BOOT)
        process_control.reap_child(one.identity.pid)


def there(pid: int) -> bool:
    return process_control.read_process_start_ticks(pid) != 0


PARENT = """
import os, subprocess, sys, time, signal
code = {code!r}
child = subprocess.Popen([sys.executable, "-c", code], start_new_session={own})
print("child", child.pid, flush=True)
{then}
"""


def parent(then: str = "time.sleep(60)", own: bool = False) -> str:
    return PARENT.format(code="import time; time.sleep(60)", own=own, then=then)


def child_of(kept: Kept) -> int:
    kept.wait_for_output("\n")
    return int((kept.folder / "stdout.log").read_text().split()[1])


def test_the_exit_code_and_both_streams_are_kept(keep: Keep) -> None:
    kept = keep("import sys; print('out'); print('err', file=sys.stderr); sys.exit(7)")
    record = kept.ended()
    assert (record.code, record.signal, record.cause) == (7, 0, "exited")
    assert (kept.folder / "stdout.log").read_text() == "out\n"
    assert (kept.folder / "stderr.log").read_text() == "err\n"


def test_a_program_that_cannot_be_started_is_named_in_the_exit_record(tmp_path: Path) -> None:
    order = ShimJobSpec(("/no/such/program",), {}, str(tmp_path))
    identity = shim_client.start_shim(tmp_path, order, boot_clock.seconds_since_boot() + 600, BOOT)
    wait_for_shim(lambda: shim_client.read_exit_record(tmp_path) is not None)
    record = shim_client.read_exit_record(tmp_path)
    assert record is not None
    assert record.cause == "spawn"
    assert "/no/such/program" in record.error
    wait_for_shim(lambda: not process_control.is_process_alive(identity, BOOT))
    process_control.reap_child(identity.pid)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("#!/bin/sh\r\necho\r\n", "play"),
        ("#!/usr/bin/env sh\r\necho\r\n", "play"),
        ("\ufeff#!/bin/sh\necho\n", "play"),
        ("#! /no/such/python -u\n", "/no/such/python"),
    ],
)
def test_script_without_an_interpreter_is_not_reported_as_missing(tmp_path: Path, text: str, said: str) -> None:
    (tmp_path / "play").write_bytes(text.encode())
    (tmp_path / "play").chmod(0o755)
    for name in ("./play", str(tmp_path / "play")):
        with pytest.raises(process_control.ResultCommandError, match=said) as refused:
            process_control.run_result_command(tmp_path, (name,), 10.0, 100)
        assert os.strerror(errno.ENOENT) not in str(refused.value)
        assert os.strerror(errno.ENOEXEC) not in str(refused.value)
    with pytest.raises(FileNotFoundError, match=said):
        program_start.require_shebang_interpreter("play", {"PATH": f"/nowhere:{tmp_path}"})


def test_a_long_name_that_is_cut_within_a_character_is_still_an_exit_record(tmp_path: Path) -> None:
    for lead in ("", "a"):  # one of them is cut within a character
        folder = tmp_path / f"job{lead}"
        folder.mkdir()
        order = ShimJobSpec(("/" + lead + "\u00e9" * 1500,), {}, str(tmp_path))
        identity = shim_client.start_shim(folder, order, boot_clock.seconds_since_boot() + 600, BOOT)
        wait_for_shim(lambda identity=identity: not process_control.is_process_alive(identity, BOOT))
        process_control.reap_child(identity.pid)
        record = shim_client.read_exit_record(folder)
        assert record is not None
        assert record.cause == "spawn"


def test_a_program_that_is_killed_by_somebody_else_is_recorded_with_the_signal(keep: Keep) -> None:
    kept = keep("import time; print('up', flush=True); time.sleep(60)")
    kept.wait_for_output("up")
    os.kill(kept.program, signal.SIGKILL)
    record = kept.ended()
    assert (record.code, record.signal, record.cause) == (0, 9, "exited")


def test_a_stop_is_sigterm_first_and_the_program_may_end_well(keep: Keep) -> None:
    code = (
        "import signal, time, sys; signal.signal(15, lambda *_: sys.exit(0)); print('up', flush=True); time.sleep(60)"
    )
    kept = keep(code, grace_s=30.0)
    kept.wait_for_output("up")
    assert process_control.request_graceful_stop(kept.identity, BOOT)
    record = kept.ended()
    assert (record.code, record.signal, record.cause) == (0, 0, "stop")


def test_a_program_that_ignores_sigterm_is_killed_after_its_grace(keep: Keep) -> None:
    kept = keep(
        "import signal, time; signal.signal(15, signal.SIG_IGN); print('up', flush=True); time.sleep(60)", grace_s=0.3
    )
    kept.wait_for_output("up")
    began = time.monotonic()
    process_control.request_graceful_stop(kept.identity, BOOT)
    record = kept.ended()
    assert (record.signal, record.cause) == (9, "stop")
    assert time.monotonic() - began >= 0.3


@pytest.mark.parametrize("wrapper", [("sh", "-c", '"$@"; true', "sh"), ("bwrap", "--bind", "/", "/", "--unshare-pid")])
@pytest.mark.parametrize(("save_s", "grace_s", "saves"), [(0.2, 30.0, True), (60.0, 0.2, False)])
def test_a_program_keeps_its_grace_period_when_sigterm_kills_its_wrapper(
    keep: Keep, wrapper: tuple[str, ...], save_s: float, grace_s: float, saves: bool
) -> None:
    if not shutil.which(wrapper[0]):
        pytest.skip(f"needs {wrapper[0]}")
    if subprocess.run([*wrapper, "true"], capture_output=True, check=False).returncode:
        pytest.skip(f"{UNSUPPORTED}{wrapper[0]} cannot create namespaces")
    program = (
        "import signal, time; signal.pthread_sigmask(signal.SIG_BLOCK, [15]); print('up', flush=True); "
        f"signal.sigwait([15]); time.sleep({save_s}); open('saved', 'w')"
    )
    argv = [*wrapper, sys.executable, "-S", "-c", program]
    code = f"import os; os.execvp({wrapper[0]!r}, {argv!r})"
    kept = keep(code, grace_s=grace_s)
    kept.wait_for_output("up")
    process_control.request_graceful_stop(kept.identity, BOOT)
    assert kept.ended().cause == "stop"
    assert (kept.folder / "saved").exists() == saves
    assert not job_processes.find_job_pids(str(kept.folder))


def test_a_kill_does_not_wait_for_the_grace(keep: Keep) -> None:
    kept = keep(
        "import signal, time; signal.signal(15, signal.SIG_IGN); print('up', flush=True); time.sleep(60)", grace_s=60.0
    )
    kept.wait_for_output("up")
    process_control.request_job_kill(kept.identity, BOOT)
    record = kept.ended()
    assert (record.signal, record.cause) == (9, "kill")


@pytest.mark.smoke
def test_a_lapsed_lease_ends_the_group_with_nobody_asking(keep: Keep) -> None:
    kept = keep(STUBBORN, grace_s=100.0, margin_s=100.0)
    kept.wait_for_output("up")
    ends_at_s = kept.set_lease(100.3)
    record = kept.ended()
    assert (record.signal, record.cause) == (9, "lease")
    assert record.ended_at_s < ends_at_s


def test_a_lease_that_is_about_to_lapse_sends_sigterm_first(keep: Keep) -> None:
    kept = keep(WAIT, grace_s=100.0, margin_s=100.0)
    kept.wait_for_output("up")
    kept.set_lease(199.0)
    record = kept.ended()
    assert (record.signal, record.cause) == (15, "lease")


def test_a_renewed_lease_lets_the_program_live_past_the_old_one(keep: Keep) -> None:
    lease_s = 0.5
    while True:
        first_end_s = boot_clock.seconds_since_boot() + lease_s
        kept = keep(UNTIL_GO, lease_s=lease_s, grace_s=0.0, margin_s=0.0)
        wait_for_shim(
            lambda kept=kept: (
                (kept.folder / "pids.json").exists() or not process_control.is_process_alive(kept.identity, BOOT)
            )
        )
        shim_client.renew_lease(kept.folder, boot_clock.seconds_since_boot() + 600)
        if boot_clock.seconds_since_boot() < first_end_s - 0.001:
            break
        lease_s *= 2  # the renewal came too late to prove anything
    wait_for_shim(lambda: boot_clock.seconds_since_boot() > first_end_s + 0.2)
    (kept.folder / "go").touch()
    record = kept.ended()
    assert (record.code, record.signal, record.cause) == (0, 0, "exited")


def test_a_lease_that_lapses_during_a_stop_cuts_the_grace_short(keep: Keep) -> None:
    kept = keep(
        "import signal, time; signal.signal(15, signal.SIG_IGN); print('up', flush=True); time.sleep(60)",
        lease_s=600.0,
        grace_s=60.0,
        margin_s=0.1,
    )
    kept.wait_for_output("up")
    process_control.request_graceful_stop(kept.identity, BOOT)
    kept.set_lease(0.0)
    assert kept.ended().cause == "lease"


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


@pytest.mark.skipif(not hasattr(os, "sched_getaffinity"), reason="unsupported here: no CPU affinity")
def test_a_program_runs_on_the_cores_that_jobs_may_use(keep: Keep) -> None:
    last = max(os.sched_getaffinity(0))
    kept = keep("import os; print(sorted(os.sched_getaffinity(0)), flush=True)", cpus=(last,))
    kept.ended()
    assert (kept.folder / "stdout.log").read_text() == f"[{last}]\n"


def test_a_shim_lives_on_when_the_process_that_started_it_is_killed(tmp_path: Path) -> None:
    folder = tmp_path / "job"
    folder.mkdir()
    code = f"""
import os, signal, sys
from pathlib import Path
from executors.machine import host
from executors.process import boot_clock, shim_client
mark = {{"RINGRIFT_JOB_DIR": {str(folder)!r}}}
order = shim_client.ShimJobSpec((sys.executable, "-c", {UNTIL_GO!r}), mark, {str(folder)!r})
process = shim_client.start_shim(Path({str(folder)!r}), order, boot_clock.seconds_since_boot() + 600, host.boot_id())
print(process.pid, process.ticks, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""
    began_s = boot_clock.seconds_since_boot()
    dead = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=30, check=False)
    assert dead.returncode == -signal.SIGKILL
    pid, ticks = map(int, dead.stdout.split())
    assert process_control.is_process_alive(ProcessIdentity(BOOT, pid, ticks), BOOT)
    (folder / "go").touch()
    wait_for_shim(lambda: shim_client.read_exit_record(folder) is not None)
    record = shim_client.read_exit_record(folder)
    assert record is not None
    assert (record.code, record.signal, record.cause, record.error) == (0, 0, "exited", "")
    assert began_s <= record.started_at_s <= record.ended_at_s <= boot_clock.seconds_since_boot() + 0.001


def test_a_lease_lapses_without_the_process_that_started_the_shim(tmp_path: Path) -> None:
    folder = tmp_path / "job"
    folder.mkdir()
    code = f"""
import os, signal, sys
from pathlib import Path
from executors.machine import host
from executors.process import boot_clock, shim_client
mark = {{"RINGRIFT_JOB_DIR": {str(folder)!r}}}
program = (sys.executable, "-c", "import time; time.sleep(60)")
order = shim_client.ShimJobSpec(program, mark, "/", grace_s=0.2, margin_s=100.0)
shim_client.start_shim(Path({str(folder)!r}), order, boot_clock.seconds_since_boot() + 100.6, host.boot_id())
os.kill(os.getpid(), signal.SIGKILL)
"""
    subprocess.run([sys.executable, "-c", code], capture_output=True, timeout=30, check=False)
    wait_for_shim(lambda: shim_client.read_exit_record(folder) is not None)
    record = shim_client.read_exit_record(folder)
    assert record is not None
    assert record.cause == "lease"
    assert not job_processes.find_job_pids(str(folder))


def test_another_process_with_the_same_pid_is_never_taken_for_ours() -> None:
    own = process_control.read_process_start_ticks(os.getpid())
    assert process_control.is_process_alive(ProcessIdentity(BOOT, os.getpid(), own), BOOT)
    assert not process_control.is_process_alive(ProcessIdentity(BOOT, os.getpid(), own + 1), BOOT)
    assert not process_control.is_process_alive(ProcessIdentity("another boot", os.getpid(), own), BOOT)
    assert not process_control.request_job_kill(ProcessIdentity(BOOT, os.getpid(), own + 1), BOOT)


def test_the_lease_file_keeps_its_value_when_it_cannot_be_read(tmp_path: Path) -> None:
    assert shim_files.read_lease(str(tmp_path), 12.5) == 12.5
    (tmp_path / "lease").write_text("nonsense")
    assert shim_files.read_lease(str(tmp_path), 12.5) == 12.5
    shim_files.write_lease(str(tmp_path), 99.25)
    assert shim_files.read_lease(str(tmp_path), 12.5) == 99.25


def test_nobody_else_may_read_what_a_program_was_started_with(keep: Keep) -> None:
    kept = keep("print('x')")
    kept.ended()
    for name in ("order.json", "lease", "pids.json", "exit.json"):
        assert (kept.folder / name).stat().st_mode & 0o777 == 0o600, name


LIMITS = """
import resource
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


def test_programs_and_a_restarted_node_get_the_original_open_file_limit(
    keep: Keep, monkeypatch: pytest.MonkeyPatch
) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    monkeypatch.setattr(process_control, "OPEN_FILES", 300)  # The process has raised its limit since then.
    kept = keep(LIMITS)
    kept.ended()
    assert (kept.folder / "stdout.log").read_text().split()[0] == "300"
    assert (
        process_control.run_result_command(kept.folder, (sys.executable, "-c", LIMITS), 10.0, 1000).split()[0] == b"300"
    )
    try:
        process_control.restore_open_file_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (300, hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_program_does_not_inherit_the_nodes_oom_protection(tmp_path: Path) -> None:
    score = tmp_path / "oom_score_adj"
    for before, after in (("-500\n", "0"), ("0\n", "0\n"), ("300\n", "300\n")):
        score.write_text(before)
        program_start.clear_oom_protection(str(score))
        assert score.read_text() == after


def refused(*_: object) -> int:
    raise PermissionError(errno.EPERM, "a container's filter")


def absent(*_: object) -> int:
    raise OSError(errno.ENOSYS, "an older kernel")


@pytest.mark.parametrize("call", ["pidfd_open", "pidfd_send_signal"])
@pytest.mark.parametrize("answer", [refused, absent])
def test_shims_are_signaled_and_monitored_without_pidfd_support(
    keep: Keep, monkeypatch: pytest.MonkeyPatch, call: str, answer: Callable[..., int]
) -> None:
    monkeypatch.setattr(os if call == "pidfd_open" else signal, call, answer)
    kept = keep("import time; print('up', flush=True); time.sleep(60)")
    kept.wait_for_output("up")
    assert process_control.request_graceful_stop(kept.identity, BOOT)
    asyncio.run(asyncio.wait_for(shim_client.wait_for_shim_exit(kept.identity, BOOT), 10))
    assert kept.ended().cause == "stop"
    assert not process_control.request_graceful_stop(kept.identity, BOOT)


def test_a_result_command_that_does_not_exist_is_named(tmp_path: Path) -> None:
    with pytest.raises(process_control.ResultCommandError, match=f"/no/such/program.*{os.strerror(errno.ENOENT)}"):
        process_control.run_result_command(tmp_path, ("/no/such/program",), 10.0, 100)
