"""Whatever a program does with its descriptors, each line reaches its log once, and no log holds the program up."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from executors.machine import host
from executors.process import boot_clock, job_processes, shim_client, shim_files
from executors.process import control as process_control
from executors.process.control import ProcessIdentity
from executors.process.shim_client import ExitRecord, ShimJobSpec
from tests.support.disks import fill, small_disk
from tests.support.job_logs import assert_log_shows_output, read_whole_log
from tests.support.waiting import wait_until

pytestmark = pytest.mark.system

BOOT = host.boot_id()
LINES = "import sys; sys.stdout.writelines(f'line {number}\\n' for number in range(400_000))"
OUTPUT = "".join(f"line {number}\n" for number in range(400_000)).encode()
UNTIL_GO = "until [ -e $SIGNALS/go ]; do sleep 0.01; done"


@contextmanager
def run_script(folder: Path, script: str, signals: Path | None = None, **fields: object) -> Iterator[ProcessIdentity]:
    """Run a bash script under a shim. `$SIGNALS` is a directory through which the test and the script synchronize."""
    env = {**os.environ, "RINGRIFT_JOB_DIR": str(folder), "PYTHON": sys.executable, "SIGNALS": str(signals or folder)}
    order = ShimJobSpec(("bash", "-c", script), env, str(folder), **fields)
    process = shim_client.start_shim(folder, order, boot_clock.seconds_since_boot() + 600, BOOT)
    try:
        yield process
    finally:
        process_control.force_kill(process, folder, BOOT)
        process_control.reap_child(process.pid)


def wait_for_exit(folder: Path) -> ExitRecord:
    return wait_until(lambda: shim_client.read_exit_record(folder), "the exit record", interval_s=0.01)


@pytest.mark.parametrize(
    "second_line",
    [
        "echo 2 > /dev/stdout",
        "echo 2 > /proc/self/fd/1",
        "echo 2 | tee /dev/fd/3 3>&1 > /dev/null",
        "truncate -s 0 /dev/stdout 2> /dev/null; echo 2",
        "exec 3>&1 >&-; echo 2 >&3; exec >&3",
        "(exec > /dev/stdout; echo 2)",
    ],
)
def test_each_line_reaches_its_log_once(tmp_path: Path, second_line: str) -> None:
    script = f"echo 1; echo a >&2; {second_line}; echo b > /dev/stderr; echo 3; printf c >&2"
    with run_script(tmp_path, script):
        assert wait_for_exit(tmp_path).code == 0
    assert (read_whole_log(tmp_path), read_whole_log(tmp_path, "stderr")) == (b"1\n2\n3\n", b"a\nb\nc")


@pytest.mark.parametrize("filter_commands", ["touch go; exec tac", "exec tac < <(touch go; exec cat)"])
def test_a_filter_writes_the_last_lines_after_the_program_has_exited(tmp_path: Path, filter_commands: str) -> None:
    # `tac` prints nothing before the end of its input, and has started once the program finds the file.
    # `sleep` keeps the input open, so that the filter is still running when the shim looks for filters.
    script = f"exec > >({filter_commands}); sleep 600 & {UNTIL_GO}; echo 1; echo 2"
    with run_script(tmp_path, script):
        assert wait_for_exit(tmp_path).code == 0
    assert read_whole_log(tmp_path) == b"2\n1\n"


@pytest.mark.parametrize("redirection", ["", "exec > >(tac); "])
@pytest.mark.parametrize(
    "background_commands",
    [
        pytest.param("( (touch ready$n; exec sleep 600); echo later) &", id="waits for its child"),
        pytest.param(
            "exec 9> lock$n; flock 9; sleep 600 & exec 9>&-; "
            "$PYTHON -Sc \"import fcntl, os; lock = open('lock$n'); open('ready$n', 'w').close(); "
            "fcntl.flock(lock, fcntl.LOCK_EX); os.write(1, b'later')\" &",
            id="waits for its sibling",
        ),
        pytest.param('(echo "later $(touch ready$n; exec sleep 600)") &', id="reads its child's output"),
        pytest.param(
            'bash -c "set -m; (touch ready$n; exec sleep 600); echo later" &', id="notices that its child stops"
        ),
        pytest.param(
            'setsid bash -c "timeout 600 bash -c \'trap \\"echo later\\" HUP; sleep 600 & : > ready$n; wait\'; :" &',
            id="wakes when its group is orphaned",
        ),
    ],
)
def test_killing_the_background_processes_makes_none_of_them_print(
    tmp_path: Path, redirection: str, background_commands: str
) -> None:
    # Each process prints as soon as another process is killed, and `tac` prints only when all of them are gone.
    until_ready = "until [ -e ready$n ]; do sleep 0.01; done"
    script = f"{redirection}for n in $(seq 20); do {background_commands} {until_ready}; done; echo last"
    with run_script(tmp_path, script):
        assert wait_for_exit(tmp_path).code == 0
    assert read_whole_log(tmp_path) == b"last\n"


def test_a_program_that_makes_its_pipe_non_blocking_loses_no_output(tmp_path: Path) -> None:
    code = "import os; os.set_blocking(1, False); os.write(1, b'up\\n')\nwhile not os.get_blocking(1): pass\n"
    (tmp_path / "program.py").write_text(f"{code}os.write(1, b'x' * 1_000_000)")
    with run_script(tmp_path, "$PYTHON program.py"):
        assert wait_for_exit(tmp_path).code == 0
    assert len(read_whole_log(tmp_path)) == 1_000_003


def test_a_log_continues_after_the_program_has_deleted_it(tmp_path: Path) -> None:
    with run_script(tmp_path, "echo 1; until [ -s stdout.0.log ]; do sleep 0.01; done; rm *.log; echo 2"):
        assert wait_for_exit(tmp_path).code == 0
    assert assert_log_shows_output(read_whole_log(tmp_path), b"1\n2\n") == [(0, 2)]


def test_the_lease_the_last_lines_and_the_exit_code_survive_a_disk_that_stays_full(tmp_path: Path) -> None:
    script = f'{UNTIL_GO}; $PYTHON -c "{LINES}"; exit 7'
    with small_disk(tmp_path / "disk", 8) as disk, run_script(disk, script, tmp_path):
        wait_until((disk / "pids.json").exists, "the program")
        fill(disk / "filler")
        shim_client.renew_lease(disk, ends_at_s := round(boot_clock.seconds_since_boot()) + 900.0)
        assert shim_files.read_lease(str(disk), 0.0) == ends_at_s
        (tmp_path / "go").touch()
        assert wait_for_exit(disk).code == 7
        gaps = assert_log_shows_output(read_whole_log(disk), OUTPUT)
    assert gaps[-1][1] < len(OUTPUT) - 10_000


def test_a_process_that_keeps_the_pipe_open_does_not_keep_the_job_running(tmp_path: Path) -> None:
    with run_script(tmp_path, "setsid yes >&2 & echo done", max_log_bytes=100_000):
        record = wait_for_exit(tmp_path)
    assert (record.code, record.error, read_whole_log(tmp_path)) == (0, "", b"done\n")


@pytest.mark.parametrize("cwd", [".", "missing"], ids=["started", "not started"])
def test_no_reserved_space_outlasts_the_job(tmp_path: Path, cwd: str) -> None:
    order = ShimJobSpec(("true",), dict(os.environ), str(tmp_path / cwd))
    shim_client.start_shim(tmp_path, order, boot_clock.seconds_since_boot() + 600, BOOT)
    wait_for_exit(tmp_path)
    assert not [*tmp_path.glob("*.spare"), *tmp_path.glob("*.reserved")]


def test_a_long_log_keeps_its_end_and_marks_the_rest(tmp_path: Path) -> None:
    with run_script(tmp_path, f'$PYTHON -c "{LINES}"', max_log_bytes=1_000_000):
        wait_for_exit(tmp_path)
    ((start, end),) = assert_log_shows_output(read_whole_log(tmp_path), OUTPUT)
    assert start == 0
    assert 750_000 <= len(OUTPUT) - end <= 1_001_000
    assert OUTPUT.endswith((tmp_path / "stdout.log").read_bytes())


def test_the_guard_stores_the_output_that_a_killed_shim_has_not_read(tmp_path: Path) -> None:
    with run_script(tmp_path, f"echo before; {UNTIL_GO}; echo after; touch printed; sleep 600") as process:
        wait_until(lambda: read_whole_log(tmp_path), "the first line")
        os.kill(process.pid, signal.SIGSTOP)
        wait_until(lambda: job_processes.read_proc_stat(process.pid)[0] == "T", "the shim to stop")
        (tmp_path / "go").touch()
        wait_until((tmp_path / "printed").exists, "the second line")
        os.kill(process.pid, signal.SIGKILL)
        wait_until(lambda: read_whole_log(tmp_path) == b"before\nafter\n", "the guard's output")


def test_a_full_disk_neither_blocks_nor_fails_the_program(tmp_path: Path) -> None:
    script = (
        f'until [ -e $SIGNALS/full ]; do sleep 0.01; done; $PYTHON -c "{LINES}" && touch $SIGNALS/printed; {UNTIL_GO}'
    )
    with small_disk(tmp_path / "disk", 8) as disk, run_script(disk, script, tmp_path):
        wait_until((disk / "pids.json").exists, "the program")
        fill(disk / "filler", left=100_000)
        (tmp_path / "full").touch()
        wait_until((tmp_path / "printed").exists, "the end of the output")
        (disk / "filler").unlink()
        (tmp_path / "go").touch()
        assert wait_for_exit(disk).code == 0
        gaps = assert_log_shows_output(read_whole_log(disk), OUTPUT)
    assert gaps
    assert gaps[-1][1] < len(OUTPUT) - 500_000
