"""The process of a node: locks the data directory, opens the HTTP socket and runs a `Node` for each role it has."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import logging
import os
import signal
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from executors.process import control as process_control
from executors.storage.disk_errors import trouble_behind, trouble_with
from ringrift_cluster.api.server import BACKLOG
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import NODE_ID_FILE, SettingsError, store_id
from ringrift_cluster.node import address_wait, interpreter_tuning, log_format
from ringrift_cluster.node.disk_wait import wait_for_disk
from ringrift_cluster.node.file_permissions import make_private
from ringrift_cluster.node.lifecycle import EXIT_SETUP
from ringrift_cluster.node.node import Node, SetupError
from ringrift_cluster.node.role import NodeRole, archive_log, role_at_start
from ringrift_cluster.raft import recovery
from ringrift_cluster.raft.errors import PortTaken, RaftError, Removed
from ringrift_cluster.security.tls import TlsError
from statemachine.replica import ReplicaError

log = logging.getLogger("ringrift.node")


def serve(config: NodeConfig) -> int:
    """Run a node until it is told to leave; returns the process's exit code."""
    log_format.configure(config.node_id, config.log_level)
    interpreter_tuning.tune()
    try:
        left = _run_with_address(config)
    except (SetupError, SettingsError, RaftError, ReplicaError, TlsError) as error:
        sys.stderr.write(f"ringrift-node: {error}\n")
        return EXIT_SETUP
    return _restart() if left.restart else left.code


class Exit(NamedTuple):
    """How a node ended."""

    code: int
    #: the process restarts itself
    restart: bool


def _run_with_address(config: NodeConfig) -> Exit:
    """Run the node; if an address that it had before is missing, wait for it and restart."""
    has_listened = address_wait.has_listened(config, has_run=_has_run(config.data_dir))
    try:
        return _run(config)
    except (SetupError, PortTaken) as error:
        if not address_wait.is_missing_address(error.__cause__):
            raise
        if not has_listened:
            address_wait.record_bind(config, worked=False)
            raise
        reason, is_raft = str(error), isinstance(error, PortTaken)
    return Exit(0, restart=asyncio.run(address_wait.wait_for_address(config, reason, all_addresses=is_raft)))


def _run(config: NodeConfig) -> Exit:
    """Run the node until it leaves; when its disk cannot be used, begin anew once it can."""
    try:
        with _data_dir(config), _listener(config) as listener:
            address_wait.record_bind(config, worked=True)
            return asyncio.run(_serve(config, listener))
    except (SetupError, SettingsError, RaftError, ReplicaError, OSError) as error:
        trouble = trouble_behind(error, config.data_dir)
        if trouble is None:
            raise
        said = f"{config.data_dir} cannot be used: {trouble}" if isinstance(error, OSError) else str(error)
        if not trouble.passes:
            raise SetupError(said) from error
    try:
        with _listener(config) as listener:
            return Exit(0, restart=asyncio.run(wait_for_disk(config, listener, said, trouble)))
    except OSError as error:
        raise SetupError(said) from error  # without file handles it cannot even wait


def _restart() -> int:
    """Replace this process by a new one under the same pid, so that its service manager keeps it; else an exit code.

    Open files are closed by that. The shims of jobs stay its children, and the new process adopts them.
    """
    command = [sys.executable, *sys.orig_argv[1:]]
    log.info("event=node_begins_anew pid=%d", os.getpid())
    process_control.restore_open_files()  # jobs inherit the limit that the new process begins with
    # Until the new process has set its own handler, the signal would end it.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        os.execv(sys.executable, command)  # noqa: S606 - the very command this process was started with
    except OSError as error:
        sys.stderr.write(f"ringrift-node: {sys.executable} cannot be started again: {error.strerror}\n")
        return EXIT_SETUP


@contextlib.contextmanager
def _data_dir(config: NodeConfig) -> Iterator[None]:
    """Lock the data directory for this process, and give it its id on the first start. Raises SetupError."""
    path = config.data_dir
    with contextlib.ExitStack() as held:
        try:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            lock = held.enter_context((path / "lock").open("a+b"))
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            make_private(path)
            recovery.finish(path)
            store_id(path, config.node_id)
        except BlockingIOError as error:
            raise SetupError(
                f"the data directory {path} is in use by another node process; stop it, or give another --data-dir"
            ) from error
        except OSError as error:
            trouble = trouble_with(path, error)
            said = f"the data directory {path} cannot be used: {trouble}"
            if trouble.is_full or _has_run(path):
                raise SetupError(said) from trouble
            # Most likely another directory is meant.
            raise SetupError(f"{said}, or give another --data-dir") from error
        yield


def _has_run(data_dir: Path) -> bool:
    """Whether a node has run on the data directory."""
    try:
        return (data_dir / NODE_ID_FILE).is_file()
    except OSError:
        return False


@contextlib.contextmanager
def _listener(config: NodeConfig) -> Iterator[socket.socket]:
    """The HTTP socket, opened before anything else starts. Raises SetupError."""
    family = socket.AF_INET6 if ":" in config.bind else socket.AF_INET
    # asyncio turns Nagle's algorithm off only when the protocol is given; with it each small answer takes 40 ms more,
    # until the client's delayed acknowledgement.
    with socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind((config.bind, config.port))
            listener.listen(BACKLOG)
        except (OSError, UnicodeError) as error:
            reason = getattr(error, "strerror", None) or "it is no address"
            fix = "end what uses it, or give another --port or --bind"
            if address_wait.is_missing_address(error):
                fix = "--bind must be an address or name of this machine (`ip address` lists them)"
            raise SetupError(f"port {config.port} on {config.bind} cannot be listened on ({reason}); {fix}") from error
        listener.setblocking(False)
        yield listener


async def _serve(config: NodeConfig, listener: socket.socket) -> Exit:
    """Run the node in its role, and again in the next one when the cluster changes it. Raises SetupError."""
    role, learner_log = role_at_start(config), None
    while True:
        # The server closes the socket it is given; connections that arrive in between wait for the next server.
        own = listener.dup()
        node = Node(config, own, role, learner_log)
        try:
            code = await node.run()
        except Removed as removed:
            # This voter was removed while it did not run.
            node.shutdown.next_role, code = NodeRole.FOLLOWER, 0
            log.warning("event=voter_removed detail=%s", removed)
        finally:
            own.close()  # a node that could not start its server
        shutdown = node.shutdown
        if shutdown.disk_trouble is not None:
            raise SetupError(shutdown.order.reason) from shutdown.disk_trouble
        if shutdown.next_role is None:
            if shutdown.jobs_left and not shutdown.restarts and sys.stderr.isatty():
                sys.stderr.write(
                    f"ringrift-node: running jobs go on ({shutdown.jobs_left}), and this node takes them over when it "
                    "starts again. To end them, start it with --stop-jobs and press Ctrl-C\n"
                )
            return Exit(code, shutdown.restarts)
        log.warning("event=role_changed from=%s to=%s reason=%s", role, shutdown.next_role, shutdown.order.reason)
        role, learner_log = shutdown.next_role, node.learner_log.log
        if role is NodeRole.FOLLOWER:
            try:
                log.warning("event=log_archived path=%s", archive_log(config.data_dir))
            except OSError as error:
                trouble = trouble_with(config.data_dir, error)
                raise SetupError(
                    f"the log of {config.node_id}, which is no voter any more, cannot be set aside in"
                    f" {config.data_dir}: {trouble}"
                ) from trouble
