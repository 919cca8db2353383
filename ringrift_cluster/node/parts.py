"""The components of a node, each with a single responsibility. `assembly` lists the components for each role.

All components start in list order within one event loop iteration. They stop in reverse order, so each can use the
earlier ones while it stops. Most components are a `SupervisedTask`. A component exposes data to the HTTP API through
`Services`.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import time
import uuid
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import httpx

from executors.agent.heartbeat_sender import AgentRefused
from executors.agent.state_db import StateDbError
from executors.storage.disk_errors import find_underlying_disk_error
from ringrift_cluster.api.context import Services, ShutdownRequest
from ringrift_cluster.api.server import create_http_server
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.connections.limits import ConnectionLimits, ConnectionTracker, fit_connections_to_open_file_limit
from ringrift_cluster.connections.voters import VoterConnection
from ringrift_cluster.monitoring.history_recorder import HistoryRecorder
from ringrift_cluster.monitoring.history_store import HistoryStore
from ringrift_cluster.node.agent_setup import AgentSetup
from ringrift_cluster.node.agent_status import collect_agent_metrics
from ringrift_cluster.node.agent_supervisor import AgentSupervisor
from ringrift_cluster.node.blocked_loops import BlockedLoopDetector
from ringrift_cluster.node.doctor.reports import NodeDiagnosticsRunner
from ringrift_cluster.node.owner_access import admits_only_owner, create_local_token_if_needed
from ringrift_cluster.node.shutdown import EXIT_RESTART, EXIT_SETUP, NodeShutdown
from ringrift_cluster.protocol.relay import OwnChannel
from ringrift_cluster.relay.client import TunnelClient
from ringrift_cluster.relay.server import TunnelServer
from ringrift_cluster.replication.protocol import ReplicationSource
from ringrift_cluster.replication.server import ReplicationApp
from ringrift_cluster.security.tls import NodeTlsContexts
from ringrift_cluster.supervise import TaskReport, supervise

log = logging.getLogger("ringrift.node")

#: Timeout for stopping an agent that leaves its jobs running.
AGENT_STOP_TIMEOUT_S = 2.0


class NodeContext(NamedTuple):
    """The parts of a node from which an extension builds its components."""

    config: NodeConfig
    is_voter: bool
    services: Services
    agent_setup: AgentSetup
    diagnostics: NodeDiagnosticsRunner
    http: httpx.AsyncClient


class NodeComponent:
    """A component of a node, which is started and stopped with the node."""

    def __init__(
        self, metrics: Callable[[], Mapping[str, float]] = dict, reports: Mapping[str, TaskReport] | None = None
    ) -> None:
        """Create the component. `metrics` returns its metrics, and `reports` are shown in `/status`."""
        self.metrics = metrics
        self.reports = reports or {}

    def start(self, tasks: BackgroundTasks) -> None:
        """Start the component's background tasks."""

    async def stop(self, request: ShutdownRequest) -> None:
        """Stop the component gracefully. All background tasks are still running at this point."""


#: Creates the components that an extension adds to a node.
ComponentFactory = Callable[[NodeContext], Iterable[NodeComponent]]


class BackgroundTasks(NodeComponent):
    """The background tasks of all components. They are cancelled together, after all later components have stopped."""

    def __init__(self) -> None:
        super().__init__()
        self.group = asyncio.TaskGroup()
        self._running: list[asyncio.Task[None]] = []

    def start_task(self, name: str, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run a component's background task. If the task fails, the node fails."""
        self._running.append(self.group.create_task(coroutine, name=name))

    async def stop(self, request: ShutdownRequest) -> None:
        for task in self._running:
            task.cancel()


class EssentialTask(NodeComponent):
    """A background task whose failure stops the node."""

    def __init__(
        self,
        name: str,
        run: Callable[[], Coroutine[Any, Any, None]],
        metrics: Callable[[], Mapping[str, float]] = dict,
        reports: Mapping[str, TaskReport] | None = None,
    ) -> None:
        super().__init__(metrics, reports)
        self._name = name
        self._run = run

    def start(self, tasks: BackgroundTasks) -> None:
        tasks.start_task(self._name, self._run())


class SupervisedTask(NodeComponent):
    """A background task that is restarted after a failure. `/status` lists it by name."""

    def __init__(
        self,
        name: str,
        run: Callable[[], Awaitable[None]],
        metrics: Callable[[], Mapping[str, float]] = dict,
        report: TaskReport | None = None,
    ) -> None:
        """Create the task. Pass `report` if the task records the outcome of its own iterations."""
        self._report = report or TaskReport(name)
        super().__init__(metrics, {name: self._report})
        self._run = run

    def start(self, tasks: BackgroundTasks) -> None:
        supervised = supervise(self._report, self._run, clock=time.monotonic, wall_s=time.time)
        tasks.start_task(self._report.name, supervised)


class HttpServer(NodeComponent):
    """Serves the HTTP API and the replication stream for followers, until all other components have stopped."""

    def __init__(
        self,
        services: Services,
        source: ReplicationSource,
        listener: socket.socket,
        tls: NodeTlsContexts | None,
        config: NodeConfig,
    ) -> None:
        """Create the server. Raises SettingsError."""
        super().__init__(self._connection_metrics)
        self._listener = listener
        self._connections = ConnectionTracker(fit_connections_to_open_file_limit(ConnectionLimits()))
        self._feed = services.links.feed = ReplicationApp(source)
        context = tls.http_server if tls is not None else None
        is_owner_only = admits_only_owner(config)
        self._server = create_http_server(
            services,
            self._connections,
            context,
            allow_plaintext=config.tls_transition,
            is_owner_only=is_owner_only,
            local_token=create_local_token_if_needed(config) if is_owner_only else None,
        )

    def _connection_metrics(self) -> Mapping[str, float]:
        return {**self._connections.metrics(), "feed_streams": self._feed.streams}

    def start(self, tasks: BackgroundTasks) -> None:
        # This task is not cancelled with the background tasks, so that requests in progress can complete.
        self._serving = tasks.group.create_task(self._server.serve(sockets=[self._listener]), name="http")

    async def stop(self, request: ShutdownRequest) -> None:
        self._server.should_exit = True
        self._feed.close()
        await self._serving


class BlockedLoopDetectorTask(EssentialTask):
    """Detects a blocked event loop or consensus thread."""

    def __init__(self, services: Services, consensus_turns: Callable[[], int] | None) -> None:
        monitor = BlockedLoopDetector(consensus_turns)
        super().__init__("monitor", monitor.run, monitor.metrics)
        services.process.loop_ages = monitor.blocked_seconds_by_loop


class VoterTunnel(NodeComponent):
    """The server end of the reverse tunnels from followers that cannot accept incoming connections."""

    def __init__(self, services: Services) -> None:
        self._server = services.links.tunnel_server = TunnelServer(lambda: uuid.uuid4().hex)
        super().__init__(self._server.metrics)

    async def stop(self, request: ShutdownRequest) -> None:
        self._server.close()


class FollowerTunnel(SupervisedTask):
    """A follower's reverse tunnel to a voter, which forwards requests to the follower's HTTP application."""

    def __init__(self, services: Services, node: str, voters: VoterConnection, http: httpx.AsyncClient) -> None:
        assert services.links.own_app is not None, "the HTTP server must be created first"
        self._client = TunnelClient(node, voters, http, services.links.own_app)
        super().__init__("channel", self._client.run, self._client.metrics)
        services.links.channel = self._get_tunnel_status

    def _get_tunnel_status(self) -> OwnChannel:
        client = self._client
        return OwnChannel(
            client.voter, round(client.channel_age_s, 1), client.active_response_count, client.opened, client.last_error
        )

    async def stop(self, request: ShutdownRequest) -> None:
        await self._client.wait_for_in_flight_responses()


class MetricsHistoryComponent(SupervisedTask):
    """Records the metrics history and derives trend alerts from it."""

    def __init__(self, services: Services, path: Path) -> None:
        services.history = HistoryStore(path)
        recorder = HistoryRecorder(services.replica, services.ratings, services.history, services.wall_ms)
        super().__init__("history", recorder.run)
        services.trends = lambda: recorder.alerts


class AgentComponent(SupervisedTask):
    """Runs this machine's agent. At shutdown, jobs are either stopped or left running for the next node process."""

    def __init__(
        self, supervisor: AgentSupervisor, shutdown: NodeShutdown, data_dir: Path, *, may_leave: bool = False
    ) -> None:
        """Create the component. With `may_leave`, a node that has stopped its jobs also leaves the cluster."""
        super().__init__("agent", self.run, partial(collect_agent_metrics, supervisor))
        self._may_leave = may_leave
        self._supervisor = supervisor
        self._shutdown = shutdown
        self._data_dir = data_dir

    async def run(self) -> None:
        """Run an agent. If it fails after joining the cluster, raise the error so that this task is restarted.

        If the cluster rejects the agent, shut down the node, because two nodes must not run with the same ID. Also shut
        down if the agent cannot start, unless the cause is a transient disk error.
        """
        supervisor = self._supervisor
        try:
            await supervisor.run()
        except AgentRefused as error:
            supervisor.stopped = True
            self._shutdown.begin_with_error("node_refused", str(error), EXIT_SETUP)
        except (StateDbError, OSError) as error:
            disk_error = find_underlying_disk_error(error, self._data_dir)
            if supervisor.has_joined or (disk_error is not None and disk_error.is_transient):
                raise
            supervisor.stopped = True
            self._shutdown.begin_with_error(
                "agent_cannot_start", f"the agent in {self._data_dir} cannot start: {error}", EXIT_SETUP
            )

    async def stop(self, request: ShutdownRequest) -> None:
        shutdown, supervisor = self._shutdown, self._supervisor
        if shutdown.deadline_s is not None:
            if not await supervisor.hand_over_and_leave_cluster(shutdown.deadline_s - time.monotonic()):
                shutdown.exit_code = shutdown.exit_code or EXIT_RESTART
            return
        is_preempted = supervisor.agent is not None and await supervisor.agent.departure.is_being_preempted()
        stop_jobs = is_preempted or request.stop_jobs
        # A node that has left raises no alert, so a machine that fails to boot again would go unnoticed.
        leave = stop_jobs and self._may_leave and not request.restart
        stop_jobs = stop_jobs or bool(shutdown.notice)
        if supervisor.agent is not None:
            if shutdown.notice:
                supervisor.agent.departure.set_final_notice(shutdown.notice)
            shutdown.jobs_left = 0 if stop_jobs else supervisor.agent.status().running
        try:
            async with asyncio.timeout(None if stop_jobs else AGENT_STOP_TIMEOUT_S):
                await supervisor.stop(stop_jobs=stop_jobs, leave=leave)
        except TimeoutError:
            self._shutdown.is_stuck = True
            log.error(
                "event=agent_left_behind detail=%s", f"the agent's disk did not respond for {AGENT_STOP_TIMEOUT_S:g} s"
            )
