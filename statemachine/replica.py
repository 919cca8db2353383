"""The `Replica` protocol, for proposing commands and reading the replicated state.

It is implemented by voters, which run Raft, and by followers, which apply the committed entries sent by a voter.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Protocol

from msgspec import Struct

from statemachine.clock import ClockGap
from statemachine.errors import Result
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL
from statemachine.types import VoterInfo

if TYPE_CHECKING:
    from statemachine.state import State


#: The Authorization header of the request that the current task serves. A follower forwards it with each proposal, so
#: that a client never gains the permissions of the follower's own token.
caller_authorization: ContextVar[str] = ContextVar("on_behalf", default="")


class ReplicaError(Exception):
    """Base class of replica errors."""


class NoLeader(ReplicaError):  # noqa: N818 - these exceptions describe expected outcomes
    """No leader could be reached. The command was not committed."""


class Busy(ReplicaError):  # noqa: N818
    """Too many proposals are in flight. The command was not committed and can be retried later."""


class TooLarge(ReplicaError):  # noqa: N818
    """The command exceeds the size limit and was not committed."""


class OutcomeUnknown(ReplicaError):  # noqa: N818
    """The command may or may not have been committed. Retry with the same ID to find out."""


class Stale(ReplicaError):  # noqa: N818
    """This replica is too far behind to serve the requested read."""


class ChangeRefused(ReplicaError):  # noqa: N818
    """A voter change was refused, because it would be unsafe or another change is in progress."""


class ReadOnly(ReplicaError):  # noqa: N818
    """This replica can serve reads but cannot propose commands."""


class Halted(ReplicaError):  # noqa: N818
    """This replica has stopped."""


#: The errors that come from the condition of the cluster. Any other error recurs whenever the same command is proposed.
TRANSIENT_ERRORS = (NoLeader, Busy, OutcomeUnknown, Stale, ReadOnly, Halted)


class Consistency(StrEnum):
    #: Read the state that this replica has applied, however old it is.
    LOCAL = "local"
    #: Read a state whose age is bounded by recent contact with the leader.
    FRESH = "fresh"
    #: Read a state that includes every write acknowledged before the read started, using a barrier in the log.
    LINEARIZABLE = "linearizable"


class CommittedProposal(Struct, frozen=True):
    """The log position at which commands were committed, and the result of each command."""

    index: int
    term: int
    results: tuple[Result, ...]


@dataclass(frozen=True, slots=True)
class ReadResult[T]:
    """A query's value and the applied index it was computed at."""

    value: T
    index: int


#: The contact age that is reported if there has never been any contact.
NEVER_MS = 10**9
#: A replica without leader contact for this long sees job assignments too late. A long poll lasts a third of this.
STALE_VIEW_MS = 15_000


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """The position, role and health of a replica. It is published regularly, so reading it is cheap."""

    node_id: str
    cluster_id: str
    #: One of leader, voter (a voter that is not the leader), candidate, or follower (a non-voting node).
    role: str
    leader_id: str | None
    term: int
    commit: int
    applied: int
    #: The running state digest at `applied`. Nodes at the same index report the same digest.
    chain: str
    ready: bool
    voters: tuple[str, ...]
    #: On the leader, the voters that responded recently. On other replicas, the connected voters.
    voters_heard: tuple[str, ...]
    #: Time since the last contact with the leader (on the leader: with a quorum), or `NEVER_MS` if there was none.
    contact_age_ms: int
    clock_ms: int
    #: Why the replica has stopped applying the Raft log, if it has.
    halted: str | None = None
    #: Why the replica is read-only, if it is.
    read_only: str | None = None
    #: Why a follower is not connected to any voter. Empty while it is connected, and always empty on a voter.
    trouble: str = ""
    #: The voters that this voter rejected or knows to be excluded because of data loss, each with the reason.
    refused: Mapping[str, str] = field(default_factory=dict)
    #: Whether the node has begun to shut down or restart. Only the API sets this value.
    stopping: bool = False
    #: The periods in which the cluster clock stood still, oldest first. Only the API sets this value.
    clock_gaps: tuple[ClockGap, ...] = ()
    #: Whether the state may be older than one that this node has served before, for example after a restart.
    replaying: bool = False

    @property
    def may_be_stale(self) -> bool:
        """Whether the state may lack writes for longer than the usual replication delay."""
        return not self.ready or self.leader_id is None or self.contact_age_ms > STALE_VIEW_MS

    @property
    def votes(self) -> bool:
        return self.role != "follower"

    @property
    def unschedulable_reason(self) -> str:
        """The reason that this node should not be assigned new jobs, or an empty string if it is schedulable."""
        if self.halted or self.read_only:
            return self.halted or self.read_only or ""
        # Omit the contact age, because a changing message would update the node's facts with every heartbeat.
        return "no recent contact with the cluster leader" if self.contact_age_ms > STALE_VIEW_MS else ""


@dataclass(frozen=True, slots=True)
class VoterConfiguration:
    """The voters from the entry at `index` on. Index 0 denotes the initial voters, which are not in any entry."""

    index: int
    voters: tuple[VoterInfo, ...]
    request: str = ""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(v.node for v in self.voters)

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1

    def find_voter(self, node: str) -> VoterInfo | None:
        """Return the voter with this name, or None."""
        return next((v for v in self.voters if v.node == node), None)


@dataclass(frozen=True, slots=True)
class VoterState:
    """The leader's view of a voter or a node catching up to become one. `silent_ms` is the time since its last
    response.
    """

    node: str
    state: str
    match: int
    applied: int
    silent_ms: int
    detail: str = ""


class Replica(Protocol):
    """A replica of the cluster state. Its methods can be called from any asyncio event loop in the process."""

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> CommittedProposal:
        """Commit encoded commands together and in order, and return one result per command. Raises ReplicaError."""
        ...

    async def read[T](
        self,
        query: Callable[[State], T],
        *,
        consistency: Consistency = Consistency.LOCAL,
        at_least: int = 0,
        wait_s: float = 0.0,
    ) -> ReadResult[T]:
        """Run a short pure query on the applied state. Raises Stale, NoLeader, Halted."""
        ...

    async def read_secrets(self, ids: Collection[str], *, timeout_s: float = 10.0) -> dict[str, str]:
        """Return secret values by ID, omitting unknown IDs. A follower asks a voter. Raises ReplicaError."""
        ...

    async def wait_for(self, index: int, timeout_s: float) -> int:
        """Wait until `index` is applied or the timeout expires, and return the applied index."""
        ...

    async def wait_for_state(self, condition: Callable[[State], bool], timeout_s: float) -> None:
        """Wait until the state meets a condition or the timeout expires.

        The condition runs on any thread and after most entries, so it may only look up single values by key.
        """
        ...

    def status(self) -> ReplicaStatus: ...

    def live_state(self) -> State | None:
        """Return the live state for single lookups by key from any thread. The state may change concurrently."""
        ...

    async def transfer_leadership(self, target: str | None = None) -> str:
        """Transfer leadership to a voter and return the new leader. Raises NoLeader if no voter could take over."""
        ...

    async def add_voter(self, voter: VoterInfo, *, request: str = "", timeout_s: float = 30.0) -> VoterConfiguration:
        """Replicate the log to `voter` until it has caught up, then make it a voter. Call this on the leader.

        The request is idempotent. Raises ChangeRefused or NoLeader if nothing was changed, and may also raise
        OutcomeUnknown or Halted.
        """
        ...

    async def remove_voter(self, name: str, *, request: str = "") -> VoterConfiguration:
        """Remove a voter. Call this on the leader.

        A leader that is asked to remove itself transfers leadership and raises NoLeader. The other exceptions are the
        same as for `add_voter`.
        """
        ...

    async def voter_states(self) -> list[VoterState]:
        """Return the voters and their replication progress. Only the leader has complete information. Raises Halted."""
        ...

    async def stop(self) -> None: ...


def explain_pending_upgrade(state: State) -> str | None:
    """Explain why a replica does not serve this state, or return None if the state needs no upgrade."""
    if not state.needs_upgrade:
        return None
    return (
        f"the cluster is at feature level {state.cluster.feature_level}, but this release needs level"
        f" {MINIMUM_FEATURE_LEVEL} or higher; stop all nodes with their jobs, and start all voters with this release,"
        " which then upgrade the cluster"
    )


def explain_no_leader(voters: Sequence[str], heard: Collection[str]) -> str:
    """Explain why there is no leader. `heard` contains the voters that are known to be reachable."""
    reachable = [voter for voter in voters if voter in heard]
    unreachable = [voter for voter in voters if voter not in heard]
    if len(reachable) <= len(voters) // 2:
        return (
            f"quorum lost: {len(unreachable)} of {len(voters)} voters unreachable ({', '.join(unreachable)}); "
            "no writes are accepted until a majority of the voters is running and connected"
        )
    return (
        f"a majority of the voters is reachable ({', '.join(reachable)}) but has not elected a leader yet; "
        "no writes are accepted"
    )
