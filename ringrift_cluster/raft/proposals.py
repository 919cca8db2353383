"""Turns callers' commands into log entries and returns their results: queueing, group commit and forwarding.

Each proposal's `done` callback is called exactly once, either with the log position and results of the commands or with
an error that indicates whether they may still take effect. Proposals that are queued in the same turn are combined into
one entry.

    queued -> proposed (leader)  -> CommittedProposal | OutcomeUnknown | queued again (certainly not committed)
           -> forwarded (others) -> CommittedProposal | OutcomeUnknown | Busy | queued again (not the leader)
           -> NoLeader | Busy | TooLarge
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import msgspec
from msgspec import Struct

from ringrift_cluster.raft.counters import RaftCounters
from ringrift_cluster.raft.messages import ForwardedResults, ForwardProposals, ForwardResult, Message
from ringrift_cluster.raft.options import RaftLimits, RaftTiming
from statemachine.commands import (
    Command,
    ValidatedCommandBytes,
    command_wire_name,
    decode_command,
    required_feature_level,
    unwrap_command,
)
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.peers import JoinPeer
from statemachine.entries import ENTRY_FORMAT, MAX_ENTRY_BYTES, Entry, encode_entry
from statemachine.errors import Result
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import (
    Busy,
    CommittedProposal,
    Halted,
    NoLeader,
    OutcomeUnknown,
    ReadOnly,
    ReplicaError,
    TooLarge,
)

Outcome = CommittedProposal | ReplicaError
#: Bytes reserved in each entry for its header fields and length prefixes.
_ENTRY_OVERHEAD = 1024
_COMMAND_OVERHEAD = 8
#: Maximum timeout of a forwarded proposal.
_MAX_FORWARDED_TIMEOUT_S = 300.0
#: A `ForwardProposals` message takes no further proposals once it has reached this size.
_FORWARD_BYTES = 2 << 20
#: Upper bound for the random initial sequence number of forwarded proposals: half of the range that a message allows.
_INITIAL_SEQUENCE_RANGE = 2**61


class Proposal(Struct, eq=False):
    """One caller's commands, which are committed together in one entry. `deadline` uses the node's monotonic clock."""

    commands: Sequence[bytes]
    deadline: float
    done: Callable[[Outcome], None]
    queued_at: float
    size_bytes: int
    is_complete: bool = False

    def complete(self, outcome: Outcome) -> None:
        if not self.is_complete:
            self.is_complete = True
            self.done(outcome)


@dataclass(slots=True)
class InFlightLogEntry:
    """An entry that this leader created and has not applied yet, with its encoded and decoded forms and proposals."""

    term: int
    data: bytes
    decoded: Entry
    proposals: list[Proposal]


class ProposalQueue:
    """The pending proposals of this voter's callers and of the voters that forward to it."""

    def __init__(
        self,
        limits: RaftLimits,
        timing: RaftTiming,
        counters: RaftCounters,
        send: Callable[[str, Message], None],
        salt: int,
    ):
        """Initialize an empty queue. `salt` must be a new random number each time the voter starts."""
        self._limits = limits
        self._timing = timing
        self._counters = counters
        self._send = send
        self._queue: deque[Proposal] = deque()
        self._queue_bytes = 0
        #: Entries that have been appended but not applied, by index.
        self._in_flight: dict[int, InFlightLogEntry] = {}
        self._in_flight_bytes = 0
        self._in_flight_commands = 0
        #: Forwarded proposals by sequence number, each with the leader that it was sent to.
        self._forwarded: dict[int, tuple[str, Proposal]] = {}
        # Start at a random number, because the leader may still respond to proposals forwarded before this voter
        # restarted.
        self._last_number = salt % _INITIAL_SEQUENCE_RANGE
        #: Unsent results for the voters that forwarded proposals to this voter.
        self._unsent_results: dict[str, list[ForwardResult]] = {}
        self._clock_term = 0
        self._clock_started_at = 0.0
        self._stamped_at = 0.0
        #: The reason why this voter currently rejects commands, or None.
        self.rejection_reason: str | None = None
        #: Whether proposals are paused for a leadership transfer.
        self.is_paused = False

    # Submitting proposals

    def submit(self, commands: Sequence[bytes], now: float, timeout_s: float, done: Callable[[Outcome], None]) -> None:
        """Queue the commands, or reject them immediately through `done`. An empty sequence is a read barrier."""
        size = _ENTRY_OVERHEAD + sum(map(len, commands)) + _COMMAND_OVERHEAD * len(commands)
        proposal = Proposal(commands, now + timeout_s, done, now, size)
        refusal = self._find_reason_to_reject_proposal(proposal)
        if refusal is not None:
            self._counters.refusals[type(refusal).__name__.lower()] += 1
            proposal.complete(refusal)
            return
        self._queue.append(proposal)
        self._queue_bytes += size

    def _find_reason_to_reject_proposal(self, proposal: Proposal) -> ReplicaError | None:
        if proposal.size_bytes > MAX_COMMAND_BYTES:
            largest = max(map(len, proposal.commands), default=0)
            if largest > MAX_COMMAND_BYTES:
                return TooLarge(
                    f"the command is {largest} bytes, which exceeds the limit of {MAX_COMMAND_BYTES}; "
                    "put large content in an artifact"
                )
        if proposal.size_bytes > MAX_ENTRY_BYTES or len(proposal.commands) > self._limits.commands_per_entry:
            return TooLarge(
                f"the proposal (commands: {len(proposal.commands)}, bytes: {proposal.size_bytes}) exceeds the limit "
                f"for one log entry (commands: {self._limits.commands_per_entry}, bytes: {MAX_ENTRY_BYTES}); "
                "send fewer commands per request"
            )
        if self.rejection_reason is not None:
            return Busy(self.rejection_reason)
        full = len(self._queue) >= self._limits.queue
        if full or self._queue_bytes + proposal.size_bytes > self._limits.queue_bytes:
            return Busy(f"the proposal queue is full (queued: {len(self._queue)}); retry shortly")
        return None

    # Creating entries on the leader

    def build_next_entry(self, term: int, now: float, level: int, *, idle: bool) -> InFlightLogEntry | None:
        """Build the next log entry from queued proposals, if any. Pass its index to `mark_entry_appended`.

        `level` is the cluster's feature level, and `idle` means that all entries are committed. An idle leader advances
        the cluster clock with an empty entry, unless it is rejecting commands: a node must not be declared dead because
        its heartbeats are rejected.
        """
        if self.is_paused:
            return None
        while self._queue and self._has_in_flight_capacity():
            group, commands = self._dequeue_proposal_batch(now, level)
            if group:
                return self._build_entry(term, now, group, commands)
        if (
            idle
            and self.rejection_reason is None
            and not self._in_flight
            and now - self._stamped_at >= self._timing.clock_s
        ):
            return self._build_entry(term, now, [], [])
        return None

    def _has_in_flight_capacity(self) -> bool:
        limits = self._limits
        return (
            len(self._in_flight) < limits.in_flight
            and self._in_flight_bytes < limits.in_flight_bytes
            and self._in_flight_commands < limits.in_flight_commands
        )

    def _dequeue_proposal_batch(self, now: float, level: int) -> tuple[list[Proposal], list[Command]]:
        """Dequeue as many proposals as fit in one entry, and return them with their decoded commands.

        Expired and invalid proposals are rejected.
        """
        group: list[Proposal] = []
        commands: list[Command] = []
        size = _ENTRY_OVERHEAD
        while self._queue:
            proposal = self._queue[0]
            size += proposal.size_bytes - _ENTRY_OVERHEAD
            count = len(commands) + len(proposal.commands)
            if group and (size > MAX_ENTRY_BYTES or count > self._limits.commands_per_entry):
                break
            self._dequeue_proposal()
            if proposal.deadline <= now:
                proposal.complete(NoLeader("the proposal timed out in the queue"))
                continue
            # An entry that cannot be decoded would stop every voter, so the leader decodes commands before appending.
            try:
                decoded = [
                    c.command if isinstance(c, ValidatedCommandBytes) else decode_command(c) for c in proposal.commands
                ]
            except msgspec.MsgspecError as error:
                proposal.complete(ReplicaError(f"the command cannot be decoded: {error}"))
                continue
            if (refusal := _validate_commands(decoded, level)) is not None:
                proposal.complete(refusal)
                continue
            commands.extend(decoded)
            group.append(proposal)
        return group, commands

    def _build_entry(self, term: int, now: float, group: list[Proposal], commands: list[Command]) -> InFlightLogEntry:
        elapsed_ms = self.next_entry_timestamp_ms(term, now)
        data = encode_entry(term, elapsed_ms, [command for proposal in group for command in proposal.commands])
        return InFlightLogEntry(term, data, Entry(ENTRY_FORMAT, term, elapsed_ms, commands), group)

    def next_entry_timestamp_ms(self, term: int, now: float) -> int:
        """Return the timestamp for an entry: the milliseconds since this leader's first entry of the term.

        The timestamps start at 1, which places every entry of the term after a gap of the cluster clock.
        """
        if self._clock_term != term:
            self._clock_term, self._clock_started_at = term, now
        self._stamped_at = now
        return 1 + int((now - self._clock_started_at) * 1000)

    def mark_entry_appended(self, index: int, entry: InFlightLogEntry) -> None:
        """Record that the entry was appended to the log at `index`."""
        if index in self._in_flight:
            # An entry from an earlier term of this leader was removed from its log, but another voter may still have
            # it.
            for proposal in self._pop_in_flight_entry(index).proposals:
                proposal.complete(
                    OutcomeUnknown("the leader changed while the entry was being replicated; retry with the same ID")
                )
        self._in_flight[index] = entry
        self._in_flight_bytes += len(entry.data)
        self._in_flight_commands += len(entry.decoded.commands)

    def get_cached_decoded_entry(self, index: int, term: int) -> Entry | None:
        """Return the decoded entry at `index` if this voter proposed it. An index and a term identify an entry."""
        entry = self._in_flight.get(index)
        return entry.decoded if entry is not None and entry.term == term else None

    # Forwarding to the leader

    def _dequeue_proposal(self) -> Proposal:
        proposal = self._queue.popleft()
        self._queue_bytes -= proposal.size_bytes
        return proposal

    def forward_to_leader(self, leader: str, now: float) -> None:
        """Forward the queued proposals to the leader."""
        while self._queue:
            items: list[tuple[int, list[bytes], int]] = []
            size = 0
            while self._queue and size < _FORWARD_BYTES:
                proposal = self._dequeue_proposal()
                remaining_ms = int((proposal.deadline - now) * 1000)
                if remaining_ms <= 0:
                    proposal.complete(NoLeader("the proposal timed out in the queue"))
                    continue
                self._last_number += 1
                self._forwarded[self._last_number] = (leader, proposal)
                items.append((self._last_number, [bytes(c) for c in proposal.commands], remaining_ms))
                size += proposal.size_bytes
            if items:
                self._send(leader, ForwardProposals(items))

    def fail_expired_proposals(self, now: float) -> None:
        """Fail the proposals that have timed out. This is a linear scan, so call it only a few times per second."""
        queued_proposals, self._queue = self._queue, deque()
        max_wait_s = float("inf") if self.is_paused else self._timing.leader_wait_s
        for proposal in queued_proposals:
            if proposal.deadline <= now or now - proposal.queued_at > max_wait_s:
                self._queue_bytes -= proposal.size_bytes
                proposal.complete(NoLeader("no leader could be reached; nothing was proposed"))
            else:
                self._queue.append(proposal)
        timeout_error = OutcomeUnknown("the proposal timed out; its commands may or may not take effect")
        for entry in self._in_flight.values():
            for proposal in entry.proposals:
                if proposal.deadline <= now:
                    proposal.complete(timeout_error)
        for number, (_, proposal) in list(self._forwarded.items()):
            if proposal.deadline <= now:
                del self._forwarded[number]
                proposal.complete(timeout_error)

    # Outcomes

    def complete_proposals_of_applied_entry(self, index: int, term: int, results: Sequence[Result]) -> None:
        """Complete the proposals that are waiting for the entry that was just applied at `index`."""
        if index not in self._in_flight:
            return
        entry = self._pop_in_flight_entry(index)
        if entry.term != term:
            self._requeue_proposals(entry)
            return
        start = 0
        for proposal in entry.proposals:
            end = start + len(proposal.commands)
            proposal.complete(CommittedProposal(index, term, tuple(results[start:end])))
            start = end

    def requeue_overwritten_entries(self, applied: int) -> None:
        """Requeue the proposals still in flight at or below `applied`, because other entries have replaced theirs."""
        for index in [i for i in self._in_flight if i <= applied]:
            self._requeue_proposals(self._pop_in_flight_entry(index))

    def fail_entries_covered_by_snapshot(self, applied: int) -> None:
        """Fail the proposals in flight at or below `applied`, because an installed snapshot may or may not include
        them.
        """
        for index in [i for i in self._in_flight if i <= applied]:
            for proposal in self._pop_in_flight_entry(index).proposals:
                proposal.complete(
                    OutcomeUnknown("an installed snapshot may or may not include the entry; retry with the same ID")
                )

    def _pop_in_flight_entry(self, index: int) -> InFlightLogEntry:
        entry = self._in_flight.pop(index)
        self._in_flight_bytes -= len(entry.data)
        self._in_flight_commands -= len(entry.decoded.commands)
        return entry

    def _requeue_proposals(self, entry: InFlightLogEntry) -> None:
        # Another leader's entry was committed at this index, so this entry never will be and is safe to retry.
        for proposal in reversed(entry.proposals):
            if not proposal.is_complete:
                self._queue.appendleft(proposal)
                self._queue_bytes += proposal.size_bytes

    def fail_proposals_forwarded_to(self, peer: str) -> None:
        """Fail the proposals that were forwarded to a disconnected voter, because their outcome is unknown."""
        self._unsent_results.pop(peer, None)
        for number, (leader, proposal) in list(self._forwarded.items()):
            if leader == peer:
                del self._forwarded[number]
                proposal.complete(OutcomeUnknown(f"the connection to {peer} was lost before it responded"))

    def halt(self, reason: str) -> None:
        """Fail all pending proposals because this voter is stopping."""
        for proposal in self._queue:
            proposal.complete(Halted(reason))
        error = OutcomeUnknown(f"this voter stopped before the outcome was known: {reason}")
        for entry in self._in_flight.values():
            for proposal in entry.proposals:
                proposal.complete(error)
        for _, proposal in self._forwarded.values():
            proposal.complete(error)
        self._queue.clear()
        self._in_flight.clear()
        self._forwarded.clear()

    # Proposals forwarded by other voters

    def on_forwarded_proposals(self, peer: str, forward: ForwardProposals, now: float, *, leading: bool) -> None:
        """Queue another voter's proposals if this voter is the leader, or reject them with `not_leader`."""
        for number, commands, remaining_ms in forward.items:
            if leading:
                self.submit(
                    commands,
                    now,
                    min(remaining_ms / 1000, _MAX_FORWARDED_TIMEOUT_S),
                    self._make_forward_result_callback(peer, number),
                )
            else:
                self._queue_forward_result(peer, ForwardResult(number, 0, 0, [], "not_leader"))

    def _make_forward_result_callback(self, peer: str, number: int) -> Callable[[Outcome], None]:
        def queue_result(outcome: Outcome) -> None:
            if isinstance(outcome, CommittedProposal):
                result = ForwardResult(number, outcome.index, outcome.term, list(outcome.results))
            else:
                refusal = _REFUSALS.get(type(outcome), "invalid")
                result = ForwardResult(number, 0, 0, [], refusal, str(outcome))
            self._queue_forward_result(peer, result)

        return queue_result

    def _queue_forward_result(self, peer: str, result: ForwardResult) -> None:
        self._unsent_results.setdefault(peer, []).append(result)

    @property
    def has_unsent_results(self) -> bool:
        """Whether there are results for `send_forwarded_proposal_results` to send."""
        return bool(self._unsent_results)

    def send_forwarded_proposal_results(self) -> None:
        """Send the results of forwarded proposals to the voters that forwarded them."""
        results_by_peer, self._unsent_results = self._unsent_results, {}
        for peer, results in results_by_peer.items():
            self._send(peer, ForwardedResults(results))

    def on_forward_results(self, peer: str, forwarded: ForwardedResults) -> None:
        for result in forwarded.items:
            leader, proposal = self._forwarded.get(result.number, ("", None))
            if proposal is None or leader != peer:
                continue
            del self._forwarded[result.number]
            if not result.refusal:
                proposal.complete(CommittedProposal(result.index, result.term, tuple(result.results)))
            elif result.refusal in ("not_leader", "no_leader"):
                self._queue.append(proposal)
                self._queue_bytes += proposal.size_bytes
            else:
                proposal.complete(_ERRORS.get(result.refusal, ReplicaError)(result.detail))


#: The error codes that the leader sends to a forwarding voter. That voter reports an unknown code as ReplicaError.
_REFUSALS: dict[type[ReplicaError], str] = {
    NoLeader: "no_leader",
    Halted: "no_leader",
    Busy: "busy",
    TooLarge: "too_large",
    ReadOnly: "read_only",
    OutcomeUnknown: "unknown",
}
_ERRORS = {word: error for error, word in _REFUSALS.items()}


def _validate_commands(commands: Sequence[Command], level: int) -> ReplicaError | None:
    """Return why these commands may not be appended to the log at this feature level, or None if they may."""
    for command in commands:
        # At the newest level, every command that this release has decoded is allowed.
        if level < SUPPORTED_FEATURE_LEVEL and (required_level := required_feature_level(command)) > level:
            # A node that runs an older release could not read the entry.
            name = command_wire_name(command)
            return ReplicaError(
                f"the command {name} requires feature level {required_level}, but the cluster is at level {level}; "
                "raise the feature level first"
            )
        effect = unwrap_command(command)
        if isinstance(effect, JoinPeer) and effect.facts.release and effect.facts.feature_level < level:
            # The node could not read the Raft log, so it would never start the jobs assigned to it.
            release_limit = f"release {effect.facts.release} supports only level {effect.facts.feature_level}"
            return ReadOnly(
                f"the cluster is at feature level {level}, but {release_limit}; "
                f"install a newer release on {effect.peer}"
            )
        if isinstance(effect, ConfigureVoters):
            return ReplicaError(
                "the voters cannot be changed by an ordinary command; use `ringrift-node cluster voters`"
            )
    return None
