"""Tests of how a node handles failures of its agent, its cluster and its own shutdown."""

from __future__ import annotations

import asyncio
import errno
import os
import pty
import re
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from executors.agent.agent import Agent
from executors.agent.heartbeat_sender import AgentRefused
from executors.agent.resources import NodeIdentity, open_node_resources
from executors.agent.state_db import StateDbError
from executors.backoff import Backoff
from executors.storage.disk_errors import DiskError
from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.client import Client
from ringrift_cluster.config.derived_config import resolve_node_config
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.node import process
from ringrift_cluster.node.agent_supervisor import AgentSupervisor
from ringrift_cluster.node.follower_checks import shut_down_follower_if_needed, shut_down_if_following_itself
from ringrift_cluster.node.node import Node, SetupError
from ringrift_cluster.node.parts import AgentComponent, BackgroundTasks
from ringrift_cluster.node.role import NodeRole
from ringrift_cluster.node.shutdown import EXIT_HALTED, EXIT_RESTART, EXIT_SETUP
from ringrift_cluster.protocol.work import NewWork
from ringrift_cluster.raft.errors import VoterRemoved
from tests.executors.agents import OPTIONS, WAIT, build_python_template, list_job_pids, run_agent_node
from tests.ringrift_cluster.node.patched_node import PatchedNode, hang_in_leadership, hang_on_disk, write_to_terminal
from tests.support.extensions import LOADED_EXTENSIONS
from tests.support.memory_replica import MemoryReplica
from tests.support.messages import build_mention_pattern, mentions
from tests.support.node_processes import NodeProcess, free_ports
from tests.support.waiting import wait_until


class StubAgent:
    """An agent that joins and then runs `life`."""

    def __init__(self, life: Callable[[], Any], joined: bool) -> None:
        self.resources = SimpleNamespace(data_dir=Path())
        self._life = life
        self._joined = joined

    async def run(self) -> None:
        await self._life()

    def status(self) -> Any:
        return type("Status", (), {"joined": self._joined, "running": 2})


@pytest.fixture
def one(tmp_path: Path) -> Iterator[Node]:
    config = resolve_node_config(
        load_node_settings({"cluster": "a=127.0.0.1:9001", "node_id": "f1", "port": 9031, "data_dir": str(tmp_path)}),
        stored_id=None,
        hostname="box",
        fresh_id="f1",
    )
    with socket.socket() as listener:
        yield Node(config, listener, NodeRole.FOLLOWER, LOADED_EXTENSIONS)


def check(one: Node, replica: MemoryReplica, agents_cluster: str = "") -> None:
    follower: Any = SimpleNamespace(halt_code="", status=replica.status, live_state=replica.live_state)
    shut_down_follower_if_needed(one.config, one.shutdown, one.learner_log, follower, agents_cluster)


def lone_voter(folder: Path) -> NodeProcess:
    http, raft = free_ports(2)
    return NodeProcess("v1", f"v1=127.0.0.1:{http}/{raft}", http, folder, "voter", 1)


@contextmanager
def hanging(voter: NodeProcess, patch: Callable[[], None]) -> Iterator[PatchedNode]:
    hanging_node = PatchedNode(patch, voter.command(), voter.log_path)
    try:
        wait_until(lambda: voter.get("/status")["ready"] and voter.get("/peers")["peers"], "the node to be ready")
        yield hanging_node
    finally:
        hanging_node.kill()
        hanging_node.wait()


def test_an_agent_that_cannot_start_ends_its_node_with_a_sentence(tmp_path: Path) -> None:
    (tmp_path / "ledger.sqlite").write_bytes(b"this is no database " * 400)
    voter = lone_voter(tmp_path)
    voter.start()
    try:
        assert voter.process.wait(30) == EXIT_SETUP, voter.log
    finally:
        voter.kill()
    assert "Traceback" not in voter.log
    (message,) = [line for line in voter.log.splitlines() if line.startswith("ringrift-node:")]
    assert "ledger.sqlite" in message


async def test_failed_agent_is_replaced_and_the_node_keeps_running(one: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringrift_cluster.supervise.BACKOFF", Backoff(0.01, 0.01))

    hired: list[str] = []
    at_work = asyncio.Event()

    async def fail() -> None:
        raise StateDbError("the state database cannot be read: disk I/O error; look at the disk")

    async def work() -> None:
        at_work.set()
        await asyncio.Event().wait()

    def hire(cluster_id: str) -> Any:
        hired.append(cluster_id)
        return StubAgent(fail if len(hired) == 1 else work, joined=True)

    executor = AgentSupervisor(MemoryReplica(), hire)
    part, tasks = AgentComponent(executor, one.shutdown, one.config.data_dir), BackgroundTasks()
    async with tasks.group:
        part.start(tasks)
        await asyncio.wait_for(at_work.wait(), 10)
        assert hired == ["memory", "memory"]
        assert part.reports["agent"].failures == 1
        assert not one.shutdown.has_begun()
        await tasks.stop(one.shutdown.request)


async def test_rejected_agent_stops_the_node_and_is_not_replaced(one: Node, capsys: pytest.CaptureFixture[str]) -> None:
    async def refused() -> None:
        raise AgentRefused("a newer process of f1 has joined; this one must stop")

    executor = AgentSupervisor(MemoryReplica(), lambda _: StubAgent(refused, joined=True))  # type: ignore[arg-type, return-value]
    await AgentComponent(executor, one.shutdown, one.config.data_dir).run()
    assert one.shutdown.has_begun()
    await executor.run()  # No new agent is started.
    assert one.shutdown.exit_code == EXIT_SETUP
    assert "a newer process of f1 has joined" in capsys.readouterr().err


@pytest.mark.system
def test_a_voter_writes_snapshots_as_often_as_it_is_told(tmp_path: Path) -> None:
    voter = lone_voter(tmp_path / "v1")
    often = replace(voter, flags=("--snapshot-every-entries", "100"))
    often.start()
    try:
        wait_until(lambda: often.get("/status")["ready"], "the voter to be ready", 30.0)

        def written() -> list[Path]:
            for _ in range(20):
                often.post("/work/add", {"work_type": "validation"})
            return list((often.folder / "raft" / "snapshots").glob("*.snap"))

        first = wait_until(written, "a snapshot after a hundred entries")
        assert int(first[0].name.partition("-")[0]) < 300
    finally:
        often.kill()


def test_a_follower_that_halts_ends_its_node(one: Node, capsys: pytest.CaptureFixture[str]) -> None:
    replica = MemoryReplica()
    check(one, replica)
    assert not one.shutdown.has_begun()
    replica.reported_status = replace(replica.reported_status, halted="f1 stopped at entry 7: the digests differ")
    check(one, replica)
    assert one.shutdown.has_begun()
    assert one.shutdown.exit_code == EXIT_HALTED
    assert capsys.readouterr().err == "ringrift-node: f1 stopped at entry 7: the digests differ\n"


def test_a_cluster_that_changes_under_a_follower_ends_its_node(one: Node, capsys: pytest.CaptureFixture[str]) -> None:
    replica = MemoryReplica()
    check(one, replica, "memory")
    assert not one.shutdown.has_begun()
    replica.reported_status = replace(replica.reported_status, cluster_id="cluster-2")
    check(one, replica, "memory")
    assert one.shutdown.has_begun()
    assert one.shutdown.exit_code == EXIT_RESTART
    assert mentions(capsys.readouterr().err, "cluster-2", "memory")


def test_a_follower_whose_voter_is_itself_ends_with_a_sentence(one: Node, capsys: pytest.CaptureFixture[str]) -> None:
    asked: list[str] = []

    def voter(request: httpx.Request) -> httpx.Response:
        # At first, the address belongs to another node or is unused.
        asked.append(str(request.url))
        return httpx.Response(200, json={"node_id": "f1" if len(asked) > 1 else "a"})

    async def go() -> None:
        replica = MemoryReplica()
        replica.reported_status = replace(replica.reported_status, ready=False)
        async with httpx.AsyncClient(transport=httpx.MockTransport(voter)) as http, asyncio.timeout(20):
            await shut_down_if_following_itself(one.config, one.shutdown, replica, http)  # type: ignore[arg-type]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ringrift_cluster.node.follower_checks.SELF_CHECK_S", 0.01)
        asyncio.run(go())
    assert one.shutdown.exit_code == EXIT_SETUP
    assert asked == ["http://127.0.0.1:9001/health"] * 2
    assert mentions(capsys.readouterr().err, "http://127.0.0.1:9001", "f1", "--node-id a")


def test_a_node_that_waits_to_be_let_in_answers_why(tmp_path: Path) -> None:
    http, nobody = free_ports(2)
    (tmp_path / "join").write_text("a join token that is long enough")
    flags = ("--join-token-file", str(tmp_path / "join"))
    follower = NodeProcess("f1", f"v1=127.0.0.1:{nobody}", http, tmp_path, "follower", 0, flags=flags)
    follower.start()
    try:
        for path, field in (("/ready", "reason"), ("/status", "detail")):
            wait_until(
                lambda path=path, field=field: mentions(
                    httpx.get(follower.url + path).json()[field], f"127.0.0.1:{nobody}", os.strerror(errno.ECONNREFUSED)
                ),
                path,
            )
        assert follower.get("/health?a=b")["healthy"]
    finally:
        assert follower.terminate() == 0


@pytest.mark.system
def test_a_disk_that_hangs_does_not_keep_a_node_from_leaving(tmp_path: Path) -> None:
    voter = lone_voter(tmp_path)
    with hanging(voter, hang_on_disk) as hanging_node:
        hanging_node.send_signal(signal.SIGTERM)
        assert hanging_node.wait(10) == 0, voter.log
    assert "event=agent_left_behind" in voter.log
    assert "event=node_left" in voter.log


@pytest.mark.system
def test_restart_with_a_hung_disk_is_left_to_the_service_manager(tmp_path: Path) -> None:
    voter = lone_voter(tmp_path)
    with hanging(voter, hang_on_disk) as hanging_node:
        voter.post("/admin/restart", {"reason": "a new release"})
        assert hanging_node.wait(30) == EXIT_RESTART, voter.log
    assert "event=agent_left_behind" in voter.log


def test_role_change_with_a_hung_disk_is_left_to_the_service_manager(one: Node) -> None:
    assert one.shutdown.exit_code_if_shutdown_hangs == 0
    one.shutdown.change_role(NodeRole.VOTER, "f1 is a voter now")
    assert one.shutdown.exit_code_if_shutdown_hangs == EXIT_RESTART
    one.shutdown.on_signal(signal.SIGTERM)
    assert one.shutdown.exit_code_if_shutdown_hangs == 0


def test_a_voter_that_is_removed_since_its_disk_is_full_follows_all_the_same(one: Node) -> None:
    replica = MemoryReplica()
    replica.removal_reason = "the cluster removed f1"  # type: ignore[attr-defined]
    (one.config.data_dir / "voters.json.tmp").mkdir()  # so that the file cannot be written
    one._handle_voter_halt(replica, "the cluster removed f1")  # type: ignore[arg-type]
    assert (one.shutdown.has_begun(), one.shutdown.next_role) == (True, NodeRole.FOLLOWER)


def test_a_log_that_cannot_be_set_aside_ends_the_node_with_a_sentence(
    one: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def removed(self: Node) -> int:
        self._listener.close()
        raise VoterRemoved("the cluster removed f1")

    def fails(data_dir: Path) -> Path:
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr(Node, "run", removed)
    monkeypatch.setattr(process, "archive_raft_directory", fails)
    with (
        socket.socket() as listener,
        pytest.raises(SetupError, match=build_mention_pattern(one.config.data_dir, DiskError(errno.EROFS, Path(), ""))),
    ):
        asyncio.run(process._run_node_restarting_on_role_change(one.config, LOADED_EXTENSIONS, listener))


def test_a_second_signal_while_leaving_ends_the_node_at_once(tmp_path: Path) -> None:
    voter = lone_voter(tmp_path)
    with hanging(voter, hang_in_leadership) as hanging_node:
        hanging_node.send_signal(signal.SIGTERM)
        wait_until(lambda: "event=node_leaving" in voter.log, "the shutdown to begin")
        hanging_node.send_signal(signal.SIGINT)
        assert hanging_node.wait(10) == 128 + signal.SIGINT


@pytest.mark.system
def test_a_hangup_ends_no_node_at_any_time(tmp_path: Path) -> None:
    voter = replace(lone_voter(tmp_path / "data"), log_file=tmp_path / "log")
    voter.start()
    try:
        assert voter.process is not None
        pid = voter.process.pid
        # A non-default signal handler shows that the node's startup code has begun to run.
        wait_until(lambda: catches(pid, signal.SIGHUP), "the node to take the signal")

        def heard() -> bool:
            assert voter.process is not None
            voter.process.send_signal(signal.SIGHUP)
            return "event=hangup" in voter.log

        wait_until(heard, "the node to speak of the signal")
        wait_until(lambda: voter.get("/ready")["ready"], "the node to be ready")
        assert voter.alive
    finally:
        assert voter.terminate() == 0


def catches(pid: int, number: int) -> bool:
    """Return whether a process has a handler for a signal."""
    (caught,) = re.findall(r"SigCgt:\s*([0-9a-f]+)", Path(f"/proc/{pid}/status").read_text())
    return bool(int(caught, 16) >> (number - 1) & 1)


def test_a_follower_that_cannot_follow_says_why(tmp_path: Path) -> None:
    http, nobody = free_ports(2)
    follower = NodeProcess("f1", f"v1=127.0.0.1:{nobody}", http, tmp_path, "follower", 0)
    follower.start()
    try:
        reason = (f"127.0.0.1:{nobody}", os.strerror(errno.ECONNREFUSED))
        for path, field in (("/ready", "reason"), ("/status", "detail")):
            wait_until(
                lambda path=path, field=field: mentions(httpx.get(follower.url + path).json()[field], *reason),
                f"{path} to say it",
            )
        wait_until(lambda: mentions(follower.log, *reason), "the log to name the cause")
    finally:
        follower.terminate()


def test_a_signal_to_leave_outweighs_a_restart_that_was_ordered_before_it(one: Node) -> None:
    one.shutdown.begin(ShutdownRequest("a new release", stop_jobs=False, restart=True))
    assert one.shutdown.will_restart
    one.shutdown.on_signal(signal.SIGTERM)
    assert not one.shutdown.will_restart


def test_jobs_of_an_earlier_process_are_stopped_although_the_node_never_learnt_its_cluster(tmp_path: Path) -> None:
    async def go() -> None:
        async with run_agent_node(tmp_path) as before:
            before.cluster.change_setting("template/t", build_python_template(WAIT))
            before.cluster.add_work("w", "t")
            await before.wait_for_output(before.cluster.place_work("w", "n1").job, "up")
            await before.crash()
            assert list_job_pids(tmp_path)

            def hire(cluster_id: str) -> Agent:
                assert cluster_id == ""
                identity = NodeIdentity("n1", "http://n1:1", "follower")
                resources = open_node_resources(identity, before.cluster, tmp_path, OPTIONS)
                return Agent(resources, before.cluster.heartbeat)

            replica = MemoryReplica()
            replica.reported_status = replace(replica.reported_status, cluster_id="")
            executor = AgentSupervisor(replica, hire)
            life = asyncio.create_task(executor.run())
            await asyncio.sleep(0)
            await executor.stop(stop_jobs=True)
            await life
            assert not list_job_pids(tmp_path)

    asyncio.run(asyncio.wait_for(go(), 40))


@pytest.mark.system
def test_a_node_that_ends_in_a_terminal_tells_how_to_end_its_jobs(tmp_path: Path) -> None:
    voter = lone_voter(tmp_path)
    screen, terminal = pty.openpty()

    def ended(*more: str) -> str:
        """Return the node's terminal output when it exits while its job is running."""
        command = [*voter.command(), "--log-level", "error", *more]
        process = PatchedNode(partial(write_to_terminal, os.ttyname(terminal)), command, voter.log_path)
        try:
            wait_until(lambda: voter.get("/status")["ready"] and voter.get("/peers")["peers"], "the node", 30.0)
            with Client(voter.url) as client:
                client.change_setting("template/nap", {"argv": ["sleep", "300"]})
                client.work_add(NewWork(work_id="nap-1", work_type="nap", template="nap"))
            wait_until(lambda: [job["actual"] for job in voter.get("/jobs")["active_jobs"]] == ["running"], "it", 30.0)
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 0
        finally:
            process.kill()
        os.write(terminal, b"\0")
        output = b""
        while not output.endswith(b"\0"):
            output += os.read(screen, 4096)
        return output.decode()

    assert mentions(ended(), 1, "--stop-jobs")
    assert list_job_pids(tmp_path)
    assert "--stop-jobs" not in ended("--stop-jobs")
    assert not list_job_pids(tmp_path)
    os.close(screen)
    os.close(terminal)


def test_a_ledger_that_cannot_be_opened_does_not_keep_a_node_from_leaving(caplog: pytest.LogCaptureFixture) -> None:
    def hire(_: str) -> Agent:
        raise StateDbError("the state database cannot be opened: disk I/O error")

    asyncio.run(AgentSupervisor(MemoryReplica(), hire).stop(stop_jobs=True))
    assert "event=jobs_not_stopped" in caplog.text
