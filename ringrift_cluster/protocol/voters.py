"""API types for the Raft leader, the voters and the feature level."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.status import NotReady
from ringrift_cluster.protocol.writes import DeduplicatedWrite, Post, Write
from statemachine.types import Id, Scope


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


class VotersChanged(Struct, frozen=True):
    """The voters after a membership change, the index of its Raft log entry, and a warning if one applies."""

    voters: list[str]
    index: int
    warning: str = ""


class VoterChange(DeduplicatedWrite[VotersChanged], frozen=True, kw_only=True):
    """Base class for a request to add or remove a Raft voter."""

    node_id: Id


class VoterAddition(VoterChange, frozen=True):
    """Promote a follower to a voter.

    The follower creates a Raft log and catches up over its Raft port. It counts toward the quorum once it has caught
    up. For an existing voter that has moved, this request updates its addresses. Retries with the same request ID take
    effect only once.
    """

    route = Post(
        "/admin/voters/add", Scope.ADMIN, "voters", example={"node_id": "d"}, errors=("change_refused", "unreachable")
    )


class VoterRemoval(VoterChange, frozen=True):
    """Demote a voter to a follower.

    If the voter is the leader, it transfers leadership first. The node keeps running as a follower, and its Raft log is
    moved aside.
    """

    route = Post("/admin/voters/remove", Scope.ADMIN, "voters", example={"node_id": "d"}, errors=("change_refused",))


class Transferred(Struct, frozen=True):
    """The leader after a leadership transfer."""

    leader_id: str


class Transfer(Write[Transferred], frozen=True):
    """Transfer leadership to another voter.

    The leader stops proposing commands, waits for the target voter to catch up, and then lets that voter take over.
    """

    route = Post("/admin/election/start", Scope.ADMIN, "admin", example={"target": "b"})

    #: The voter that becomes the leader. Default: the most up-to-date voter.
    target: Id | None = None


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


class Raise(Write[Outcome], frozen=True):
    """Raise the feature level at once, even if it is held.

    This node, all voters and all live nodes must support the new level. The level cannot be lowered, so a request for
    a level that the cluster has already reached succeeds and changes nothing. `result` is the cluster's level.
    """

    route = Post(
        "/admin/feature-level",
        Scope.ADMIN,
        "admin",
        client_method="raise_feature_level",
        example={"level": 2},
        example_result=2,
    )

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


class LearnFor(Write[Learner], frozen=True):
    """Create a Raft log on this node so that it can become a voter.

    The leader sends this request to the node that it is adding. The request does not itself change the cluster's
    membership.
    """

    route = Post("/raft/learn", Scope.NODE, "voters", example={"cluster_id": "demo"}, errors=("change_refused",))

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
