"""`Node` sets up a node's credentials and replica, and runs the components that `assembly` lists.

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
from collections.abc import AsyncIterator

import httpx

from executors.agent.artifacts.object_store import StoreMisconfigured, validate_bucket_config
from executors.agent.concurrency import run_until_first_done
from executors.storage import paced_writes
from ringrift_cluster.api.unjoined import serve_errors_while_node_starts
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.node import credentials, interpreter_tuning
from ringrift_cluster.node.assembly import LoadedExtensions, NodeAssembly
from ringrift_cluster.node.ephemeral import shut_down_when_expired_or_idle
from ringrift_cluster.node.greeting import print_greeting_on_terminal
from ringrift_cluster.node.owner_access import create_transport_to_other_nodes
from ringrift_cluster.node.role import (
    LearnerReplica,
    NodeRole,
    build_voter_config,
    get_initial_voter_urls,
    load_known_voter_urls,
    save_voter_urls,
    voter_urls,
)
from ringrift_cluster.node.shutdown import EXIT_SETUP, NodeShutdown, handle_sighup
from ringrift_cluster.raft.voter_replica import RaftReplica
from ringrift_cluster.replication.follower_replica import FollowerReplica
from ringrift_cluster.replication.options import FollowerConfig
from ringrift_cluster.security.tls import NodeTlsContexts, TlsError

log = logging.getLogger("ringrift.node")


class SetupError(Exception):
    """The node cannot start. The message gives the reason."""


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
        self,
        config: NodeConfig,
        listener: socket.socket,
        role: NodeRole,
        extensions: LoadedExtensions,
        learner_log: RaftReplica | None = None,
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
        self._extensions = extensions
        self._assembly: NodeAssembly | None = None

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
        supervisor = self._assembly.follower_supervisor if self._assembly is not None else None
        agent = supervisor.agent if supervisor is not None else None
        return (len(agent.runners.tasks), agent.runtime.started_jobs) if agent is not None else (0, 0)

    @property
    def has_agent_joined(self) -> bool:
        supervisor = self._assembly.follower_supervisor if self._assembly is not None else None
        return supervisor is not None and supervisor.has_joined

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
            timeout=timeout, auth=self._auth, transport=create_transport_to_other_nodes(config, verify), trust_env=False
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
        assembly = self._assembly = NodeAssembly(
            config,
            self.role,
            self.shutdown,
            self.learner_log,
            self._extensions,
            self._listener,
            self._auth,
            self._tls,
            self._token,
        )
        assembly.create_components(replica, http)
        log.info(
            "event=node_started role=%s url=%s data_dir=%s voters=%s pid=%d",
            self.role,
            config.url,
            config.data_dir,
            ",".join(m.id for m in config.voters),
            os.getpid(),
        )
        print_greeting_on_terminal(config, self.role)
        async with assembly.tasks.group:
            for part in assembly.components:
                part.start(assembly.tasks)
            request = await self.shutdown.wait()
            await self.shutdown.detect_machine_shutdown()
            stops_jobs = request.stop_jobs or bool(self.shutdown.notice)
            log.info("event=node_leaving reason=%s stop_jobs=%s", request.reason, stops_jobs)
            for part in reversed(assembly.components):
                await part.stop(request)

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
