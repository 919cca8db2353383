"""A line of a sweep has the same outcome, logs and files whether it runs alone or anywhere in a shared job."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest

from executors.agent.reconcile import LocalJobPhase
from executors.agent.runner.steps import shared_lines
from executors.jobs.scratch_files import delete_scratch_files, measure_disk_usage
from executors.jobs.templates import derive_seed_from_id
from executors.process.line_runner import MAX_BUFFERED_BYTES
from executors.results import secret_positions
from statemachine.commands.sweeps import AddLines, PlaceLines, SweepLine
from statemachine.commands.work import CancelWork
from statemachine.schema.jobs import LIVE_JOB, Job
from tests.executors.agents import AgentNode, run_agent_node
from tests.support.waiting import wait_until_async

HOUR_MS = 3_600_000


@pytest.fixture(autouse=True)
def wide_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, the real window could close during any line."""
    monkeypatch.setattr(shared_lines, "SHARING_WINDOW_MS", HOUR_MS)


def start_lines(node: AgentNode, texts: Sequence[str], sweep: str = "s") -> Job:
    lines = tuple(SweepLine(number, text) for number, text in enumerate(texts, 1))
    node.cluster.apply_commands(AddLines(sweep, lines, HOUR_MS))
    names = tuple(f"{sweep}-{line.number}" for line in lines)
    if len(names) == 1:
        return node.cluster.place_work(names[0], "n1")
    node.cluster.apply_commands(PlaceLines(names, "n1", node.cluster.state.peers["n1"].incarnation))
    return node.cluster.state.jobs[node.cluster.work(names[0]).job]


async def wait_for_cleanup(node: AgentNode, job: Job) -> None:
    def is_cleaned_up() -> bool:
        runner = node.agent.runners.get((job.job, job.fence))
        is_reported = runner is None or runner.phase is LocalJobPhase.REPORTED
        return is_reported and node.cluster.state.jobs[job.job].actual not in LIVE_JOB

    await wait_until_async(is_cleaned_up)


async def run_lines(node: AgentNode, texts: Sequence[str], sweep: str = "s") -> None:
    await wait_for_cleanup(node, start_lines(node, texts, sweep))


def list_statuses(node: AgentNode) -> list[str]:
    return [item.status for item in node.cluster.state.work.values() if item.line]


def read_results(node: AgentNode, work: str) -> dict[str, bytes]:
    files = {}
    for output in node.cluster.jobs_of(work)[-1].outputs:
        assert node.cluster.state.artifacts[output.digest].holders == ("n1",)
        with tarfile.open(node.agent.resources.store.blobs.path_for_digest(output.digest)) as archive:
            for member in archive:
                directory, _, name = member.name.partition("/")
                if directory == work and not member.isdir():
                    files[name] = archive.extractfile(member).read()
    return files


async def read_log(node: AgentNode, work: str, stream: str) -> bytes:
    job = node.cluster.jobs_of(work)[-1]
    return b"".join([chunk async for chunk in node.agent.logs.find_log(job.job, job).follow(stream)])


#: The line, and its exit code, stdout, stderr and stored files apart from its logs.
CASES = {
    "silent": ("true", 0, b"", b"", {}),
    "streams": ("echo '{out}'; echo two > /dev/stdout; echo err >&2", 0, b"{out}\ntwo\n", b"err\n", {}),
    "files": ('ls; mkdir d; echo a > d/a; echo b > "$RINGRIFT_OUT/b"', 0, b"", b"", {"d/a": b"a\n", "b": b"b\n"}),
    "failure": ("echo kept; echo a > a; (exit 3) | cat", 3, b"kept\n", b"", {"a": b"a\n"}),
    "plain command": ("expr 1 +  2", 0, b"3\n", b"", {}),
    "plain failure": ("false", 1, b"", b"", {}),
    "builtin": ("exit 4", 4, b"", b"", {}),
    "builtin that is also a program": ("echo --version", 0, b"--version\n", b"", {}),
    "assignment": ("NAME=value printenv NAME", 0, b"value\n", b"", {}),
    "deleted directory": ('rmdir "$RINGRIFT_OUT"', 0, b"", b"", {}),
    "links": ("echo a > a; ln -s a b; ln -s $PWD/a c; mkfifo d", 0, b"", b"", dict.fromkeys("abc", b"a\n")),
    "signals": ("trap -p PIPE XFSZ TERM INT; echo ${LC_CTYPE-} | grep -c C.UTF-8 || true", 0, b"0\n", b"", {}),
}
#: These lines end a shared job.
ENDING_CASES = {
    "background": ("(echo late | gzip | gunzip > late) &", 0, b"", b"", {"late": b"late\n"}),
    "long output": (f"head -c {2 * MAX_BUFFERED_BYTES} /dev/zero", 0, bytes(2 * MAX_BUFFERED_BYTES), b"", {}),
    "crash": ("echo before; kill -SEGV $$", 139, b"before\n", b"", {}),
    "signal to the group": ("trap 'echo trapped' USR1; kill -USR1 0; echo after", 0, b"trapped\nafter\n", b"", {}),
}


async def assert_outcome(node: AgentNode, work: str, case: tuple) -> None:
    _, exit_code, stdout, stderr, files = case
    logs = {name: text for name, text in (("stdout.log", stdout), ("stderr.log", stderr)) if text}
    assert node.cluster.work(work).status == ("failed" if exit_code else "completed"), case
    assert [job.exit_code for job in node.cluster.jobs_of(work)] == [exit_code], case
    assert (await read_log(node, work, "stdout"), await read_log(node, work, "stderr")) == (stdout, stderr)
    assert read_results(node, work) == files | logs


async def test_each_line_of_a_shared_job_has_its_own_outcome(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("LANG", "C")
    for name in ("LC_ALL", "LC_CTYPE"):
        monkeypatch.delenv(name, raising=False)
    cases = [*CASES.values(), *CASES.values(), CASES["streams"]]
    async with run_agent_node(tmp_path) as node:
        await run_lines(node, [case[0] for case in cases])
        assert node.agent.runtime.started_jobs == 1
        for number, case in enumerate(cases, 1):
            await assert_outcome(node, f"s-{number}", case)


@pytest.mark.system
@pytest.mark.parametrize("earlier_lines", [[], ["echo other; echo other > other"]], ids=["alone", "last"])
async def test_a_line_with_the_jobs_own_outcome_behaves_alike(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, earlier_lines: list[str]
):
    monkeypatch.delenv("LC_CTYPE", raising=False)
    async with run_agent_node(tmp_path) as node:
        for number, case in enumerate((CASES | ENDING_CASES).values()):
            await run_lines(node, [*earlier_lines, case[0]], f"s{number}")
            await assert_outcome(node, f"s{number}-{len(earlier_lines) + 1}", case)


@pytest.mark.system
@pytest.mark.parametrize("name", ["long output", "crash", "signal to the group"])
async def test_a_line_that_ends_a_shared_job_returns_the_later_lines(tmp_path: Path, name: str):
    async with run_agent_node(tmp_path) as node:
        await run_lines(node, ["echo first", ENDING_CASES[name][0], f"touch {tmp_path}/ran"])
        assert read_results(node, "s-1") == {"stdout.log": b"first\n"}
        await assert_outcome(node, "s-2", ENDING_CASES[name])
        assert (node.cluster.work("s-3").status, node.cluster.work("s-3").grants) == ("pending", 0)
        assert not (tmp_path / "ran").exists()


async def test_a_line_has_its_own_job_id_and_specification_wherever_it_runs(tmp_path: Path):
    text = 'cat "$RINGRIFT_SPEC" > spec; echo "$RINGRIFT_JOB_ID"'
    async with run_agent_node(tmp_path) as node:
        await run_lines(node, [text], "alone")
        await run_lines(node, [text] * 11, "s")
        keys = json.loads(read_results(node, "alone-1")["spec"]).keys()
        for work in ("alone-1", "s-1", "s-10", "s-11"):
            results, job = read_results(node, work), node.cluster.jobs_of(work)[-1].job
            spec = json.loads(results["spec"])
            assert (results["stdout.log"], spec["job"], spec.keys()) == (f"{job}\n".encode(), job, keys)
            assert spec["seed"] == derive_seed_from_id(work)
            assert spec["work"] == json.loads(msgspec.json.encode(node.cluster.work(work).spec))


async def test_a_line_that_saves_a_checkpoint_hides_it_from_later_lines(tmp_path: Path):
    async with run_agent_node(tmp_path) as node:
        await run_lines(node, ['touch "$RINGRIFT_JOB_DIR/checkpoint/saved"', "true"])
        assert list_statuses(node) == ["completed", "pending"]


def build_waiting_line(gate: Path) -> str:
    return f"echo up; until [ -e {gate} ]; do sleep 0.01; done; echo done"


@pytest.mark.system
async def test_a_process_that_a_line_leaves_behind_finishes_that_lines_files(tmp_path: Path):
    gate = tmp_path / "gate"
    async with run_agent_node(tmp_path) as node:
        job = start_lines(node, [f"echo up; ({build_waiting_line(gate)}) > late &", "true"])
        await node.wait_for_output(job.job, "up")
        gate.touch()
        await wait_for_cleanup(node, job)
        assert list_statuses(node) == ["completed", "pending"]
        assert read_results(node, "s-1") == {"late": b"up\ndone\n", "stdout.log": b"up\n"}


@pytest.mark.system
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_long_line_holds_up_no_other_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restarts: bool):
    monkeypatch.setattr(shared_lines, "SHARING_WINDOW_MS", 0)
    gate = tmp_path / "gate"
    async with run_agent_node(tmp_path) as node:
        job = start_lines(node, [build_waiting_line(gate), "true", "true"])
        await wait_until_async(lambda: list_statuses(node) == ["running", "pending", "pending"])
        await node.wait_for_output(job.job, "up")
        if restarts:
            await node.crash()
            await node.restart_agent()
        gate.touch()
        await wait_for_cleanup(node, job)
        assert list_statuses(node) == ["completed", "pending", "pending"]
        assert read_results(node, "s-1") == {"stdout.log": b"up\ndone\n"}


@pytest.mark.system
async def test_cancelling_a_line_keeps_the_ended_lines_and_repeats_only_the_interrupted_one(tmp_path: Path):
    started = tmp_path / "started"
    async with run_agent_node(tmp_path) as node:
        job = start_lines(node, ["echo first", f"touch {started}; sleep 600", f"rm {started}", "true"])
        await wait_until_async(started.exists)
        node.cluster.apply_commands(CancelWork("s-3"))
        await wait_for_cleanup(node, job)
        assert list_statuses(node) == ["completed", "pending", "cancelled", "pending"]
        assert [job.error_class for job in node.cluster.jobs_of("s-2")] == ["stopped"]
        assert started.exists()


async def test_lines_whose_results_cannot_be_stored_run_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    def fail_to_pack(*arguments: object, **options: object) -> None:
        raise OSError("the disk is full")

    monkeypatch.setattr(secret_positions, "pack_entries", fail_to_pack)
    async with run_agent_node(tmp_path) as node:
        await run_lines(node, ["echo a", "true", "echo b"])
        assert list_statuses(node) == ["pending", "completed", "pending"]


async def test_a_stream_replaces_no_file_of_its_line(tmp_path: Path):
    async with run_agent_node(tmp_path) as node:
        await run_lines(node, ["echo file > stdout.log; echo stream"] * 3)
        for work in ("s-1", "s-2", "s-3"):
            assert read_results(node, work) == {"stdout.log": b"file\n", "_stdout.log": b"stream\n"}
            assert await read_log(node, work, "stdout") == b"stream\n"


@pytest.mark.parametrize("is_shared", [True, False])
def test_only_the_logs_of_a_shared_jobs_lines_stay_and_count_as_logs(tmp_path: Path, is_shared: bool):
    job_dir, outside = tmp_path / "job", tmp_path / "outside"
    for path in (job_dir / "lines/s-1/stdout.log", job_dir / "lines/s-1/data/stdout.log", outside / "file"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("text")
    (job_dir / "lines/s-2").symlink_to(outside)
    if is_shared:
        (job_dir / "lines.log").touch()
    assert measure_disk_usage(job_dir).scratch_bytes
    delete_scratch_files(job_dir)
    assert [path.relative_to(job_dir) for path in job_dir.rglob("stdout.log")] == (
        [Path("lines/s-1/stdout.log")] if is_shared else []
    )
    assert not measure_disk_usage(job_dir).scratch_bytes
    assert (outside / "file").exists()
