"""Checkpoints of running jobs: registered at an interval, restored elsewhere, and reported when that fails."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

import httpx
import pytest
from msgspec.structs import replace

from executors.agent.artifacts.copy_queue import CopyQueue
from executors.agent.runner.steps import checkpoint_replication
from executors.drivers.local import LocalDriver
from executors.jobs.checkpoint_snapshot import CheckpointSnapshot
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands import decode_command, encode_command
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.checkpoints import SaveCheckpoint2
from statemachine.commands.jobs import FailJob, SaveCheckpoint, StopJob
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import CommittedProposal
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.settings import Timing
from statemachine.types import PeerFacts
from statemachine.work import checkpoints
from tests.executors.agent.runner.steps.test_checkpoints import two_nodes
from tests.executors.agents import WAIT, AgentNode, build_python_template, run_agent_node
from tests.support.memory_cluster import PATIENT, QUICK, MemoryCluster
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

OFTEN = replace(QUICK, checkpoint_ms=20)
#: Reports the checkpoint that it finds. Without a checkpoint it waits, and the test saves one on its behalf.
RESUMES = f"""
import json, os, sys
if os.path.exists("checkpoint/step"):
    open("result.json", "w").write(json.dumps(dict(metrics=dict(step=open("checkpoint/step").read()))))
    sys.exit(0)
{WAIT}
"""


def enable(cluster: MemoryCluster) -> None:
    cluster.change_setting("timing", OFTEN)


def kept(cluster: MemoryCluster) -> list[str]:
    return [row.digest for row in checkpoints.retained_checkpoints(cluster.state, cluster.work("w"))]


def events(cluster: MemoryCluster, kind: str) -> list[dict[str, str]]:
    return [event.detail for event in cluster.state.events.values() if event.kind == kind]


async def save(cluster: MemoryCluster, directory: Path, step: str) -> str:
    """Save a checkpoint as a program would, and return its digest once the cluster has registered it."""
    before = kept(cluster)[:1]
    (directory.parent / "draft").write_text(step)
    (directory.parent / "draft").replace(directory / "step")
    await cluster.advance_until(lambda: kept(cluster)[:1] != before)
    return kept(cluster)[0]


@pytest.fixture
def snapshots(monkeypatch: pytest.MonkeyPatch) -> list[CheckpointSnapshot]:
    """The snapshots that the test's agents have taken."""
    snapshots = []
    original = LocalDriver.snapshot_checkpoint

    async def recorded(*arguments: object) -> CheckpointSnapshot:
        snapshots.append(await original(*arguments))
        return snapshots[-1]

    monkeypatch.setattr(LocalDriver, "snapshot_checkpoint", recorded)
    return snapshots


async def test_each_save_is_registered_once_also_by_a_restarted_agent(
    tmp_path: Path, snapshots: list[CheckpointSnapshot]
) -> None:
    async with run_agent_node(tmp_path) as worker:
        cluster, directory = worker.cluster, tmp_path / "checkpoints/w"
        enable(cluster)
        await worker.start_program(WAIT)
        first = await save(cluster, directory, "1")
        snapshots.clear()
        await cluster.advance_until(lambda: len(snapshots) >= 3)
        assert sum(isinstance(command, SaveCheckpoint2) for command in cluster.commands) == 1
        await worker.crash()
        await worker.restart_agent()
        snapshots.clear()
        await cluster.advance_until(lambda: len(snapshots) >= 2)
        assert kept(cluster) == [first]
        second, third = await save(cluster, directory, "2"), await save(cluster, directory, "3")
        assert kept(cluster) == [third, second]
        assert len(cluster.jobs_of("w")) == 1


async def test_by_default_a_running_job_registers_its_checkpoint_after_5_minutes(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, Timing()) as worker:
        cluster = worker.cluster
        await worker.start_program(WAIT)
        (tmp_path / "checkpoints/w/step").write_text("1")
        due_ms = cluster.state.now_ms + 5 * 60_000
        await cluster.advance_until(lambda: cluster.state.now_ms >= due_ms)
        await wait_until_async(lambda: kept(cluster))
        assert cluster.work("w").status is WorkStatus.RUNNING


async def test_replication_is_off_until_the_setting_allows_it(
    tmp_path: Path, snapshots: list[CheckpointSnapshot]
) -> None:
    overdue_ms = 2 * QUICK.checkpoint_ms
    timing = replace(PATIENT, checkpoint_ms=0)
    async with run_agent_node(tmp_path, timing) as worker:
        await worker.start_program(WAIT)
        worker.cluster.advance_clock(overdue_ms / 1000)
        beats = len(worker.cluster.beats)
        await worker.cluster.advance_until(lambda: len(worker.cluster.beats) > beats + 5)
        assert not snapshots
        enable(worker.cluster)
        await save(worker.cluster, tmp_path / "checkpoints/w", "1")


@pytest.mark.parametrize(("damage", "step"), [("none", "2"), ("missing", "1"), ("unreadable", "1"), ("both", None)])
async def test_the_next_attempt_resumes_from_the_newest_usable_checkpoint(
    tmp_path: Path, damage: str, step: str | None
) -> None:
    async def scenario(cluster: MemoryCluster, first: AgentNode, second: AgentNode) -> None:
        enable(cluster)
        job, blobs = await first.start_program(RESUMES), first.agent.resources.store.blobs
        digests = [await save(cluster, first.data_dir / "checkpoints/w", "1")]
        if damage == "unreadable":
            cluster.apply_commands(SaveCheckpoint(job.job, job.fence, blobs.add(b"no archive"), 10))
        else:
            digests.append(await save(cluster, first.data_dir / "checkpoints/w", "2"))
        cluster.apply_commands(FailJob(job.job, job.fence, "lost", "a test"))
        await wait_until_async(lambda: not first.agent.runners)
        for digest in {"missing": digests[1:], "both": digests}.get(damage, ()):
            blobs.path_for_digest(digest).unlink()
        job = cluster.place_work("w", "n2")
        if step is None:
            await second.wait_for_output(job.job, "up")
            assert all(digest[:12] in cluster.work("w").reason for digest in digests)
        else:
            await wait_until_async(lambda: cluster.work("w").status is WorkStatus.COMPLETED)
            assert cluster.work("w").metrics == {"step": step}
            assert not cluster.state.artifacts
        assert [event["job"] for event in events(cluster, "CheckpointLost")] == [job.job] * (damage != "none")

    await two_nodes(tmp_path, scenario)


async def test_a_job_that_is_killed_while_saving_resumes_from_the_previous_checkpoint(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as worker:
        cluster, directory = worker.cluster, tmp_path / "checkpoints/w"
        enable(cluster)
        job = await worker.start_program(RESUMES)
        digest = await save(cluster, directory, "1")
        (tmp_path / "draft").write_bytes(b"PK\x03\x04 and no end")
        (tmp_path / "draft").replace(directory / "step")
        cluster.apply_commands(StopJob(job.job, job.fence, "a test"))
        await wait_until_async(lambda: cluster.work("w").status is WorkStatus.PENDING)
        cluster.skip_backoff("w")
        assert kept(cluster) == [digest]
        assert events(cluster, "CheckpointNotSaved")
        cluster.place_work("w", "n1")
        await wait_until_async(lambda: cluster.work("w").status is WorkStatus.COMPLETED)
        assert cluster.work("w").metrics == {"step": "1"}


async def test_a_checkpoint_that_stays_half_written_is_reported_once(
    tmp_path: Path, snapshots: list[CheckpointSnapshot]
) -> None:
    async with run_agent_node(tmp_path) as worker:
        enable(worker.cluster)
        await worker.start_program(f"file = open('checkpoint/net', 'w')\n{WAIT}")
        await worker.cluster.advance_until(lambda: sum(bool(snapshot.problem) for snapshot in snapshots) >= 6)
        assert len(events(worker.cluster, "CheckpointNotSaved")) == 1
        assert not kept(worker.cluster)


async def test_a_failed_upload_is_retried_and_a_stale_job_uploads_nothing(tmp_path: Path) -> None:
    requested: list[str] = []

    def refuse(request: httpx.Request) -> httpx.Response:
        requested.append(request.url.path.split("/")[2])
        return httpx.Response(507)

    async with (
        httpx.AsyncClient(transport=httpx.MockTransport(refuse)) as http,
        run_agent_node(tmp_path, http=http) as worker,
    ):
        cluster, directory = worker.cluster, tmp_path / "checkpoints/w"
        enable(cluster)
        cluster.apply_commands(
            JoinPeer("v1", 1, "boot", "voter", "http://v1:1", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL))
        )
        job = await worker.start_program(WAIT)
        digest = await save(cluster, directory, "1")
        await cluster.advance_until(lambda: events(cluster, "CheckpointNotSaved"))
        assert requested.count(digest) >= checkpoint_replication.FAILURES_BEFORE_REPORT
        (runner,) = worker.agent.runners.values()
        propose = cluster.propose

        async def propose_with_stale_fence(commands: Sequence[bytes]) -> CommittedProposal:
            match [decode_command(command) for command in commands]:
                case [SaveCheckpoint2() as registration]:
                    commands = [encode_command(replace(registration, fence=job.fence - 1))]
            return await propose(commands)

        cluster.propose = propose_with_stale_fence
        (directory / "step").write_text("2")
        await cluster.advance_until(lambda: runner.stop_requests.disowned)
        assert (kept(cluster), set(requested)) == ([digest], {digest})


async def test_an_upload_gives_way_to_the_files_that_jobs_wait_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    methods: list[str] = []
    is_paused, may_continue = asyncio.Event(), asyncio.Event()

    async def pause(queue: CopyQueue, copy: PlannedCopy) -> None:
        is_paused.set()
        await may_continue.wait()

    def accept(request: httpx.Request) -> httpx.Response:
        methods.append(request.method)
        return httpx.Response(200, json={"received_bytes": 0, "stored": request.method == "PUT"})

    monkeypatch.setattr(CopyQueue, "yield_to_awaited_files", pause)
    async with (
        httpx.AsyncClient(transport=httpx.MockTransport(accept)) as http,
        run_agent_node(tmp_path, http=http) as worker,
    ):
        enable(worker.cluster)
        facts = PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)
        worker.cluster.apply_commands(JoinPeer("v1", 1, "boot", "voter", "http://v1:1", facts))
        await worker.start_program(WAIT)
        await save(worker.cluster, tmp_path / "checkpoints/w", "1")
        await wait_until_async(is_paused.is_set)
        assert "PUT" not in methods
        may_continue.set()
        await wait_until_async(lambda: "PUT" in methods)


async def start_pipeline_job(node: AgentNode) -> Job:
    enable(node.cluster)
    node.cluster.change_setting("template/t", build_python_template(RESUMES))
    node.cluster.add_pipeline_work(AddWork("w", "task", template="t"))
    job = node.cluster.place_work("w", "n1")
    await node.wait_for_output(job.job, "up")
    return job


async def test_the_save_of_a_replaced_job_is_registered_after_its_reinstatement(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as worker:
        cluster, job = worker.cluster, await start_pipeline_job(worker)
        cluster.replace_job(job)
        (tmp_path / "draft").write_text("1")
        (tmp_path / "draft").replace(tmp_path / "checkpoints/w/step")
        await cluster.advance_until(lambda: SaveCheckpoint2 in map(type, cluster.commands))
        assert not kept(cluster)
        cluster.reinstate_job(job)
        await cluster.advance_until(lambda: kept(cluster))


@pytest.mark.parametrize("has_completed", [False, True])
async def test_a_replacement_resumes_from_the_uploaded_checkpoint_and_then_the_loser_deletes_its_directory(
    tmp_path: Path, has_completed: bool
) -> None:
    async def scenario(cluster: MemoryCluster, first: AgentNode, second: AgentNode) -> None:
        job, directory = await start_pipeline_job(first), first.data_dir / "checkpoints/w"
        uploaded = await save(cluster, directory, "1")
        second.agent.resources.store.blobs.add(first.agent.resources.store.blobs.path_for_digest(uploaded).read_bytes())
        cluster.apply_commands(AddHolder(uploaded, "n2"))
        await save(cluster, directory, "2")
        cluster.replace_job(job)
        if has_completed:
            cluster.place_work("w", "n2")
            await wait_until_async(lambda: cluster.work("w").status is WorkStatus.COMPLETED)
            assert cluster.work("w").metrics == {"step": "1"}
        cluster.apply_commands(StopJob(job.job, job.fence, "a test"))
        await wait_until_async(lambda: not first.agent.runners)
        assert directory.exists() != has_completed

    await two_nodes(tmp_path, scenario)
