"""From a caller's commands to a log entry and back: queue, group commit, forwarding, outcomes.

Every proposal ends in exactly one call of `done`: with where it was committed and its results, or with
an answer that says whether it may still take effect. All that waits in one turn becomes one entry.

    queued -> proposed (leader)  -> Proposed | OutcomeUnknown | queued again (certainly not committed)
           -> forwarded (others) -> Proposed | OutcomeUnknown | Busy | queued again (not the leader)
           -> NoLeader | Busy | TooLarge
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import msgspec
from msgspec import Struct

from ringrift_cluster.raft.messages import Forwarded, ForwardProposals, ForwardResult, Message
from ringrift_cluster.raft.options import RaftLimits, RaftTiming
from ringrift_cluster.raft.status import Counters
from statemachine.commands import (
    FEATURE_LEVELS,
    CheckedCommand,
    Command,
    Once,
    Signed,
    decode_command,
    effect_of,
    kind_of,
    level_of,
)
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.peers import JoinPeer
from statemachine.entries import ENTRY_FORMAT, MAX_ENTRY_BYTES, Entry, encode_entry
from statemachine.errors import Result
from statemachine.replica import Busy, Halted, NoLeader, OutcomeUnknown, Proposed, ReplicaError, TooLarge

Outcome = Proposed | ReplicaError
#: bytes of an entry for its own fields and lengths
_ENTRY_OVERHEAD = 1024
_PER_COMMAND = 8
#: the longest a forwarded proposal is kept
_PATIENCE_S = 300.0
#: commands of one forward message
_FORWARD_BYTES = 2 << 20
#: where the numbers of forwarded proposals may begin; half of what a message holds
_FIRST_NUMBERS = 2**61


class Proposal(Struct, eq=False):
    """Commands of one caller, kept together in one entry. `deadline` is on the node's clock."""

    commands: Sequence[bytes]
    deadline: float
    done: Callable[[Outcome], None]
    queued_at: float
    size_bytes: int
    ended: bool = False

    def end(self, outcome: Outcome) -> None:
        if not self.ended:
            self.ended = True
            self.done(outcome)


@dataclass(slots=True)
class NewEntry:
    """An entry of this leader, until it is applied: its bytes, its decoded value, and whose commands are in it."""

    term: int
    data: bytes
    decoded: Entry
    proposals: list[Proposal]


class Proposals:
    """What callers of this voter (and of voters that forward to it) wait for."""

    def __init__(
        self,
        limits: RaftLimits,
        timing: RaftTiming,
        counters: Counters,
        send: Callable[[str, Message], None],
        salt: int,
    ):
        """`salt` is random, and another one at each start of the voter."""
        self._limits = limits
        self._timing = timing
        self._counters = counters
        self._send = send
        self._queue: deque[Proposal] = deque()
        self._queue_bytes = 0
        #: entries that are appended and not applied, by index
        self._in_flight: dict[int, NewEntry] = {}
        self._in_flight_bytes = 0
        self._in_flight_commands = 0
        #: what the leader is asked for, by number: the leader and the proposal
        self._forwarded: dict[int, tuple[str, Proposal]] = {}
        # Not from 0: the leader may still answer what this voter's last process forwarded, under that one's numbers.
        self._last_number = salt % _FIRST_NUMBERS
        #: results for the voters that forwarded to this one
        self._answers: dict[str, list[ForwardResult]] = {}
        self._clock_term = 0
        self._clock_started_at = 0.0
        self._stamped_at = 0.0
        #: why this voter takes no commands at present, as a sentence
        self.closed: str | None = None
        #: proposals wait while leadership is transferred
        self.held = False

    # In

    def submit(self, commands: Sequence[bytes], now: float, timeout_s: float, done: Callable[[Outcome], None]) -> None:
        """Queue commands, or answer at once why not. An empty sequence is a barrier."""
        size = _ENTRY_OVERHEAD + sum(map(len, commands)) + _PER_COMMAND * len(commands)
        proposal = Proposal(commands, now + timeout_s, done, now, size)
        refusal = self._refusal(proposal)
        if refusal is not None:
            self._counters.refusals[type(refusal).__name__.lower()] += 1
            proposal.end(refusal)
            return
        self._queue.append(proposal)
        self._queue_bytes += size

    def _refusal(self, proposal: Proposal) -> ReplicaError | None:
        if proposal.size_bytes > MAX_COMMAND_BYTES:
            largest = max(map(len, proposal.commands), default=0)
            if largest > MAX_COMMAND_BYTES:
                return TooLarge(
                    f"the command has {largest} bytes, the limit is {MAX_COMMAND_BYTES}; "
                    "put large content in an artifact"
                )
        if proposal.size_bytes > MAX_ENTRY_BYTES or len(proposal.commands) > self._limits.commands_per_entry:
            return TooLarge(
                f"{len(proposal.commands)} commands with {proposal.size_bytes} bytes are more than one entry "
                f"holds ({self._limits.commands_per_entry} commands, {MAX_ENTRY_BYTES} bytes); send fewer at once"
            )
        if self.closed is not None:
            return Busy(self.closed)
        full = len(self._queue) >= self._limits.queue
        if full or self._queue_bytes + proposal.size_bytes > self._limits.queue_bytes:
            return Busy(f"{len(self._queue)} proposals are waiting; come back in a moment")
        return None

    # As the leader

    def next_entry(self, term: int, now: float, level: int, *, idle: bool) -> NewEntry | None:
        """An entry of what waits, for the log. Tell `appended` where it is.

        `level` is the cluster's feature level; `idle` says that nothing is uncommitted. An idle leader moves the
        cluster clock with an empty entry, unless it takes no commands: no node should be declared dead because its
        heartbeats are refused.
        """
        if self.held:
            return None
        while self._queue and self._has_room():
            group, commands = self._next_group(now, level)
            if group:
                return self._entry(term, now, group, commands)
        if idle and self.closed is None and not self._in_flight and now - self._stamped_at >= self._timing.clock_s:
            return self._entry(term, now, [], [])
        return None

    def _has_room(self) -> bool:
        limits = self._limits
        return (
            len(self._in_flight) < limits.in_flight
            and self._in_flight_bytes < limits.in_flight_bytes
            and self._in_flight_commands < limits.in_flight_commands
        )

    def _next_group(self, now: float, level: int) -> tuple[list[Proposal], list[Command]]:
        """As many proposals as one entry holds, and their decoded commands. Refuses what the log must not have."""
        group: list[Proposal] = []
        commands: list[Command] = []
        size = _ENTRY_OVERHEAD
        while self._queue:
            proposal = self._queue[0]
            size += proposal.size_bytes - _ENTRY_OVERHEAD
            count = len(commands) + len(proposal.commands)
            if group and (size > MAX_ENTRY_BYTES or count > self._limits.commands_per_entry):
                break
            self._leave_queue()
            if proposal.deadline <= now:
                proposal.end(NoLeader("the proposal waited longer than its caller did"))
                continue
            # An entry that cannot be decoded stops every voter, so the leader looks before it appends.
            try:
                decoded = [c.command if isinstance(c, CheckedCommand) else decode_command(c) for c in proposal.commands]
            except msgspec.MsgspecError as error:
                proposal.end(ReplicaError(f"the command cannot be decoded: {error}"))
                continue
            problem = _not_allowed(decoded, level)
            if problem is not None:
                proposal.end(ReplicaError(problem))
                continue
            commands.extend(decoded)
            group.append(proposal)
        return group, commands

    def _entry(self, term: int, now: float, group: list[Proposal], commands: list[Command]) -> NewEntry:
        elapsed_ms = self.stamp(term, now)
        data = encode_entry(term, elapsed_ms, [command for proposal in group for command in proposal.commands])
        return NewEntry(term, data, Entry(ENTRY_FORMAT, term, elapsed_ms, commands), group)

    def stamp(self, term: int, now: float) -> int:
        """The leader's clock for an entry: milliseconds since its first one of the term."""
        if self._clock_term != term:
            self._clock_term, self._clock_started_at = term, now
        self._stamped_at = now
        return int((now - self._clock_started_at) * 1000)

    def appended(self, index: int, entry: NewEntry) -> None:
        """The entry is in the log at `index`."""
        if index in self._in_flight:
            # This voter led before, and its entry from then left its log. Another log may hold it still.
            for proposal in self._take_out(index).proposals:
                proposal.end(
                    OutcomeUnknown("leadership moved while the entry was under way; repeat it under the same id")
                )
        self._in_flight[index] = entry
        self._in_flight_bytes += len(entry.data)
        self._in_flight_commands += len(entry.decoded.commands)

    def decoded(self, index: int, term: int) -> Entry | None:
        """The entry at `index` when this voter proposed it: a leader appends one at an index in its term."""
        entry = self._in_flight.get(index)
        return entry.decoded if entry is not None and entry.term == term else None

    # As another voter

    def _leave_queue(self) -> Proposal:
        proposal = self._queue.popleft()
        self._queue_bytes -= proposal.size_bytes
        return proposal

    def forward(self, leader: str, now: float) -> None:
        """Send what waits to the leader."""
        while self._queue:
            items: list[tuple[int, list[bytes], int]] = []
            size = 0
            while self._queue and size < _FORWARD_BYTES:
                proposal = self._leave_queue()
                left_ms = int((proposal.deadline - now) * 1000)
                if left_ms <= 0:
                    proposal.end(NoLeader("the proposal waited longer than its caller did"))
                    continue
                self._last_number += 1
                self._forwarded[self._last_number] = (leader, proposal)
                items.append((self._last_number, [bytes(c) for c in proposal.commands], left_ms))
                size += proposal.size_bytes
            if items:
                self._send(leader, ForwardProposals(items))

    def expire(self, now: float) -> None:
        """End what waited too long. Linear in what waits; call it some times a second."""
        waiting, self._queue = self._queue, deque()
        patience = float("inf") if self.held else self._timing.leader_wait_s
        for proposal in waiting:
            if proposal.deadline <= now or now - proposal.queued_at > patience:
                self._queue_bytes -= proposal.size_bytes
                proposal.end(NoLeader("no leader could be reached; nothing was proposed"))
            else:
                self._queue.append(proposal)
        unknown = OutcomeUnknown("no answer in time; the commands may or may not take effect")
        for entry in self._in_flight.values():
            for proposal in entry.proposals:
                if proposal.deadline <= now:
                    proposal.end(unknown)
        for number, (_, proposal) in list(self._forwarded.items()):
            if proposal.deadline <= now:
                del self._forwarded[number]
                proposal.end(unknown)

    # Outcomes

    def applied(self, index: int, term: int, results: Sequence[Result]) -> None:
        """An entry was applied here: answer whoever waits for it."""
        if index not in self._in_flight:
            return
        entry = self._take_out(index)
        if entry.term != term:
            self._requeue(entry)
            return
        start = 0
        for proposal in entry.proposals:
            end = start + len(proposal.commands)
            proposal.end(Proposed(index, term, tuple(results[start:end])))
            start = end

    def replaced(self, applied: int) -> None:
        """Everything up to `applied` is: what was proposed there and is still in flight was replaced."""
        for index in [i for i in self._in_flight if i <= applied]:
            self._requeue(self._take_out(index))

    def skipped(self, applied: int) -> None:
        """A snapshot took the place of these entries: whether they are in it cannot be told."""
        for index in [i for i in self._in_flight if i <= applied]:
            for proposal in self._take_out(index).proposals:
                proposal.end(OutcomeUnknown("a snapshot passed the entry; repeat it under the same id"))

    def _take_out(self, index: int) -> NewEntry:
        entry = self._in_flight.pop(index)
        self._in_flight_bytes -= len(entry.data)
        self._in_flight_commands -= len(entry.decoded.commands)
        return entry

    def _requeue(self, entry: NewEntry) -> None:
        # Another leader's entry is committed in its place, so this one never will be: it is safe to repeat.
        for proposal in reversed(entry.proposals):
            if not proposal.ended:
                self._queue.appendleft(proposal)
                self._queue_bytes += proposal.size_bytes

    def peer_lost(self, peer: str) -> None:
        """The connection to a voter broke: what was forwarded there has an unknown outcome."""
        self._answers.pop(peer, None)
        for number, (leader, proposal) in list(self._forwarded.items()):
            if leader == peer:
                del self._forwarded[number]
                proposal.end(OutcomeUnknown(f"the connection to {peer} broke before it answered"))

    def halt(self, sentence: str) -> None:
        """This voter stops: nothing waits any longer."""
        for proposal in self._queue:
            proposal.end(Halted(sentence))
        unknown = OutcomeUnknown(f"this voter stopped before the answer: {sentence}")
        for entry in self._in_flight.values():
            for proposal in entry.proposals:
                proposal.end(unknown)
        for _, proposal in self._forwarded.values():
            proposal.end(unknown)
        self._queue.clear()
        self._in_flight.clear()
        self._forwarded.clear()

    # Forwarded by others

    def take_forward(self, peer: str, forward: ForwardProposals, now: float, *, leading: bool) -> None:
        """Queue another voter's proposals as the leader; otherwise answer that nothing was proposed."""
        for number, commands, left_ms in forward.items:
            if leading:
                self.submit(commands, now, min(left_ms / 1000, _PATIENCE_S), self._answerer(peer, number))
            else:
                self._answer(peer, ForwardResult(number, 0, 0, [], "not_leader"))

    def _answerer(self, peer: str, number: int) -> Callable[[Outcome], None]:
        def answer(outcome: Outcome) -> None:
            if isinstance(outcome, Proposed):
                result = ForwardResult(number, outcome.index, outcome.term, list(outcome.results))
            else:
                refusal = _REFUSALS.get(type(outcome), "invalid")
                result = ForwardResult(number, 0, 0, [], refusal, str(outcome))
            self._answer(peer, result)

        return answer

    def _answer(self, peer: str, result: ForwardResult) -> None:
        self._answers.setdefault(peer, []).append(result)

    @property
    def owes_answers(self) -> bool:
        """Whether `send_answers` has something to tell."""
        return bool(self._answers)

    def send_answers(self) -> None:
        """Tell forwarding voters what came of their proposals."""
        answers, self._answers = self._answers, {}
        for peer, results in answers.items():
            self._send(peer, Forwarded(results))

    def take_forwarded(self, peer: str, forwarded: Forwarded) -> None:
        for result in forwarded.items:
            leader, proposal = self._forwarded.get(result.number, ("", None))
            if proposal is None or leader != peer:
                continue
            del self._forwarded[result.number]
            if not result.refusal:
                proposal.end(Proposed(result.index, result.term, tuple(result.results)))
            elif result.refusal in ("not_leader", "no_leader"):
                self._queue.append(proposal)
                self._queue_bytes += proposal.size_bytes
            else:
                proposal.end(_ERRORS.get(result.refusal, ReplicaError)(result.detail))

    @property
    def waiting(self) -> bool:
        """Whether proposals wait for a leader or for room."""
        return bool(self._queue)


#: how the leader tells another voter why nothing was committed; released voters know these words alone
_REFUSALS: dict[type[ReplicaError], str] = {
    NoLeader: "no_leader",
    Halted: "no_leader",
    Busy: "busy",
    TooLarge: "too_large",
    OutcomeUnknown: "unknown",
}
_ERRORS = {word: error for error, word in _REFUSALS.items()}

#: commands that carry another one, the one that consensus alone appends, and the one by which a node begins
_LOOKED_AT = frozenset({Once, Signed, ConfigureVoters, JoinPeer})


def _not_allowed(commands: Sequence[Command], level: int) -> str | None:
    """Why these commands may not enter the log of a cluster at this feature level, or None."""
    for command in commands:
        kind = type(command)
        if kind not in _LOOKED_AT and kind not in FEATURE_LEVELS:
            continue
        needed = level_of(command)
        if needed > level:
            # A member of an older release could not read the entry.
            name = kind_of(command)
            return f"the command {name} needs feature level {needed} and the cluster is at {level}; raise it first"
        effect = effect_of(command)
        if isinstance(effect, JoinPeer) and effect.facts.release and effect.facts.feature_level < level:
            # It could not read the log, so it would never start what it is given.
            supports = f"release {effect.facts.release} supports {effect.facts.feature_level}"
            return f"the cluster is at feature level {level} and {supports}; install the newer release on {effect.peer}"
        if isinstance(effect, ConfigureVoters):
            return "who votes is changed with `ringrift-node voters`, never by a command among others"
    return None
