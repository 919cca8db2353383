"""Connection floods: the number of unauthenticated connections is bounded, and voters can still connect."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import resource
import socket
import ssl
from asyncio import sslproto

import psutil
import pytest

from ringrift_cluster.connections.listener import (
    MAX_PENDING,
    UnauthenticatedConnection,
    UnauthenticatedConnections,
    get_per_host_limit_key,
)
from ringrift_cluster.raft import transport
from ringrift_cluster.security.tls import NodeTlsContexts
from tests.ringrift_cluster.raft.loopback import Loopback, encode_add_work
from tests.ringrift_cluster.raft.test_tls import Certified
from tests.ringrift_cluster.raft.test_transport import run
from tests.support.selection import FUZZ_EXAMPLES
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

LONG = pytest.mark.long("test-fuzz")
#: Ten thousand TLS handshakes take minutes, so a run with fewer than 50 examples has a smaller flood.
HANDSHAKES = min(200 * FUZZ_EXAMPLES, 10_000)


def connection(origin: str, *, greeted: bool = False) -> UnauthenticatedConnection:
    return UnauthenticatedConnection(origin, lambda: None, greeted)


class TestPendingConnections:
    def test_no_connection_is_evicted_below_the_limit(self):
        pending = UnauthenticatedConnections(3)
        assert [pending.add(connection("x")) for _ in range(3)] == [None] * 3

    def test_silent_ones_are_closed_before_those_that_named_a_voter(self):
        pending = UnauthenticatedConnections(2)
        voter, silent = connection("x", greeted=True), connection("y")
        pending.add(voter)
        pending.add(silent)
        assert pending.add(connection("z")) is silent

    def test_an_address_that_voters_come_from_keeps_its_place(self):
        pending = UnauthenticatedConnections(2)
        known = connection("v")
        pending.add(known)
        pending.mark_authenticated(known, "b")
        back, other = connection("v"), connection("y")
        pending.add(back)
        pending.add(other)
        assert pending.add(connection("z")) is other

    def test_oldest_connection_of_the_busiest_host_is_evicted_first(self):
        pending = UnauthenticatedConnections(4)
        alone = connection("x")
        crowd = [connection("y") for _ in range(3)]
        for one in (alone, *crowd):
            pending.add(one)
        assert pending.add(connection("y")) is crowd[0]
        assert pending.add(connection("z")) is crowd[1]
        assert len(pending) == 4

    def test_new_connection_is_not_evicted_before_it_can_identify_itself(self):
        pending = UnauthenticatedConnections(1)
        first, second = connection("x", greeted=True), connection("y")
        pending.add(first)
        assert pending.add(second) is first

    def test_an_ipv6_network_counts_as_one_host(self):
        assert (
            get_per_host_limit_key("2001:db8::1")
            == get_per_host_limit_key("2001:db8::ffff:1")
            != get_per_host_limit_key("2001:db8:0:1::1")
        )
        assert get_per_host_limit_key("::ffff:10.0.0.1") == "10.0.0.1"
        assert get_per_host_limit_key("fe80::1%eth0") == get_per_host_limit_key("fe80::2%eth0")
        assert get_per_host_limit_key("a name") == "a name"


def shake(one: socket.socket, context: ssl.SSLContext) -> None:
    """Perform a TLS handshake and keep only the socket, so that the test measures the server's memory."""
    inbound, outbound = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(inbound, outbound)
    # Eviction during the handshake also counts as a rejection.
    with contextlib.suppress(ConnectionError):
        while True:
            try:
                tls.do_handshake()
            except ssl.SSLWantReadError:
                one.sendall(outbound.read())
                data = one.recv(1 << 16)
                if not data:
                    return
                inbound.write(data)
            else:
                one.sendall(outbound.read())
                return


def crowd(port: int, count: int, held: list[socket.socket], context: ssl.SSLContext | None) -> None:
    """Open `count` connections that send nothing, or only a TLS handshake."""
    for _ in range(count):
        held.append(socket.create_connection(("127.0.0.1", port), timeout=30))
        if context is not None:
            shake(held[-1], context)


class TestAFlood:
    @pytest.mark.parametrize(
        ("cluster_kind", "known", "connections"),
        [
            pytest.param(Loopback, False, 2_000, id="plain"),
            pytest.param(Certified, False, 400, id="TLS without a handshake"),
            pytest.param(Certified, True, 150, id="a certificate of no voter"),
            pytest.param(Loopback, False, 10_000, id="large, plain", marks=LONG),
            pytest.param(Certified, False, 10_000, id="large, TLS without a handshake", marks=LONG),
            pytest.param(Certified, True, HANDSHAKES, id="large, a certificate of no voter", marks=LONG),
        ],
    )
    def test_voters_reconnect_and_commit_during_a_connection_flood(
        self, tmp_path, cluster_kind, known, connections, monkeypatch
    ):
        # On a busy machine, connections open slowly, and the first ones would time out before the limit is reached.
        monkeypatch.setattr(transport, "HANDSHAKE_TIMEOUT_S", 60.0)
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        count = min(connections, hard - 500)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        held: list[socket.socket] = []

        async def story():
            async with cluster_kind(tmp_path) as cluster:
                context = (
                    NodeTlsContexts(cluster.authority.issue("gpu-1", voter=False)).raft_client_context()
                    if known
                    else None
                )
                await cluster.start()
                leader = await cluster.leader()
                name, target = next((n, r) for n, r in cluster.running.items() if r is not leader)
                port = int(cluster.voters[name].rpartition(":")[2])
                refusals, links = target.counters.refusals, target.counters.connections
                before = psutil.Process().memory_info().rss
                flood = asyncio.ensure_future(asyncio.to_thread(crowd, port, count, held, context))
                await wait_until_async(lambda: refusals["too_many_strangers"] > min(200, count // 2), "a crowd", 60)

                def cut() -> None:
                    for link in list(target._thread._transport._links.values()):
                        link.writer.transport.abort()

                target._thread.enqueue_call(cut)
                placed = [await leader.propose([encode_add_work(f"w{n}")]) for n in range(20)]
                await wait_until_async(lambda: target.counters.connections >= links + 2, "the voters to be back")
                seen = await target.read(lambda s: len(s.work), at_least=placed[-1].index, wait_s=10)
                assert seen.value == 20
                await flood
                await wait_until_async(lambda: sum(refusals.values()) >= count - MAX_PENDING, "the rest to be refused")
                assert refusals["too_many_strangers"] >= (count - MAX_PENDING) * 0.9
                pending = target._thread._transport._pending  # briefly includes a connection being evicted
                await wait_until_async(lambda: len(pending) <= MAX_PENDING, "no more than the lobby holds")
                assert psutil.Process().memory_info().rss - before < 64 * 1024 * 1024
                assert cluster.halted == {}

        try:
            asyncio.run(asyncio.wait_for(story(), 60 + count / 20))
        finally:
            for one in held:
                one.close()
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))

    def test_connections_evicted_during_handshake_are_freed_without_gc(self, tmp_path):
        held: list[socket.socket] = []

        async def story():
            async with Certified(tmp_path) as cluster:
                await cluster.start("a")
                port, refusals = int(cluster.voters["a"].rpartition(":")[2]), cluster.running["a"].counters.refusals
                gc.collect()
                gc.disable()
                await asyncio.to_thread(crowd, port, 4 * MAX_PENDING, held, None)
                await wait_until_async(
                    lambda: refusals["too_many_strangers"] >= 3 * MAX_PENDING, "the crowd to be sent away"
                )

                def left() -> int:
                    # Compare types only: isinstance could trigger the loading of another library's lazy object.
                    return sum(type(one) is sslproto.SSLProtocol for one in gc.get_objects())

                # Allow for pending connections and a voter being dialed. The last evicted connections take a moment to
                # close.
                await wait_until_async(lambda: left() <= MAX_PENDING + 8, "the others to be gone without the collector")

        try:
            run(story())
        finally:
            gc.enable()
            for one in held:
                one.close()
