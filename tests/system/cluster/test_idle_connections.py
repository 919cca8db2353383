"""Ten thousand connections to the HTTP port of a real node, each idle after one request: `make test-fuzz`."""

from __future__ import annotations

import resource
import socket
import ssl
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from ringrift_cluster.connections.limits import ConnectionLimits
from ringrift_cluster.security.tls import client_context
from tests.support.node_launchers import build_launcher, set_idle_timeout
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.pki import Authority
from tests.support.waiting import TIMEOUT_SCALE, wait_until

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long("test-fuzz"),
]
CAP = ConnectionLimits().connections
#: Memory limit per idle connection, including TLS state.
MOST_BYTES = {"http": 32 * 1024, "https": 128 * 1024}


@pytest.fixture(params=["http", "https"])
def node(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[NodeProcess]:
    cluster = TestCluster(tmp_path, voters=1, followers=0, cpu_slots=0)
    cluster.configure_nodes()
    one = cluster.nodes["v1"]
    # On a slow machine, the first connections would otherwise time out before the limit is reached.
    one.launcher = build_launcher(set_idle_timeout, 3_600.0)
    if request.param == "https":
        authority = Authority(tmp_path / "pki")
        files = authority.issue("v1")
        flags = ("--tls-cert", str(files.cert), "--tls-key", str(files.key), "--tls-ca", str(files.ca))
        one = cluster.nodes["v1"] = replace(one, flags=(*one.flags, *flags), trust=client_context(authority.ca))
    try:
        one.start()
        wait_until(lambda: one.get("/ready")["ready"], "the voter to be ready", 60.0)
        yield one
    finally:
        cluster.stop()


@pytest.fixture
def many_files() -> Iterator[int]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield hard
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def asked_once(node: NodeProcess) -> socket.socket:
    """Return a connection that has completed one request. Drop the client's TLS state to save memory."""
    raw = socket.create_connection((node.host, node.port), timeout=30 * TIMEOUT_SCALE)
    inbound, outbound = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = node.trust.wrap_bio(inbound, outbound, server_hostname=node.host) if node.trust else None

    def sealed(step: str, *arguments: object) -> object:
        assert tls is not None
        while True:
            try:
                return getattr(tls, step)(*arguments)
            except ssl.SSLWantReadError:
                raw.sendall(outbound.read())
                data = raw.recv(1 << 16)
                assert data, "cut during the handshake"
                inbound.write(data)
            finally:
                raw.sendall(outbound.read())

    request = b"GET /health HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n"
    if tls is None:
        raw.sendall(request)
        answer: object = raw.recv(1 << 16)
    else:
        sealed("do_handshake")
        sealed("write", request)
        answer = sealed("read", 1 << 16)
    assert isinstance(answer, bytes)
    assert answer.startswith(b"HTTP/1.1 200")
    return raw


def number(node: NodeProcess, name: str) -> float:
    """Return the value of one of the node's metrics."""
    import httpx

    text = httpx.get(f"{node.url}/metrics", verify=node.trust or True, timeout=30 * TIMEOUT_SCALE).text
    return sum(float(line.split()[-1]) for line in text.splitlines() if line.split("{")[0].split(" ")[0] == name)


def test_10000_idle_connections_use_bounded_memory_and_block_no_client(node: NodeProcess, many_files: int) -> None:
    count = min(10_000, many_files - 500)
    if count <= CAP:
        pytest.skip(f"unsupported here: {count} connections are within the cap of {CAP}; raise the limit of open files")
    assert node.process is not None
    process = psutil.Process(node.process.pid)
    before, slowest = process.memory_info().rss, 0.0
    held: list[socket.socket] = []
    try:
        for at in range(count):
            held.append(asked_once(node))
            if at % 500 == 499:
                began = time.monotonic()
                assert node.get("/health")["healthy"]
                slowest = max(slowest, time.monotonic() - began)
        grown = process.memory_info().rss - before
        shown = number(node, "ringrift_http_connections")
        cut = number(node, "ringrift_http_refusals_total")
        kind = node.url.partition(":")[0]
        print(
            f"{kind}: {shown:.0f} open, {cut:.0f} cut, {grown >> 20} MiB more, /health within {slowest * 1000:.0f} ms"
        )
        assert shown <= CAP
        assert grown < CAP * MOST_BYTES[kind] + (64 << 20)
        assert node.get("/status")["ready"]
        assert cut > 0
        assert shown > CAP * 0.9
    finally:
        for one in held:
            one.close()
