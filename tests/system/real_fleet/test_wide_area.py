"""The emulated network has the properties on which the figures rest."""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.nemesis import network
from tests.system.real_fleet.wide_area import SCALE, WORKER_LINKS, open_wide_area


@pytest.fixture(autouse=True)
def require_namespaces() -> None:
    if reason := network.find_missing_for_wide_area():
        pytest.skip(reason)


def test_a_worker_is_behind_nat_and_a_limited_uplink() -> None:
    size_bytes, port = 100_000, 9000

    def upload_from_worker() -> None:
        with open_wide_area(["v1"], ["w1"], SCALE) as hosts, socket.create_server(("", port)) as server:
            server.settimeout(60)
            program = (
                f"import socket; listener = socket.create_server(('', {port}));"
                f"link = socket.create_connection({(hosts.address(network.CLIENTS), port)});"
                f"link.recv(1); link.sendall(bytes({size_bytes}))"
            )
            with subprocess.Popen([*hosts.launcher("w1"), sys.executable, "-c", program]):
                connection, (source, _) = server.accept()
                with connection, connection.makefile("rb") as stream:
                    assert source == hosts.address("w1") != network.PRIVATE_ADDRESS
                    with pytest.raises(TimeoutError):
                        socket.create_connection((source, port), timeout=0.5)
                    started_s = time.monotonic()
                    connection.sendall(b"!")
                    assert len(stream.read()) == size_bytes
                    assert 8e-6 * size_bytes / (time.monotonic() - started_s) < WORKER_LINKS[0].up_mbit / SCALE

    # The thread that opens a network stays in that network.
    with ThreadPoolExecutor(1) as thread:
        thread.submit(upload_from_worker).result()
