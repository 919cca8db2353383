from __future__ import annotations

import asyncio
import errno
import os
import select
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from executors.process import boot_clock, job_processes, shim_client
from executors.process import control as process_control
from executors.process.control import ProcessIdentity
from tests.executors.agents import STUBBORN, UNTIL_GO, WAIT
from tests.executors.process.kept_shims import BOOT, Keep, wait_for_shim
from tests.support.selection import UNSUPPORTED

pytestmark = pytest.mark.system


def test_the_exit_code_and_both_streams_are_kept(keep: Keep) -> None:
    kept = keep("import sys; print('out'); print('err', file=sys.stderr); sys.exit(7)")
    record = kept.ended()
    assert (record.code, record.signal, record.cause) == (7, 0, "exited")
    assert (kept.folder / "stdout.log").read_text() == "out\n"
    assert (kept.folder / "stderr.log").read_text() == "err\n"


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


def test_a_shim_that_is_stopped_as_it_starts_records_the_stop_or_starts_no_program(keep: Keep) -> None:
    kept = keep(WAIT)
    assert process_control.request_graceful_stop(kept.identity, BOOT)
    asyncio.run(shim_client.wait_for_shim_exit(kept.identity, BOOT))
    record = shim_client.read_exit_record(kept.folder)
    if record is None:
        assert not (kept.folder / "pids.json").exists()
    else:
        assert record.cause == "stop"
    assert not job_processes.find_job_pids(str(kept.folder))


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


def refused(*_: object) -> int:
    raise PermissionError(errno.EPERM, "a container's filter")


def absent(*_: object) -> int:
    raise OSError(errno.ENOSYS, "an older kernel")


@pytest.mark.parametrize("call", ["pidfd_open", "pidfd_send_signal"])
@pytest.mark.parametrize("answer", [refused, absent])
def test_shims_are_signaled_and_monitored_without_pidfd_support(
    keep: Keep, monkeypatch: pytest.MonkeyPatch, call: str, answer: Callable[..., int]
) -> None:
    monkeypatch.setattr(os if call == "pidfd_open" else signal, call, answer, raising=False)
    kept = keep("import time; print('up', flush=True); time.sleep(60)")
    kept.wait_for_output("up")
    assert process_control.request_graceful_stop(kept.identity, BOOT)
    asyncio.run(asyncio.wait_for(shim_client.wait_for_shim_exit(kept.identity, BOOT), 10))
    assert kept.ended().cause == "stop"
    assert not process_control.request_graceful_stop(kept.identity, BOOT)


def test_a_python_without_pidfd_open_still_gets_a_pidfd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        descriptor = process_control.open_pidfd(process.pid)
        assert descriptor is not None
        assert select.select([descriptor], [], [], 0)[0] == []
    assert select.select([descriptor], [], [], 0)[0] == [descriptor]
    os.close(descriptor)
    with pytest.raises(ProcessLookupError):
        process_control.open_pidfd(process.pid)


def test_a_result_command_that_does_not_exist_is_named(tmp_path: Path) -> None:
    with pytest.raises(process_control.ResultCommandError, match=f"/no/such/program.*{os.strerror(errno.ENOENT)}"):
        process_control.run_result_command(tmp_path, ("/no/such/program",), 10.0, 100)
