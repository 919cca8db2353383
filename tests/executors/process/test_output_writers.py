"""The writers of outputs may finish after the program has exited, and daemons do not delay the job."""

from __future__ import annotations

import gzip
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from executors.jobs.declared_outputs import list_output_patterns
from executors.jobs.job_dir import JobDir
from executors.process import control as process_control
from executors.process.leftover_processes import LeftoverProcess, add_ps_listing, parse_lsof_listing
from executors.process.writer_activity import WriterActivity
from executors.results.finished_jobs import determine_job_outcome
from executors.results.outcome import Success
from statemachine.settings.templates import OutputRule, Template
from tests.executors.process.shims import BOOT_ID, ShimJob, run_under_shim
from tests.executors.results.launched_jobs import create_job_dir
from tests.executors.results.outcomes import work

pytestmark = pytest.mark.system

RULES = (
    OutputRule("**/games*", "games", "lines", "games"),
    OutputRule("*.log", "text", optional=True),
    OutputRule("report*", "report", optional=True),
    OutputRule("*.log.gz", "log", optional=True),
    OutputRule("*.csv", "metrics", optional=True),
)
TEMPLATE = Template(("p",), outputs=(*RULES, OutputRule("net", "model", optional=True, directory=True)), state=True)
#: Outlasts the second that the filter of a log gets.
SLOW = "sleep 1.2"
#: Start a process that keeps the redirections of this command, and wait until it runs.
HANG = "{ (touch up; exec sleep 600) & until [ -e up ]; do sleep 0.01; done; }"
COMPUTE = HANG.replace("sleep 600", "sh -c 'while :; do :; done'")
RESULT = '{"outputs": [{"path": "data", "kind": "games"}]}'
WITHOUT_PROC = """
import os, sys
sys.path.append(sys.argv[1])
import job_processes, memory_samples, shim
del os.waitid
job_processes.read_proc_stat = lambda pid: None
memory_samples.list_descendants = lambda pid: []
shim.main(sys.argv[2])
"""


@pytest.fixture
def folder(tmp_path: Path) -> JobDir:
    folder = create_job_dir(tmp_path)
    folder.out.mkdir()
    return folder


@contextmanager
def run_script(folder: JobDir, script: str, **fields: object) -> Iterator[ShimJob]:
    with run_under_shim(folder.path, ("bash", "-c", script), outputs=list_output_patterns(TEMPLATE), **fields) as job:
        yield job


def count_games(folder: JobDir, script: str, **fields: object) -> int:
    with run_script(folder, script, **fields) as job:
        assert job.wait_for_exit().killed_writers == ()
    return determine_job_outcome(folder, work(), TEMPLATE, "", bytes).counts["games"]


@pytest.mark.parametrize(
    "script",
    [
        f"sleep 600 & seq 9 > >( (cat; {SLOW}) | gzip > out/games.gz)",
        f"seq 4 > out/games; seq 5 > >({SLOW}; gzip > out/games.gz)",
        f"seq 4 > out/games; seq 5 > >(exec sh -c '{SLOW}; cat > $0' out/games2)",
        "(seq 4; sleep 0.2; seq 5) | gzip > out/games.gz &",
        "(sleep 0.2; seq 9 > draft; mv draft out/games) &",
        "exec > out/games; setsid sh -c 'seq 4; sleep 0.2; seq 5' &",
    ],
    ids=["compressor", "late subshell", "late program", "pipeline", "late background process", "own session"],
)
def test_a_writer_finishes_its_output(folder: JobDir, script: str) -> None:
    assert count_games(folder, script) == 9


@pytest.mark.parametrize(
    "daemon",
    [
        HANG,
        f"{HANG} > out/unpublished",
        f"{HANG} > out/server.log",
        f"{HANG} 3< out/games",
        f"exec > >(tee out/job.log); {HANG}",
        "(while :; do date; sleep 0.1; done) > out/report.csv &",
        "(while :; do date; sleep 300; done) > out/report.csv & trap 'kill $!' EXIT",
        f"exec > out/report 2>&1; {HANG}",
        f"exec > >(tee out/report) 2>&1; {HANG}",
        "seq 999 | gzip | head -c 99 > out/job.log.gz",
        "true | sleep 600 &",
        "setsid yes > /dev/null &",
        f"mkdir -p inputs/state; {COMPUTE} >> inputs/state/gpu.csv",
        f"mkdir out/net; echo 1 > out/net/weights; {COMPUTE} > out/net/gpu.txt",
        f"{COMPUTE} > out/gpu.csv",
        "mkdir -p inputs/state; exec > >(tee -a inputs/state/stdout.txt) 2>&1; (while sleep 300; do :; done) &",
        "(while :; do date; sleep 300; done) > out/gpu.csv & trap 'kill $!' EXIT",
    ],
)
def test_a_daemon_does_not_get_the_grace_period(folder: JobDir, daemon: str) -> None:
    assert count_games(folder, f"seq 9 > out/games; {daemon}") == 9


@pytest.mark.parametrize(
    ("script", "path"),
    [
        (f"exec 3> out/games; {HANG}; seq 9 >&3", "out/games"),
        ("exec > out/games 2>&1; true | sleep 600 > /dev/null & seq 9", "out/games"),
        (f"exec > >(exec gzip > out/games.gz); {HANG}; seq 9", "out/games.gz"),
        (f"seq 9 > out/games; {HANG} > out/data", "out/data"),
        (f"seq 9 > out/games; {COMPUTE} > out/report", "out/report"),
    ],
    ids=["worker", "engine", "buffering filter", "result command", "monitor"],
)
def test_a_killed_holder_is_only_logged(folder: JobDir, script: str, path: str) -> None:
    assert count_games(folder, script, grace_s=4.0, result=("r",)) == 9
    assert path in (folder.path / "stderr.log").read_text()


def test_the_compressor_of_a_report_finishes(folder: JobDir) -> None:
    count_games(folder, f"seq 9 > out/games; seq 5 > >(exec sh -c '{SLOW}; gzip' > out/report.gz)")
    assert len(gzip.decompress((folder.out / "report.gz").read_bytes()).split()) == 5


def test_a_worker_that_blocks_on_a_pipe_does_not_get_the_grace_period(folder: JobDir) -> None:
    program = "import os; os.fork() or os.read(os.pipe()[0], 1)"
    assert count_games(folder, f"exec > out/games; seq 9; {sys.executable} -c '{program}'", grace_s=100.0) == 9


@pytest.mark.parametrize(
    ("state", "content", "is_active"),
    [("S 0:59.90", "", False), ("S 1:01.00", "", True), ("U 0:59.50", "", True), ("S 0:59.50", "game", True)],
    ids=["timers", "computes", "waits for the disk", "writes"],
)
def test_activity_within_a_minute(tmp_path: Path, state: str, content: str, is_active: bool) -> None:
    processes = [LeftoverProcess(7)]
    add_ps_listing(processes, "PID STAT TIME\n7 R+ 0:59.50")
    with (tmp_path / "games").open("w") as file:
        activity = WriterActivity(processes, {file.name}, 0.0)
        file.write(content)
    add_ps_listing(processes, f"7 {state}")
    assert activity.observe_activity(processes, {file.name}, 60.0) == is_active


def test_a_failed_program_does_not_wait_for_its_writers(folder: JobDir) -> None:
    with run_script(folder, f"{HANG} > out/games; exit 3") as job:
        assert job.wait_for_exit().code == 3


@pytest.mark.parametrize(
    ("script", "path"),
    [
        (f"{COMPUTE} >> out/games", "out/games"),
        (f"mkdir out/net; {COMPUTE} > out/net/weights", "out/net/weights"),
        (f"echo '{RESULT}' > result.json; {COMPUTE} > out/data", "out/data"),
        (f"{COMPUTE} > out/data", "out/data"),
        ("exec >> out/games; (sleep 600; seq 5) &", "out/games"),
        (f"{COMPUTE} > out/games.jsonl", "out/games.jsonl"),
    ],
    ids=["file", "directory", "result.json", "result command", "sleeping subshell", "name of a log"],
)
def test_a_killed_writer_fails_the_job(folder: JobDir, script: str, path: str) -> None:
    with run_script(folder, f"seq 9 | tee out/games > out/data; {script}", grace_s=0.0, result=("r",)) as job:
        assert [writer.path for writer in job.wait_for_exit().killed_writers][:1] == [path]
    template = Template(("p",), outputs=TEMPLATE.outputs, result=("r",))
    failure = determine_job_outcome(folder, work(), template, "", RESULT.encode)
    assert failure.error_class == "no_output"
    assert path in failure.error


@pytest.mark.parametrize(
    ("kind", "taken_outputs", "is_complete"), [("metrics", (), True), ("rows", ("*rows",), False), ("games", (), False)]
)
def test_the_result_command_decides_whether_a_file_was_a_log(
    folder: JobDir, kind: str, taken_outputs: tuple[str, ...], is_complete: bool
) -> None:
    with run_script(
        folder, f"seq 9 | tee out/games > out/x.tsv; {COMPUTE} >> out/x.tsv", grace_s=0.0, result=("r",)
    ) as job:
        job.wait_for_exit()
    result = RESULT.replace("data", "x.tsv").replace("games", kind)
    template = Template(("p",), result=("r",))
    outcome = determine_job_outcome(folder, work(), template, "", result.encode, taken_outputs=taken_outputs)
    assert isinstance(outcome, Success) == is_complete


@pytest.mark.parametrize("cause", ["kill", "lease"])
def test_a_kill_request_and_the_lease_end_the_wait(folder: JobDir, cause: str) -> None:
    until_exit = "until grep -qs zombie /proc/$$/status; do sleep 0.01; done"
    script = f"exec 3> out/games; ({until_exit}; echo alone; sleep 600) &"
    with run_script(folder, script, margin_s=1_000.0) as job:
        job.wait_for_lines("alone")
        if cause == "kill":
            process_control.request_job_kill(job.shim, BOOT_ID)
        else:
            job.set_lease(999.0)
        record = job.wait_for_exit()
    assert record.killed_writers[0].path == "out/games"


def test_the_compressor_of_a_stopped_program_finishes(folder: JobDir) -> None:
    compressor = "trap '' TERM; (echo ready >&4; cat; sleep 0.2) | gzip > out/games.gz"
    script = f"trap 'echo 1 >&3; exit 0' TERM; exec 4>&1 3> >({compressor}); while :; do sleep 0.01; done"
    with run_script(folder, script) as job:
        job.wait_for_lines("ready")
        job.request_stop()
        assert job.wait_for_exit().cause == "stop"
    assert gzip.decompress((folder.out / "games.gz").read_bytes()) == b"1\n"


@pytest.mark.skipif(not shutil.which("lsof"), reason="needs lsof")
def test_writers_are_found_without_proc(folder: JobDir, monkeypatch: pytest.MonkeyPatch) -> None:
    *interpreter, script = process_control.SHIM
    monkeypatch.setattr(process_control, "SHIM", (*interpreter, "-c", WITHOUT_PROC, str(Path(script).parent)))
    assert count_games(folder, f"sleep 600 & exec > out/games.gz; seq 9 > >( (cat; {SLOW}) | gzip)") == 9


def test_both_ends_of_a_macos_pipe_are_matched() -> None:
    listing = "p7|R1|ccat|f1|a |tPIPE|d0xa|n->0xb|p8|R1|cgzip|f0|a |tPIPE|d0xb|n->0xa|f1|aw|tREG|i5|n/job/out/games.gz|"
    feeder, compressor = parse_lsof_listing(listing.replace("|", "\n"))
    assert feeder.written_pipes == {compressor.stdin_pipe}
    assert compressor.written_paths == {"/job/out/games.gz"}
