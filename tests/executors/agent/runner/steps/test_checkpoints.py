"""Passing checkpoints between attempts, on one node and across nodes."""

from __future__ import annotations

import io
import os
import re
import tarfile
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import httpx
import pytest

from executors.jobs.checkpoint_archive import BadCheckpoint
from executors.jobs.job_dir import CheckpointDirectory
from executors.storage.store import BlobStore
from statemachine.commands import decode_command
from statemachine.commands.checkpoints import SaveCheckpoint2
from statemachine.commands.jobs import StopJob
from statemachine.commands.peers import DrainPeer
from statemachine.replica import CommittedProposal
from statemachine.schema.jobs import Actual
from statemachine.schema.work import WorkStatus
from tests.executors.agents import AgentNode, build_python_template, run_agent_node, run_async_test
from tests.support.memory_cluster import MemoryCluster
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

#: Continues counting from its checkpoint, and saves a checkpoint when asked to stop.
COUNTS = """
import json, os, signal, sys, time
path = "checkpoint/count"
count = int(open(path).read()) if os.path.exists(path) else 0
def end(*_):
    open(path, "w").write(str(count + 1))
    sys.exit(0)
signal.signal(15, end)
print("up", flush=True)
if count == 2:
    open("result.json", "w").write(json.dumps({"metrics": {"count": count}}))
    sys.exit(0)
time.sleep(600)
"""


def blobs_of(root: Path) -> BlobStore:
    return BlobStore(root / "artifacts")


def made(root: Path, **files: str) -> CheckpointDirectory:
    found = CheckpointDirectory(root, "w", blobs_of(root))
    for name, text in files.items():
        path = found.path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return found


def test_checkpoint_keeps_its_timestamps_on_another_node(tmp_path: Path) -> None:
    here = made(tmp_path / "a", net="weights", **{"deep/log": "lines"})
    os.utime(here.path / "net", (1_000_000, 1_000_000))
    packed = here.pack()
    assert packed is not None
    digest, size = packed
    file = blobs_of(tmp_path / "a").path(digest)
    assert file is not None
    assert file.stat().st_size == size
    there = made(tmp_path / "b", old="of an earlier attempt")
    assert not there.is_up_to_date_with_archive(digest)
    there.unpack(file, digest)
    assert there.is_up_to_date_with_archive(digest)
    assert sorted(p.name for p in there.path.rglob("*") if p.is_file()) == ["log", "net"]
    assert (there.path / "net").stat().st_mtime == 1_000_000
    assert there.pack() == packed, "the same content is the same file"


def test_empty_checkpoint_is_ignored_and_items_never_share_one(tmp_path: Path) -> None:
    assert CheckpointDirectory(tmp_path, "w", blobs_of(tmp_path)).pack() is None
    one, other = made(tmp_path, net="weights"), CheckpointDirectory(tmp_path, "v", blobs_of(tmp_path))
    other.path.mkdir(parents=True)
    (other.path / "net").write_text("weights")
    os.utime(other.path / "net", (1_000_000, 1_000_000))
    os.utime(one.path / "net", (1_000_000, 1_000_000))
    assert one.pack() != other.pack()


@pytest.mark.parametrize("name", ["../out", "/etc/out", "link"])
def test_an_archive_that_reaches_out_of_its_folder_is_refused_and_changes_nothing(tmp_path: Path, name: str) -> None:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        info = tarfile.TarInfo(name)
        if name == "link":
            info.type, info.linkname = tarfile.SYMTYPE, "/etc"
        tar.addfile(info, io.BytesIO())
    bad = tmp_path / "bad"
    bad.write_bytes(data.getvalue())
    here = made(tmp_path / "a", net="weights")
    with pytest.raises(BadCheckpoint, match=re.escape(name)):
        here.unpack(bad, "d")
    bad.write_bytes(b"no archive")
    with pytest.raises(BadCheckpoint):
        here.unpack(bad, "d")
    assert (here.path / "net").read_text() == "weights"


async def two_nodes(
    tmp_path: Path, test: Callable[[MemoryCluster, AgentNode, AgentNode], Awaitable[None]], **agent: Any
) -> None:
    """Nodes n1 and n2 that fetch each other's files."""
    stores = {"n1": blobs_of(tmp_path / "n1"), "n2": blobs_of(tmp_path / "n2")}

    def serve(request: httpx.Request) -> httpx.Response:
        path = stores[request.url.host].path(request.url.path.rpartition("/")[2])
        return httpx.Response(200, stream=httpx.ByteStream(path.read_bytes())) if path else httpx.Response(404)

    async with (
        httpx.AsyncClient(transport=httpx.MockTransport(serve)) as http,
        run_agent_node(tmp_path / "n1", http=http, **agent) as one,
    ):
        other = AgentNode(one.cluster, tmp_path / "n2", peer="n2", address="http://n2:1", http=http, **agent)
        await other.wait_until_joined()
        try:
            await test(one.cluster, one, other)
        finally:
            await other.agent.stop(stop_jobs=True)


def test_stopped_job_resumes_on_another_node(tmp_path: Path) -> None:
    async def go(cluster: MemoryCluster, one: AgentNode, other: AgentNode) -> None:
        cluster.change_setting("template/t", build_python_template(COUNTS))
        cluster.add_work("w", "t")
        for peer, at in (("n1", one), ("n2", other)):
            job = cluster.place_work("w", peer)
            await at.wait_for_output(job.job, "up")
            await wait_until_async(lambda job=job: cluster.state.jobs[job.job].actual is Actual.RUNNING)
            cluster.apply_commands(StopJob(job.job, job.fence, "a test"))
            await wait_until_async(lambda: cluster.work("w").status is WorkStatus.PENDING)
            cluster.skip_backoff("w")
        # The first node's local checkpoint is older than the one that the second node saved.
        cluster.place_work("w", "n1")
        await wait_until_async(lambda: cluster.work("w").status is WorkStatus.COMPLETED)
        assert cluster.work("w").metrics == {"count": "2"}
        assert not [row for row in cluster.state.artifacts.values() if row.kind == "checkpoint"]

    run_async_test(lambda: two_nodes(tmp_path, go))


def test_drain_deadline_requeues_work_with_its_checkpoint(tmp_path: Path) -> None:
    async def go(cluster: MemoryCluster, one: AgentNode, _: AgentNode) -> None:
        cluster.change_setting("template/t", build_python_template(COUNTS))
        cluster.add_work("w", "t")
        job = cluster.place_work("w", "n1")
        await one.wait_for_output(job.job, "up")
        cluster.apply_commands(DrainPeer("n1", True, "a test", deadline_ms=1))
        cluster.advance_clock(1)
        await wait_until_async(lambda: cluster.work("w").status is WorkStatus.PENDING)
        (file,) = [row for row in cluster.state.artifacts.values() if row.kind == "checkpoint"]
        assert (file.job, file.holders) == (job.job, ("n1",))

    run_async_test(lambda: two_nodes(tmp_path, go))


def test_unavailable_checkpoint_does_not_block_the_job(tmp_path: Path) -> None:
    async def go(cluster: MemoryCluster, one: AgentNode, other: AgentNode) -> None:
        cluster.change_setting("template/t", build_python_template(COUNTS))
        cluster.add_work("w", "t")
        job = cluster.place_work("w", "n1")
        await one.wait_for_output(job.job, "up")
        await wait_until_async(lambda: cluster.state.jobs[job.job].actual is Actual.RUNNING)
        cluster.apply_commands(StopJob(job.job, job.fence, "a test"))
        await wait_until_async(lambda: cluster.work("w").status is WorkStatus.PENDING)
        (digest,) = cluster.state.artifacts
        one.agent.resources.store.blobs.path_for_digest(digest).unlink()
        cluster.skip_backoff("w")
        job = cluster.place_work("w", "n2")
        await other.wait_for_output(job.job, "up")

    run_async_test(lambda: two_nodes(tmp_path, go))


async def test_a_checkpoint_is_there_for_the_next_attempt_and_goes_when_the_item_is_done(tmp_path: Path) -> None:
    code = """
import json, os, sys
if not os.path.exists("checkpoint/half"):
    open("checkpoint/half", "w").write("half")
    sys.exit(1)
open("result.json", "w").write(json.dumps({"metrics": {"found": open("checkpoint/half").read()}}))
"""

    async with run_agent_node(tmp_path) as one:
        one.cluster.change_setting("template/t", build_python_template(code))
        one.cluster.add_work("w", "t")
        first = one.cluster.place_work("w", "n1")
        await wait_until_async(lambda: one.cluster.state.jobs[first.job].actual is Actual.FAILED)
        one.cluster.skip_backoff("w")
        one.cluster.place_work("w", "n1")
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        assert one.cluster.work("w").metrics == {"found": "half"}
        await wait_until_async(lambda: not one.agent.runners)
        assert not list((tmp_path / "checkpoints").iterdir())


async def test_a_checkpoint_stays_in_the_store_until_the_cluster_has_answered(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        blobs, propose = one.agent.resources.store.blobs, one.cluster.propose
        swept: dict[str, list[str]] = {}

        async def late(commands: Sequence[bytes]) -> CommittedProposal:
            for command in map(decode_command, commands):
                if isinstance(command, SaveCheckpoint2):
                    swept[command.digest] = list(blobs.collect_garbage([command.digest], 0.0))
            return await propose(commands)

        one.cluster.propose = late
        job = one.assign_job(build_python_template("open('checkpoint/half', 'w').write('half'); raise SystemExit(1)"))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        (digest,) = one.cluster.state.artifacts
        assert swept == {digest: []}
        assert blobs.path(digest) is not None
