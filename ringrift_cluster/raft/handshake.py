"""Mutual authentication between two voters, and the message authentication codes (MACs) on later frames.

Each side sends a `Hello`, proves that it knows the cluster secret, and reports whether it accepts the other side. The
proof is an HMAC over both `Hello` messages and the sender's role, which prevents reflection attacks. A handshake
message may not exceed 64 KiB. Without a secret or TLS, the other end must first belong to this Unix user or to root.

Without TLS, every later frame carries a MAC, so an attacker between two voters cannot modify, replay, drop or inject
frames undetected. The MAC key is derived from the secret and both `Hello` messages, and differs for each connection and
direction. Frames are encrypted only with TLS.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import logging
import secrets
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from ringrift_cluster.connections.listener import UnauthenticatedConnection, UnauthenticatedConnections
from ringrift_cluster.connections.peer_user import (
    describe_user,
    find_client_user,
    find_server_user,
    is_loopback_connection,
    is_trusted_user,
)
from ringrift_cluster.raft.counters import RaftCounters
from ringrift_cluster.raft.messages import (
    MAX_HANDSHAKE_BYTES,
    HandshakeMessage,
    HandshakeProof,
    HandshakeResponse,
    Hello,
    Message,
    decode_handshake_message,
    encode_raft_message,
)
from ringrift_cluster.security.tls import get_peer_identity_from_certificate

log = logging.getLogger(__name__)

MAC_BYTES = 16


class FrameMac:
    """Computes the MACs for one direction of a connection. Each MAC covers the frame's sequence number."""

    __slots__ = ("_count", "_key")

    def __init__(self, secret: bytes, role: bytes, hello_transcript: bytes) -> None:
        """Derive the key from the sender's `role` and both `Hello` messages, with the initiator's message first."""
        self._key = hmac.digest(secret, b"ringrift frames " + role + hello_transcript, hashlib.sha256)
        self._count = 0

    def sign_next_frame(self, frame: bytes) -> bytes:
        """Return the 16-byte MAC of the next frame."""
        self._count += 1
        # BLAKE2 has a built-in keyed mode (RFC 7693), which is ten times as fast as HMAC for a small frame.
        mac = hashlib.blake2b(self._count.to_bytes(8, "big"), key=self._key, digest_size=MAC_BYTES)
        mac.update(frame)
        return mac.digest()

    def verify_next_frame(self, frame: bytes, mac: bytes | bytearray) -> bool:
        """Return whether `mac` is the correct MAC of the next frame."""
        return hmac.compare_digest(self.sign_next_frame(frame), mac)


class HandshakeFailed(Exception):  # noqa: N818
    """The connection is rejected or must be closed. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class VoterAuthSettings:
    """Authentication settings for voters: the shared secret and mutual TLS.

    The TLS contexts are requested again for each handshake.
    """

    secret: bytes | None = None
    server_tls: Callable[[], ssl.SSLContext] | None = None
    client_tls: Callable[[], ssl.SSLContext] | None = None
    #: Also open and accept connections without TLS, for migrating a cluster to TLS. Their frames carry MACs.
    allow_plaintext: bool = False


class HandshakeCallbacks(Protocol):
    """Voter callbacks that a handshake invokes on the transport's event loop.

    `Membership` documents the first three methods.
    """

    def build_hello(self, nonce: bytes) -> Hello: ...

    def accept_or_reject_peer(self, hello: Hello) -> HandshakeResponse: ...

    def on_handshake_response(self, hello: Hello, response: HandshakeResponse) -> None: ...

    async def wait_until_durable(self) -> None:
        """Wait until all changes recorded so far are on disk."""
        ...


class HandshakeReader:
    """Reads the frames of a handshake in order."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader
        self.read_bytes = 0

    async def read_frame(self) -> bytes:
        """Read the next frame. Raises HandshakeFailed if the frame is too large."""
        size = int.from_bytes(await self._reader.readexactly(4), "big")
        if size > MAX_HANDSHAKE_BYTES:
            raise HandshakeFailed("handshake message exceeds the size limit")
        data = await self._reader.readexactly(size)
        self.read_bytes += 4 + size
        return data

    async def read_message(self) -> HandshakeMessage:
        return decode_handshake_message(await self.read_frame())


class VoterHandshaker:
    """Performs the handshakes on one voter's connections."""

    def __init__(
        self,
        security: VoterAuthSettings,
        callbacks: HandshakeCallbacks,
        counters: RaftCounters,
        pending: UnauthenticatedConnections,
        should_dial: Callable[[str], bool],
    ) -> None:
        """Initialize the handshake. `should_dial` returns whether this voter wants a connection to a node ID."""
        self._security = security
        self._callbacks = callbacks
        self._counters = counters
        self._pending = pending
        self._should_dial = should_dial
        self._logged_rejections: set[str] = set()

    async def perform_handshake(
        self,
        reader: HandshakeReader,
        writer: asyncio.StreamWriter,
        dialed: str | None,
        pending: UnauthenticatedConnection | None,
    ) -> tuple[str, tuple[FrameMac, FrameMac] | None]:
        """Perform the mutual handshake. Return the peer's node ID and the (outbound, inbound) frame MACs, if any.

        `dialed` is the node that this voter connected to, or None for an incoming connection. Raises HandshakeFailed,
        and propagates read and decoding errors.
        """
        self._check_unix_user(writer, dialed)
        our_hello = self._callbacks.build_hello(secrets.token_bytes(32))
        our_bytes = encode_raft_message(our_hello)
        writer.write(add_length_prefix(our_bytes))
        their_bytes = await reader.read_frame()
        their_hello = decode_handshake_message(their_bytes)
        if not isinstance(their_hello, Hello) or (dialed is not None and their_hello.node_id != dialed):
            raise HandshakeFailed(f"expected a Hello message from {dialed or 'the peer'}")
        self._check_certificate(writer, their_hello.node_id)
        if pending is not None:
            pending.claims_to_be_voter = (
                self._should_dial(their_hello.node_id) and their_hello.node_id != our_hello.node_id
            )
        dialer, acceptor = (our_bytes, their_bytes) if dialed else (their_bytes, our_bytes)
        our_role, their_role = (b"dial", b"accept") if dialed else (b"accept", b"dial")
        our_proof = _encode_handshake_frame(HandshakeProof(self._compute_handshake_hmac(our_role, dialer, acceptor)))
        # The acceptor sends its proof second, so an attacker cannot obtain a proof for guessing the secret just by
        # connecting.
        if dialed:
            writer.write(our_proof)
        proof = await reader.read_message()
        expected = self._compute_handshake_hmac(their_role, dialer, acceptor)
        if not isinstance(proof, HandshakeProof) or not hmac.compare_digest(proof.mac, expected):
            self._counters.refusals["wrong_secret"] += 1
            raise HandshakeFailed("the peer does not know the cluster's secret")
        if not dialed:
            writer.write(our_proof)
        our_response = self._callbacks.accept_or_reject_peer(their_hello)
        await self._callbacks.wait_until_durable()
        writer.write(_encode_handshake_frame(our_response))
        if pending is not None and not our_response.reason:
            self._pending.mark_authenticated(pending, their_hello.node_id)
        their_response = await reader.read_message()
        if not isinstance(their_response, HandshakeResponse):
            raise HandshakeFailed("expected a handshake response after the Hello message")
        if our_response.reason:
            # Ignore the response of a rejected node, especially any claim about this voter's log.
            self._counters.refusals[our_response.reason] += 1
            raise HandshakeFailed(our_response.detail)
        self._callbacks.on_handshake_response(their_hello, their_response)
        if their_response.reason:
            self._counters.refusals["turned_away"] += 1
            raise HandshakeFailed(their_response.detail)
        if writer.get_extra_info("ssl_object") is not None:
            # TLS already authenticates every frame.
            return their_hello.node_id, None
        return their_hello.node_id, self._derive_frame_macs(our_role, their_role, dialer, acceptor)

    def _derive_frame_macs(
        self, our_role: bytes, their_role: bytes, dialer: bytes, acceptor: bytes
    ) -> tuple[FrameMac, FrameMac] | None:
        """Return the outbound and inbound frame MACs, or None if there is no secret to derive them from."""
        secret = self._security.secret
        if secret is None:
            return None
        transcript = len(dialer).to_bytes(4, "big") + dialer + acceptor
        return FrameMac(secret, our_role, transcript), FrameMac(secret, their_role, transcript)

    def _check_unix_user(self, writer: asyncio.StreamWriter, dialed: str | None) -> None:
        """Check the user at the other end of a loopback connection, unless a secret or TLS authenticates that end.

        Raises HandshakeFailed and OSError.
        """
        connection = writer.get_extra_info("socket")
        is_authenticated = self._security.secret is not None or writer.get_extra_info("ssl_object") is not None
        if is_authenticated or not is_loopback_connection(connection):
            return
        user_id = find_server_user(connection) if dialed else find_client_user(connection)
        if is_trusted_user(user_id):
            return
        self._counters.refusals["other_user"] += 1
        message = (
            f"{f'the Raft port of {dialed}' if dialed else 'a connection to the Raft port'} belongs to"
            f" {describe_user(user_id)}; run all voters of this machine as one user, or give each voter the same"
            " --cluster-secret-file"
        )
        # A connection that its voter has already closed has no user either, which is no reason for a warning.
        if user_id is not None and message not in self._logged_rejections:
            self._logged_rejections.add(message)
            log.warning("event=link_refused reason=other_user detail=%s", message)
        raise HandshakeFailed(message)

    def _check_certificate(self, writer: asyncio.StreamWriter, claimed_id: str) -> None:
        """Check that the peer's TLS certificate is a voter certificate for its claimed node ID.

        Raises HandshakeFailed.
        """
        ssl_object = writer.get_extra_info("ssl_object")
        if self._security.server_tls is None or (ssl_object is None and self._security.allow_plaintext):
            return
        identity = get_peer_identity_from_certificate(ssl_object)
        if identity != (claimed_id, True):
            self._counters.refusals["wrong_certificate"] += 1
            subject = "an unidentified peer"
            if identity is not None:
                node_id, is_voter = identity
                subject = f"voter {node_id}" if is_voter else f"node {node_id}"
            raise HandshakeFailed(
                f"{claimed_id} presented the certificate of {subject} instead of its own voter certificate"
            )

    def _compute_handshake_hmac(self, role: bytes, dialer: bytes, acceptor: bytes) -> bytes:
        if self._security.secret is None:
            return b""
        text = b"ringrift voter " + role + len(dialer).to_bytes(4, "big") + dialer + acceptor
        return hmac.digest(self._security.secret, text, hashlib.sha256)


def _encode_handshake_frame(message: Message) -> bytes:
    return add_length_prefix(encode_raft_message(message))


def add_length_prefix(data: bytes) -> bytes:
    """Return `data` as a length-prefixed handshake frame, which carries no MAC."""
    return len(data).to_bytes(4, "big") + data
