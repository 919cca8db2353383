"""API types for the Raft leader, the voters and the feature level."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import DeduplicatedRequest
from ringrift_cluster.protocol.status import NotReady
from statemachine.types import Id


class Leader(Struct, frozen=True):
    """The current Raft leader, as the responding node sees it."""

    leader_id: str | None
    #: The HTTP address of the leader, if known.
    address: str | None
    term: int
    #: The responding node.
    node_id: str
    is_leader: bool


class VoterRow(Struct, frozen=True):
    """One voter. `state` is `voter`, `silent` (unreachable), `excluded` or `catching up`.

    If there is no leader, `state` is `answers` (responded directly), `heard` (reachable from a voter that responded) or
    `silent`. `detail` gives more information.
    """

    node_id: str
    raft_address: str
    #: The voter's HTTP address.
    address: str
    #: The ID of the voter's Raft log.
    log_id: str
    role: str
    state: str
    #: The last Raft log index that the leader knows to be stored on this voter.
    match: int
    #: Number of log entries by which the voter is behind.
    lag: int
    #: Time since the voter's last response.
    silent_ms: int
    detail: str = ""


class VoterList(Struct, frozen=True):
    """The current voters. `index` is the Raft log entry that set them. If there is no leader, `note` explains why."""

    voters: list[VoterRow]
    #: The index of the Raft log entry that set the voters.
    index: int
    leader_id: str | None
    note: str = ""


class VoterHealth(Struct, frozen=True):
    """The state of one voter, or of a node that is catching up to become one. Unknown values are null."""

    node_id: str
    #: The role that the voter reports: `leader`, `voter` or `candidate`. Empty if it did not respond.
    role: str
    #: Whether the voter counts toward a majority now. If not, `problem` gives the reason.
    healthy: bool
    problem: str
    term: int | None
    #: The last Raft log index that the leader knows to be stored on this voter.
    match: int | None
    applied: int | None
    #: The number of committed entries that the voter has not applied.
    lag: int | None
    release: str


class LeaderChange(Struct, frozen=True):
    """The election of a Raft leader."""

    #: The time of the election.
    at_ms: int
    #: The node that was elected.
    leader_id: str
    term: int


class Quorum(Struct, frozen=True):
    """The state of the Raft cluster, assembled from the reports of the voters."""

    leader_id: str | None
    term: int
    commit: int
    #: The number of healthy voters that the cluster needs.
    majority: int
    #: The number of healthy voters beyond the majority. It is negative if the quorum is lost.
    tolerated_failures: int
    voters: list[VoterHealth]
    #: Up to 20 of the most recent elections among the retained events, newest first.
    leader_changes: list[LeaderChange]
    #: The time of the oldest retained event. Earlier elections are not known.
    events_since_ms: int
    #: The number of nodes that run each release.
    releases: dict[str, int]


class VoterChange(DeduplicatedRequest, frozen=True, kw_only=True):
    """A request to add or remove a Raft voter."""

    node_id: Id


class VotersChanged(Struct, frozen=True):
    """The voters after a membership change, the index of its Raft log entry, and a warning if one applies."""

    voters: list[str]
    index: int
    warning: str = ""


class Transfer(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to transfer the Raft leadership to another voter."""

    #: The voter that becomes the leader. Default: the most up-to-date voter.
    target: Id | None = None


class Transferred(Struct, frozen=True):
    """The leader after a leadership transfer."""

    leader_id: str


class FeatureLevel(Struct, frozen=True):
    """The cluster's feature level, and the nodes that prevent raising it."""

    #: The cluster's current feature level.
    level: int
    #: The highest level that the responding node's release supports.
    supported: int
    #: The nodes that must be upgraded or removed before the level can be raised by one.
    not_ready: list[NotReady]
    #: Whether `controller/upgrade` is disabled, so that the level does not rise by itself.
    is_held: bool = False
    #: The nodes for which the automatic raise still waits, each with the reason.
    delays: dict[str, str] = {}


class Raise(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to raise the cluster's feature level."""

    #: Must be one above the current level. Requesting the current level has no effect.
    level: Annotated[int, Meta(ge=1, le=1000)]


class Learner(Struct, frozen=True):
    """The addresses and the Raft log ID of a node that is ready to be added as a voter."""

    #: The node's Raft address.
    raft: str
    #: The node's HTTP address.
    url: str
    #: The ID of the node's Raft log.
    log_id: str


class LearnFor(Struct, frozen=True, forbid_unknown_fields=True):
    """Identifies the cluster that wants to add this node as a voter."""

    cluster_id: Annotated[str, Meta(max_length=128)]


class RaftStatus(Struct, frozen=True):
    """This node's view of Raft. `cluster_health` is healthy (all voters up), partial (a quorum) or unavailable."""

    node_id: str
    #: Always true.
    raft_enabled: bool
    #: Whether this node's copy of the cluster state is ready.
    raft_initialized: bool
    #: Always `raft`.
    consensus_mode: str
    is_leader: bool
    leader_id: str | None
    leader_address: str | None
    term: int
    commit: int
    applied: int
    voters: tuple[str, ...]
    #: On the leader, the voters that responded recently. On other nodes, the connected voters.
    voters_heard: tuple[str, ...]
    cluster_health: str
    #: Unix time in seconds.
    timestamp: float


def split_address(address: str) -> tuple[str, int]:
    """Split `host:port` into host and port, removing the brackets around an IPv6 host."""
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal() or int(port) > 65535:
        raise ValueError(f"invalid address {address!r}; expected host:port")
    return host.strip("[]"), int(port)
