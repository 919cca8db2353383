"""Hostile peers on the Raft port are rejected and counted, use bounded memory, and do not affect the voters."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import hmac
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as hs

from ringrift_cluster.raft import transport
from ringrift_cluster.raft.errors import RaftError
from ringrift_cluster.raft.handshake import MAC_BYTES, FrameMac
from ringrift_cluster.raft.messages import (
    AppendEntries,
    AppendReply,
    FetchSnapshotPart,
    ForwardProposals,
    HandshakeProof,
    HandshakeResponse,
    Hello,
    Message,
    OfferSnapshot,
    PreVote,
    PreVoteReply,
    RequestVote,
    SnapshotPart,
    TimeoutNow,
    Vote,
    decode_handshake_message,
    encode_raft_message,
)
from ringrift_cluster.raft.pysyncobj_guard import MAX_TERM_JUMP
from tests.ringrift_cluster.raft.loopback import SECRET, Loopback, encode_add_work, free_ports
from tests.ringrift_cluster.raft.single_voter import SingleVoter, entry
from tests.ringrift_cluster.raft.test_transport import Pair, framed
from tests.support.waiting import wait_until_async

DEEP = b"\x91" * 60_000 + b"\xc0"


def greeting(name: str = "a", nonce: bytes = b"n" * 32, voters: tuple[str, ...] = ("a", "b")) -> Hello:
    return Hello(1, name, "", "log", True, list(voters), nonce)


async def frame(reader: asyncio.StreamReader) -> bytes:
    return await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))


@dataclass
class Knock:
    """A client that follows the Raft handshake protocol unless a test makes it deviate."""

    port: int
    secret: bytes = b"s"
    hello: Hello = field(default_factory=greeting)
    said: list[bytes] = field(default_factory=list)

    async def open(self) -> None:
        self.reader, self.writer = await asyncio.open_connection("127.0.0.1", self.port)

    def say(self, message: Message) -> None:
        self.writer.write(framed(encode_raft_message(message)))

    async def prove(self) -> None:
        """Complete the handshake so that both ends are authenticated."""
        mine = encode_raft_message(self.hello)
        self.writer.write(framed(mine))
        theirs = await frame(self.reader)
        self.text = len(mine).to_bytes(4, "big") + mine + theirs
        self.say(HandshakeProof(hmac.digest(self.secret, b"ringrift voter dial" + self.text, hashlib.sha256)))
        assert isinstance(decode_handshake_message(await frame(self.reader)), HandshakeProof)

    async def enter(self) -> FrameMac:
        """Connect as a voter and return the MAC for outgoing frames."""
        await self.prove()
        assert decode_handshake_message(await frame(self.reader)) == HandshakeResponse("", "")
        self.say(HandshakeResponse("", ""))
        return FrameMac(self.secret, b"dial", self.text)

    async def closed(self) -> None:
        with contextlib.suppress(ConnectionError):
            while await self.reader.read(1 << 16):
                pass
        self.writer.close()


@contextlib.asynccontextmanager
async def one_side() -> AsyncIterator[Pair]:
    """Run only voter b. The test acts as all of its peers."""
    pair = Pair()
    await pair.start(1)
    yield pair
    await pair.transports[1].stop()
    assert pair.transports[1].failure is None


class TestBeforeTheProof:
    @pytest.mark.parametrize(
        "bytes_in",
        [
            framed(DEEP),
            framed(b"\x99" + msgspec.msgpack.encode(greeting())[1:] + DEEP),
            framed(b"\x98\xa5hello\x01\xa2\xff\xfe" + b"\xa0" * 5),
            framed(b"\xdd\xff\xff\xff\xff"),
            framed(msgspec.msgpack.encode(["hello", 1, "a", "", "", True, ["a"] * 65, b""])),
            framed(msgspec.msgpack.encode({"type": "hello"})),
            framed(b""),
            (64 * 1024 + 1).to_bytes(4, "big"),
            framed(encode_raft_message(greeting("z"))) + framed(encode_raft_message(greeting("z"))),
            framed(encode_raft_message(HandshakeResponse("", ""))),
        ],
        ids=[
            "deep",
            "deep tail",
            "no utf-8",
            "4 G items",
            "65 voters",
            "map",
            "empty",
            "too large",
            "twice",
            "welcome",
        ],
    )
    async def test_garbage_is_counted_and_stops_nobody(self, bytes_in):
        async with one_side() as pair:
            knock = Knock(pair.port)
            await knock.open()
            knock.writer.write(bytes_in)
            await knock.closed()
            assert sum(pair.counters[1].refusals.values()) >= 1
            assert pair.houses[1].seen == []
            await pair.start(0)
            await pair.up()
            await pair.transports[0].stop()

    async def test_slow_handshake_does_not_extend_the_timeout(self, monkeypatch):
        monkeypatch.setattr(transport, "HANDSHAKE_TIMEOUT_S", 0.3)

        async with one_side() as pair:
            knock = Knock(pair.port)
            await knock.open()
            refusals = pair.counters[1].refusals
            for byte in framed(encode_raft_message(greeting())):
                with contextlib.suppress(ConnectionError):
                    knock.writer.write(bytes([byte]))
                    await knock.writer.drain()
                if refusals["slow"]:
                    break
                await asyncio.sleep(0.02)  # simulates a slow sender
            assert refusals["slow"] == 1
            await knock.closed()

    async def test_a_recorded_handshake_cannot_be_played_back(self):
        heard: list[bytes] = []

        def listen(data: bytes, dialling: bool) -> bytes:
            if dialling:
                heard.append(data)
            return data

        async with Between(listen) as between:
            await between.pair.up()
        async with one_side() as pair:
            knock = Knock(pair.port)
            await knock.open()
            knock.writer.write(b"".join(heard))
            await knock.closed()
            assert pair.counters[1].refusals["wrong_secret"] == 1
            assert pair.houses[1].seen == []

    async def test_proof_cannot_be_reflected(self):
        pair = Pair()

        async def mirror(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            theirs = decode_handshake_message(await frame(reader))
            assert isinstance(theirs, Hello)
            writer.write(framed(encode_raft_message(greeting("b", theirs.nonce))))
            with contextlib.suppress(asyncio.IncompleteReadError):
                writer.write(framed(await frame(reader)))
                await reader.read()
            writer.close()

        server = await asyncio.start_server(mirror, "127.0.0.1", pair.port)
        await pair.start(0)
        await wait_until_async(lambda: pair.counters[0].refusals["wrong_secret"] > 0, "the refusal")
        await pair.transports[0].stop()
        server.close()
        assert pair.houses[0].seen == []

    async def test_unauthenticated_peer_cannot_obtain_a_proof(self):
        async with one_side() as pair:
            knock = Knock(pair.port)
            await knock.open()
            knock.say(greeting())
            await frame(knock.reader)
            knock.say(HandshakeProof(b"guess"))
            assert await knock.reader.read() == b""
            knock.writer.close()


class TestWithTheSecret:
    async def test_non_voter_is_rejected_and_cannot_report_a_lost_disk(self, tmp_path):
        async with Loopback(tmp_path, "ab") as cluster:
            await cluster.start("b")
            port = int(cluster.voters["b"].rpartition(":")[2])
            counters = cluster.running["b"].counters
            for count in range(40):
                knock = Knock(port, SECRET, greeting(f"z{count}"))
                await knock.open()
                await knock.prove()
                answer = decode_handshake_message(await frame(knock.reader))
                assert isinstance(answer, HandshakeResponse)
                assert answer.reason == "not_a_voter"
                knock.say(HandshakeResponse("other_log", "you are not who you were"))
                await knock.closed()
            await wait_until_async(lambda: counters.refusals["not_a_voter"] == 40, "the refusals")
            assert len(cluster.running["b"].status().refused) <= 16
            await cluster.start("a")
            assert (await (await cluster.leader()).propose([encode_add_work("w")])).index > 0
            assert cluster.halted == {}

    async def test_the_reasons_a_peer_gives_do_not_become_names_of_counters(self):
        async with one_side() as pair:
            for count in range(5):
                knock = Knock(pair.port)
                await knock.open()
                await knock.prove()
                await frame(knock.reader)
                knock.say(HandshakeResponse(f"reason {count}", ""))
                await knock.closed()
            assert dict(pair.counters[1].refusals) == {"turned_away": 5, "handshake": 5}

    @pytest.mark.parametrize(
        "data",
        [
            DEEP,
            b"\xc1",
            b"\x92\xa6append\xff",
            msgspec.msgpack.encode(["append", "x"]),
            encode_raft_message(greeting()),
            b"",
        ],
        ids=["deep", "no msgpack", "short", "wrong types", "a greeting again", "empty"],
    )
    async def test_voter_that_sends_invalid_messages_is_disconnected(self, data):
        async with one_side() as pair:
            knock = Knock(pair.port)
            await knock.open()
            seal = await knock.enter()
            knock.writer.write(framed(data) + seal.sign_next_frame(data))
            await wait_until_async(lambda: ("a", "down") in pair.houses[1].seen, "the end of the link")
            await knock.closed()
            assert pair.counters[1].refusals["undecodable"] == 1

    async def test_a_frame_in_many_pieces_is_one_frame(self):
        async with one_side() as pair:
            knock = Knock(pair.port)
            await knock.open()
            seal = await knock.enter()
            data = encode_raft_message(RequestVote(7, 1, 1))
            for byte in framed(data) + seal.sign_next_frame(data):
                knock.writer.write(bytes([byte]))
                await knock.writer.drain()
            await wait_until_async(lambda: ("a", RequestVote(7, 1, 1)) in pair.houses[1].seen, "the message")
            knock.writer.close()


class Between:
    """Voters a and b with a proxy that can modify every chunk: `(bytes, from a) -> bytes`."""

    def __init__(self, meddle: Callable[[bytes, bool], bytes]) -> None:
        self.meddle = meddle
        self.pair = Pair()
        self._real = self.pair.port
        (self._front,) = free_ports(1)
        self.pair.voters["b"] = f"127.0.0.1:{self._front}"

    async def __aenter__(self) -> Between:
        self._tasks: set[asyncio.Task[None]] = set()
        self._server = await asyncio.start_server(self._taken, "127.0.0.1", self._front)
        await self.pair.__aenter__()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.pair.__aexit__()
        self._server.close()
        for task in list(self._tasks):
            await task

    async def _taken(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._real)
        except ConnectionError:  # the upstream voter has stopped
            writer.close()
            return
        for source, target, dialling in ((reader, far_writer, True), (far_reader, writer, False)):
            task = asyncio.ensure_future(self._pump(source, target, dialling))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _pump(self, source: asyncio.StreamReader, target: asyncio.StreamWriter, dialling: bool) -> None:
        with contextlib.suppress(ConnectionError):
            while data := await source.read(1 << 16):
                target.write(self.meddle(data, dialling))
        target.close()


class TestOnTheLine:
    @pytest.mark.parametrize("deed", ["inject", "flip", "repeat", "drop"])
    async def test_tampered_messages_are_not_delivered(self, deed):
        active: list[bool] = []
        intercepted = asyncio.Event()
        forged = encode_raft_message(RequestVote(999, 1, 1))

        def meddle(data: bytes, dialling: bool) -> bytes:
            # The first message has term 666 and is the only message in its chunk.
            if not (active and dialling and encode_raft_message(RequestVote(666, 1, 1)) in data):
                return data
            intercepted.set()
            match deed:
                case "inject":
                    return framed(forged) + bytes(MAC_BYTES) + data
                case "flip":
                    return data[:-1] + bytes([data[-1] ^ 1])
                case "repeat":
                    return data + data
            return b""

        async with Between(meddle) as between:
            pair = between.pair
            await pair.up()
            active.append(True)
            pair.transports[0].send("b", RequestVote(666, 1, 1))
            await wait_until_async(intercepted.is_set, "the first message to pass the proxy")
            pair.transports[0].send("b", RequestVote(667, 1, 1))
            await wait_until_async(lambda: ("a", "down") in pair.houses[1].seen, "the end of the link")
            assert pair.counters[1].refusals["broken_seal"] == 1
            got = [m.term for _, m in pair.houses[1].seen if isinstance(m, RequestVote)]
            assert got == ([666] if deed == "repeat" else [])
            active.clear()
            await wait_until_async(lambda: pair.houses[1].seen.count(("a", "up")) == 2, "a new link")


class TestABadVoter:
    @pytest.mark.parametrize(
        "message",
        [
            RequestVote(2**62, 1, 1),
            AppendEntries(2**62, 1, 1, 1, []),
            AppendReply(2**62, 1, False, 1),
            PreVoteReply(1, 2**62, False),
            OfferSnapshot(2**62, 9, 9, 9, "0" * 64),
            TimeoutNow(2**62),
            Vote(2**62),
        ],
        ids=lambda m: type(m).__name__,
    )
    def test_implausibly_high_term_is_refused_to_prevent_overflow(self, tmp_path, message):
        voter = SingleVoter(tmp_path)
        term = voter.raft.term
        voter.receive_from("b", message)
        assert voter.raft.term == term
        assert voter.node.counters.refusals["term_too_far"] == 1

    @pytest.mark.parametrize("frames", [4_000, pytest.param(20_000, marks=pytest.mark.long("test-fuzz"))])
    def test_fast_sender_is_subject_to_backpressure(self, tmp_path, frames):
        """One thread reads the sockets between turns, so at most one read per socket is buffered."""
        payload = b"x" * 1000

        async def story():
            async with Loopback(tmp_path) as cluster:
                await cluster.start("a", "b")
                leader = await cluster.leader()
                name = next(n for n, r in cluster.running.items() if r is leader)
                most, node = 0, leader._thread.voter
                append = node.append

                def slow_append() -> bool:
                    nonlocal most
                    most = max(
                        most, sum(len(e[0]) for _, m in node._inbox if isinstance(m, AppendEntries) for e in m.entries)
                    )
                    time.sleep(0.002)  # simulates a slow voter
                    return append()

                node.append = slow_append
                knock = Knock(
                    int(cluster.voters[name].rpartition(":")[2]), SECRET, greeting("c", voters=("a", "b", "c"))
                )
                await knock.open()
                seal = await knock.enter()

                async def flood() -> None:
                    for number in range(frames):
                        data = encode_raft_message(AppendEntries(0, 0, number, 0, [(payload, number + 1, 0)]))
                        knock.writer.write(framed(data) + seal.sign_next_frame(data))
                        await knock.writer.drain()

                async def listen() -> None:
                    while await knock.reader.read(1 << 16):
                        pass

                heard, said = asyncio.ensure_future(listen()), asyncio.ensure_future(flood())
                counters = leader.counters
                await wait_until_async(lambda: counters.frames_in > 1000, "the flood")
                placed = [await leader.propose([encode_add_work(f"w{n}")]) for n in range(10)]
                assert len({p.index for p in placed}) == 10
                await asyncio.wait_for(said, 60)
                await wait_until_async(lambda: counters.frames_in > frames, "everything to be read in the end", 60)
                assert 0 < most < 1 << 20
                heard.cancel()
                knock.writer.transport.abort()
                assert cluster.halted == {}

        asyncio.run(asyncio.wait_for(story(), 120))

    def test_a_term_that_elections_can_reach_is_followed(self, tmp_path):
        voter = SingleVoter(tmp_path)
        term = voter.raft.term + MAX_TERM_JUMP
        voter.receive_from("b", RequestVote(term, 1, 1))
        assert voter.raft.term == term

    natural = hs.one_of(hs.integers(0, 5), hs.integers(0, 2**62))
    blob = hs.one_of(hs.just(entry(3, 1)[0]), hs.binary(max_size=8))
    messages = hs.one_of(
        hs.builds(AppendEntries, natural, natural, natural, natural, hs.lists(hs.tuples(blob, natural, natural))),
        hs.builds(AppendReply, natural, natural, hs.booleans(), natural),
        hs.builds(RequestVote, natural, natural, natural),
        hs.builds(Vote, natural),
        hs.builds(PreVote, natural, natural, natural, natural),
        hs.builds(PreVoteReply, natural, natural, hs.booleans()),
        hs.builds(TimeoutNow, natural),
        hs.builds(OfferSnapshot, natural, natural, natural, natural, hs.just("0" * 64)),
        hs.builds(FetchSnapshotPart, natural, natural, natural),
        hs.builds(SnapshotPart, natural, natural, natural, hs.binary(max_size=8)),
        hs.builds(ForwardProposals, hs.lists(hs.tuples(natural, hs.lists(blob, max_size=3), natural), max_size=3)),
    )

    @pytest.mark.system
    @settings(max_examples=60, suppress_health_check=[HealthCheck.function_scoped_fixture])
    @given(sent=hs.lists(hs.tuples(hs.sampled_from(["b", "c"]), messages), max_size=6), leads=hs.booleans())
    def test_arbitrary_voter_messages_raise_only_raft_errors(self, tmp_path, sent, leads):
        voter = SingleVoter(tmp_path)
        if leads:
            voter.win_election()
        for peer, message in sent:
            # Any exception other than RaftError fails the test.
            with contextlib.suppress(RaftError):
                voter.receive_from(peer, message)
