"""The state that a voter keeps for each part of the algorithm: replication, elections, changes and compaction."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ringrift_cluster.raft.messages import Message
from ringrift_cluster.raft.snapshot_store import SnapshotFile
from statemachine.replica import ReplicaError, ReplicaStatus, Stale, VoterConfiguration
from statemachine.types import VoterInfo

#: The time of an event that has not happened.
NEVER = float("-inf")

#: Callback that receives the new leader's node ID, or None if no voter took over.
TransferCallback = Callable[[str | None], None]

type Outcome = VoterConfiguration | ReplicaError
ChangeCallback = Callable[[Outcome], None]


@dataclass(slots=True)
class SupplementalRaftState:
    """The message and replication state that a voter tracks in addition to pysyncobj's own state."""

    #: Outgoing messages that are waiting for the next disk sync.
    deferred_messages: list[tuple[str, Message]] = field(default_factory=list)
    #: The term of this voter's election, and the voters that voted for it in that term.
    votes: tuple[int, frozenset[str]] = (0, frozenset())
    #: The leader's latest backoff for each voter, as (next index, match index, time).
    last_backoff: dict[str, tuple[int, int, float]] = field(default_factory=dict)
    #: The last applied index that each voter reported.
    applied_by: dict[str, int] = field(default_factory=dict)
    #: The term in which each voter last responded to this leader.
    last_response_term: dict[str, int] = field(default_factory=dict)
    #: Voters that lost entries that they had acknowledged, each with an explanation.
    excluded: dict[str, str] = field(default_factory=dict)

    def forget_peer(self, peer: str) -> None:
        """Discard the state of a peer that is no longer a voter. If the peer rejoins, it will have a new log."""
        for peer_table in (self.excluded, self.applied_by, self.last_response_term, self.last_backoff):
            peer_table.pop(peer, None)


@dataclass(slots=True)
class PreVoteState:
    """The pre-vote state of one voter, and the time of its last contact with the leader."""

    round: int = 0
    #: The term for which this round requests pre-votes.
    proposed_term: int = 0
    #: Whether the round is still collecting pre-votes.
    open: bool = False
    grants: set[str] = field(default_factory=set)
    #: Whether a majority has granted its pre-vote for the next election.
    granted: bool = False
    #: The term in which the leader sent `TimeoutNow`.
    timeout_now_term: int | None = None
    #: When this voter last received a message from the leader.
    heard_at: float = NEVER
    #: Whether contact with the leader has been lost. pysyncobj still reports the old leader until an election.
    leader_missed: bool = False


@dataclass(slots=True)
class PendingTransferRequest:
    """A caller that is waiting for a leader other than `leader_before`."""

    deadline: float
    done: TransferCallback
    leader_before: str


@dataclass(slots=True)
class LeadershipTransfer:
    """The callers waiting for a new leader and, on the leader, the transfer in progress.

    A transfer is in progress while `voter.proposals.is_paused` is set.
    """

    callers: list[PendingTransferRequest] = field(default_factory=list)
    #: The voter that should become leader. None means any voter that has caught up.
    target: str | None = None
    #: The time until which proposals are paused.
    hold_until: float = 0.0
    #: The recipient of each `TimeoutNow` sent so far.
    timeout_now_recipients: list[str] = field(default_factory=list)
    next_timeout_now_at: float = 0.0


@dataclass(slots=True)
class MembershipChange:
    """The membership change in progress.

    `index` is 0 until the new configuration is appended. The change fails if it cannot be appended by `deadline`.
    """

    text: str
    request: str
    waiting: list[ChangeCallback]
    deadline: float
    #: Exactly one is set: the voter to add, the voter whose addresses change, or the ID of the voter to remove.
    added_voter: VoterInfo | None = None
    updated_voter: VoterInfo | None = None
    removed_node: str = ""
    index: int = 0
    #: The target index and start time of the current catch-up round.
    round_target_index: int = 0
    round_started_at: float = 0.0

    def compute_voters_after_change(self, voters: tuple[VoterInfo, ...]) -> tuple[VoterInfo, ...]:
        """Return the voter list with this change applied."""
        new_voter = self.added_voter or self.updated_voter
        replaced_node = new_voter.node if new_voter else ""
        new_voters = [v for v in voters if v.node not in (self.removed_node, replaced_node)]
        if new_voter:
            new_voters.append(new_voter)
        return tuple(sorted(new_voters, key=lambda v: v.node))


@dataclass(slots=True)
class MembershipChangeState:
    """The membership change in progress, if any, and the term and time at which this voter became leader."""

    running: MembershipChange | None = None
    led_term: int = 0
    led_since: float = 0.0
    #: The latest configuration that was found to contain every voter's log ID.
    complete: VoterConfiguration | None = None

    def joining_node_address(self) -> dict[str, str]:
        """Return the node ID and Raft address of the node that is catching up, if any."""
        change = self.running
        if change is None or change.index or change.added_voter is None:
            return {}
        return {change.added_voter.node: change.added_voter.raft}


@dataclass(slots=True)
class BackgroundTask:
    """A task for a worker thread. `run` executes there, and then `finish` executes on the consensus thread."""

    run: Callable[[], None]
    finish: Callable[[], None] = lambda: None


@dataclass(slots=True)
class CompactionState:
    """A voter's log compaction state, including pending snapshot requests and active downloads."""

    #: The index of the last snapshot that was started, and the number of bytes applied since then.
    base: int
    applied_bytes: int = 0
    running: bool = False
    #: Pending snapshot requests, as (minimum acceptable index, callback).
    snapshot_requests: list[tuple[int, Callable[[SnapshotFile | Stale], None]]] = field(default_factory=list)
    #: The error from the last failed snapshot. It is cleared when a snapshot succeeds.
    last_error: str = ""
    #: No snapshot is started before this time.
    deferred_until: float = 0.0
    pruned_at: float = 0.0
    #: The (index, term) of the snapshot that each voter most recently started to download.
    fetched: dict[str, tuple[int, int]] = field(default_factory=dict)
    #: The index of the snapshot that each voter last read from, and the time of that read.
    reading: dict[str, tuple[int, float]] = field(default_factory=dict)

    def reset_counters(self, index: int) -> None:
        """Reset the compaction counters because a snapshot at `index` was started or installed."""
        self.base = index
        self.applied_bytes = 0


@dataclass(slots=True)
class TimestampedVoterStatus:
    """The status at the end of a turn, and the time at which it was published."""

    status: ReplicaStatus
    at: float
