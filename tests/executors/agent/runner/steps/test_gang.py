"""The agents of a gang's members: the start barrier, the rendezvous values, results and checkpoints."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from executors.agent.options import AgentOptions
from executors.agent.runner.steps import gang as gang_steps
from executors.machine.gang_network import find_interface_address
from executors.storage.store import BlobStore
from statemachine.commands.gangs import MemberPlacement, PlaceGang
from statemachine.commands.work import CancelWork
from statemachine.settings import Artifacts
from statemachine.settings.templates import Restart, Template
from statemachine.types import Needs
from statemachine.work.gang_members import gang_network
from tests.executors.agents import OPTIONS, AgentNode, build_python_template, run_agent_node, run_async_test
from tests.support.memory_cluster import QUICK, MemoryCluster
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

LOOPBACK = next(name for name in psutil.net_if_addrs() if find_interface_address(name) == "127.0.0.1")
MEMBER: AgentOptions = replace(OPTIONS, gang_network="test", gang_interface=LOOPBACK)
#: Rank 1 sends its environment to rank 0, which reports it as the result.
MEETS = """
import json, os, socket, time
address = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
if os.environ["NODE_RANK"] == "0":
    message = socket.create_server(address).accept()[0].makefile().read()
    json.dump({"metrics": {"peer": message}}, open("result.json", "w"))
else:
    while (connection := socket.socket()).connect_ex(address): time.sleep(0.02)
    connection.sendall((os.environ["GLOO_SOCKET_IFNAME"] + " " + os.environ["PLACE"]).encode())
"""
#: In the first attempt, both ranks write checkpoint files. Rank 1 then fails, and rank 0 reports a partial result.
RESUMES = """
import json, os, signal, sys, time
rank, files = os.environ["NODE_RANK"], sorted(name for name in os.listdir("checkpoint") if name[0] != ".")
if files:
    json.dump({"metrics": {"files": " ".join(files)}}, open("result.json", "w"))
    print("files", files, flush=True)
    sys.exit(0)
def stop(*_):
    json.dump({"counts": {"steps": 1}, "stopped": True}, open("result.json", "w"))
    sys.exit(0)
signal.signal(15, stop)
open("checkpoint/of-rank-" + rank, "w").write("x")
print("up", flush=True)
while not os.path.exists("fail"): time.sleep(0.02)
sys.exit(1)
"""


@asynccontextmanager
async def pair(folder: Path, template: Template) -> AsyncIterator[tuple[MemoryCluster, AgentNode, AgentNode]]:
    """Start two agents on one gang network and queue the item `w`. They share a store, so they transfer no files."""
    cluster, blobs = MemoryCluster(), BlobStore(folder / "artifacts")
    cluster.change_setting("timing", QUICK)
    cluster.change_setting("template/t", template)
    cluster.add_work("w", "t", needs=Needs(nodes=2))
    nodes = [AgentNode(cluster, folder / name, peer=name, options=MEMBER, blobs=blobs) for name in ("a", "b")]
    try:
        for member in nodes:
            await member.wait_until_joined()
        yield cluster, nodes[0], nodes[1]
    finally:
        await asyncio.gather(*(member.agent.stop(stop_jobs=True) for member in nodes))
        await asyncio.gather(*(member.task for member in nodes), return_exceptions=True)


def place(cluster: MemoryCluster, *peers: str) -> None:
    cluster.apply_commands(
        PlaceGang("w", tuple(MemberPlacement(peer, cluster.state.peers[peer].incarnation) for peer in peers))
    )


async def rank_0_is_ready(cluster: MemoryCluster) -> None:
    await wait_until_async(lambda: (gang := cluster.state.jobs["w.1"].gang) and gang.ready)


def test_members_wait_for_each_other_even_across_an_agent_restart(tmp_path: Path) -> None:
    async def test() -> None:
        template = build_python_template(MEETS, env={"PLACE": "{rank}/{nodes}"})
        async with pair(tmp_path, template) as (cluster, first, second):
            await second.crash()
            place(cluster, "a", "b")
            await rank_0_is_ready(cluster)
            await first.crash()
            assert not list((first.data_dir / "jobs").iterdir())
            await first.restart_agent()
            await second.restart_agent()
            await wait_until_async(lambda: all(job.finished_at_ms for job in cluster.jobs_of("w")))
            work = cluster.work("w")
            assert (work.status, work.grants, work.metrics["peer"]) == ("completed", 1, f"{LOOPBACK} 1/2")
            assert json.loads((second.folder("w.1.r1") / "spec.json").read_text())["rank"] == 1

    run_async_test(test)


@pytest.mark.parametrize(("other_member_fails", "blamed_node"), [(True, "b"), (False, "a")])
async def test_a_connection_error_is_the_cause_only_if_no_other_member_fails(
    tmp_path: Path, other_member_fails: bool, blamed_node: str
) -> None:
    script = (
        "if [ {rank} = 0 ]; then echo 'RuntimeError: Connection closed by peer' >&2; exit 1; fi\n"
        f"until [ -e {tmp_path}/fail ]; do sleep 0.02; done; exit 3"
    )
    async with pair(tmp_path, Template(("sh", "-c", script))) as (cluster, _, _):
        place(cluster, "a", "b")
        await wait_until_async(lambda: cluster.clock.has_timer(gang_steps.PEER_ERROR_DELAY_S))
        if other_member_fails:
            (tmp_path / "fail").touch()
        else:
            cluster.advance_clock(gang_steps.PEER_ERROR_DELAY_S)
        await wait_until_async(lambda: cluster.work("w").failed_on)
        assert cluster.work("w").failed_on == (blamed_node,)


def test_a_member_at_the_barrier_is_released_when_the_item_is_cancelled(tmp_path: Path) -> None:
    async def test() -> None:
        async with pair(tmp_path, build_python_template(MEETS)) as (cluster, first, second):
            await second.crash()
            place(cluster, "a", "b")
            await rank_0_is_ready(cluster)
            cluster.apply_commands(CancelWork("w"))
            await second.restart_agent()
            await wait_until_async(lambda: [job.actual for job in cluster.jobs_of("w")] == ["stopped", "stopped"])
            assert first.agent.status().started == 0

    run_async_test(test)


def test_all_members_resume_from_the_checkpoint_of_rank_0_only(tmp_path: Path) -> None:
    async def test() -> None:
        template = build_python_template(RESUMES, restart=Restart(on=("user",), delay_ms=0))
        async with pair(tmp_path, template) as (cluster, first, second):
            for name in ("w", "another-item"):
                (first.data_dir / "checkpoints" / name).mkdir(parents=True)
                (first.data_dir / "checkpoints" / name / "stale").write_text("x")
            place(cluster, "a", "b")
            await first.wait_for_output("w.1", "up")
            await second.wait_for_output("w.1.r1", "up")
            (second.folder("w.1.r1") / "fail").touch()
            await wait_until_async(lambda: cluster.work("w").status == "pending")
            assert (cluster.work("w").attempts, cluster.work("w").failed_on) == (1, ("b",))
            cluster.skip_backoff("w")
            place(cluster, "b", "a")
            await wait_until_async(lambda: cluster.work("w").status == "completed")
            assert cluster.work("w").metrics["files"] == "of-rank-0"
            assert (first.data_dir / "checkpoints/another-item/stale").exists()

    run_async_test(test)


@pytest.mark.parametrize(("interface", "network"), [(LOOPBACK, "test"), ("missing0", "")])
def test_a_node_announces_its_network_only_if_the_interface_has_an_address(
    tmp_path: Path, interface: str, network: str
) -> None:
    async def test() -> None:
        async with run_agent_node(tmp_path, options=replace(MEMBER, gang_interface=interface)) as member:
            assert gang_network(member.cluster.state.peers["n1"]) == network

    run_async_test(test)


def test_only_rank_0_stores_its_training_state(tmp_path: Path) -> None:
    async def test() -> None:
        code = "import os; open('inputs/state/rank', 'w').write(os.environ['NODE_RANK'])" + MEETS
        async with pair(tmp_path, build_python_template(code, env={"PLACE": ""}, state=True)) as (cluster, _, _):
            # These agents serve no files, so the job must not wait for a second copy.
            cluster.change_setting("artifacts", Artifacts(copies={"model": 0}))
            place(cluster, "a", "b")
            await wait_until_async(lambda: all(job.finished_at_ms for job in cluster.jobs_of("w")))
            (state,) = cluster.state.jobs["w.1"].outputs
            assert BlobStore(tmp_path / "artifacts").digests() == {state.digest}

    run_async_test(test)
