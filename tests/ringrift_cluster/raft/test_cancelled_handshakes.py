"""A connection whose task is cancelled just as its TLS handshake ends is closed at once, on either side."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from ringrift_cluster.connections.listener import create_server_transport
from ringrift_cluster.raft import transport
from ringrift_cluster.raft.counters import RaftCounters
from ringrift_cluster.raft.handshake import VoterAuthSettings
from ringrift_cluster.security.tls import NodeTlsContexts
from tests.support.pki import Authority


@pytest.mark.parametrize("side", ["accepts", "dials"])
async def test_cancelled_connection_closes_without_waiting_for_the_peer(tmp_path, monkeypatch, side):
    tls, loop = NodeTlsContexts(Authority(tmp_path / "pki").issue("a")), asyncio.get_running_loop()
    lost = asyncio.Event()

    class Cancelling(transport.PeerStreamProtocol):
        def connection_made(self, made):
            super().connection_made(made)
            ours.cancel()

        def connection_lost(self, error):
            super().connection_lost(error)
            lost.set()

    with ExitStack() as sockets:
        listener = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.setblocking(False)
        if side == "accepts":
            far = socket.create_connection(listener.getsockname())
            taken, _ = await loop.sock_accept(listener)
            ours = loop.create_task(
                create_server_transport(taken, Cancelling, tls.raft_server_context(), 60, allow_plaintext=False)
            )
            silent = tls.raft_client_context().wrap_socket(far, do_handshake_on_connect=False)
        else:
            monkeypatch.setattr(transport, "PeerStreamProtocol", Cancelling)
            links = transport.VoterTransport(
                "a",
                "",
                VoterAuthSettings(None, tls.raft_server_context, tls.raft_client_context),
                0,
                RaftCounters(),
                None,
            )
            ours = loop.create_task(links._open_outgoing_connection(*listener.getsockname(), tls.raft_client_context()))
            far, _ = await loop.sock_accept(listener)
            silent = tls.raft_server_context().wrap_socket(far, server_side=True, do_handshake_on_connect=False)
        sockets.enter_context(silent).settimeout(60)
        shaken = asyncio.ensure_future(asyncio.to_thread(silent.do_handshake))
        await asyncio.gather(ours, shaken, return_exceptions=True)
        assert ours.cancelled()
        async with asyncio.timeout(10):  # asyncio itself gives up after 30 s
            await lost.wait()
