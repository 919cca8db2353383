"""The writers of outputs may finish after the program has exited, and daemons do not fail the job."""

from __future__ import annotations

import gzip
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from executors.jobs.declared_outputs import list_output_patterns
from executors.jobs.job_dir import JobDir
from executors.process import control as process_control
from executors.process.leftover_processes import QUIET_S
from executors.results.finished_jobs import determine_job_outcome
from executors.results.outcome import Success
from statemachine.settings.templates import OutputRule, Template
from tests.executors.process.shims import BOOT_ID, ShimJob, run_under_shim
from tests.executors.results.launched_jobs import create_job_dir
from tests.executors.results.outcomes import work

pytestmark = pytest.mark.system

RULES = (
    OutputRule("**/games*", "games", "lines", "games"),
    OutputRule("*.log", "log", optional=True),
    OutputRule("report*", "report", optional=True),
    OutputRule("*.csv", "dataset", optional=True),
)
TEMPLATE = Template(("p",), outputs=(*RULES, OutputRule("net", "model", optional=True, directory=True)), state=True)
#: Outlasts the second that the filter of a log gets.
SLOW = "sleep 1.2"
#: Start a process that keeps the redirections of this command, and wait until it runs.
HANG = "{ (touch up; exec sleep 600) & until [ -e up ]; do sleep 0.01; done; }"
COMPUTE = HANG.replace("sleep 600", "sh -c 'while :; do :; done'")
RESULT = '{"outputs": [{"path": "data", "kind": "games"}]}'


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
        "(for n in $(seq 9); do echo $n >> out/games; sleep 0.2; done) &",
        "seq 9 > out/games; gzip out/games &",
        f"seq 4 > out/games; ({SLOW}; seq 9 > out/games.tmp; mv out/games.tmp out/games) &",
    ],
)
def test_a_writer_finishes_its_output(folder: JobDir, script: str) -> None:
    assert count_games(folder, script) == 9


def test_a_table_is_data_like_any_other_output(folder: JobDir) -> None:
    count_games(folder, f"seq 9 > out/games; (echo 1; {SLOW}; echo 2) > out/labels.csv &")
    assert (folder.out / "labels.csv").read_text() == "1\n2\n"


def test_a_process_that_computes_may_open_its_output_after_the_quiet_time(folder: JobDir) -> None:
    program = f"import time\nend = time.monotonic() + {QUIET_S + 1}\nwhile time.monotonic() < end: pass"
    assert count_games(folder, f"seq 4 > out/games; ({sys.executable} -c '{program}'; seq 5 > out/games2) &") == 9


@pytest.mark.parametrize(
    "daemon",
    [
        f"{HANG} > out/unpublished 3< out/games",
        f"exec > >(tee out/job.log) 2>&1; {HANG}",
        "(while :; do date; sleep 0.5; done) > out/report.csv &",
        f"gzip out/games & {HANG}",
    ],
)
def test_a_quiet_daemon_does_not_get_the_grace_period(folder: JobDir, daemon: str) -> None:
    assert count_games(folder, f"seq 9 > out/games; {daemon}") == 9
    assert "ringrift:" in (folder.path / "stderr.log").read_text()


@pytest.mark.parametrize("daemon", ["setsid yes > /dev/null &", f"{COMPUTE} > out/report", "true | sleep 600 &"])
def test_a_daemon_that_reaches_the_deadline_does_not_fail_the_job(folder: JobDir, daemon: str) -> None:
    assert count_games(folder, f"seq 9 > out/games; {daemon}", grace_s=0.0) == 9


def test_the_helpers_of_multiprocessing_exit_by_themselves(folder: JobDir) -> None:
    program = "import multiprocessing as m; pool = m.get_context('spawn').Pool(1); print(pool.map(abs, [1]))"
    assert count_games(folder, f'{sys.executable} -c "{program}" > out/games') == 1
    assert "ringrift:" not in (folder.path / "stderr.log").read_text()


def test_the_compressor_of_a_report_finishes(folder: JobDir) -> None:
    count_games(folder, f"seq 9 > out/games; seq 5 > >(exec sh -c '{SLOW}; gzip' > out/report.gz)")
    assert len(gzip.decompress((folder.out / "report.gz").read_bytes()).split()) == 5


def test_a_failed_program_does_not_wait_for_its_writers(folder: JobDir) -> None:
    with run_script(folder, f"{HANG} > out/games; exit 3") as job:
        assert job.wait_for_exit().code == 3


@pytest.mark.parametrize(
    ("script", "path"),
    [
        (f"{COMPUTE} >> out/games", "out/games"),
        (f"{HANG} >> out/games", "out/games"),
        (f"{HANG} > out/labels.csv", "out/labels.csv"),
        (f"mkdir out/net; {HANG} > out/net/train.log", "out/net/train.log"),
        (f"mkdir -p inputs/state; {HANG} > inputs/state/replay.jsonl", "inputs/state/replay.jsonl"),
        (f"echo '{RESULT}' > result.json; {HANG} > out/data", "out/data"),
        (f"{HANG} > out/data", "out/data"),
        ("(while :; do echo 1 >> out/games; sleep 0.05; done) &", "out/games"),
        (f"exec > >(exec gzip > out/games.gz); {HANG}; seq 9", "out/games.gz"),
        (f"rm out/games; {HANG}", "out/**/games*"),
    ],
    ids=[
        *("busy", "idle", "table", "directory", "state", "result.json", "result command", "reopened"),
        *("open input", "missing"),
    ],
)
def test_a_killed_writer_fails_the_job(folder: JobDir, script: str, path: str) -> None:
    with run_script(folder, f"seq 9 | tee out/games > out/data; {script}", grace_s=0.0, result=("r",)) as job:
        assert [writer.path for writer in job.wait_for_exit().killed_writers][:1] == [path]
    template = Template(("p",), outputs=TEMPLATE.outputs, result=("r",))
    failure = determine_job_outcome(folder, work(), template, "", RESULT.encode)
    assert failure.error_class == "no_output"
    assert path in failure.error


@pytest.mark.parametrize(("kind", "is_complete"), [("log", True), ("metrics", False)])
def test_the_result_command_decides_whether_a_file_was_a_log(folder: JobDir, kind: str, is_complete: bool) -> None:
    script = f"seq 9 | tee out/games > out/x.tsv; {HANG} >> out/x.tsv 2> out/unpublished"
    with run_script(folder, script, grace_s=0.0, result=("r",)) as job:
        job.wait_for_exit()
    result = RESULT.replace("data", "x.tsv").replace("games", kind)
    outcome = determine_job_outcome(folder, work(), Template(("p",), result=("r",)), "", result.encode)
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
