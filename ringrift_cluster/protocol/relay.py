"""API types for reverse tunnels (channels) to nodes that do not accept inbound connections."""

from __future__ import annotations

from msgspec import Struct


class ChannelRow(Struct, frozen=True):
    """One reverse tunnel, as reported by the voter that it is connected to."""

    node_id: str
    voter: str
    #: Seconds since the tunnel was opened.
    open_for_s: float
    #: The total number of requests sent through the tunnel.
    asked: int
    #: Number of requests in progress.
    answering: int


class OwnChannel(Struct, frozen=True):
    """The reverse tunnel of a non-voting node. `voter` is empty while the tunnel is disconnected."""

    voter: str = ""
    #: Seconds since the tunnel was opened.
    open_for_s: float = 0.0
    #: Number of requests in progress.
    answering: int = 0
    #: Number of times that the node has opened a tunnel.
    opened: int = 0
    last_error: str = ""


class RelayStatus(Struct, frozen=True):
    """The reverse tunnels through which voters reach nodes behind NAT."""

    #: The open tunnels.
    channels: list[ChannelRow]
    #: Voters that did not report their tunnels.
    not_asked: list[str]
    #: The responding node's own tunnel, if it is not a voter.
    own: OwnChannel | None = None


class Answered(Struct, frozen=True):
    """Acknowledges a response that a node sent through its reverse tunnel."""

    #: Whether the relayed response was read to the end.
    wanted: bool
