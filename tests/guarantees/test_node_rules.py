"""The guarantees that a node gives, for each kind of work, with a real agent and real processes."""

from __future__ import annotations

import dataclasses
import io
import json
import tarfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from executors.agent.artifacts import output_uploads
from executors.agent.runner.steps import shared_lines
from executors.jobs import input_files, synced_results
from executors.jobs.templates import derive_seed_from_id
from executors.process import boot_clock, shim_files
from executors.results import command_results
from executors.storage import packed_tree
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.jobs import StopJob
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.work import Work
from statemachine.settings import Timing
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import OutputRule
from statemachine.types import Input
from tests.executors.agents import OPTIONS, AgentNode, list_job_pids, run_agent_node, wait_until_start_reported
from tests.guarantees.kinds import (
    COMMANDS,
    INPUTS_PREVENT_SHARING,
    ITEM,
    RUN_HAS_NO_INPUTS,
    SHARED_LINES,
    TEMPLATE_ITEMS,
    TIME_LIMIT_S,
    Kind,
    build_placement,
    build_request,
    name_neighbor,
)
from tests.guarantees.table import checks
from tests.support.memory_cluster import QUICK
from tests.support.state_machine import define_project
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

NODE, PROJECT = "n1", "othello"
LEASE_S = 180
TIMING = replace(QUICK, lease_ms={"default": LEASE_S * 1000})
#: A script tells the test that it is running, and can then wait for the test. Both files are in `tmp_path`.
SIGNAL_START = 'touch "$TEST_DIR/started"'
WAIT_FOR_TEST = f'{SIGNAL_START}; until [ -e "$TEST_DIR/go" ]; do sleep 0.02; done'
WRITE_RESULT = "echo done > result"


@pytest.fixture(autouse=True)
def prepare_node_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_DIR", str(tmp_path))
    # On a busy machine, the real window could close during any line, and a real sync could take seconds.
    monkeypatch.setattr(shared_lines, "SHARING_WINDOW_MS", TIME_LIMIT_S * 1000)
    monkeypatch.setattr(synced_results, "sync_file_system", lambda _: True)


@dataclasses.dataclass
class Script:
    """The item `ITEM`, which runs a Bash script on a real node."""

    node: AgentNode
    kind: Kind
    test_dir: Path

    @property
    def row(self) -> Work:
        return self.node.cluster.work(ITEM)

    @property
    def last_job(self) -> Job:
        return self.node.cluster.jobs_of(ITEM)[-1]

    def assign(self, text: str = "", neighbor_script: str = "true", **options: Any) -> Job:
        """Queue the item if `text` is given, and return its next job, which may be a shared one."""
        cluster = self.node.cluster
        for command in build_request(self.kind, text, **options) if text else ():
            cluster.apply_commands(command)
        for command in build_placement(cluster.state, self.kind, ITEM, NODE, neighbor_script=neighbor_script):
            cluster.apply_commands(command)
        return cluster.state.jobs[self.row.job]

    async def start(self, text: str, **options: Any) -> Job:
        job = self.assign(text, **options)
        await wait_until_async((self.test_dir / "started").exists)
        await wait_until_start_reported(self.node.cluster, job.job)
        return job

    def release(self) -> None:
        (self.test_dir / "go").touch()

    async def wait_for_end(self, job: Job) -> None:
        await wait_until_async(lambda: self.node.cluster.state.jobs[job.job].actual not in LIVE_JOB)

    async def run(self, text: str = "", **options: Any) -> None:
        await self.wait_for_end(self.assign(text, **options))

    def store_file(self, content: bytes, kind: str) -> str:
        digest = self.node.agent.resources.store.blobs.add(content)
        self.node.cluster.apply_commands(RegisterArtifact(digest, len(content), kind, "", NODE))
        return digest

    def add_project(self, *build: str) -> str:
        """Add a project with the files `kept` and `changed`, and return its code version."""
        source, archive = self.test_dir / "source", io.BytesIO()
        source.mkdir()
        for name in ("kept", "changed"):
            (source / name).write_text("old")
        packed_tree.pack_source_tree(source, ["kept", "changed"], archive)
        digest = self.store_file(archive.getvalue(), "project")
        self.node.cluster.apply_commands(define_project(ProjectVersion(digest, build=build)))
        return digest

    def read_files(self, work: str = ITEM) -> dict[str, bytes]:
        """Return the registered files of an item's last job, including those in an archive of results."""
        files = {}
        for output in self.node.cluster.jobs_of(work)[-1].outputs:
            path = self.node.agent.resources.store.blobs.path_for_digest(output.digest)
            assert self.node.cluster.state.artifacts[output.digest].holders == (NODE,)
            if output.kind == SWEEP_RESULTS:
                with tarfile.open(path) as archive:
                    members = (member for member in archive if member.isfile() and member.name.startswith(f"{work}/"))
                    files |= {member.name.partition("/")[2]: archive.extractfile(member).read() for member in members}
            elif output.kind != "checkpoint":
                files[output.path] = path.read_bytes()
        return files

    def assert_completed_once(self) -> None:
        assert (self.row.status, self.read_files()) == ("completed", {"result": b"done\n"})
        assert self.node.agent.status().started <= 1


@asynccontextmanager
async def open_script(tmp_path: Path, kind: Kind, timing: Timing = TIMING, **agent: Any) -> AsyncIterator[Script]:
    async with run_agent_node(tmp_path / "node", timing, **agent) as node:
        yield Script(node, kind, tmp_path)


# --- results ----------------------------------------------------------------------------------------


@checks("An output of a template", (COMMANDS, "A command declares no outputs, and its files are stored as they are."))
@pytest.mark.parametrize(("size_filter", "counts"), [("cat", [{"rows": 1_000}]), ("head -c 500", [])])
async def test_an_output_is_counted_only_if_it_is_whole(tmp_path: Path, kind: Kind, size_filter: str, counts: list):
    async with open_script(tmp_path, kind) as script:
        rule = OutputRule("rows.gz", "table", count="lines", unit="rows")
        await script.run(f"seq 1000 | gzip | {size_filter} > rows.gz", output=rule)
        assert script.row.status == ("completed" if counts else "failed")
        assert [output.counts for output in script.last_job.outputs] == counts


@checks("A command keeps", (TEMPLATE_ITEMS, "A template declares its outputs, which count only if its job succeeds."))
@pytest.mark.parametrize("status", ["completed", "failed", "cancelled"])
async def test_a_command_keeps_its_results_however_it_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: Kind, status: str
):
    monkeypatch.setattr(command_results, "MAX_TREE_BYTES", 100)
    files = 'echo a > "$RINGRIFT_OUT/a"; mkdir log; echo b > log/b; echo c > changed; seq 100 > large; echo A=1 > .env'
    ending = {"completed": "", "failed": "exit 3", "cancelled": "sleep 600"}[status]
    async with open_script(tmp_path, kind, options=dataclasses.replace(OPTIONS, max_log_bytes=4_096)) as script:
        script.add_project()
        job = await script.start(f"{files}; seq 5000; echo error >&2; {SIGNAL_START}; {ending}", project=PROJECT)
        if status == "cancelled":
            script.node.cluster.apply_commands(CancelWork(ITEM))
        await script.wait_for_end(job)
        results, stdout = script.read_files(), "".join(f"{number + 1}\n" for number in range(5_000)).encode()
        assert script.row.status == status
        for omissions in (results.pop(command_results.OMISSIONS_FILE).decode(), script.last_job.outputs[0].omitted):
            assert all(name in omissions for name in (".env", "large"))
        assert results.pop("stderr.log").startswith(b"error\n")
        assert results == {"a": b"a\n", "log/b": b"b\n", "changed": b"c\n", "stdout.log": stdout}


@checks("A command fails if", (TEMPLATE_ITEMS, "A template's process is a daemon unless it writes an output."))
async def test_a_command_whose_process_is_killed_fails(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind, replace(TIMING, grace_ms=200)) as script:
        await script.run(f"{WRITE_RESULT}; sleep 600 &")
        assert (script.row.status, script.read_files()["result"]) == ("failed", b"done\n")
        assert "sleep" in script.last_job.error


@checks("A stopped job does not")
async def test_a_stopped_item_resumes_from_its_checkpoint(tmp_path: Path, kind: Kind):
    save = '"$RINGRIFT_JOB_DIR/checkpoint/save"'
    text = f"cp {save} result && exit; trap 'echo half > result; echo saved > {save}; exit 0' TERM; {WAIT_FOR_TEST}"
    async with open_script(tmp_path, kind) as script:
        cluster, job = script.node.cluster, await script.start(text)
        cluster.apply_commands(StopJob(job.job, job.fence, "a test"))
        await script.wait_for_end(job)
        assert script.row.status == ("failed" if kind is Kind.RUN else "pending")
        cluster.apply_commands(RetryWork(ITEM))
        await script.run()
        assert (script.row.status, script.read_files()) == ("completed", {"result": b"saved\n"})
        assert not any(file.kind == "checkpoint" for file in cluster.state.artifacts.values())


@checks("Every work item has its own")
@pytest.mark.parametrize("exit_code", [0, 3])
async def test_an_item_has_its_own_identity_and_outcome(tmp_path: Path, kind: Kind, exit_code: int):
    text = f'echo "$RINGRIFT_JOB_ID"; ls -A; cat "$RINGRIFT_SPEC" > "$TEST_DIR/spec"; {WRITE_RESULT}; exit {exit_code}'
    async with open_script(tmp_path, kind) as script:
        await script.run(text, neighbor_script="echo other; echo other > other; exit 7")
        job, spec = script.last_job, json.loads((tmp_path / "spec").read_bytes())
        log = b"".join([chunk async for chunk in script.node.agent.logs.find_log(job.job, job).follow("stdout")])
        assert (job.job, job.exit_code, log) == (f"{ITEM}.1", exit_code, f"{ITEM}.1\n".encode())
        assert (spec["job"], spec["work"]["work"], spec["seed"]) == (job.job, ITEM, derive_seed_from_id(ITEM))
        assert "other" not in script.read_files()
        if kind in SHARED_LINES:
            assert script.node.cluster.jobs_of(name_neighbor(ITEM))[-1].exit_code == 7
            assert script.read_files(name_neighbor(ITEM)) == {"other": b"other\n", "stdout.log": b"other\n"}


# --- interruptions ----------------------------------------------------------------------------------


@checks("A job survives a crash")
async def test_a_job_survives_a_crash_and_a_restart_of_its_node(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind) as script:
        node, job = script.node, await script.start(f"{WAIT_FOR_TEST}; {WRITE_RESULT}")
        for end_agent in (node.crash, lambda: node.agent.stop()):
            await end_agent()
            await node.restart_agent()
            await wait_until_async(lambda: node.agent.status().joined and node.agent.status().running)
        script.release()
        await script.wait_for_end(job)
        script.assert_completed_once()


@checks("A job survives a crash")
async def test_a_node_that_stops_its_jobs_registers_their_checkpoints(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind) as script:
        await script.start(f"""trap 'echo saved > "$RINGRIFT_JOB_DIR/checkpoint/save"; exit 1' TERM; {WAIT_FOR_TEST}""")
        await script.node.agent.stop(stop_jobs=True)
        assert script.last_job.actual == "stopped"
        assert [record.job for record in script.row.checkpoints] == [script.last_job.job]


def read_stop_time_s(node: AgentNode, job: Job) -> float:
    """Return when the shim stops the program. A shim reads the real clock, which a test cannot advance."""
    folder = node.folder(job.job)
    order = json.loads((folder / "order.json").read_text())
    return shim_files.read_lease(str(folder), 0.0) - order["margin_s"] - order["grace_s"]


@checks("An outage of the voters")
async def test_a_job_runs_through_an_outage(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind) as script:
        node, job = script.node, await script.start(f"{WAIT_FOR_TEST}; {WRITE_RESULT}")
        cluster = node.cluster
        await wait_until_async(lambda: read_stop_time_s(node, job) > cluster.clock.boot_s() + 2 * LEASE_S)
        cluster.is_disconnected = True
        cluster.advance_clock(2 * LEASE_S)
        assert cluster.state.jobs[job.job].actual == "lost"
        node.agent.events.reconcile_requested.set()
        await wait_until_async(lambda: node.agent.status().last_pass_at_ms >= cluster.clock.wall_ms())
        cluster.is_disconnected = False
        await cluster.advance_until(lambda: cluster.state.peers[NODE].status == "alive")
        script.release()
        await script.wait_for_end(job)
        script.assert_completed_once()


@checks("A reboot loses no result")
async def test_a_synced_result_counts_after_a_reboot(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind, boot_id="first") as script:
        node, job = script.node, await script.start(f"{WAIT_FOR_TEST}; {WRITE_RESULT}")

        def advance_clock_and_check_sync() -> bool:
            node.cluster.advance_clock(0.1)
            return (node.folder(job.job) / synced_results.MARKER_FILE).exists()

        node.cluster.is_disconnected = True
        script.release()
        await wait_until_async((node.folder(job.job) / "exit.json").exists)
        await wait_until_async(advance_clock_and_check_sync)
        await node.crash()
        node.cluster.advance_clock(2 * LEASE_S)
        node.cluster.is_disconnected = False
        await node.restart_agent(boot_id="second")
        await wait_until_async(lambda: node.agent.status().joined and not node.agent.runners)
        script.assert_completed_once()


@checks("A program is stopped with")
async def test_a_program_that_ignores_the_signal_is_killed_with_its_children(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind, replace(TIMING, grace_ms=200)) as script:
        job = await script.start(f"trap '' TERM; setsid sleep 600 & {SIGNAL_START}; sleep 600")
        script.node.cluster.apply_commands(CancelWork(ITEM))
        await script.wait_for_end(job)
        await wait_until_async(lambda: not list_job_pids(script.node.data_dir))
        assert script.node.cluster.state.jobs[job.job].exit_code == 137


@checks("A program is stopped with")
async def test_the_time_limit_holds_without_the_node_process(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind) as script:
        node, job = script.node, await script.start(WAIT_FOR_TEST)
        (runner,) = node.agent.runners.values()
        deadline_s = pytest.approx(runner.started_at_s + job.timeout_ms / 1000, abs=0.01)
        await wait_until_async(lambda: read_stop_time_s(node, job) == deadline_s)
        await node.crash()
        node.cluster.advance_clock(job.timeout_ms / 1000 + 1)
        # For the shim's real clock, the deadline is now within the grace period.
        shim_files.write_lease(str(node.folder(job.job)), boot_clock.seconds_since_boot() + TIMING.grace_ms / 1000)
        await wait_until_async((node.folder(job.job) / "exit.json").exists)
        await node.restart_agent()
        await wait_until_async(lambda: node.agent.status().joined and not node.agent.runners)
        assert (script.row.status, script.row.error_class) == ("failed", "timeout")


# --- inputs, failing nodes and files ----------------------------------------------------------------


@checks("A program never starts with", RUN_HAS_NO_INPUTS, INPUTS_PREVENT_SHARING)
async def test_a_program_changes_only_its_copy_of_an_input(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: Kind):
    monkeypatch.setattr(input_files, "clone_file", lambda source, target: False)
    path = '"$RINGRIFT_JOB_DIR/inputs/book"'
    async with open_script(tmp_path, kind) as script:
        digest = script.store_file(b"done\n", "book")
        await script.run(f"cat {path} > result; chmod u+w {path}; echo x > {path}", inputs=(Input("book", digest),))
        script.assert_completed_once()
        assert script.node.agent.resources.store.blobs.path_for_digest(digest).read_bytes() == b"done\n"


@checks("A machine that lacks")
async def test_a_failed_build_uses_no_attempt(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind) as script:
        version = script.add_project("false")
        await script.run(WRITE_RESULT, project=PROJECT)
        await wait_until_async(lambda: version in script.node.cluster.state.peers[NODE].lacking)
        assert (script.row.status, script.row.attempts) == ("pending", 0)


@checks("The out-of-memory killer")
async def test_a_program_has_a_higher_oom_score_than_its_node(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind) as script:
        await script.run("cat /proc/self/oom_score_adj > score")
        node_score = int(Path("/proc/self/oom_score_adj").read_text())
        assert int(script.read_files()["score"]) >= min(node_score + 500, 1000)


@checks("With default settings")
async def test_an_ephemeral_node_completes_nothing_without_a_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: Kind
):
    monkeypatch.setattr(output_uploads, "EPHEMERAL_WAIT_S", 0.0)
    async with open_script(tmp_path, kind, options=dataclasses.replace(OPTIONS, ephemeral=True)) as script:
        await script.run(WRITE_RESULT)
        assert script.last_job.error_class == "infrastructure"
        assert script.row.status == ("failed" if kind is Kind.RUN else "pending")


@checks("A build or job that installs")
async def test_a_program_would_install_into_the_environment_of_its_job(tmp_path: Path, kind: Kind):
    async with open_script(tmp_path, kind) as script:
        job = script.assign("python -c 'import sysconfig; print(sysconfig.get_path(\"purelib\"))' > target")
        await script.wait_for_end(job)
        assert Path(script.read_files()["target"].decode()).is_relative_to(script.node.folder(job.job))
