"""The messages that voters exchange: tagged msgpack Structs that are validated during decoding."""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from statemachine.errors import Result
from statemachine.feature_levels import BASE_LEVEL

Natural = Annotated[int, Meta(ge=0, le=2**62)]
Name = Annotated[str, Meta(max_length=128)]
#: A log entry as pysyncobj stores it: (type byte followed by the command, index, term).
LogEntry = tuple[bytes, int, int]

#: Larger frames are rejected before they are read.
MAX_FRAME_BYTES = 8 * 1024 * 1024
MAX_HANDSHAKE_BYTES = 64 * 1024


class Message(Struct, frozen=True, array_like=True):
    """Base class for all messages."""


class AppendEntries(Message, frozen=True, tag="append"):
    """The leader's request to append entries after (prev_index, prev_term). A heartbeat has no entries."""

    term: Natural
    commit: Natural
    prev_index: Natural
    prev_term: Natural
    entries: list[tuple[bytes, Natural, Natural]]


class AppendReply(Message, frozen=True, tag="appended"):
    """A voter's response to `AppendEntries`.

    On success, all entries before `next_index` match the leader's log and are on disk. On failure, the leader should
    retry from `next_index`. `term`, `last_index` and `applied` are the voter's current term, last log index and last
    applied index at the time of the response.
    """

    term: Natural
    next_index: Natural
    success: bool
    last_index: Natural
    applied: Natural = 0


class RequestVote(Message, frozen=True, tag="vote?"):
    term: Natural
    last_index: Natural
    last_term: Natural


class Vote(Message, frozen=True, tag="vote"):
    term: Natural


class PreVote(Message, frozen=True, tag="prevote?"):
    """Asks whether the recipient would vote for the sender in `term`, without changing the term or vote of either."""

    round: Natural
    term: Natural
    last_index: Natural
    last_term: Natural


class PreVoteReply(Message, frozen=True, tag="prevote"):
    round: Natural
    term: Natural
    granted: bool


class TimeoutNow(Message, frozen=True, tag="timeout"):
    """The leader's request that the target of a leadership transfer start an election immediately."""

    term: Natural


class OfferSnapshot(Message, frozen=True, tag="snapshot"):
    """The leader's offer of a snapshot file to a voter whose next entry has been compacted."""

    term: Natural
    index: Natural
    snapshot_term: Natural
    size_bytes: Natural
    sha256: Annotated[str, Meta(pattern=r"^[0-9a-f]{64}$")]


class FetchSnapshotPart(Message, frozen=True, tag="part?"):
    index: Natural
    snapshot_term: Natural
    offset: Natural


class SnapshotPart(Message, frozen=True, tag="part"):
    """A chunk of a snapshot file. Empty `data` means that the sender cannot provide the file."""

    index: Natural
    snapshot_term: Natural
    offset: Natural
    data: bytes


class ForwardProposals(Message, frozen=True, tag="forward"):
    """Proposals that a voter forwards to the leader, each as (number, commands, remaining timeout in milliseconds)."""

    items: list[tuple[Natural, list[bytes], Natural]]


class ForwardResult(Message, frozen=True):
    """The result of one forwarded proposal. Any `refusal` except "unknown" means that it was not committed."""

    number: Natural
    index: Natural
    term: Natural
    results: list[Result]
    refusal: str = ""
    detail: str = ""


class ForwardedResults(Message, frozen=True, tag="forwarded"):
    items: list[ForwardResult]


class TransferLeadership(Message, frozen=True, tag="handover"):
    """Asks the leader to transfer leadership to `target`, or to any voter if `target` is empty."""

    target: Name


class Ping(Message, frozen=True, tag="ping"):
    """A keepalive message."""


class Hello(Message, frozen=True, tag="hello"):
    """The first handshake message, which identifies the sender.

    `log_id` identifies the sender's Raft log, and `admitted` is whether the sender may vote. `voters` is the sender's
    current configuration, and `configured` is the log index of that configuration (0 for the initial voter list).
    `feature_level` is the highest level that the sender supports. Releases up to 0.8.0 do not send it.
    """

    protocol: Natural
    node_id: Name
    cluster_id: Name
    log_id: Name
    admitted: bool
    voters: Annotated[list[Name], Meta(max_length=64)]
    nonce: Annotated[bytes, Meta(max_length=64)]
    configured: Natural = 0
    feature_level: Natural = BASE_LEVEL


class HandshakeProof(Message, frozen=True, tag="proof"):
    """An HMAC-SHA256 over both `Hello` messages, keyed with the cluster secret. Empty if there is no secret."""

    mac: Annotated[bytes, Meta(max_length=64)]


class HandshakeResponse(Message, frozen=True, tag="welcome"):
    """The response to a `Hello`. Both fields are empty on acceptance, or give a reason code and an explanation."""

    reason: Name
    detail: Annotated[str, Meta(max_length=1024)]


RaftMessage = (
    AppendEntries
    | AppendReply
    | RequestVote
    | Vote
    | PreVote
    | PreVoteReply
    | TimeoutNow
    | OfferSnapshot
    | FetchSnapshotPart
    | SnapshotPart
    | ForwardProposals
    | ForwardedResults
    | TransferLeadership
    | Ping
)
HandshakeMessage = Hello | HandshakeProof | HandshakeResponse

_encoder = msgspec.msgpack.Encoder()
_raft_decoder: msgspec.msgpack.Decoder[RaftMessage] = msgspec.msgpack.Decoder(RaftMessage)
_handshake_decoder: msgspec.msgpack.Decoder[HandshakeMessage] = msgspec.msgpack.Decoder(HandshakeMessage)


def encode_raft_message(message: Message) -> bytes:
    """Encode one message."""
    return _encoder.encode(message)


def decode_raft_message(data: bytes | bytearray) -> RaftMessage:
    """Decode a message received after the handshake. Raises msgspec.MsgspecError."""
    return _raft_decoder.decode(data)


def decode_handshake_message(data: bytes) -> HandshakeMessage:
    """Decode a handshake message. Raises msgspec.MsgspecError."""
    return _handshake_decoder.decode(data)
