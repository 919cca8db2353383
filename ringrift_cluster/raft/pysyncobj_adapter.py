"""The integration with pysyncobj: its settings, access to its private state, and replacements for its dependencies.

pysyncobj provides leader election, log matching and the commit index. Only this module imports it, and
`pysyncobj_guard` works around bugs in its message handling. The version is pinned, and a test checks that every private
name used here exists.
"""

from __future__ import annotations

import _socket
import importlib.util
import random
import socket
import threading
import time
from collections.abc import Callable, Collection
from functools import lru_cache
from types import ModuleType
from typing import Any, NoReturn

from pysyncobj import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from ringrift_cluster.raft.log import CONFIGURATION, NO_OP, REGULAR, Journal
from ringrift_cluster.raft.options import MEBIBYTE, RaftLimits, RaftTiming

# Importing pysyncobj replaces this function, which psutil needs, with one that works only on Windows.
socket.inet_ntop = _socket.inet_ntop

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2

#: Size limit for the entries in one `AppendEntries` message.
APPEND_BYTES = MEBIBYTE
#: Maximum time spent applying entries, and maximum number of entries applied, in one tick.
APPLY_S = 0.02
ENTRIES_PER_TICK = 256
#: Other voters receive a new commit index with the next entries, or at the first tick after this delay.
COMMIT_BROADCAST_DELAY_S = 0.005
_NEVER = float("inf")


class ClockAndRandomSource(threading.local):
    """The monotonic clock (in seconds) and random source for pysyncobj in this thread. The simulation sets both."""

    def __init__(self) -> None:
        self.clock: Callable[[], float] = time.monotonic
        self.rng: random.Random = random.Random()


environment = ClockAndRandomSource()


class _ThreadLocalRandom:
    """A replacement for the `random` module."""

    @staticmethod
    def random() -> float:
        return environment.rng.random()


class RawBytesPickler:
    """A replacement for `pickle` that treats commands as raw bytes, so no network or disk data is ever unpickled.

    `loads` returns a call of replicated method 0, the only replicated method, with the bytes as its argument.
    """

    @staticmethod
    def loads(data: bytes) -> tuple[int, tuple[bytes]]:
        if type(data) is not bytes:
            raise TypeError("a command must be of type bytes")
        return 0, (data,)

    @staticmethod
    def dumps(value: object) -> NoReturn:
        raise TypeError("pickling is disabled; commands must be of type bytes")


class _NoOpPoller:
    """A no-op poller. pysyncobj has no sockets to poll, because this package provides the transport."""

    def poll(self, timeout: float) -> None: ...


class _NoOpSerializer:
    """A no-op serializer that never has snapshot data to send, because this package manages snapshots itself."""

    def getTransmissionData(self, transmission_id: object) -> None:  # noqa: N802 - the library's name
        return None

    def cancelTransmisstion(self, transmission_id: object) -> None: ...  # noqa: N802

    def checkSerializing(self) -> tuple[int, None]:  # noqa: N802
        return private_syncobj.SERIALIZER_STATE.NOT_SERIALIZING, None


#: The globals of the `pysyncobj.syncobj` module that are overridden, and their replacements.
REPLACED: dict[str, Any] = {
    "createJournal": lambda journal: journal,
    "monotonicTime": lambda: environment.clock(),
    "random": _ThreadLocalRandom,
    "pickle": RawBytesPickler,
    "createPoller": lambda kind: _NoOpPoller(),
    "PIPE_NOTIFIER_ENABLED": False,
}


def _load_patched_syncobj_module() -> ModuleType:
    """Load a private copy of `pysyncobj.syncobj` with the overrides in `REPLACED`.

    Other users of pysyncobj in this process are not affected.
    """
    spec = importlib.util.find_spec("pysyncobj.syncobj")
    if spec is None or spec.loader is None:
        raise ImportError(
            "cannot find the module pysyncobj.syncobj; install the pysyncobj version that this package requires"
        )
    copy = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(copy)
    for name, value in REPLACED.items():
        setattr(copy, name, value)
    return copy


private_syncobj: Any = _load_patched_syncobj_module()


def build_pysyncobj_settings(timing: RaftTiming, limits: RaftLimits) -> dict[str, Any]:
    """Return the pysyncobj settings. pysyncobj silently ignores unknown names, so a test checks each one."""
    return {
        "autoTick": False,
        "commandsQueueSize": limits.in_flight,
        "raftMinTimeout": timing.election_min_s,
        "raftMaxTimeout": timing.election_max_s,
        "appendEntriesPeriod": timing.heartbeat_s,
        "connectionTimeout": 60.0,
        "leaderFallbackTimeout": 2 * timing.election_max_s,
        "appendEntriesUseBatch": False,
        "appendEntriesBatchSizeBytes": APPEND_BYTES,
        "logCompactionMinEntries": 10**9,
        "logCompactionMinTime": 10**9,
        "commandsWaitLeader": False,
        "dynamicMembershipChange": False,
        "useFork": False,
    }


class SyncObjNode(str, Node):  # type: ignore[misc]
    """A voter's node ID that also serves as its pysyncobj `Node`.

    pysyncobj looks up nodes dozens of times per command. Subclassing `str` makes this fast, because a string caches its
    hash.
    """

    __slots__ = ()


#: Returns the cached `SyncObjNode` for a node ID.
library_node = lru_cache(maxsize=1024)(SyncObjNode)

# The private `SyncObj` attributes that this module reads or sets.
TERM = "_SyncObj__raftCurrentTerm"
ROLE = "_SyncObj__raftState"
COMMIT = "_SyncObj__raftCommitIndex"
APPLIED = "_SyncObj__raftLastApplied"
ELECTION_DEADLINE = "_SyncObj__raftElectionDeadline"
TRANSFERRING = "_SyncObj__transferInProgress"
NEXT_APPEND_AT = "_SyncObj__newAppendEntriesTime"
NEXT_INDEX = "_SyncObj__raftNextIndex"
MATCH_INDEX = "_SyncObj__raftMatchIndex"
ANSWERED_AT = "_SyncObj__lastResponseTime"
SERIALIZER = "_SyncObj__serializer"
VOTERS = "_SyncObj__otherNodes"
OBSERVERS = "_SyncObj__readonlyNodes"
ATTRIBUTES = (
    *(TERM, ROLE, COMMIT, APPLIED, ELECTION_DEADLINE, TRANSFERRING, NEXT_APPEND_AT),
    *(NEXT_INDEX, MATCH_INDEX, ANSWERED_AT, SERIALIZER, VOTERS, OBSERVERS),
)
#: The private `SyncObj` method that this module overrides.
APPLY_ENTRIES = "_SyncObj__applyLogEntries"


class SyncObjStateAccessor:
    """Typed access to the private state of one SyncObj."""

    __slots__ = ("_state", "_sync_obj")

    def __init__(self, sync_obj: Any) -> None:
        self._sync_obj = sync_obj
        self._state: dict[str, Any] = sync_obj.__dict__

    @property
    def term(self) -> int:
        term: int = self._state[TERM]
        return term

    @property
    def role(self) -> int:
        role: int = self._state[ROLE]
        return role

    @property
    def commit(self) -> int:
        commit: int = self._state[COMMIT]
        return commit

    @commit.setter
    def commit(self, index: int) -> None:
        self._state[COMMIT] = index

    @property
    def applied(self) -> int:
        applied: int = self._state[APPLIED]
        return applied

    @applied.setter
    def applied(self, index: int) -> None:
        self._state[APPLIED] = index

    @property
    def election_deadline(self) -> float:
        """The time at which the election timeout expires, in seconds on pysyncobj's clock."""
        deadline: float = self._state[ELECTION_DEADLINE]
        return deadline

    @election_deadline.setter
    def election_deadline(self, at: float) -> None:
        self._state[ELECTION_DEADLINE] = at

    def clear_leadership_transfer_flag(self) -> None:
        """Clear the leadership transfer flag, so that `AppendEntries` messages reset the election timeout again."""
        self._state[TRANSFERRING] = False

    def send_append_entries_on_next_tick(self) -> None:
        """Make the leader send `AppendEntries` at the next tick instead of at the next heartbeat."""
        self._state[NEXT_APPEND_AT] = 0.0

    def set_append_entries_send_deadline(self, at: float) -> None:
        """Make the leader send `AppendEntries` no later than the first tick after `at`."""
        self._state[NEXT_APPEND_AT] = min(self._state[NEXT_APPEND_AT], at)

    @property
    def next_index(self) -> dict[str, int]:
        next_indexes: dict[str, int] = self._state[NEXT_INDEX]
        return next_indexes

    @property
    def match_index(self) -> dict[str, int]:
        match_indexes: dict[str, int] = self._state[MATCH_INDEX]
        return match_indexes

    @property
    def last_response_times(self) -> dict[str, float]:
        """The time of each voter's last response. Valid only on the leader."""
        response_times: dict[str, float] = self._state[ANSWERED_AT]
        return response_times

    def set_peers(self, voters: Collection[str], observers: Collection[str], now: float, next_index: int) -> None:
        """Set the voters, which count toward a quorum, and the observers, which only receive entries.

        The replication progress of the remaining peers is preserved.
        """
        voter_nodes = {library_node(name) for name in voters}
        observer_nodes = {library_node(name) for name in observers}
        all_nodes = voter_nodes | observer_nodes
        for progress_table in (self.next_index, self.match_index, self.last_response_times):
            for node in [n for n in progress_table if n not in all_nodes]:
                del progress_table[node]
        for node in all_nodes:
            self.next_index.setdefault(node, next_index)
            self.match_index.setdefault(node, 0)
            self.last_response_times.setdefault(node, now)
        self._state[VOTERS] = voter_nodes
        self._state[OBSERVERS] = observer_nodes

    def set_serializer(self, serializer: object) -> None:
        self._state[SERIALIZER] = serializer

    @property
    def leader_id(self) -> str | None:
        leader = self._sync_obj._getLeader()
        return None if leader is None else str(leader)


class SyncObjTransportAdapter(Transport):  # type: ignore[misc]
    """A pysyncobj transport that passes each outgoing message and the recipient's node ID to `send`."""

    def __init__(self, send: Callable[[str, dict[str, Any]], None]) -> None:
        super().__init__(None, None, [])
        self._send = send

    def send(self, node: SyncObjNode, message: dict[str, Any]) -> bool:
        self._send(node, message)
        return True


class VoterSyncObj(private_syncobj.SyncObj):  # type: ignore[misc]
    """The pysyncobj Raft implementation for one voter.

    This class must always have exactly one replicated method. pysyncobj numbers methods by their position in a sorted
    list, so adding one would change the meaning of existing log entries.
    """

    def __init__(
        self,
        node_id: str,
        peers: Collection[str],
        settings: dict[str, Any],
        journal: Journal,
        *,
        send: Callable[[str, dict[str, Any]], None],
        apply: Callable[[int, int, bytes], None],
        urgent: Callable[[int], bool],
    ) -> None:
        """Initialize pysyncobj with this package's journal and callbacks.

        `send` receives every outgoing message, and `apply` receives the index, term and data of each committed entry
        that has commands. An exception from either stops the voter. `urgent` returns whether the new commit index must
        be sent to the other voters immediately.
        """
        self._apply = apply
        self._is_commit_broadcast_urgent = urgent
        self._journal = journal
        self._transport = SyncObjTransportAdapter(send)
        nodes = [library_node(name) for name in peers]
        conf = SyncObjConf(**settings, journalFile=journal)
        super().__init__(library_node(node_id), nodes, conf=conf, nodeClass=SyncObjNode, transport=self._transport)
        self.state = SyncObjStateAccessor(self)
        self.state.set_serializer(_NoOpSerializer())

    @private_syncobj.replicated  # type: ignore[untyped-decorator]
    def entry(self, data: bytes) -> None:
        """Serve as the replicated method that log entries refer to. `_SyncObj__applyLogEntries` applies them."""
        # Only the method's name is used. If pysyncobj called it, an entry would be applied without its index and term,
        # so a call must stop the voter.
        raise NotImplementedError("pysyncobj unexpectedly applied an entry itself; this voter must stop")

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802 - overrides pysyncobj's method
        """Apply committed entries for at most 20 ms, and leave the rest for the next tick.

        pysyncobj's implementation applies all entries in one call, which makes a voter with a large backlog
        unresponsive for seconds.

        Return whether to send `AppendEntries` with the new commit index now. Under load, the next entry carries the
        commit index anyway, and a separate message costs every voter an extra turn.
        """
        state = self.state
        first, last = state.applied + 1, min(state.commit, state.applied + ENTRIES_PER_TICK)
        deadline = environment.clock() + APPLY_S
        for index in range(first, last + 1):
            data, _, term = self._journal.entry_at(index)
            if data[0] != NO_OP:
                self._apply(index, term, data[1:])
            state.applied = index
            if environment.clock() > deadline:
                break
        if first <= last:
            state.set_append_entries_send_deadline(deadline - APPLY_S + COMMIT_BROADCAST_DELAY_S)
        return first <= last and self._is_commit_broadcast_urgent(first)

    def receive_message(self, peer: str, message: dict[str, Any]) -> None:
        self._transport._onMessageReceived(library_node(peer), message)

    def on_peer_connected(self, peer: str) -> None:
        self._transport._onNodeConnected(library_node(peer))

    def on_peer_disconnected(self, peer: str) -> None:
        self._transport._onNodeDisconnected(library_node(peer))

    def append(self, data: bytes, *, configuration: bool = False) -> None:
        """Append an entry and replicate it. Only the leader may call this."""
        if not self._isLeader():
            raise RuntimeError("only the leader can append entries")
        self._applyCommand(data, None, CONFIGURATION if configuration else REGULAR)
        self._checkCommandsToApply()

    def tick(self, *, election: bool) -> None:
        """Run pysyncobj's timers, then commit and apply entries. `election` is whether an election may start.

        If `election` is false, the election deadline is hidden during the tick. pysyncobj reads the clock itself, so a
        deadline that expires after the caller's check could otherwise start an election on an ineligible voter or
        without a pre-vote.
        """
        state = self.state
        deadline = state.election_deadline
        if not election:
            state.election_deadline = _NEVER
        self._onTick(0.0)
        if state.election_deadline == _NEVER:
            state.election_deadline = deadline
