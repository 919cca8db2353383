"""Records what a job's program can observe. Released programs rely on each value, so a change here is a break."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest

from executors.agent.interactive import trial
from ringrift_cluster.diagnostics.error_lines import summarize_error
from statemachine.settings.templates import OutputRule, Template
from tests.executors.agents import run_agent_node
from tests.support.waiting import wait_until_async

REPORTS_ENVIRONMENT = """
import json, os, signal, stat, sys
facts = {
    "kinds": "".join(stat.filemode(os.fstat(number).st_mode)[0] for number in range(3)),
    "terminals": [number for number in range(3) if os.isatty(number)],
    "blocking": [number for number in range(3) if os.get_blocking(number)],
    "other_descriptors": [number for number in range(3, 256) if os.path.exists(f"/proc/self/fd/{number}")],
    "stdin": sys.stdin.read(),
    "cwd": os.getcwd(),
    "leads_group": os.getpgrp() == os.getpid(),
    "blocked_signals": list(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
    "ignored_signals": [number for number in (1, 2, 10, 15, 17) if signal.getsignal(number) == signal.SIG_IGN],
}
print(json.dumps([facts, dict(os.environ), os.listdir(), list(json.load(open(os.environ["RINGRIFT_SPEC"])))]))
"""
#: A new variable also changes the interface, because it defeats a program's `os.environ.setdefault`.
VARIABLES = {
    *("RINGRIFT_JOB_DIR", "RINGRIFT_SPEC", "RINGRIFT_JOB_ID", "RINGRIFT_FENCE", "CUDA_VISIBLE_DEVICES"),
    *("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS", "NUMEXPR_NUM_THREADS", "VECLIB_MAXIMUM_THREADS"),
    *("PYTHONUNBUFFERED", "TORCH_ELASTIC_SHUTDOWN_TIMEOUT", "TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR"),
    *("JAX_COMPILATION_CACHE_DIR", "JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS", "RINGRIFT_JOB_CACHE"),
    *("GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME", "PET_LOCAL_ADDR"),
}
SPEC_FIELDS = {
    *("job", "fence", "work", "params", "inputs", "seed", "gpus", "cpu_slots", "ram_bytes"),
    *("nodes", "rank", "gpu_count", "nproc", "master_addr", "master_port"),
}
GAMES_FILE = OutputRule("games.txt", "games", count="lines", unit="games")
SUMMARY = r"^(?P<games>\d+) games"
requires_nodejs = pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")


@pytest.fixture(autouse=True)
def poll_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial, "POLL_INTERVAL_S", 0.005)


def run_program(folder: Path, *argv: str, **fields: object) -> trial.Report:
    return trial.Trial(folder, Template(argv, **fields), {}, {}).run()


@pytest.mark.system
@pytest.mark.parametrize(("fields", "kinds"), [({}, "cpp"), ({"stdio": "files"}, "c--")], ids=["default", "files"])
async def test_the_environment_of_a_job(tmp_path: Path, fields: dict[str, str], kinds: str) -> None:
    (tmp_path / "report.py").write_text(REPORTS_ENVIRONMENT)
    async with run_agent_node(tmp_path / "node") as node:
        job = node.assign_job(Template(("{python}", str(tmp_path / "report.py")), **fields))
        await node.wait_for_output(job.job, "\n")
        folder = node.folder(job.job)
        await wait_until_async((folder / "exit.json").exists)
        facts, variables, files, spec_fields = json.loads((folder / "stdout.log").read_text())
    assert facts == {
        "kinds": kinds,
        "terminals": [],
        "blocking": [0, 1, 2],
        "other_descriptors": [],
        "stdin": "",
        "cwd": str(folder),
        "leads_group": True,
        "blocked_signals": [],
        "ignored_signals": [],
    }
    assert VARIABLES <= set(variables) <= {*VARIABLES, *os.environ, "LC_CTYPE"}  # Python itself can set LC_CTYPE.
    assert variables.get("PYTHONPATH") == os.environ.get("PYTHONPATH")
    assert (variables["RINGRIFT_JOB_DIR"], variables["RINGRIFT_JOB_ID"]) == (str(folder), job.job)
    assert (variables["OMP_NUM_THREADS"], variables["CUDA_VISIBLE_DEVICES"]) == ("1", "")
    assert {"spec.json", "inputs", "out"} <= set(files)
    assert ("stdout.log" in files) == ("stderr.log" in files) == bool(fields)
    assert set(spec_fields) >= SPEC_FIELDS


@pytest.mark.system
@pytest.mark.parametrize(
    ("script", "games"),
    [
        ("yes $(printf %0100d 0) | head -n 160000; cp stdout.log {out}/games.txt", 160_000),
        ("seq 300 >&2; cp {job_dir}/stderr.log {out}/games.txt", 300),
        ("seq 100 | tee stdout.log; cp stdout.log {out}/games.txt", 100),
        # The shim cannot copy anything while it is stopped.
        ("kill -STOP $PPID; seq 300; cp stdout.log {out}/games.txt; kill -CONT $PPID", 300),
    ],
)
def test_a_program_with_files_finds_its_whole_output_in_its_log(tmp_path: Path, script: str, games: int) -> None:
    assert run_program(tmp_path, "sh", "-c", script, outputs=(GAMES_FILE,), stdio="files").counts == {"games": games}


@pytest.mark.parametrize("script", ["seq 300; cp stdout.log {out}/games.txt", "cat stderr.log > {out}/games.txt; :"])
def test_a_program_with_pipes_cannot_copy_a_part_of_its_log(tmp_path: Path, script: str) -> None:
    assert "stdio" in summarize_error(run_program(tmp_path, "sh", "-c", script, outputs=(GAMES_FILE,)).error)


@pytest.mark.parametrize(
    "script",
    ["echo 5 games > stdout.log", "echo 5 games | tee stdout.log", "seq 99 > stdout.log; echo 5 games"],
)
def test_a_program_may_write_its_own_file_with_the_name_of_the_log(tmp_path: Path, script: str) -> None:
    assert run_program(tmp_path, "sh", "-c", script, summary=SUMMARY).counts == {"games": 5}


def test_a_result_command_reads_the_whole_log(tmp_path: Path) -> None:
    result = ("sh", "-c", """printf '{{"counts": {{"games": %d}}}}' $(wc -l < stdout.log)""")
    assert run_program(tmp_path, "seq", "30000", result=result).counts == {"games": 30_000}


def test_a_result_is_found_in_a_log_that_is_too_long_to_search(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.results.collect.SUMMARY_SEARCH_TIMEOUT_S", -1.0)
    script = "echo 4 games; echo 5 games; seq 100"
    assert run_program(tmp_path, "sh", "-c", script, summary=SUMMARY).counts == {"games": 5}


@pytest.mark.parametrize(("stdio", "file_test"), [("auto", "-p"), ("pipes", "-p"), ("files", "-f")])
def test_only_the_template_chooses_between_pipes_and_files(tmp_path: Path, stdio: str, file_test: str) -> None:
    script = f"cat stdout.log; test {file_test} /proc/$$/fd/1 && echo 5 games"
    assert run_program(tmp_path, "sh", "-c", script, summary=SUMMARY, stdio=stdio).counts == {"games": 5}


def test_a_reopened_stream_keeps_the_earlier_output(tmp_path: Path) -> None:
    script = "echo 5 games; echo done > /dev/stdout"
    assert run_program(tmp_path, "sh", "-c", script, summary=SUMMARY).counts == {"games": 5}


@pytest.mark.parametrize("call", ["os.fsync(1)", "os.fdatasync(2)", "sys.stdout.tell()", "open('/dev/stdout', 'a+')"])
def test_a_file_operation_fails_with_the_option_that_repairs_it(tmp_path: Path, call: str) -> None:
    argv = ("{python}", "-c", f"import os, sys; print('5 games'); {call}")
    summary = summarize_error(run_program(tmp_path / "default", *argv, summary=SUMMARY).error)
    assert "stdio" in summary
    assert "Error" in summary or "UnsupportedOperation" in summary
    assert run_program(tmp_path / "files", *argv, summary=SUMMARY, stdio="files").counts == {"games": 5}


@pytest.mark.parametrize(("error", "kind"), [("Invalid argument", "auto"), ("Illegal seek", "files")])
def test_other_failures_do_not_name_the_option(tmp_path: Path, error: str, kind: str) -> None:
    report = run_program(tmp_path, "sh", "-c", f"echo {error} >&2; exit 1", stdio=kind)
    assert error in report.error
    assert "stdio" not in report.error


@requires_nodejs
@pytest.mark.parametrize(("size_bytes", "stdio"), [(900_000, "auto"), (9_000_000, "files")])
def test_nodejs_keeps_its_result_at_an_immediate_exit(tmp_path: Path, size_bytes: int, stdio: str) -> None:
    code = f"console.log('x'.repeat({size_bytes})); console.log('5 games'); process.exit(0)"
    assert run_program(tmp_path, "node", "-e", code, summary=SUMMARY, stdio=stdio).counts == {"games": 5}


@requires_nodejs
def test_a_missing_result_of_nodejs_names_the_option(tmp_path: Path) -> None:
    assert "stdio" in summarize_error(run_program(tmp_path, "node", "-e", "process.exit(0)", summary=SUMMARY).error)
