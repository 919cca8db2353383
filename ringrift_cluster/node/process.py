"""The node process: locks the data directory, opens the HTTP socket, and runs a `Node` for each successive role."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import logging
import os
import signal
import socket
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from executors.agent.artifacts.object_store import CREDENTIAL_VARIABLES
from executors.jobs.environment import WITHHELD_VARIABLE
from executors.jobs.secrets_file import describe_secrets_file_error
from executors.process import control as process_control
from executors.storage.disk_errors import diagnose_error, find_underlying_disk_error
from executors.storage.durable_files import write_atomically
from ringrift_cluster.api.server import BACKLOG
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.ephemeral import keep_temporary_dir_across_restart
from ringrift_cluster.config.members import NODE_ID_FILE, SettingsError, store_node_id
from ringrift_cluster.node import address_wait, credential_setup, interpreter_tuning, log_format
from ringrift_cluster.node.assembly import LoadedExtensions, load_extensions
from ringrift_cluster.node.disk_space import free_space_before_node_starts
from ringrift_cluster.node.disk_wait import wait_for_disk
from ringrift_cluster.node.ephemeral_data_dir import LOCK_FILE, delete_data_dir_after_handover
from ringrift_cluster.node.extension import Extension
from ringrift_cluster.node.file_permissions import restrict_data_dir_permissions
from ringrift_cluster.node.network_file_systems import check_data_dir_mount
from ringrift_cluster.node.node import Node, SetupError
from ringrift_cluster.node.role import NodeRole, archive_raft_directory, determine_initial_role
from ringrift_cluster.node.shutdown import EXIT_SETUP
from ringrift_cluster.raft import recovery
from ringrift_cluster.raft.errors import PortTaken, RaftError, VoterRemoved
from ringrift_cluster.security.tls import TlsError
from statemachine.replica import ReplicaError

log = logging.getLogger("ringrift.node")


def serve(config: NodeConfig, extensions: Sequence[Extension]) -> int:
    """Run a node until it shuts down, and return the exit code of the process."""
    log_format.configure_logging(config.node_id, config.log_level, config.data_dir)
    loaded_extensions = load_extensions(extensions)  # The tuning must follow all imports.
    interpreter_tuning.tune_interpreter()
    if config.bucket is not None:
        interpreter_tuning.use_single_malloc_arena()
    _withhold_bucket_keys_from_jobs(config)
    # The logs of earlier jobs need their masks before the first request. The agent reports an invalid file.
    describe_secrets_file_error(config.program_env_file)
    try:
        check_data_dir_mount(config.data_dir, is_voter=config.is_voter)
        if config.voter_credentials is not None:
            credential_setup.reject_credentials_of_other_cluster(config, config.voter_credentials)
        outcome = _run_node_or_wait_for_bind_address(config, loaded_extensions)
    except (SetupError, SettingsError, RaftError, ReplicaError, TlsError) as error:
        sys.stderr.write(f"ringrift-node: {error}\n")
        return EXIT_SETUP
    if outcome.restart:
        if config.is_data_dir_temporary:
            keep_temporary_dir_across_restart(config.data_dir)
        return _reexecute_process()
    if config.is_data_dir_temporary and outcome.is_handed_over:
        delete_data_dir_after_handover(config.data_dir, has_joined=outcome.has_joined)
    return outcome.code


class NodeExitResult(NamedTuple):
    """The outcome of running a node."""

    code: int
    #: Whether the process should restart itself.
    restart: bool
    #: Whether a handover was complete, so that every file that the cluster lists has a copy on another node.
    is_handed_over: bool = False
    has_joined: bool = False


def _run_node_or_wait_for_bind_address(config: NodeConfig, extensions: LoadedExtensions) -> NodeExitResult:
    """Run the node. If a previously working bind address is missing, wait for it and request a restart."""
    has_listened = address_wait.has_bound_address_before(config)
    try:
        return _run_node_and_wait_out_disk_error(config, extensions)
    except (SetupError, PortTaken) as error:
        if not has_listened or not address_wait.is_address_unavailable_error(error.__cause__):
            raise
        reason, is_raft = str(error), isinstance(error, PortTaken)
    return NodeExitResult(0, restart=asyncio.run(address_wait.wait_for_address(config, reason, all_addresses=is_raft)))


def _run_node_and_wait_out_disk_error(config: NodeConfig, extensions: LoadedExtensions) -> NodeExitResult:
    """Run the node until it shuts down. After a transient disk error, wait for it to clear and request a restart."""
    try:
        with _lock_data_dir(config), _open_http_socket(config) as listener:
            address_wait.record_working_bind_address(config)
            bound_config = config.copy_with_assigned_port(listener.getsockname()[1])
            if config.voter_credentials is not None:
                credential_setup.set_up_credentials(bound_config, config.voter_credentials)
            return asyncio.run(_run_node_restarting_on_role_change(bound_config, extensions, listener))
    except (SetupError, SettingsError, RaftError, ReplicaError, OSError) as error:
        disk_error = find_underlying_disk_error(error, config.data_dir)
        if disk_error is None:
            raise
        message = f"{config.data_dir} cannot be used: {disk_error}" if isinstance(error, OSError) else str(error)
        if not disk_error.is_transient:
            raise SetupError(message) from error
    try:
        with _open_http_socket(config) as listener:
            return NodeExitResult(0, restart=asyncio.run(wait_for_disk(config, listener, message, disk_error)))
    except OSError as error:
        raise SetupError(message) from error  # Without free file descriptors, the node cannot even wait.


def _withhold_bucket_keys_from_jobs(config: NodeConfig) -> None:
    """The keys must stay in the node's environment, where its restart and the autoscaler's provider need them."""
    if config.bucket is not None and config.bucket.credentials is None:
        os.environ[WITHHELD_VARIABLE] = " ".join(CREDENTIAL_VARIABLES)
    else:
        os.environ.pop(WITHHELD_VARIABLE, None)


def _reexecute_process() -> int:
    """Re-execute this process, keeping its PID so that the service manager still tracks it.

    Return an exit code only if the exec fails. The exec closes all open files. Job shims remain children of the
    process, and the new node reattaches to them.
    """
    command = [sys.executable, *sys.orig_argv[1:]]
    log.info("event=node_begins_anew pid=%d", os.getpid())
    process_control.restore_open_file_limit()  # Jobs inherit the open-file limit that the new process starts with.
    # Ignore SIGHUP, which would otherwise kill the new process before it installs its own handler.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        os.execv(sys.executable, command)  # noqa: S606 - the same command that started this process
    except OSError as error:
        sys.stderr.write(f"ringrift-node: cannot restart {sys.executable}: {error.strerror}\n")
        return EXIT_SETUP


@contextlib.contextmanager
def _lock_data_dir(config: NodeConfig) -> Iterator[None]:
    """Lock the data directory for this process, and store the node ID in it at the first start. Raises SetupError."""
    path = config.data_dir
    with contextlib.ExitStack() as stack:
        try:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            lock = stack.enter_context((path / LOCK_FILE).open("a+b"))
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            free_space_before_node_starts(config)
            restrict_data_dir_permissions(path)
            recovery.finish_interrupted_recovery(path)
            store_node_id(path, config.node_id)
            if config.ca_text and config.tls is not None:
                write_atomically(config.tls.ca, config.ca_text.encode())
        except BlockingIOError as error:
            raise SetupError(
                f"the data directory {path} is in use by another node process; stop it, or use a different --data-dir"
            ) from error
        except OSError as error:
            disk_error = diagnose_error(path, error)
            message = f"the data directory {path} cannot be used: {disk_error}"
            if disk_error.is_full or _was_data_dir_used_before(path):
                raise SetupError(message) from disk_error
            # No node has used this directory before, so the path is probably wrong.
            raise SetupError(f"{message}, or use a different --data-dir") from error
        yield


def _was_data_dir_used_before(data_dir: Path) -> bool:
    """Return whether a node has used the data directory before."""
    try:
        return (data_dir / NODE_ID_FILE).is_file()
    except OSError:
        return False


@contextlib.contextmanager
def _open_http_socket(config: NodeConfig) -> Iterator[socket.socket]:
    """Open the HTTP listening socket, before any other component starts. Raises SetupError."""
    family = socket.AF_INET6 if ":" in config.bind else socket.AF_INET
    # asyncio disables Nagle's algorithm only if the protocol is specified. With Nagle's algorithm, each small response
    # waits 40 ms for the client's delayed ACK.
    with socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((config.bind, config.port))
            listener.listen(BACKLOG)
        except (OSError, UnicodeError) as error:
            reason = getattr(error, "strerror", None) or "invalid address"
            fix = "stop the process that uses the port, or set a different --port or --bind"
            if address_wait.is_address_unavailable_error(error):
                fix = "--bind must be an address or name of this machine (`ip address` lists them)"
            raise SetupError(f"cannot listen on {config.bind} port {config.port} ({reason}); {fix}") from error
        listener.setblocking(False)
        yield listener


async def _run_node_restarting_on_role_change(
    config: NodeConfig, extensions: LoadedExtensions, listener: socket.socket
) -> NodeExitResult:
    """Run the node, and start it again in the new role whenever the cluster changes its role. Raises SetupError."""
    role, learner_log = determine_initial_role(config), None
    while True:
        # Duplicate the socket because the server closes it. New connections queue until the next server starts.
        server_socket = listener.dup()
        node = Node(config, server_socket, role, extensions, learner_log)
        try:
            code = await node.run()
        except VoterRemoved as removed:
            # This voter was removed from the cluster while it was down.
            node.shutdown.next_role, code = NodeRole.FOLLOWER, 0
            log.warning("event=voter_removed detail=%s", removed)
        finally:
            server_socket.close()  # Needed if the node failed before its server started.
        shutdown = node.shutdown
        if shutdown.disk_error is not None:
            raise SetupError(shutdown.request.reason) from shutdown.disk_error
        if shutdown.next_role is None:
            if shutdown.jobs_left and not shutdown.will_restart and sys.stderr.isatty():
                sys.stderr.write(
                    f"ringrift-node: jobs still running: {shutdown.jobs_left}. The node reattaches to them at its next "
                    "start. To stop them, start the node with --stop-jobs and press Ctrl-C\n"
                )
            is_handed_over = shutdown.deadline_s is not None and not code
            return NodeExitResult(code, shutdown.will_restart, is_handed_over, node.has_agent_joined)
        log.warning("event=role_changed from=%s to=%s reason=%s", role, shutdown.next_role, shutdown.request.reason)
        role, learner_log = shutdown.next_role, node.learner_log.log
        if role is NodeRole.FOLLOWER:
            try:
                log.warning("event=log_archived path=%s", archive_raft_directory(config.data_dir))
            except OSError as error:
                disk_error = diagnose_error(config.data_dir, error)
                raise SetupError(
                    f"cannot archive the Raft log of the removed voter {config.node_id} in"
                    f" {config.data_dir}: {disk_error}"
                ) from disk_error
