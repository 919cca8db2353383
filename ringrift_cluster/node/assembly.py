"""Lists the components of a node for each role, and connects them to the HTTP API."""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import httpx

from executors.jobs.logs import JobLogReader
from ringrift_cluster.api.context import InterNodeConnections, NodeFileServices, NodeProcessControl, Services
from ringrift_cluster.api.extension_parts import ExtensionParts
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.connections.cross_site import build_accepted_host_names
from ringrift_cluster.controllers.health.heartbeat_batches import HeartbeatCollector
from ringrift_cluster.controllers.health.voter_connections import report_voter_connections_forever
from ringrift_cluster.controllers.manager import ControllerManager
from ringrift_cluster.controllers.wall_time import report_wall_time_forever
from ringrift_cluster.monitoring.alerts.webhook import AlertNotifier
from ringrift_cluster.node import credentials, rejoin
from ringrift_cluster.node.agent_setup import AgentSetup, set_up_agent
from ringrift_cluster.node.agent_status import build_agent_status
from ringrift_cluster.node.agent_supervisor import AgentSupervisor
from ringrift_cluster.node.announcements import announce_events
from ringrift_cluster.node.divergence_check import StateDivergenceDetector
from ringrift_cluster.node.doctor.reports import NodeDiagnosticsRunner
from ringrift_cluster.node.extension import Extension
from ringrift_cluster.node.follower_checks import poll_follower_shutdown_conditions, shut_down_if_following_itself
from ringrift_cluster.node.leadership import LeadershipComponent
from ringrift_cluster.node.parts import (
    AgentComponent,
    BackgroundTasks,
    BlockedLoopDetectorTask,
    ComponentFactory,
    EssentialTask,
    FollowerTunnel,
    HttpServer,
    MetricsHistoryComponent,
    NodeComponent,
    NodeContext,
    SupervisedTask,
    VoterTunnel,
)
from ringrift_cluster.node.problem_reports import NodeProblemReporter
from ringrift_cluster.node.role import LearnerReplica, NodeRole, get_own_raft_address, voter_urls
from ringrift_cluster.node.shutdown import NodeShutdown, stop_on_parent_exit
from ringrift_cluster.protocol.status import LoopStatus
from ringrift_cluster.protocol.voters import Learner
from ringrift_cluster.raft.voter_replica import RaftReplica
from ringrift_cluster.replication.follower_replica import FollowerReplica
from ringrift_cluster.security.tls import NodeTlsContexts
from statemachine.conditions import Condition
from statemachine.replica import ChangeRefused
from statemachine.types import NodeProblemCode


class LoadedExtensions(NamedTuple):
    """Everything that the optional features add to a node."""

    parts: ExtensionParts
    component_factories: Sequence[ComponentFactory]


def load_extensions(extensions: Sequence[Extension]) -> LoadedExtensions:
    """Import the modules of the optional features that a node needs."""
    parts = [part for extension in extensions if (part := extension.load_parts()) is not None]
    factories = [factory for extension in extensions if (factory := extension.load_component_factory()) is not None]
    return LoadedExtensions(ExtensionParts.combine(parts), factories)


@dataclass
class NodeAssembly:
    """The components of one run of a node. The fields are the results of the node's setup."""

    config: NodeConfig
    role: NodeRole
    shutdown: NodeShutdown
    learner_log: LearnerReplica
    extensions: LoadedExtensions
    listener: socket.socket
    auth: credentials.NodeAuth
    tls: NodeTlsContexts | None
    #: The configured root token.
    token: str | None
    tasks: BackgroundTasks = field(default_factory=BackgroundTasks, init=False)
    components: list[NodeComponent] = field(default_factory=list, init=False)
    #: The supervisor of a follower's agent, whose jobs decide when an ephemeral node is idle.
    follower_supervisor: AgentSupervisor | None = field(default=None, init=False)

    def create_components(self, replica: RaftReplica | FollowerReplica, http: httpx.AsyncClient) -> None:
        """Fill `components`. They start in this order and stop in reverse order."""
        if isinstance(replica, RaftReplica):
            self.components = list(self._create_voter_components(replica, http))
        else:
            self.components = list(self._create_follower_components(replica, http))

    def _create_voter_components(self, replica: RaftReplica, http: httpx.AsyncClient) -> Iterator[NodeComponent]:
        """Yield the components of a voter."""
        config, shutdown = self.config, self.shutdown
        heartbeats = HeartbeatCollector(replica)
        node = self._build_context(replica, heartbeats, http)
        services, supervisor = node.services, node.agent_setup.supervisor
        controllers = ControllerManager(
            replica, http=http, policies=services.extensions.all_policies, ratings=services.ratings
        )
        divergence = StateDivergenceDetector(
            replica, partial(voter_urls, replica, config.voters), http, shutdown.on_replica_halted
        )

        yield from self._create_common_components(replica, services)
        yield BlockedLoopDetectorTask(services, lambda: replica.counters.turns)
        yield VoterTunnel(services)
        yield NodeComponent(metrics=replica.counters.metrics)
        yield SupervisedTask("heartbeats", heartbeats.run)
        yield SupervisedTask("voter connections", partial(report_voter_connections_forever, replica))
        yield SupervisedTask("wall time", partial(report_wall_time_forever, replica, services.wall_ms))
        yield SupervisedTask("agreement", divergence.run)
        yield EssentialTask("controllers", controllers.run, controllers.metrics, controllers.reports)
        yield MetricsHistoryComponent(services, config.data_dir / "history.sqlite")
        if config.alert_url is not None:
            notifier = AlertNotifier(
                replica, config.alert_url.get_secret_value(), config.url, services.summarize_alerts
            )
            yield SupervisedTask("alerts", notifier.run)
        yield AgentComponent(supervisor, shutdown, config.data_dir)
        yield LeadershipComponent(replica, shutdown, config.stop_grace_s / 2)
        yield from self._create_extension_components(node)

    def _create_follower_components(self, replica: FollowerReplica, http: httpx.AsyncClient) -> Iterator[NodeComponent]:
        """Yield the components of a follower or learner."""
        config, shutdown = self.config, self.shutdown
        node = self._build_context(replica, replica, http)
        services, supervisor = node.services, node.agent_setup.supervisor
        self.follower_supervisor = supervisor
        checks = partial(
            poll_follower_shutdown_conditions,
            config,
            shutdown,
            self.learner_log,
            replica,
            lambda: supervisor.cluster_id,
        )

        yield from self._create_common_components(replica, services)
        yield BlockedLoopDetectorTask(services, None)
        yield FollowerTunnel(services, config.node_id, replica.voters, http)
        yield NodeComponent(metrics=replica.metrics)
        yield EssentialTask("follower", checks)
        if self.auth.used_join_token:
            yield SupervisedTask(
                "rejoin", partial(rejoin.rejoin_when_token_is_unknown, config, self.auth, replica, http)
            )
        if self.role is NodeRole.FOLLOWER:
            yield EssentialTask(
                "follows itself", partial(shut_down_if_following_itself, config, shutdown, replica, http)
            )
        yield AgentComponent(supervisor, shutdown, config.data_dir, may_leave=self.role is NodeRole.FOLLOWER)
        yield from self._create_extension_components(node)

    def _create_common_components(
        self, replica: RaftReplica | FollowerReplica, services: Services
    ) -> Iterator[NodeComponent]:
        """Yield the components that every node starts first."""
        config = self.config
        yield HttpServer(services, replica, self.listener, self.tls, config)
        yield NodeComponent(metrics=collect_cpu_metrics)
        yield self.tasks  # The tasks are cancelled after all later components have stopped.
        yield EssentialTask("parent", partial(stop_on_parent_exit, self.shutdown, config.exit_with_parent))
        if self.tls is not None:
            yield SupervisedTask("tls", self.tls.reload_on_file_changes, self.tls.metrics)
        if self.token is not None or self.auth.used_join_token:
            yield SupervisedTask("badge", partial(self.auth.keep_token_valid, replica))
        collect_problems = partial(self._collect_problems, replica)
        reporter = NodeProblemReporter(
            config.node_id,
            replica,
            collect_problems,
            services.files.read_storage_status,
            collect_failing_tasks=self._collect_failing_tasks,
        )
        yield SupervisedTask("problem reports", reporter.run)
        if sys.stderr.isatty():
            yield SupervisedTask("announcements", partial(announce_events, replica))

    def _create_extension_components(self, node: NodeContext) -> Iterator[NodeComponent]:
        for create_components in self.extensions.component_factories:
            yield from create_components(node)

    def _build_context(
        self,
        replica: RaftReplica | FollowerReplica,
        heartbeats: HeartbeatCollector | FollowerReplica,
        http: httpx.AsyncClient,
    ) -> NodeContext:
        agent_setup = set_up_agent(self.config, replica, heartbeats.record, http)
        diagnostics = NodeDiagnosticsRunner(self.config, replica, agent_setup.supervisor, http, self.tls)
        services = self._build_api_services(replica, heartbeats, agent_setup, diagnostics, http)
        return NodeContext(self.config, isinstance(replica, RaftReplica), services, agent_setup, diagnostics, http)

    def _build_api_services(
        self,
        replica: RaftReplica | FollowerReplica,
        heartbeats: HeartbeatCollector | FollowerReplica,
        agent_setup: AgentSetup,
        diagnostics: NodeDiagnosticsRunner,
        http: httpx.AsyncClient,
    ) -> Services:
        """Build the services that the HTTP API uses. Components add their own services later."""
        config, supervisor = self.config, agent_setup.supervisor
        services = Services(
            replica=replica,
            heartbeats=heartbeats,
            agent=partial(build_agent_status, supervisor),
            gpus=lambda: supervisor.agent.gpu_monitor.telemetry if supervisor.agent is not None else (),
            doctor=diagnostics.run_checks,
            files=NodeFileServices(
                agent_setup.blobs,
                JobLogReader(config.data_dir),
                trials=config.data_dir / "trials",
                program_env_file=config.program_env_file,
                read_game=supervisor.read_game,
                play=supervisor.play,
                storage=supervisor.get_storage_service,
                disk_floor=agent_setup.options.disk_floor,
            ),
            process=NodeProcessControl(
                self.shutdown.begin,
                closing=self.shutdown.has_begun,
                loops=self._collect_background_task_statuses,
                failing_tasks=self._collect_failing_tasks,
                counters=self._collect_metrics,
                exposure=config.exposure,
                collect_warnings=lambda: tuple(problem.sentence for problem in self._collect_problems(replica)),
            ),
            extensions=self.extensions.parts,
            links=InterNodeConnections(http),
            learn=partial(self._start_learner, replica),
            voters={m.id: m.url for m in config.voters},
            names=build_accepted_host_names(_list_own_and_voter_host_names(config), config.server_names),
            token=self.token,
            guarded=self.auth.used_join_token,
        )
        services.files.gate.limiter.bytes_per_s = config.transfer_bytes_per_s
        return services

    async def _start_learner(self, replica: RaftReplica | FollowerReplica) -> Learner:
        """Start a Raft replica as a learner, so that the leader can promote this node. Raises ChangeRefused."""
        if isinstance(replica, RaftReplica):
            return Learner(get_own_raft_address(self.config), self.config.url, replica.log_id)
        if self.config.ephemeral:
            raise ChangeRefused(f"{self.config.node_id} is ephemeral, but a voter needs a permanent disk")
        return await self.learner_log.start_if_eligible_as_voter(replica, self.tls, joined=self.auth.used_join_token)

    def _collect_problems(self, replica: RaftReplica | FollowerReplica) -> list[Condition]:
        """Return the problems of this node's settings, certificate and Raft log."""
        texts = [(NodeProblemCode.INSECURE_SETTINGS, text) for text in self.config.problems]
        if self.auth.owner:
            text = f"auth_token is the user token {self.auth.owner!r}; use the cluster's root token instead"
            texts.append((NodeProblemCode.INSECURE_SETTINGS, text))
        if self.tls is not None:
            texts.append((NodeProblemCode.TLS_FILES_INVALID, self.tls.warning_message))
            texts.append((NodeProblemCode.CERTIFICATE_EXPIRING, self.tls.expiry_warning))
        voter_problems = replica.collect_problems() if isinstance(replica, RaftReplica) else []
        return [*(Condition(code, text) for code, text in texts if text), *voter_problems]

    def _collect_background_task_statuses(self) -> Mapping[str, LoopStatus]:
        """Return the status of each background task, for `/status`."""
        reports = {name: report for part in self.components for name, report in part.reports.items()}
        return {
            name: LoopStatus(r.enabled, r.running, r.last_run_s, round(r.success_rate, 1), r.last_error, does=r.does)
            for name, r in reports.items()
        }

    def _collect_failing_tasks(self) -> Mapping[str, str]:
        reports = [report for part in self.components for report in part.reports.values()]
        # The promotion controller keeps testing candidates while it is disabled.
        reports = [report for report in reports if report.enabled or report.name == "promotion"]
        return {report.name: report.persistent_error for report in reports if report.persistent_error}

    def _collect_metrics(self) -> Mapping[str, float]:
        """Return the combined metrics of all components."""
        return {name: value for part in self.components for name, value in part.metrics().items()}


def _list_own_and_voter_host_names(config: NodeConfig) -> list[str]:
    """Return the host names of this machine and of the cluster's voters."""
    hostname = socket.gethostname()
    short_name = hostname.partition(".")[0]
    voters = [m.host for m in config.voters]
    return [hostname, short_name, f"{short_name}.local", config.bind, config.advertise_host, *voters]


def collect_cpu_metrics() -> Mapping[str, float]:
    return {"process_cpu_seconds_total": time.process_time()}
