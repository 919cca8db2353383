"""One voter without threads, sockets or clocks of its own.

`Voter` holds all state of the voter; the modules beside this one are functions over it:

    pysyncobj_guard      corrects the messages between the library and the other voters
    prevote              asks the others before an election
    voter_list           makes library and connections follow the list of voters
    membership_change    adds and removes voters
    leadership_transfer  gives leadership away
    snapshots            writes snapshots and compacts the log
    snapshot_transfer    fetches and installs the leader's snapshot
    status               what a voter publishes about itself

Whoever drives it (the consensus thread with asyncio, the simulation with a virtual clock) does, in turns:

    deliver / submit / read / ...        whatever arrived
    append()                             hand it to the library; appends leave at once
    sync()                               one durable batch; the only step that waits, any thread
    commit()                             release acks and votes, tick, commit, apply, answer
    take_task() -> run() -> finish()     now and then: work for another thread (snapshots)

Between `append` and `commit` nothing else may be called except `deliver`, `submit` and the reads, which only queue.
"""

from __future__ import annotations

import random
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Protocol

from ringrift_cluster.raft import (
    leadership_transfer,
    membership_change,
    prevote,
    pysyncobj_guard,
    snapshot_transfer,
    status,
)
from ringrift_cluster.raft.entry_buffer import AppliedEntry, EntryBuffer
from ringrift_cluster.raft.errors import REPAIR, JournalDamaged
from ringrift_cluster.raft.log import Batch, Journal, Store
from ringrift_cluster.raft.membership import Membership
from ringrift_cluster.raft.messages import (
    AppendReply,
    FetchPart,
    Forwarded,
    ForwardProposals,
    HandOver,
    Message,
    Ping,
    SnapshotPart,
    TimeoutNow,
)
from ringrift_cluster.raft.options import VoterConfig
from ringrift_cluster.raft.proposals import Outcome, Proposals
from ringrift_cluster.raft.pysyncobj_adapter import LEADER, VoterSyncObj, sync_obj_settings
from ringrift_cluster.raft.reads import Reads
from ringrift_cluster.raft.snapshots import BackgroundTask, Compaction, SnapshotDir, compact
from ringrift_cluster.raft.voter_list import follow_commit, of_state, reconfigure
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ConfigureVoters, RaiseFeatureLevel
from statemachine.entries import encode_entry
from statemachine.machine import SUPPORTED_FEATURE_LEVEL, StateMachine
from statemachine.replica import Halted, ReplicaStatus
from statemachine.types import VoterInfo

_UP, _DOWN = "up", "down"
#: how often expired proposals are looked for
EXPIRE_S = 0.05
#: the longest that an idle leader leaves its timers alone (they are looked at every 20 ms anyway)
IDLE_S = 0.02
#: how long a voter that was asked to transfer leadership by another one waits for the new leader
HAND_OVER_S = 5.0
#: a leader with a full disk tries to hand over so often; all others may be full as well
HAND_OVER_AGAIN_S = 30.0


class Links(Protocol):
    """The connections to the other voters."""

    def send(self, peer: str, message: Message) -> None:
        """Send if connected, else drop. Never blocks."""
        ...

    def reach(self, addresses: Mapping[str, str]) -> None:
        """Keep connections to these peers (node id to host:port), and dial no others."""
        ...


class Voter:
    """All state of one voter. Modules of this package read and change it; everybody else calls its methods."""

    def __init__(
        self,
        config: VoterConfig,
        store: Store,
        snapshots: SnapshotDir,
        links: Links,
        *,
        clock: Callable[[], float],
        rng: random.Random,
    ) -> None:
        """Open what is on disk. Raises JournalDamaged, MembersContradict.

        `clock` is monotonic seconds, the same one the library sees in this thread.
        """
        self.config = config
        self.node_id = config.node_id
        self.timing = config.timing
        self.clock = clock
        self.links = links
        self.store = store
        self.snapshots = snapshots
        self.counters = status.Counters()
        #: why this voter has stopped, as a sentence
        self.halted: str | None = None

        # The log, and the state after what is applied of it
        self.journal = Journal(store.load(), birth_id=f"{rng.getrandbits(96):024x}")
        self.machine = open_machine(config.node_id, self.journal, snapshots)
        index = self.machine.index
        first = tuple(VoterInfo(v, config.voters[v], config.urls.get(v, "")) for v in sorted(config.voters))
        salt = rng.getrandbits(128)
        log_id = f"{salt:032x}"
        self.membership = Membership(config.node_id, first, self.journal, log_id, of_state(self.machine.state))
        self.buffer = EntryBuffer(config.limits.window_entries, config.limits.window_bytes, start=index)
        self.compaction = Compaction(base=index)
        self.fetch = snapshot_transfer.Fetch(snapshots.directory, links.send)

        # The algorithm
        self.sync_obj = VoterSyncObj(
            config.node_id,
            self.membership.others,
            sync_obj_settings(config.timing, config.limits),
            self.journal,
            send=partial(pysyncobj_guard.send, self),
            apply=self._apply,
            urgent=lambda: self.proposals.owes_answers,
        )
        self.raft = self.sync_obj.state
        self.raft.applied = max(self.raft.applied, index)
        self.raft.commit = min(max(self.raft.commit, index), self.journal.last_index)
        self.journal.committed = self.raft.commit
        self.replication = pysyncobj_guard.Replication()
        self.election = prevote.Election()
        self.transfer = leadership_transfer.LeadershipTransfer()
        self.changes = membership_change.Changes()

        # Callers
        self.proposals = Proposals(config.limits, config.timing, self.counters, links.send, salt)
        self.reads = Reads(self.proposals, config.timing, clock)

        # Peers: who is connected, who is dialled (node id to host:port), and the commit index at which that was decided
        self.connected_peers: set[str] = set()
        self.addresses: Mapping[str, str] = {}
        self.configured_to = 0
        self.journal.configurations.changed = lambda: reconfigure(self)
        reconfigure(self)

        # Turns
        self._inbox: deque[tuple[str, Message | str]] = deque()
        self._batch: Batch | None = None
        self._expired_at = 0.0
        self._hand_over_at = 0.0
        self._committed_at = 0.0
        #: the applied index that the buffer's readers were last told of
        self._announced = self.raft.applied
        #: work for another thread
        self.background: deque[BackgroundTask] = deque()
        #: when the leader was last heard, or a quorum while this voter led
        self.contact_at = 0.0
        self.published = status.of(self)

    @property
    def status(self) -> ReplicaStatus:
        """As of the end of the last turn."""
        return self.published.status

    # What arrives is only queued

    def deliver(self, peer: str, message: Message) -> None:
        """A message of a connected voter."""
        self._inbox.append((peer, message))

    def connected(self, peer: str) -> None:
        """The handshake with a voter is complete at both ends."""
        self._inbox.append((peer, _UP))

    def disconnected(self, peer: str) -> None:
        self._inbox.append((peer, _DOWN))

    def submit(self, commands: Sequence[bytes], timeout_s: float, done: Callable[[Outcome], None]) -> None:
        """Propose encoded commands; `done` is called once, on this thread."""
        if self.halted is not None:
            done(Halted(self.halted))
            return
        self.proposals.submit(commands, self.clock(), timeout_s, done)

    # The turn

    def begin(self) -> None:
        """One whole turn, before anyone is greeted: a log id that others record must be durable."""
        self.append()
        self.sync()
        self.commit()

    @property
    def dirty(self) -> bool:
        """Whether something waits for `sync`."""
        return self.journal.dirty

    @property
    def behind(self) -> bool:
        """Whether committed entries wait for the next turn to be applied."""
        return self.raft.applied < self.raft.commit

    @property
    def batch_waiting(self) -> bool:
        """Whether the last `append` left something to write."""
        return self._batch is not None

    def append(self) -> bool:
        """Hand over what arrived; as the leader, make entries of what waits. Returns whether `commit` is done.

        Acknowledgements may commit what is on disk here: whoever waits for that need not wait for the next write.
        """
        now = self.clock()
        heard = bool(self._inbox)
        while self._inbox:
            peer, message = self._inbox.popleft()
            self._receive(peer, message)
        committed = heard and self.raft.role == LEADER and not self.journal.dirty
        if committed and not self._idle(now):
            self.commit()
        self.reads.start_barriers(now)
        if self.membership.admitted:
            self._propose(now)
        self._batch = self.journal.take() if self.journal.dirty else None
        return committed

    def _idle(self, now: float) -> bool:
        """Whether a leader that only heard acknowledgements has nothing to do before its next timer.

        Every command is acknowledged once more than it takes to commit it; those need no turn of the library's.
        """
        raft = self.raft
        return (
            raft.applied == raft.commit == self.journal.last_index
            and now - self._committed_at < IDLE_S
            and not (self.reads.waiting or self.proposals.owes_answers or self.proposals.held)
            and self.changes.running is None
        )

    def _propose(self, now: float) -> None:
        raft, proposals = self.raft, self.proposals
        if raft.role == LEADER:
            idle, level = self.journal.last_index == raft.commit, self.machine.state.cluster.feature_level
            while (entry := proposals.next_entry(raft.term, now, level, idle=idle)) is not None:
                self.sync_obj.append(entry.data)
                proposals.appended(self.journal.last_index, entry)
            return
        leader = prevote.leader_of(self)
        if leader is not None and leader in self.connected_peers:
            proposals.forward(leader, now)

    def sync(self) -> None:
        """Write what `append` found. May run in another thread. Raises DiskFailed."""
        batch, self._batch = self._batch, None
        if batch is None:
            return
        started = time.perf_counter()
        self.store.write(batch)
        took = time.perf_counter() - started
        self.counters.fsyncs += 1
        self.counters.fsync_s += took
        self.counters.fsync_max_s = max(self.counters.fsync_max_s, took)

    def commit(self) -> None:
        """Everything appended is durable: show it, tick, apply, answer. Raises what must end the voter."""
        now = self._committed_at = self.clock()
        raft, proposals = self.raft, self.proposals
        pysyncobj_guard.release(self)
        self.journal.committed = max(raft.commit, raft.applied)
        led = raft.role == LEADER
        self.sync_obj.tick(election=prevote.may_begin(self, now))
        if led and raft.role != LEADER:
            prevote.postpone(self)
        if not proposals.held:
            membership_change.step(self, now)
        follow_commit(self)
        proposals.replaced(raft.applied)
        leadership_transfer.step(self, now)
        if self.reads.waiting:
            self.reads.answer(self.machine, raft.applied, status.contact_age_s(self, now), now)
        if now - self._expired_at >= EXPIRE_S:
            self._expired_at = now
            proposals.expire(now)
        proposals.send_answers()
        if not self.membership.cluster_id:
            self.membership.find_cluster_id(raft.commit)
        compact(self, now)
        status.publish(self, now)
        if self._announced != raft.applied:
            self._announced = raft.applied
            self.buffer.wake()

    def _receive(self, peer: str, message: Message | str) -> None:
        if message == _UP:
            self.connected_peers.add(peer)
            self.membership.connected(peer)
            reconfigure(self)
            pysyncobj_guard.connected(self, peer)
            return
        if message == _DOWN:
            self.connected_peers.discard(peer)
            self.membership.lost(peer)
            pysyncobj_guard.disconnected(self, peer)
            self.proposals.peer_lost(peer)
            reconfigure(self)
            return
        if peer == self.node_id or peer not in self.connected_peers:
            self.counters.refusals["not_a_voter"] += 1
            return
        if not self.membership.listening:
            self.counters.refusals["not_admitted"] += 1
            return
        if isinstance(message, AppendReply):
            self.membership.proved(peer)
        match message:
            case ForwardProposals():
                self.proposals.take_forward(peer, message, self.clock(), leading=self.raft.role == LEADER)
            case Forwarded():
                self.proposals.take_forwarded(peer, message)
            case FetchPart():
                snapshot_transfer.give(self, peer, message)
            case SnapshotPart():
                snapshot_transfer.take(self, peer, message)
            case HandOver():
                leadership_transfer.start(self, message.target or None, HAND_OVER_S, lambda leader: None)
            case Ping():
                pass
            case TimeoutNow() if not self._can_win():
                self.counters.refusals["cannot_win"] += 1
            case Message():
                pysyncobj_guard.receive(self, peer, message)

    def _can_win(self) -> bool:
        """Whether so many voters are connected that an election here can be won."""
        return len(self.connected_peers.intersection(self.membership.others)) + 1 >= self.membership.quorum

    # The log

    def append_voters(self, voters: tuple[VoterInfo, ...], request: str) -> int:
        """As the leader: append a list of voters; it counts from now on. Returns its index."""
        if not self.membership.configuration.index:
            # Before the first list of voters there was no cluster: a new one begins at this release's level.
            self._append_command(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
        return self._append_command(ConfigureVoters(voters, request), configuration=True)

    def _append_command(self, command: Command, *, configuration: bool = False) -> int:
        term = self.raft.term
        entry = encode_entry(term, self.proposals.stamp(term, self.clock()), [encode_command(command)])
        self.sync_obj.append(entry, configuration=configuration)
        return self.journal.last_index

    def _apply(self, index: int, term: int, data: bytes) -> None:
        # What this leader proposed is decoded already.
        results = self.machine.apply(index, term, self.proposals.decoded(index, term) or data)
        self.counters.entries_applied += 1
        self.counters.commands_applied += len(results)
        self.compaction.applied_bytes += len(data)
        self.buffer.append(AppliedEntry(index, term, data, self.machine.chain))
        self.proposals.applied(index, term, results)

    def replace_state(self, machine: StateMachine) -> None:
        """An installed snapshot takes the place of everything up to its index."""
        self.machine = machine
        self.raft.commit = self.raft.applied = machine.index
        self.compaction.rebase(machine.index)
        self.buffer.restart(machine.index)
        self.proposals.skipped(machine.index)

    def take_task(self) -> BackgroundTask | None:
        """Work for another thread, if there is any."""
        return self.background.popleft() if self.background else None

    # The end

    def refuse_commands(self, reason: str | None) -> None:
        """As the leader take no more commands (None: take them again) and let another voter lead.

        A voter that follows writes what the leader sends in any case, so it goes on forwarding commands, among them the
        heartbeats that tell of its full disk. Called again and again while the reason lasts.
        """
        leads = self.raft.role == LEADER
        self.proposals.closed = reason if leads else None
        now = self.clock()
        if reason is None:
            self._hand_over_at = 0.0
        elif leads and self.membership.others and now >= self._hand_over_at:
            self._hand_over_at = now + HAND_OVER_AGAIN_S
            leadership_transfer.start(self, None, HAND_OVER_S, lambda leader: None)

    def halt(self, sentence: str) -> None:
        """Answer everyone who waits; nothing works here any longer."""
        self.halted = sentence
        self.proposals.halt(sentence)
        self.reads.halt(sentence)
        leadership_transfer.halt(self)
        membership_change.halt(self, sentence)
        self.published = status.of(self)
        self.buffer.wake()

    def last_batch(self) -> Batch | None:
        """What is left to write at an orderly stop (the commit index, usually)."""
        return self.journal.take()


def open_machine(node_id: str, journal: Journal, snapshots: SnapshotDir) -> StateMachine:
    """The state at the newest snapshot; completes an installation that a crash interrupted.

    An installation renames its file first and changes the journal after it, so a snapshot that the journal
    does not reach, or whose entry it has with another term, is one that was decided on.
    Raises JournalDamaged when the two cannot belong together.
    """
    opened = snapshots.open()
    fresh = len(journal) == 0
    if opened is None:
        if not fresh and journal.first_index > 1:
            raise JournalDamaged(
                f"the journal of {node_id} begins at entry {journal.first_index} and there is no snapshot "
                f"before it; {REPAIR}"
            )
        return StateMachine()
    head, machine = opened
    if fresh and not journal.fact("node_id"):
        raise JournalDamaged(f"there is a snapshot at entry {head.index} but no journal beside it; {REPAIR}")
    known = journal.fact("cluster_id")
    if known and head.cluster_id != known:
        raise JournalDamaged(
            f"the snapshot at entry {head.index} is of cluster {head.cluster_id}, the journal of {known}; {REPAIR}"
        )
    if fresh or (head.index >= journal.first_index and journal.term_at(head.index) != head.term):
        journal.reset(head.index, head.term)
        journal.configurations.restart(of_state(machine.state))
        journal.set_fact("cluster_id", head.cluster_id)
    elif head.index < journal.first_index:
        raise JournalDamaged(
            f"the journal of {node_id} begins at entry {journal.first_index}, after its newest snapshot at "
            f"{head.index}; {REPAIR}"
        )
    return machine
