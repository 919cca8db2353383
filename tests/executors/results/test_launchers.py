"""A launcher does not change the diagnosis of a failure.

The shells are real. torchrun_output/ has what torchrun 2.13 printed for `failing_trainer.py`, with shortened paths.
"""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from executors.jobs.error_summary import PEER_ERROR
from executors.jobs.job_dir import JobDir
from executors.process.shim_client import ExitRecord
from executors.results.finished_jobs import determine_job_outcome
from executors.results.outcome import Success
from statemachine.settings.templates import Template
from tests.executors.results.launched_jobs import TRAINER, Diagnosis, diagnose, run_under_shim, store_ended_job
from tests.executors.results.outcomes import work

TRACEBACK = 'Traceback (most recent call last):\n  File "train.py", line 1, in <module>\n'
KEY_ERROR = f"{TRACEBACK}KeyError: 'hex9'\n"
RUST_PANIC = "thread 'main' panicked at src/main.rs:3:5:\nindex out of bounds\n"
BASH_KILL = "train.sh: line 3:  12 Killed                  tensorboard\n"
SCRIPTS = [
    "TRAIN",
    "set -e\nTRAIN\necho done",
    "TRAIN\necho done",
    "TRAIN || { echo 'Error: training failed' >&2; exit 1; }",
    "TRAIN\ncp model.pt out/",
    "exec 2>&1\nTRAIN\nexit 1",
    "{ TRAIN; echo done; } 2>&1 | tee log",
    "printf '\\r 45%%|####| 9/20 [00:01<00:02, 3it/s]' >&2\nTRAIN\nexit 1",
]


def read_torchrun_output(name: str) -> str:
    return (Path(__file__).with_name("torchrun_output") / f"{name}.txt").read_text()


def exited(code: int, oom_kills: int = 0) -> ExitRecord:
    return ExitRecord(code, 0, "exited", oom=code == 137 and oom_kills > 0, oom_kills=oom_kills)


def diagnose_direct_kill(tmp_path: Path, number: int, oom_kills: int = 0) -> Diagnosis:
    ended = ExitRecord(0, number, "exited", oom=number == signal.SIGKILL and oom_kills > 0, oom_kills=oom_kills)
    return diagnose(store_ended_job(tmp_path, ended, stdout="step 1\n"))


def run_script(tmp_path: Path, shell: str, script: str, number: int, oom_kills: int = 0) -> JobDir:
    """Run a script in which the command TRAIN is terminated by a signal."""
    path = tmp_path / "train.sh"
    path.write_text("ulimit -c 0\n" + script.replace("TRAIN", f"sh -c 'echo step 1; kill -{number} $$'") + "\n")
    env = {**os.environ, "LC_ALL": "C"}
    run = subprocess.run([shell, path], capture_output=True, text=True, cwd=tmp_path, env=env, check=False)
    return store_ended_job(tmp_path, exited(run.returncode, oom_kills), run.stderr, run.stdout)


@pytest.mark.parametrize(
    ("shell", "script"),
    [
        *((shell, script) for shell in ("dash", "bash") for script in SCRIPTS),
        ("dash", "TRAIN | tee log"),
        ("bash", "set -o pipefail\nTRAIN | tee log"),
        ("bash", "set -o pipefail\ntrue | TRAIN | tee log\nexit 1"),
    ],
)
def test_kill_in_a_script(tmp_path: Path, shell: str, script: str) -> None:
    for number, oom_kills in [(signal.SIGKILL, 1), (signal.SIGKILL, 0), (signal.SIGTERM, 0)]:
        folder = run_script(tmp_path, shell, script, number, oom_kills)
        template = Template((shell, "train"))
        assert diagnose(folder, template=template) == diagnose_direct_kill(tmp_path, number, oom_kills)


@pytest.mark.parametrize("shell", ["dash", "bash"])
@pytest.mark.parametrize("script", ["TRAIN", "TRAIN\nexit 1"])
def test_crash_in_a_script(tmp_path: Path, shell: str, script: str) -> None:
    folder = run_script(tmp_path, shell, script, signal.SIGSEGV, oom_kills=1)
    assert diagnose(folder) == diagnose_direct_kill(tmp_path, signal.SIGSEGV)


@pytest.mark.parametrize("shell", ["dash", "bash"])
def test_script_that_kills_its_helper_after_an_error_keeps_the_error(tmp_path: Path, shell: str) -> None:
    script = f"cat >&2 <<END\n{KEY_ERROR}END\nTRAIN\nexit 1"
    assert diagnose(run_script(tmp_path, shell, script, signal.SIGKILL))[:2] == ("user", 1)


@pytest.mark.system
@pytest.mark.parametrize(
    "call",
    [
        "subprocess.run(sys.argv[1:], check=True)",
        "subprocess.run(shlex.join(sys.argv[1:]) + '; exit $?', shell=True, check=True)",
        "sys.exit(subprocess.run(sys.argv[1:]).returncode)",
    ],
)
def test_oom_kill_in_a_python_wrapper_under_the_shim(tmp_path: Path, call: str) -> None:
    wrapper = (sys.executable, "-S", "-c", f"import shlex, subprocess, sys; {call}")
    folder = run_under_shim(tmp_path, *wrapper, sys.executable, "-S", TRAINER, "oom-kill")
    assert diagnose(folder) == diagnose_direct_kill(tmp_path, signal.SIGKILL, oom_kills=1)


@pytest.mark.parametrize("name", ["killed", "killed_with_connected_peer", "killed_data_loader_worker"])
@pytest.mark.parametrize("oom_kills", [0, 1])
@pytest.mark.parametrize(("stream", "code"), [("stderr", 1), ("stdout", 0)])
def test_kill_under_torchrun(tmp_path: Path, name: str, oom_kills: int, stream: str, code: int) -> None:
    folder = store_ended_job(tmp_path, exited(code, oom_kills), **{stream: read_torchrun_output(name)})
    assert diagnose(folder) == diagnose_direct_kill(tmp_path, signal.SIGKILL, oom_kills)


def test_torchrun_that_is_terminated_itself(tmp_path: Path) -> None:
    folder = store_ended_job(tmp_path, exited(1), read_torchrun_output("terminated_torchrun"))
    assert diagnose(folder) == diagnose_direct_kill(tmp_path, signal.SIGTERM)
    assert diagnose(folder, notice=True).error_class == "preempted"


@pytest.mark.parametrize(
    ("name", "error", "error_class"),
    [
        ("error_and_terminated_worker", "KeyError: 'hex9'", "user"),
        ("recorded_cuda_oom", "RuntimeError: CUDA out of memory. Tried to allocate 2.00 GiB.", "oom"),
        ("cuda_error_with_connected_peer", "RuntimeError: CUDA error: uncorrectable ECC error encountered", "cuda"),
    ],
)
def test_error_under_torchrun_beside_another_jobs_kill(tmp_path: Path, name: str, error: str, error_class: str) -> None:
    direct = diagnose(store_ended_job(tmp_path, exited(1), f"{TRACEBACK}{error}\n"))
    assert diagnose(store_ended_job(tmp_path, exited(1, oom_kills=1), read_torchrun_output(name))) == direct
    assert direct[:2] == (error_class, 1)


@pytest.mark.parametrize(
    ("name", "code", "error_class"),
    [("killed_with_connected_peer", 137, "oom"), ("cuda_error_with_connected_peer", 1, "cuda")],
)
def test_built_in_launcher_that_omits_the_report(tmp_path: Path, name: str, code: int, error_class: str) -> None:
    output = read_torchrun_output(name)
    log_end = output.index("\n", output.index("failed (exitcode"))
    folder = store_ended_job(tmp_path, exited(code, oom_kills=1), f"{output[:log_end]}\nThe process exited.\n")
    assert diagnose(folder) == diagnose(store_ended_job(tmp_path, exited(1, oom_kills=1), output))
    assert diagnose(folder).error_class == error_class


def test_warning_of_torchrun_does_not_replace_the_programs_last_line(tmp_path: Path) -> None:
    warning = "[W1227 04:41:31.254441680 socket.cpp:207] [c10d] The hostname of the client socket cannot be retrieved\n"
    message = "The file has another format.\n"
    folder = store_ended_job(tmp_path, exited(1), f"{warning}{message}failed (exitcode: 1)\nThe process exited.\n")
    assert diagnose(folder) == diagnose(store_ended_job(tmp_path, exited(1), message))


def test_crash_is_not_described_by_the_connection_error_of_another_worker(tmp_path: Path) -> None:
    output = read_torchrun_output("killed_with_connected_peer").replace("exitcode  : -9 ", "exitcode  : -11 ")
    diagnosis = diagnose(store_ended_job(tmp_path, exited(1), output))
    assert diagnosis.exit_code == 139
    assert not PEER_ERROR.search(diagnosis.headline)
    log_end = output.index("\n", output.index("failed (exitcode"))
    assert diagnose(store_ended_job(tmp_path, exited(139), f"{output[:log_end]}\nThe process exited.\n")) == diagnosis


def test_workers_that_torchrun_kills_are_no_outside_kills(tmp_path: Path) -> None:
    output = read_torchrun_output("killed_with_connected_peer")
    forced_kill = "SIGTERM\nUnable to shutdown process 6222 via 15, forcefully exiting via 9\n"
    folder = store_ended_job(tmp_path, exited(1, oom_kills=1), output.replace("SIGTERM\n", forced_kill, 1))
    assert diagnose(folder)[:2] == ("user", 1)


def test_truncated_report_is_never_read_as_a_kill(tmp_path: Path) -> None:
    lines = read_torchrun_output("recorded_cuda_oom").splitlines(keepends=True)
    folder = store_ended_job(tmp_path, exited(1))
    for part in [*(lines[:count] for count in range(len(lines))), *(lines[count:] for count in range(len(lines)))]:
        (folder.path / "stderr.log").write_text("".join(part))
        assert diagnose(folder).exit_code == 1


@pytest.mark.parametrize(
    ("code", "stderr", "stdout", "oom_kills"),
    [
        (1, KEY_ERROR, "", 1),
        (1, "", "", 1),
        (1, f"Killed\n{KEY_ERROR}", "", 0),
        (1, KEY_ERROR, "Killed\n", 1),
        (1, "Killed\n" + 100 * "step\n", "", 1),
        (1, "enemies Killed\nAborted!\n", "", 1),
        (1, "Killed\nplayer a cannot play: the engine exited\n", "", 1),
        (1, read_torchrun_output("killed") + 100 * "step\n", "", 1),
        (139, "Killed\n", "", 1),
        (1, f"Killed\n{TRACEBACK}FileNotFoundError: model.pt\n", "", 0),
        (101, RUST_PANIC, BASH_KILL, 1),
        (101, f"Killed\n{RUST_PANIC}", "", 0),
        (2, "Terminated\ntrain.py: error: unrecognized arguments: --x\n", "", 0),
        (127, "Terminated\ntrain.sh: line 5: trian: command not found\n", "", 0),
        (1, KEY_ERROR + BASH_KILL, "", 1),
        (1, f"{TRACEBACK}game.IllegalMove: e2e5\nTerminated\n", "", 0),
        (1, f"{TRACEBACK}FileNotFoundError: games.jsonl\nTerminated\n", "", 0),
        (247, KEY_ERROR, "", 1),
    ],
    ids=itertools.count(),
)
def test_programs_own_failure_is_kept(tmp_path: Path, code: int, stderr: str, stdout: str, oom_kills: int) -> None:
    assert diagnose(store_ended_job(tmp_path, exited(code, oom_kills), stderr, stdout))[:2] == ("user", code)


@pytest.mark.parametrize(
    "exception",
    [
        "subprocess.CalledProcessError: Command 'train' died with <Signals.SIGKILL: 9>.",
        "subprocess.CalledProcessError: Command 'train' returned non-zero exit status 137.",
        "torch.multiprocessing.spawn.ProcessExitedException: process 1 terminated with signal SIGKILL",
        "RuntimeError: DataLoader worker (pid 12) is killed by signal: Killed.",
        "RuntimeError: DataLoader worker (pid(s) 12) exited unexpectedly",
    ],
)
def test_kill_that_an_exception_names(tmp_path: Path, exception: str) -> None:
    folder = store_ended_job(tmp_path, exited(1, oom_kills=1), f"{TRACEBACK}{exception}\n", "step 1\n")
    assert diagnose(folder) == diagnose_direct_kill(tmp_path, signal.SIGKILL, oom_kills=1)


def test_recorded_traceback_replaces_redirected_output(tmp_path: Path) -> None:
    output = read_torchrun_output("recorded_cuda_oom")
    launcher_output = output[output.index("failed (exitcode") :]
    diagnosis = diagnose(store_ended_job(tmp_path, exited(1), launcher_output))
    assert diagnosis == diagnose(store_ended_job(tmp_path, exited(1), output))
    assert diagnosis.error_class == "oom"


def test_valid_result_is_kept_after_a_kill(tmp_path: Path) -> None:
    folder = store_ended_job(tmp_path, exited(0, oom_kills=1), "Killed\n")
    (folder.path / "result.json").write_text('{"counts": {"games": 1}}')
    assert isinstance(determine_job_outcome(folder, work(), Template(("p",)), "", bytes), Success)


def test_template_can_map_the_exit_code_of_the_worker_or_of_the_launcher(tmp_path: Path) -> None:
    output = read_torchrun_output("error_and_terminated_worker").replace("exitcode  : 1 ", "exitcode  : 3 ")
    folder = store_ended_job(tmp_path, exited(1), output)
    assert diagnose(folder, template=Template(("p",), exit_codes={3: "cuda"}))[:2] == ("cuda", 3)
    assert diagnose(folder, template=Template(("p",), exit_codes={1: "preempted"}))[:2] == ("preempted", 1)


def test_kill_of_a_gang_member_survives_the_stop_that_it_causes(tmp_path: Path) -> None:
    ended = ExitRecord(0, signal.SIGTERM, "stop", oom_kills=1)
    killed = store_ended_job(tmp_path, ended, read_torchrun_output("killed"))
    assert diagnose(killed, "asked", gang_rank=1) == diagnose_direct_kill(tmp_path, signal.SIGKILL, oom_kills=1)
    assert diagnose(killed, "asked").error_class == "stopped"
    assert diagnose(killed, "timeout", gang_rank=1).error_class == "timeout"
    terminated = store_ended_job(tmp_path, ended, read_torchrun_output("terminated_torchrun"))
    assert diagnose(terminated, "asked", gang_rank=1).error_class == "stopped"


def test_rank_that_needs_no_result_fails_only_for_a_definite_kill(tmp_path: Path) -> None:
    assert diagnose(store_ended_job(tmp_path, exited(0), "Killed\n"), gang_rank=1)[:2] == ("no_output", 0)
    folder = store_ended_job(tmp_path, exited(0), read_torchrun_output("killed"))
    assert diagnose(folder, gang_rank=1) == diagnose_direct_kill(tmp_path, signal.SIGKILL)
    folder = store_ended_job(tmp_path, exited(0), read_torchrun_output("terminated_torchrun"))
    assert diagnose(folder, gang_rank=1) == diagnose_direct_kill(tmp_path, signal.SIGTERM)
