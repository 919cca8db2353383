"""`Node` combines a replica with the components that use it.

`_create_voter_components` and `_create_follower_components` list the components of each role.

The replica starts first, followed by the components. At shutdown, the node transfers leadership, detaches from its jobs
(or stops them), closes streams and the HTTP server, and finally stops the replica.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping
from functools import partial

import httpx

from executors.agent.artifacts.object_store import StoreMisconfigured, validate_bucket_config
from executors.agent.concurrency import run_until_first_done
from executors.jobs.logs import JobLogReader
from executors.storage import paced_writes
from ringrift_cluster.api.context import InterNodeConnections, NodeFileServices, NodeProcessControl, Services
from ringrift_cluster.api.unjoined import serve_errors_while_node_starts
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.connections.cross_site import build_accepted_host_names
from ringrift_cluster.controllers.health.heartbeat_batches import HeartbeatCollector
from ringrift_cluster.controllers.manager import ControllerManager
from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.fleet.inventory import format_voter_entries
from ringrift_cluster.monitoring.alerts.webhook import AlertNotifier
from ringrift_cluster.node import credentials, interpreter_tuning, rejoin
from ringrift_cluster.node.divergence_check import StateDivergenceDetector
from ringrift_cluster.node.doctor.reports import NodeDiagnosticsRunner
from ringrift_cluster.node.ephemeral import shut_down_when_expired_or_idle
from ringrift_cluster.node.greeting import print_greeting_on_terminal
from ringrift_cluster.node.leadership import LeadershipComponent
from ringrift_cluster.node.lifecycle import (
    EXIT_SETUP,
    NodeShutdown,
    handle_sighup,
    poll_follower_shutdown_conditions,
    shut_down_if_following_itself,
    stop_on_parent_exit,
)
from ringrift_cluster.node.local_agent import NodeAgents, make_agents
from ringrift_cluster.node.parts import (
    AgentComponent,
    AutoscalerComponent,
    BackgroundTasks,
    BlockedLoopDetectorTask,
    EssentialTask,
    FollowerTunnel,
    HttpServer,
    MetricsHistoryComponent,
    NodeComponent,
    SshAgentsComponent,
    SupervisedTask,
    VoterTunnel,
)
from ringrift_cluster.node.problem_reports import NodeProblemReporter
from ringrift_cluster.node.role import (
    LearnerReplica,
    NodeRole,
    build_voter_config,
    get_initial_voter_urls,
    get_own_raft_address,
    load_known_voter_urls,
    save_voter_urls,
    voter_urls,
)
from ringrift_cluster.protocol.status import LoopStatus
from ringrift_cluster.protocol.voters import Learner
from ringrift_cluster.raft.voter_replica import RaftReplica
from ringrift_cluster.replication.follower_replica import FollowerReplica
from ringrift_cluster.replication.options import FollowerConfig
from ringrift_cluster.security.tls import NodeTlsContexts, TlsError
from statemachine.replica import ChangeRefused
from statemachine.types import NodeProblem, NodeProblemCode

log = logging.getLogger("ringrift.node")


class SetupError(Exception):
    """The node cannot start. The message gives the reason."""


def _list_own_and_voter_host_names(config: NodeConfig) -> list[str]:
    """Return the host names of this machine and of the cluster's voters."""
    hostname = socket.gethostname()
    short_name = hostname.partition(".")[0]
    voters = [m.host for m in config.voters]
    return [hostname, short_name, f"{short_name}.local", config.bind, config.advertise_host, *voters]


def _load_tls(config: NodeConfig) -> NodeTlsContexts | None:
    """Load the node's TLS contexts and check that the certificate was issued for this node. Raises SetupError."""
    if config.tls is None:
        return None
    try:
        tls = NodeTlsContexts(config.tls)
    except TlsError as error:
        raise SetupError(str(error)) from error
    certificate = tls.certificate
    if certificate is None:
        return tls
    lacks_voter_role = config.is_voter and not certificate.voter
    if certificate.node_id != config.node_id or lacks_voter_role:
        subject = "an unidentified node"
        if certificate.node_id:
            subject = f"{'voter' if certificate.voter else 'node'} {certificate.node_id}"
        this_node = f"{'voter' if config.is_voter else 'node'} {config.node_id}"
        raise SetupError(
            f"the certificate {config.tls.cert} was issued for {subject}, but this is {this_node}; issue a"
            " certificate for this node"
        )
    return tls


class Node:
    """A node running in a single role. An instance runs only once; a role change creates a new instance."""

    def __init__(
        self, config: NodeConfig, listener: socket.socket, role: NodeRole, learner_log: RaftReplica | None = None
    ) -> None:
        """Create the node. `learner_log` is the running Raft replica of a learner that was promoted to voter."""
        self.config = config
        self.role = role
        self.shutdown = NodeShutdown(
            stop_jobs=config.stop_jobs, handover_s=config.handover_s if config.ephemeral else None
        )
        self.learner_log = LearnerReplica(config, learner_log)
        self._listener = listener
        self._token = config.auth_token.get_secret_value() if config.auth_token else None
        self._tls: NodeTlsContexts | None = None
        self._tasks = BackgroundTasks()
        self._parts: list[NodeComponent] = []
        self._agents: NodeAgents | None = None

    async def run(self) -> int:
        """Run until the node shuts down, and return the exit code. Raises SetupError."""
        lifetime = asyncio.create_task(
            shut_down_when_expired_or_idle(self.config, self.shutdown, self._count_unfinished_and_started_jobs)
        )
        try:
            with handle_sighup(self._reload_certificates):
                return await self._set_up_and_serve()
        finally:
            lifetime.cancel()
            self.shutdown.cancel_deadline()

    def _count_unfinished_and_started_jobs(self) -> tuple[int, int]:
        return self._agents.local.count_unfinished_and_started_jobs() if self._agents is not None else (0, 0)

    def _reload_certificates(self) -> None:
        """Reload the TLS files and log the result."""
        if self._tls is None:
            log.info("event=hangup detail=%s", "this node has no certificates to reload")
            return
        self._tls.refresh()
        warning = self._tls.warning_message or self._tls.expiry_warning
        log.info("event=hangup detail=%s", warning or "the certificates were reloaded")

    async def _set_up_and_serve(self) -> int:
        config = self.config
        for warning in config.warnings:
            log.warning("event=setting_warning detail=%s", warning)
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGUSR1):
            loop.add_signal_handler(number, self.shutdown.on_signal, number)
        limits = httpx.Limits(max_connections=256, max_keepalive_connections=64)
        timeout = httpx.Timeout(30.0, connect=3.0)
        try:
            stored_token = None if self._token else credentials.read_own_token(config.data_dir)
        except UnicodeDecodeError as error:
            raise SetupError(f"this node's own token cannot be read: {error}") from error
        try:
            if config.bucket is not None:
                validate_bucket_config(config.bucket)
        except StoreMisconfigured as error:
            raise SetupError(str(error)) from error
        self._tls = _load_tls(config)
        verify = self._tls.http_client if self._tls is not None else True
        voters = [*load_known_voter_urls(config).values(), *(m.url for m in config.voters)]
        self._auth = credentials.NodeAuth(
            config.node_id,
            self._token,
            stored_token,
            voters,
            requires_tls=config.requires_tls,
            allows_named_token=self._accept_named_token_or_shut_down,
        )
        async with httpx.AsyncClient(
            timeout=timeout, auth=self._auth, limits=limits, verify=verify, trust_env=False
        ) as http:
            if await self._join_cluster(http):
                async with self._open_replica(http) as replica:
                    await self._run_components(replica, http)
        log.info("event=node_left reason=%s exit=%d", self.shutdown.request.reason or "-", self.shutdown.exit_code)
        if self.shutdown.is_stuck:
            os._exit(self.shutdown.exit_code_if_shutdown_hangs)
        return self.shutdown.exit_code

    async def _join_cluster(self, http: httpx.AsyncClient) -> bool:
        """Exchange the join token for the node's own token, if needed. Return False if the node shuts down first."""
        config = self.config
        if config.join_token is None or config.auth_token is not None:
            return True
        if self._auth.used_join_token and not config.ephemeral:  # An ephemeral node's token ends when it leaves.
            return True
        voters = {m.id: m.url for m in config.voters}
        join_token = config.join_token.get_secret_value()
        reasons = deque(["contacting the voters"], maxlen=1)
        tls = self._tls.http_server if self._tls is not None and not config.tls_transition else None

        def wait_reason() -> str:
            return f"this node has not joined the cluster yet: {reasons[-1]}"

        async def join() -> None:
            if node_token := await credentials.join_cluster(
                http, voters, config.node_id, join_token, config.data_dir, self.shutdown.has_begun, reasons.append
            ):
                self._auth.set_own_token(node_token)

        try:
            async with serve_errors_while_node_starts(self._listener, tls, config.node_id, wait_reason):
                await run_until_first_done(join(), self.shutdown.wait())
        except credentials.JoinRefused as error:
            raise SetupError(str(error)) from error
        return not self.shutdown.has_begun()

    @contextlib.asynccontextmanager
    async def _open_replica(self, http: httpx.AsyncClient) -> AsyncIterator[RaftReplica | FollowerReplica]:
        replica: RaftReplica | FollowerReplica
        if self.role is NodeRole.VOTER:
            paced_writes.start_pacing_scratch_files()
            replica = self._start_voter()
        else:
            replica = await self._start_follower(http)
        if self.role is NodeRole.LEARNER:
            await self.learner_log.start(self._tls)
        interpreter_tuning.exclude_objects_from_gc()
        try:
            yield replica
        finally:
            await replica.stop()
            if self.learner_log.log is not None and self.shutdown.next_role is not NodeRole.VOTER:
                await self.learner_log.log.stop()

    def _start_voter(self) -> RaftReplica:
        loop = asyncio.get_running_loop()
        replica = self.learner_log.detach_raft_replica()
        if replica is None:
            replica = RaftReplica.start(build_voter_config(self.config, self._tls, joins=False))

        def on_halt(message: str) -> None:
            loop.call_soon_threadsafe(self._handle_voter_halt, replica, message)

        replica.set_halt_callback(on_halt)
        actual_voters, configured_voters = replica.status().voters, {m.id for m in self.config.voters}
        if actual_voters and set(actual_voters) != configured_voters:
            log.warning(
                "event=cluster_list_differs voters=%s flags=%s detail=%s",
                ",".join(actual_voters),
                ",".join(sorted(configured_voters)),
                "the Raft log determines the voters; --cluster only provides addresses for finding them",
            )
        return replica

    def _handle_voter_halt(self, replica: RaftReplica, message: str) -> None:
        """Handle a halted Raft replica: continue as a follower if this voter was removed, otherwise shut down."""
        if replica.removal_reason is None:
            self.shutdown.on_replica_halted(message, replica.disk_error)
        else:
            try:
                save_voter_urls(self.config.data_dir, voter_urls(replica, self.config.voters))
            except OSError as error:
                # The voter may have been removed because its disk is full. The addresses in --cluster are a fallback.
                log.warning("event=voters_not_saved reason=%s", error)
            self.shutdown.change_role(NodeRole.FOLLOWER, message)

    async def _start_learner(self, replica: RaftReplica | FollowerReplica) -> Learner:
        """Start a Raft replica as a learner, so that the leader can promote this node. Raises ChangeRefused."""
        if isinstance(replica, RaftReplica):
            return Learner(get_own_raft_address(self.config), self.config.url, replica.log_id)
        if self.config.ephemeral:
            raise ChangeRefused(f"{self.config.node_id} is ephemeral, but a voter needs a permanent disk")
        return await self.learner_log.start_if_eligible_as_voter(replica, self._tls, joined=self._auth.used_join_token)

    async def _start_follower(self, http: httpx.AsyncClient) -> FollowerReplica:
        config = self.config
        return await FollowerReplica.start(
            FollowerConfig(
                node_id=config.node_id,
                voters=get_initial_voter_urls(config),
                data_dir=config.data_dir,
                fresh_s=config.fresh_within_s,
                snapshot_every_entries=config.snapshot_every_entries,
            ),
            http,
        )

    async def _run_components(self, replica: RaftReplica | FollowerReplica, http: httpx.AsyncClient) -> None:
        """Run all components that use the replica until the node shuts down."""
        config = self.config
        if isinstance(replica, RaftReplica):
            self._parts = list(self._create_voter_components(replica, http))
        else:
            self._parts = list(self._create_follower_components(replica, http))
        log.info(
            "event=node_started role=%s url=%s data_dir=%s voters=%s pid=%d",
            self.role,
            config.url,
            config.data_dir,
            ",".join(m.id for m in config.voters),
            os.getpid(),
        )
        print_greeting_on_terminal(config, self.role)
        async with self._tasks.group:
            for part in self._parts:
                part.start(self._tasks)
            request = await self.shutdown.wait()
            log.info("event=node_leaving reason=%s stop_jobs=%s", request.reason, request.stop_jobs)
            for part in reversed(self._parts):
                await part.stop(request)

    def _create_voter_components(self, replica: RaftReplica, http: httpx.AsyncClient) -> Iterator[NodeComponent]:
        """Yield the components of a voter. They start in this order and stop in reverse order."""
        config, shutdown = self.config, self.shutdown
        heartbeats = HeartbeatCollector(replica)
        agents = make_agents(config, replica, heartbeats.record, http)
        services = self._build_api_services(replica, heartbeats, agents, http)
        controllers = ControllerManager(replica, http=http)
        divergence = StateDivergenceDetector(
            replica, partial(voter_urls, replica, config.voters), http, shutdown.on_replica_halted
        )

        yield from self._create_common_components(replica, services)
        yield BlockedLoopDetectorTask(services, lambda: replica.counters.turns)
        yield VoterTunnel(services)
        yield NodeComponent(metrics=replica.counters.metrics)
        yield SupervisedTask("heartbeats", heartbeats.run)
        yield SupervisedTask("agreement", divergence.run)
        yield EssentialTask("controllers", controllers.run, controllers.metrics, controllers.reports)
        yield AutoscalerComponent(services, Autoscaler(replica, self._build_settings_for_autoscaled_nodes(replica)))
        yield MetricsHistoryComponent(services, config.data_dir / "history.sqlite")
        if config.alert_url is not None:
            yield SupervisedTask(
                "alerts", AlertNotifier(replica, config.alert_url.get_secret_value(), config.url, services.trends).run
            )
        yield AgentComponent(agents.local, shutdown, config.data_dir)
        yield LeadershipComponent(replica, shutdown, config.stop_grace_s / 2)
        yield SshAgentsComponent(agents.gateway)

    def _create_follower_components(self, replica: FollowerReplica, http: httpx.AsyncClient) -> Iterator[NodeComponent]:
        """Yield the components of a follower or learner. They start in this order and stop in reverse order."""
        config, shutdown = self.config, self.shutdown
        agents = self._agents = make_agents(config, replica, replica.record, http)
        services = self._build_api_services(replica, replica, agents, http)
        checks = partial(
            poll_follower_shutdown_conditions,
            config,
            shutdown,
            self.learner_log,
            replica,
            lambda: agents.local.cluster_id,
        )

        yield from self._create_common_components(replica, services)
        yield BlockedLoopDetectorTask(services, None)
        yield FollowerTunnel(services, config.node_id, replica.voters, http)
        yield NodeComponent(metrics=replica.metrics)
        yield EssentialTask("follower", checks)
        if self._auth.used_join_token:
            yield SupervisedTask(
                "rejoin", partial(rejoin.rejoin_when_token_is_unknown, config, self._auth, replica, http)
            )
        if self.role is NodeRole.FOLLOWER:
            yield EssentialTask(
                "follows itself", partial(shut_down_if_following_itself, config, shutdown, replica, http)
            )
        yield AgentComponent(agents.local, shutdown, config.data_dir, may_leave=self.role is NodeRole.FOLLOWER)
        yield SshAgentsComponent(agents.gateway)

    def _create_common_components(
        self, replica: RaftReplica | FollowerReplica, services: Services
    ) -> Iterator[NodeComponent]:
        """Yield the components that every node starts first."""
        config = self.config
        yield HttpServer(services, replica, self._listener, self._tls, allow_plaintext=config.tls_transition)
        yield self._tasks  # The tasks are cancelled after all later components have stopped.
        yield EssentialTask("parent", partial(stop_on_parent_exit, self.shutdown, config.exit_with_parent))
        if self._tls is not None:
            yield SupervisedTask("tls", self._tls.reload_on_file_changes, self._tls.metrics)
        if self._token is not None or self._auth.used_join_token:
            yield SupervisedTask("badge", partial(self._auth.keep_token_valid, replica))
        collect_problems = partial(self._collect_problems, replica)
        reporter = NodeProblemReporter(config.node_id, replica, collect_problems, services.files.storage)
        yield SupervisedTask("problem reports", reporter.run)

    def _build_api_services(
        self,
        replica: RaftReplica | FollowerReplica,
        heartbeats: HeartbeatCollector | FollowerReplica,
        agents: NodeAgents,
        http: httpx.AsyncClient,
    ) -> Services:
        """Build the services that the HTTP API uses. Components add their own services later."""
        config, agent = self.config, agents.local
        services = Services(
            replica=replica,
            heartbeats=heartbeats,
            agent=agent.status,
            gpus=agent.gpu_telemetry,
            doctor=NodeDiagnosticsRunner(config, replica, agents, http, self._tls).run_checks,
            files=NodeFileServices(
                agents.blobs,
                JobLogReader(config.data_dir),
                trials=config.data_dir / "trials",
                program_env_file=config.program_env_file,
                read_game=agent.read_game,
                play=agent.play,
                storage=agent.storage_status,
                orphans=agent.get_orphaned_artifact_tracker,
                start_fetch=agent.start_artifact_fetch,
                query_copy_progress=agent.query_artifact_copy_progress,
                will_fetch=agent.will_fetch_artifact,
                expect_listing=agent.register_artifact_copy_once_listed,
                disk_floor=agents.disk_floor,
            ),
            process=NodeProcessControl(
                self.shutdown.begin,
                closing=self.shutdown.has_begun,
                loops=self._collect_background_task_statuses,
                counters=self._collect_metrics,
                exposure=config.exposure,
                collect_warnings=lambda: tuple(problem.text for problem in self._collect_problems(replica)),
            ),
            links=InterNodeConnections(http),
            learn=partial(self._start_learner, replica),
            voters={m.id: m.url for m in config.voters},
            names=build_accepted_host_names(_list_own_and_voter_host_names(config), config.server_names),
            token=self._token,
            guarded=self._auth.used_join_token,
        )
        services.files.gate.limiter.bytes_per_s = config.transfer_bytes_per_s
        return services

    def _build_settings_for_autoscaled_nodes(self, replica: RaftReplica) -> AutoscalerNodeSettings:
        """Return the cluster connection details that the autoscaler passes to new machines."""
        config = self.config
        ca_path = config.tls.ca if config.tls is not None else None
        return AutoscalerNodeSettings(
            cluster=lambda: format_voter_entries(replica.live_state().voters),
            tls_ca=ca_path.read_text(encoding="utf-8") if ca_path is not None else "",
            requires_join_token=config.auth_token is not None,
            min_nodes=config.min_nodes,
            max_nodes=config.max_nodes,
            dry_run=config.autoscale_dry_run,
        )

    def _accept_named_token_or_shut_down(self, owner: str) -> bool:
        """Return whether the node may use the named token `owner`. Shut down if the token came from a CLI variable."""
        variable = self.config.shell_variable
        if variable:
            expected_token = (
                "the root token (--auth-token-file)" if self.config.is_voter else "a join token (--join-token-file)"
            )
            message = (
                f"{variable} contains the user token {owner!r}, which a node must not use; configure {expected_token}"
            )
            self.shutdown.begin_with_error("token_of_a_person", message, EXIT_SETUP)
        return not variable

    def _collect_problems(self, replica: RaftReplica | FollowerReplica) -> list[NodeProblem]:
        """Return the problems of this node's settings, certificate and Raft log."""
        texts = [(NodeProblemCode.INSECURE_SETTINGS, text) for text in self.config.problems]
        if self._auth.owner:
            text = f"auth_token is the user token {self._auth.owner!r}; use the cluster's root token instead"
            texts.append((NodeProblemCode.INSECURE_SETTINGS, text))
        if self._tls is not None:
            texts.append((NodeProblemCode.TLS_FILES_INVALID, self._tls.warning_message))
            texts.append((NodeProblemCode.CERTIFICATE_EXPIRING, self._tls.expiry_warning))
        voter_problems = replica.collect_problems() if isinstance(replica, RaftReplica) else []
        return [*(NodeProblem(code, text) for code, text in texts if text), *voter_problems]

    def _collect_background_task_statuses(self) -> Mapping[str, LoopStatus]:
        """Return the status of each background task, for `/status`."""
        reports = {name: report for part in self._parts for name, report in part.reports.items()}
        return {
            name: LoopStatus(r.enabled, r.running, r.last_run_s, round(r.success_rate, 1), r.last_error, does=r.does)
            for name, r in reports.items()
        }

    def _collect_metrics(self) -> Mapping[str, float]:
        """Return the combined metrics of all components."""
        return {name: value for part in self._parts for name, value in part.metrics().items()}
