"""Parts of a node: each is one concern, which starts and stops. `Node` has the list of them.

All parts start in one turn of the event loop, in the order of the list, and stop in the reverse one, each while those
before it still serve. Most are a `Loop`. What a part tells the HTTP API, it puts into `Services`.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import time
import uuid
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from executors.agent.heartbeat_sender import AgentRefused
from executors.agent.ssh_gateway import Gateway
from executors.agent.state_db import StateDbError
from executors.storage.disk_errors import trouble_behind
from ringrift_cluster.api.context import Services, ShutdownOrder
from ringrift_cluster.api.server import http_server
from ringrift_cluster.autoscaler.runner import Autoscaler
from ringrift_cluster.connections.limits import ConnectionLimits, Connections, with_room_for_files
from ringrift_cluster.connections.voters import VoterConnection
from ringrift_cluster.monitoring.history_recorder import HistoryRecorder
from ringrift_cluster.monitoring.history_store import HistoryStore
from ringrift_cluster.node.lifecycle import EXIT_SETUP, LoopMonitor, NodeShutdown
from ringrift_cluster.node.local_agent import LocalAgent
from ringrift_cluster.protocol.relay import OwnChannel
from ringrift_cluster.relay.client import TunnelClient
from ringrift_cluster.relay.server import TunnelServer
from ringrift_cluster.replication.protocol import FeedSource
from ringrift_cluster.replication.server import FeedApp
from ringrift_cluster.security.tls import Tls
from ringrift_cluster.supervise import TaskReport, supervise

log = logging.getLogger("ringrift.node")

#: how long an agent that leaves its jobs running may take to stop
AGENT_STOP_S = 2.0


class Part:
    """One concern of a node."""

    def __init__(
        self, numbers: Callable[[], Mapping[str, float]] = dict, reports: Mapping[str, TaskReport] | None = None
    ) -> None:
        """`numbers` are for the metrics, `reports` for `/status`."""
        self.metrics = numbers
        self.reports = reports or {}

    def start(self, tasks: BackgroundTasks) -> None:
        """Begin background tasks."""

    async def stop(self, order: ShutdownOrder) -> None:
        """End in order. All background tasks still run."""


class BackgroundTasks(Part):
    """The background tasks of all parts. They end together, when every part after this one has stopped."""

    def __init__(self) -> None:
        super().__init__()
        self.group = asyncio.TaskGroup()
        self._running: list[asyncio.Task[None]] = []

    def run(self, name: str, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run a task of a part. When it fails, the node does."""
        self._running.append(self.group.create_task(coroutine, name=name))

    async def stop(self, order: ShutdownOrder) -> None:
        for task in self._running:
            task.cancel()


class EssentialTask(Part):
    """A background task with which the node fails."""

    def __init__(
        self,
        name: str,
        run: Callable[[], Coroutine[Any, Any, None]],
        numbers: Callable[[], Mapping[str, float]] = dict,
        reports: Mapping[str, TaskReport] | None = None,
    ) -> None:
        super().__init__(numbers, reports)
        self._name = name
        self._run = run

    def start(self, tasks: BackgroundTasks) -> None:
        tasks.run(self._name, self._run())


class Loop(Part):
    """A background task that is started again when it fails; `/status` shows it by its name."""

    def __init__(
        self,
        name: str,
        run: Callable[[], Awaitable[None]],
        numbers: Callable[[], Mapping[str, float]] = dict,
        report: TaskReport | None = None,
    ) -> None:
        """`report` is given by a loop that reports its rounds itself."""
        self._report = report or TaskReport(name)
        super().__init__(numbers, {name: self._report})
        self._run = run

    def start(self, tasks: BackgroundTasks) -> None:
        running = supervise(self._report, self._run, clock=time.monotonic, wall_s=time.time)
        tasks.run(self._report.name, running)


class HttpServer(Part):
    """The HTTP API, and the feed for followers. It answers until all other parts have stopped."""

    def __init__(
        self, services: Services, source: FeedSource, listener: socket.socket, tls: Tls | None, *, clear_too: bool
    ) -> None:
        """`clear_too`: TLS is offered, not asked for."""
        super().__init__(self._numbers)
        self._listener = listener
        self._connections = Connections(with_room_for_files(ConnectionLimits()))
        self._feed = services.links.feed = FeedApp(source)
        context = tls.http_server if tls is not None else None
        self._server = http_server(services, self._connections, context, clear_too=clear_too)

    def _numbers(self) -> Mapping[str, float]:
        return {**self._connections.metrics(), "feed_streams": self._feed.streams}

    def start(self, tasks: BackgroundTasks) -> None:
        # Not one of the tasks that are cancelled: requests are answered to their end.
        self._serving = tasks.group.create_task(self._server.serve(sockets=[self._listener]), name="http")

    async def stop(self, order: ShutdownOrder) -> None:
        self._server.should_exit = True
        self._feed.close()
        await self._serving


class LoopAges(EssentialTask):
    """Notices when the event loop or the consensus thread is blocked."""

    def __init__(self, services: Services, consensus_turns: Callable[[], int] | None) -> None:
        monitor = LoopMonitor(consensus_turns)
        super().__init__("monitor", monitor.run, monitor.metrics)
        services.process.loop_ages = monitor.ages


class VoterTunnel(Part):
    """Channels of followers that nobody can dial."""

    def __init__(self, services: Services) -> None:
        self._server = services.links.tunnel_server = TunnelServer(lambda: uuid.uuid4().hex)
        super().__init__(self._server.metrics)

    async def stop(self, order: ShutdownOrder) -> None:
        self._server.close()


class FollowerTunnel(Loop):
    """This follower's channel to a voter, through which the node's own HTTP application is asked."""

    def __init__(self, services: Services, node: str, voters: VoterConnection, http: httpx.AsyncClient) -> None:
        assert services.links.own_app is not None, "the HTTP server is made before"
        self._client = TunnelClient(node, voters, http, services.links.own_app)
        super().__init__("channel", self._client.run, self._client.metrics)
        services.links.channel = self._status

    def _status(self) -> OwnChannel:
        one = self._client
        return OwnChannel(one.voter, round(one.open_for_s, 1), one.answering, one.opened, one.last_error)

    async def stop(self, order: ShutdownOrder) -> None:
        await self._client.finish_answers()


class Scaling(Loop):
    """Rents machines and gives them back while this node leads."""

    def __init__(self, services: Services, scaler: Autoscaler) -> None:
        report = TaskReport("scaling")
        super().__init__(report.name, partial(scaler.run, report), scaler.metrics, report)
        services.scaling = lambda: scaler.decision


class HistoryPart(Loop):
    """Figures over time, and the alarms to which they lead."""

    def __init__(self, services: Services, path: Path) -> None:
        services.history = HistoryStore(path)
        recorder = HistoryRecorder(services.replica, services.ratings, services.history, services.wall_ms)
        super().__init__("history", recorder.run)
        services.trends = lambda: recorder.alarms


class AgentPart(Loop):
    """The agent of this machine. It leaves its jobs for adoption, or stops them."""

    def __init__(self, agent: LocalAgent, shutdown: NodeShutdown, data_dir: Path) -> None:
        super().__init__("agent", self.run, agent.metrics)
        self._agent = agent
        self._shutdown = shutdown
        self._data_dir = data_dir

    async def run(self) -> None:
        """Run one agent. When it fails after it has joined, the error goes to the supervisor, which runs another.

        A refused agent shuts its node down, since two nodes of one name must not run; so does one that cannot start,
        unless its disk may soon be usable.
        """
        agent = self._agent
        try:
            await agent.run()
        except AgentRefused as error:
            agent.stopped = True
            self._shutdown.fail("node_refused", str(error), EXIT_SETUP)
        except (StateDbError, OSError) as error:
            trouble = trouble_behind(error, self._data_dir)
            if agent.has_joined or (trouble is not None and trouble.passes):
                raise
            agent.stopped = True
            self._shutdown.fail(
                "agent_cannot_start", f"the agent in {self._data_dir} cannot start: {error}", EXIT_SETUP
            )

    async def stop(self, order: ShutdownOrder) -> None:
        stop_jobs = await self._agent.is_taken_away() or order.stop_jobs
        self._shutdown.jobs_left = 0 if stop_jobs else self._agent.programs()
        try:
            async with asyncio.timeout(None if stop_jobs else AGENT_STOP_S):
                await self._agent.stop(stop_jobs=stop_jobs)
        except TimeoutError:
            self._shutdown.is_stuck = True
            log.error("event=agent_left_behind detail=%s", f"its disk did not answer for {AGENT_STOP_S:g} s")


class SshHosts(Loop):
    """The agents of hosts that are reached over SSH."""

    def __init__(self, gateway: Gateway) -> None:
        super().__init__("hosts", gateway.run, gateway.metrics)
        self._gateway = gateway

    async def stop(self, order: ShutdownOrder) -> None:
        if order.stop_jobs:
            await self._gateway.stop()
