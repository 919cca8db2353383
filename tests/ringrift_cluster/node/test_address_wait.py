"""A node waits for an address that it had before, and refuses one that it never had."""

from __future__ import annotations

import errno
import os
import signal
import socket
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ringrift_cluster.node import address_wait, process
from ringrift_cluster.node.node import SetupError
from ringrift_cluster.raft.errors import PortTaken
from tests.support.extensions import LOADED_EXTENSIONS

ERRORS = [OSError(errno.EADDRNOTAVAIL, "not available"), socket.gaierror(socket.EAI_AGAIN, "try again")]


class Network:
    """Makes the next `failures` attempts to bind a socket fail."""

    def __init__(self) -> None:
        self.failures = 0
        self.error = ERRORS[0]
        self.on_failure: Callable[[], None] = lambda: None


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Network:
    simulated, real_bind = Network(), socket.socket.bind

    def bind(self: socket.socket, address: Any) -> None:
        if simulated.failures:
            simulated.failures -= 1
            simulated.on_failure()
            raise simulated.error
        real_bind(self, address)

    async def serve(config: object, extensions: object, listener: socket.socket) -> process.NodeExitResult:
        return process.NodeExitResult(0, restart=False)

    monkeypatch.setattr(socket.socket, "bind", bind)
    monkeypatch.setattr(process, "_run_node_restarting_on_role_change", serve)
    monkeypatch.setattr(address_wait, "RETRY_INTERVAL_S", 0.001)
    return simulated


def start(data_dir: Path, bind: str = "127.0.0.1") -> process.NodeExitResult:
    config: Any = SimpleNamespace(
        voter_credentials=None, data_dir=data_dir, node_id="a", bind=bind, port=0, exit_with_parent=0, ca_text=""
    )
    config.copy_with_assigned_port = lambda port: config
    hangup_handler = signal.getsignal(signal.SIGHUP)
    try:
        return process._run_node_or_wait_for_bind_address(config, LOADED_EXTENSIONS)
    finally:
        signal.signal(signal.SIGHUP, hangup_handler)


@pytest.mark.parametrize("error", ERRORS)
def test_a_late_address_is_waited_for(network: Network, tmp_path: Path, error: OSError) -> None:
    assert not start(tmp_path).restart
    network.failures, network.error = 30, error
    assert start(tmp_path).restart
    assert network.failures == 0


def test_a_late_raft_address_is_waited_for(network: Network, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def serve(config: object, extensions: object, listener: socket.socket) -> process.NodeExitResult:
        network.failures = 3
        raise PortTaken("no address") from network.error

    start(tmp_path)
    monkeypatch.setattr(process, "_run_node_restarting_on_role_change", serve)
    assert start(tmp_path).restart
    assert network.failures == 0


@pytest.mark.parametrize("error", ERRORS)
def test_an_address_that_never_worked_is_refused_each_time(network: Network, tmp_path: Path, error: OSError) -> None:
    network.error = error
    for bind in ("127.0.0.1", "127.0.0.2"):
        for _ in range(2):
            network.failures = 1
            with pytest.raises(SetupError, match="--bind"):
                start(tmp_path, bind)
        assert not start(tmp_path).restart


def test_a_taken_port_is_not_waited_for(network: Network, tmp_path: Path) -> None:
    start(tmp_path)
    network.failures, network.error = 1, OSError(errno.EADDRINUSE, "in use")
    with pytest.raises(SetupError):
        start(tmp_path)


def test_a_signal_ends_the_wait(network: Network, tmp_path: Path) -> None:
    def terminate_once() -> None:
        if network.failures == -3:
            os.kill(os.getpid(), signal.SIGTERM)

    start(tmp_path)
    network.failures, network.on_failure = -1, terminate_once
    assert start(tmp_path) == process.NodeExitResult(0, restart=False)
