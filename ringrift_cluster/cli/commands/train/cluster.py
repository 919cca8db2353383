"""Finds the cluster for `train`, and runs a local node if none is configured."""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import click
from click.core import ParameterSource

from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE, EXIT_USAGE, fail
from ringrift_cluster.cli.core.interrupts import catch_termination_signals, treat_termination_as_interrupt
from ringrift_cluster.cli.render.progress import show_progress
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import CONNECTION_VARIABLES, DEFAULT_API
from ringrift_cluster.config.members import Member, SettingsError, parse_member
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.connections.peer_user import find_server_user
from ringrift_cluster.errors import InvalidInputError
from ringrift_cluster.node.local_node import (
    OccupiedDataDirError,
    OtherClusterError,
    find_folder_of_saved_cluster,
    find_local_voter,
)
from ringrift_cluster.node.log_file import LOG_FILE
from ringrift_cluster.raft.data_dir import DataDir, is_node_running

START_LOCK_FILE = "start.lock"
DEFAULT_NODE = parse_member(DEFAULT_API.removeprefix("http://"))
#: The variables that select a local run.
NODE_VARIABLES = ("RINGRIFT_CONFIG", "RINGRIFT_DATA_DIR", "RINGRIFT_PORT")
CONNECT_TIMEOUT_S, POLL_INTERVAL_S = 2.0, 0.1
#: A node stops its jobs within their grace periods.
START_TIMEOUT_S, STOP_TIMEOUT_S = 120.0, 300.0


@dataclass(frozen=True)
class LocalNodePlan:
    """The local node that `train` must start."""

    voter: Member
    data_dir: Path
    is_new: bool

    @property
    def url(self) -> str:
        return self.voter.url

    @property
    def log_path(self) -> Path:
        return self.data_dir / LOG_FILE


class ForeignNodeError(InvalidInputError):
    """Another user's program listens on the port of the local node."""

    def __init__(self, node: Member, *, has_stored_port: bool) -> None:
        self.node = node
        self.has_stored_port = has_stored_port
        own_advice = "to train on your own node, use a free port: RINGRIFT_PORT=8780 RINGRIFT_API=127.0.0.1:8780"
        if has_stored_port:
            own_advice = (
                "your local run has the same port, so free that port, or set RINGRIFT_DATA_DIR and RINGRIFT_PORT"
            )
        super().__init__(
            f"the server at {node.url} belongs to another user, under whose account the training would run; "
            f"{own_advice}. To use that server deliberately, pass --api {node.url} and a token from its owner."
        )


def find_cluster(call: CliContext) -> str | LocalNodePlan:
    """Return the addresses of the cluster to use, or else the local node to start. Exit if neither is certain."""
    call.refuse_missing_home()
    if is_cluster_configured(call):
        return call.api
    try:
        settings = load_node_settings({})
        cluster = _find_local_cluster(settings)
    except OtherClusterError as error:
        is_occupied = isinstance(error, OccupiedDataDirError)
        advice = " For a local run, move that directory aside or set RINGRIFT_DATA_DIR." if is_occupied else ""
        raise fail(
            f"no node responds at {DEFAULT_API}, and `train` does not start a local node, because {error.reason}. "
            f"Start that cluster's node, or specify its address with --api.{advice}",
            EXIT_UNAVAILABLE,
        ) from error
    _refuse_node_of_other_run(cluster, settings)
    return cluster


def _refuse_node_of_other_run(cluster: str | LocalNodePlan, settings: Settings) -> None:
    if isinstance(cluster, str) and "data_dir" in settings.model_fields_set and not is_node_running(settings.data_dir):
        raise fail(
            f"the node that is running at {cluster} does not use the data directory {settings.data_dir}; stop that "
            f"node, or set RINGRIFT_PORT to a free port for a new run. To use that node, pass --api {cluster}.",
            EXIT_USAGE,
        )


def _find_local_cluster(settings: Settings) -> str | LocalNodePlan:
    """Raises SettingsError and ForeignNodeError."""
    node = parse_member(f"{DEFAULT_NODE.host}:{settings.port}") if settings.port else DEFAULT_NODE
    try:
        voter = find_local_voter(settings)
    except SettingsError:
        if not _is_own_node_listening(node, has_stored_port=False):
            raise
        return node.url
    is_new = not DataDir(settings.data_dir).journal_file.exists()
    if _is_own_node_listening(voter, has_stored_port=not is_new):
        return voter.url
    return LocalNodePlan(voter, settings.data_dir, is_new)


def _is_own_node_listening(node: Member, *, has_stored_port: bool) -> bool:
    """Raises ForeignNodeError."""
    if not _is_listening(node):
        return False
    if _is_port_of_this_user(node):
        return True
    # The node may have exited between the two checks.
    if _is_listening(node):
        raise ForeignNodeError(node, has_stored_port=has_stored_port)
    return False


def _is_port_of_this_user(node: Member) -> bool:
    try:
        with socket.create_connection((node.host, node.port), CONNECT_TIMEOUT_S) as connection:
            return find_server_user(connection) == os.geteuid()
    except TimeoutError:
        return True  # A frozen node has no connection to check. The client checks each of its own connections.
    except OSError:
        return False


@contextmanager
def reach_local_run(call: CliContext) -> Iterator[str]:
    """Yield the address of this user's local run, whose stopped node runs for the block. Default: `call.api`."""
    call.refuse_missing_home()
    cluster: str | LocalNodePlan = call.api
    if not is_cluster_configured(call):
        cluster = _find_local_run(call.api)
    if isinstance(cluster, str):
        yield cluster
    elif cluster.is_new or _is_default_node_meant():
        yield call.api
    else:
        with treat_termination_as_interrupt(), run_local_node(cluster):
            yield cluster.url


def _find_local_run(default_api: str) -> str | LocalNodePlan:
    """Return the default address if this machine has no local run. Exit if its run cannot be used."""
    try:
        settings = load_node_settings({})
        cluster = _find_local_cluster(settings)
        if DataDir(settings.data_dir).journal_file.exists():
            _refuse_node_of_other_run(cluster, settings)
        return cluster
    except OtherClusterError:
        return default_api  # This machine has no local run.
    except ForeignNodeError as error:
        if error.node == DEFAULT_NODE and not error.has_stored_port:
            return default_api  # The client or the node explains how to use another user's node.
        problem = f"The server at {error.node.url} belongs to another user. Free that port, or pass --api."
    except SettingsError as error:
        problem = str(error)
    raise fail(f"this command cannot use your local run. {problem}", EXIT_USAGE)


def _is_default_node_meant() -> bool:
    """Unless a variable selects a run, a node at the default address has precedence, as for every other command."""
    return not any(map(os.environ.get, NODE_VARIABLES)) and _is_listening(DEFAULT_NODE)


def is_cluster_configured(call: CliContext) -> bool:
    """Credentials count too, because the default address may be a tunnel that is down."""
    has_address = click.get_current_context().get_parameter_source("api") is not ParameterSource.DEFAULT
    has_credentials = call.token_file is not None or any(map(os.environ.get, CONNECTION_VARIABLES))
    return has_address or has_credentials or bool(find_folder_of_saved_cluster())


def _is_listening(node: Member) -> bool:
    """Only a refused connection shows that no node is there. A frozen node may not accept one in time."""
    try:
        socket.create_connection((node.host, node.port), CONNECT_TIMEOUT_S).close()
    except ConnectionRefusedError:
        return False
    except OSError:
        pass
    return True


class LocalNode:
    """A `serve` process, which exits with this process even after `kill -9`."""

    def __init__(self, plan: LocalNodePlan) -> None:
        self.plan = plan
        with plan.log_path.open("ab") as log:
            self._log_start = log.tell()
            command = [sys.executable, "-P", "-m", "ringrift_cluster", "serve", "--stop-jobs"]
            # In its own session, the node does not receive Ctrl-C before the training has been paused.
            self._process = subprocess.Popen(
                [*command, "--exit-with-parent", str(os.getpid())],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def is_running(self) -> bool:
        return self._process.poll() is None

    def exit_if_stopped(self) -> None:
        """Exit with the node's last message if its process has ended."""
        if (code := self._process.poll()) is None:
            return
        with self.plan.log_path.open("rb") as log:
            size = self.plan.log_path.stat().st_size
            has_rotated = size < self._log_start
            log.seek(max(0 if has_rotated else self._log_start, size - 4096))
            errors = [
                line for line in log.read().decode(errors="replace").splitlines() if line.startswith("ringrift-node: ")
            ]
        cause = f"{errors[-1].removeprefix('ringrift-node: ').rstrip('.')}; " if errors else ""
        ending = f"has exited with code {code}"
        if code == 0:
            ending = "was stopped by another command"
            cause = "if that command was `fleet create`, the training continues on the new cluster; "
        if code < 0:
            ending = f"was killed by signal {-code}"
            cause = "its jobs keep running for some minutes, and repeating this command takes them over; "
        raise fail(f"the local node {ending}: {cause}its log is {self.plan.log_path}.", EXIT_UNAVAILABLE)

    def wait_until_ready(self) -> None:
        """Wait until the cluster is ready, and the node has reported its resources."""
        deadline_s = time.monotonic() + START_TIMEOUT_S
        with show_progress("starting a local node"), Client(self.plan.url, retry_s=0) as client:
            while time.monotonic() < deadline_s:
                self.exit_if_stopped()
                with suppress(ClientError):
                    status = client.status()
                    if status.ready and status.leader_id and status.alive_peers:
                        return
                time.sleep(POLL_INTERVAL_S)  # A starting node cannot notify this process.
        raise fail(
            f"the local node was not ready within {START_TIMEOUT_S:g} s; its log is {self.plan.log_path}.",
            EXIT_UNAVAILABLE,
        )

    def stop(self) -> None:
        """Stop the node and its jobs. A further Ctrl-C ends the wait, and the node then finishes by itself."""
        with catch_termination_signals() as is_interrupted, show_progress("stopping the node and its jobs"):
            self._process.send_signal(signal.SIGTERM)
            deadline_s = time.monotonic() + STOP_TIMEOUT_S
            while self.is_running and not is_interrupted() and time.monotonic() < deadline_s:
                with suppress(subprocess.TimeoutExpired):
                    self._process.wait(POLL_INTERVAL_S)


@contextmanager
def run_local_node(plan: LocalNodePlan) -> Iterator[LocalNode | None]:
    """Run the local node, or yield None if another `train` has just started it."""
    with ExitStack() as cleanups:
        node = None
        try:
            plan.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            with (plan.data_dir / START_LOCK_FILE).open("ab") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                if not _is_own_node_listening(plan.voter, has_stored_port=not plan.is_new):
                    node = LocalNode(plan)
                    cleanups.callback(node.stop)
                    node.wait_until_ready()
                    # Another user's node may have taken the port while this node was starting.
                    _is_own_node_listening(plan.voter, has_stored_port=not plan.is_new)
        except OSError as error:
            reason = diagnose_error(plan.data_dir, error)
            raise fail(
                f"cannot start a node in {plan.data_dir}: {reason}; set RINGRIFT_DATA_DIR to another directory.",
                EXIT_USAGE,
            ) from error
        yield node
