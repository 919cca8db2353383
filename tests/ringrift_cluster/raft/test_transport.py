"""Peers without the voters' secret are rejected and counted, receive no data, and use few resources."""

from __future__ import annotations

import asyncio
import contextlib

import msgspec
import pytest

from ringrift_cluster.protocol.voters import split_address
from ringrift_cluster.raft.counters import RaftCounters
from ringrift_cluster.raft.handshake import VoterAuthSettings
from ringrift_cluster.raft.messages import (
    MAX_FRAME_BYTES,
    AppendEntries,
    ForwardProposals,
    HandshakeResponse,
    Hello,
    Message,
    RaftMessage,
    RequestVote,
    decode_raft_message,
    encode_raft_message,
)
from ringrift_cluster.raft.transport import VoterTransport
from tests.ringrift_cluster.raft.loopback import free_ports
from tests.support.unix_users import STRANGER, hold_port_as, needs_root, read_line, run_script_as
from tests.support.waiting import wait_until_async


class House:
    """A stand-in for the voter that uses a transport."""

    def __init__(self, name: str, refuse: str = "") -> None:
        self.name = name
        self.refuse = refuse
        self.seen: list[tuple[str, object]] = []

    def build_hello(self, nonce: bytes) -> Hello:
        return Hello(1, self.name, "", "log", True, ["a", "b"], nonce)

    def accept_or_reject_peer(self, hello: Hello) -> HandshakeResponse:
        return HandshakeResponse(self.refuse, self.refuse)

    def on_handshake_response(self, hello: Hello, answer: HandshakeResponse) -> None:
        self.seen.append((hello.node_id, answer.reason))

    async def wait_until_durable(self) -> None: ...

    def on_peer_connected(self, peer: str) -> None:
        self.seen.append((peer, "up"))

    def on_peer_disconnected(self, peer: str) -> None:
        self.seen.append((peer, "down"))

    def deliver_message(self, peer: str, message: RaftMessage) -> None:
        self.seen.append((peer, message))


class Pair:
    def __init__(
        self, *, secrets: tuple[bytes | None, bytes | None] = (b"s", b"s"), refuse: str = "", cap: int = 1 << 24
    ):
        ports = free_ports(2)
        voters = self.voters = {"a": f"127.0.0.1:{ports[0]}", "b": f"127.0.0.1:{ports[1]}"}
        self.port = ports[1]
        self.houses = (House("a"), House("b", refuse))
        self.counters = (RaftCounters(), RaftCounters())
        self.transports = tuple(
            VoterTransport(house.name, voters[house.name], VoterAuthSettings(secret), cap, counters, house)
            for house, secret, counters in zip(self.houses, secrets, self.counters, strict=True)
        )

    async def __aenter__(self) -> Pair:
        await self.start(0)
        await self.start(1)
        return self

    async def start(self, which: int) -> None:
        """Let one side listen and dial the other."""
        await self.transports[which].start()
        other = "ba"[which]
        self.transports[which].set_peer_addresses({other: self.voters[other]})

    async def __aexit__(self, *error: object) -> None:
        for transport in self.transports:
            await transport.stop()
            assert transport.failure is None

    async def up(self) -> None:
        await wait_until_async(
            lambda: all(("a" if h.name == "b" else "b", "up") in h.seen for h in self.houses), "a link"
        )


def run(story) -> None:
    asyncio.run(asyncio.wait_for(story, 20))


def framed(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big") + data


async def test_messages_arrive_in_order(tmp_path):
    async with Pair() as pair:
        await pair.up()
        for term in range(100):
            pair.transports[0].send("b", RequestVote(term, 1, 1))
        pair.transports[1].send("a", AppendEntries(1, 2, 3, 4, [(b"\x00x", 5, 6)]))
        await wait_until_async(lambda: len(pair.houses[1].seen) >= 102, "the messages")
        terms = [m.term for _, m in pair.houses[1].seen if isinstance(m, RequestVote)]
        assert terms == list(range(100))
        await wait_until_async(lambda: isinstance(pair.houses[0].seen[-1][1], AppendEntries), "the append")
        assert pair.houses[0].seen[-1] == ("b", AppendEntries(1, 2, 3, 4, [(b"\x00x", 5, 6)]))


@pytest.mark.parametrize("secrets", [(b"s", b"t"), (None, b"s"), (b"s", None)], ids=["other", "none", "only one"])
async def test_another_secret_is_refused(secrets):
    async with Pair(secrets=secrets) as pair:
        await wait_until_async(lambda: sum(c.refusals["wrong_secret"] for c in pair.counters) > 0, "a refusal")
        assert not any(s[1] == "up" for h in pair.houses for s in h.seen)


@needs_root
@pytest.mark.parametrize(("secret", "is_greeted"), [(None, False), (b"s", True)], ids=["no secret", "secret"])
@pytest.mark.parametrize("source", ["127.0.0.1", "127.0.0.9"])
async def test_without_a_secret_another_user_gets_no_handshake(secret, is_greeted, source):
    script = (
        "client = socket.create_connection(('127.0.0.1', int(sys.argv[1])), source_address=(sys.argv[2], 0))\n"
        "try: print(len(client.recv(4)), flush=True)\n"
        "except ConnectionResetError: print(0, flush=True)"
    )
    async with Pair(secrets=(secret, secret)) as pair:
        await pair.up()
        with run_script_as(STRANGER, script, pair.port, source) as stranger:
            assert bool(int(await asyncio.to_thread(read_line, stranger))) == is_greeted
        assert pair.counters[1].refusals["other_user"] == (not is_greeted)


@needs_root
async def test_without_a_secret_the_port_of_another_user_gets_nothing(caplog):
    pair = Pair(secrets=(None, None))
    with hold_port_as(STRANGER, port=pair.port) as stranger:
        await pair.start(0)
        for _ in range(2):
            assert await asyncio.to_thread(stranger.read_next_connection) == b""
        await pair.transports[0].stop()
    assert not pair.houses[0].seen
    assert caplog.text.count("--cluster-secret-file") == 1


async def test_a_refused_voter_learns_why_and_is_not_connected():
    async with Pair(refuse="other_log") as pair:
        await wait_until_async(lambda: ("b", "other_log") in pair.houses[0].seen, "the reason")
        assert not any(s[1] == "up" for h in pair.houses for s in h.seen)


@pytest.mark.parametrize(
    "bytes_in",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        (2**31).to_bytes(4, "big"),
        framed(b"\xc1"),
        framed(encode_raft_message(RequestVote(1, 1, 1))),
    ],
    ids=["http", "two gibibytes", "no msgpack", "a message before the greeting"],
)
async def test_unknown_peer_is_disconnected_before_a_large_read(bytes_in):
    async with Pair() as pair:
        reader, writer = await asyncio.open_connection("127.0.0.1", pair.port)
        writer.write(bytes_in)
        with contextlib.suppress(ConnectionError):
            await reader.read(-1)
        writer.close()
        assert not any(isinstance(m, Message) for _, m in pair.houses[1].seen)
        await pair.up()


async def test_a_frame_above_the_limit_ends_the_connection():
    async with Pair() as pair:
        await pair.up()
        link = pair.transports[0]._links["b"]
        link.writer.write((MAX_FRAME_BYTES + 1).to_bytes(4, "big"))
        await wait_until_async(lambda: ("a", "down") in pair.houses[1].seen, "the end")
        assert pair.counters[1].refusals["frame_too_large"] == 1


async def test_a_peer_that_reads_nothing_is_dropped_at_the_cap():
    async with Pair(cap=1 << 20) as pair:
        await pair.up()
        pair.transports[1]._links["a"].writer.transport.pause_reading()
        big = ForwardProposals([(1, [b"x" * (1 << 20)], 1)])
        for _ in range(50):
            pair.transports[0].send("b", big)
        assert pair.counters[0].refusals["outbound_full"] == 1
        assert ("b", "down") in pair.houses[0].seen


async def test_lost_connection_is_reestablished():
    async with Pair() as pair:
        await pair.up()
        pair.transports[1]._links["a"].writer.transport.abort()
        await wait_until_async(lambda: pair.houses[0].seen.count(("b", "up")) == 2, "a second link")


@pytest.mark.parametrize("address", ["", "host", "host:", ":1", "host:x", "host:70000"])
def test_an_address_is_host_and_port(address):
    with pytest.raises(ValueError, match=r"(?i)host:port"):
        split_address(address)


def test_a_bracketed_address_is_ipv6():
    assert split_address("[::1]:80") == ("::1", 80)


@pytest.mark.parametrize(
    "wrong",
    [
        ["append", -1, 0, 0, 0, []],
        ["append", 1, 0, 0, 0, [["text", 1, 1]]],
        ["append", 1, 0, 0, 0, [[b"x", 1]]],
        ["apply_command", b"x"],
        ["vote?", 2**63, 1, 1],
        {"type": "append"},
        [],
        7,
    ],
)
def test_invalid_messages_do_not_decode(wrong):

    with pytest.raises(msgspec.MsgspecError):
        decode_raft_message(msgspec.msgpack.encode(wrong))
