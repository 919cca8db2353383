"""One Raft voter, without any threads, sockets or clocks of its own.

`Voter` holds all of the voter's state. These sibling modules contain functions that operate on it:

    pysyncobj_guard      works around pysyncobj bugs in the messages between voters
    prevote              runs the pre-vote phase before an election
    voter_list           applies the configuration to pysyncobj and the connections
    membership_change    adds and removes voters
    leadership_transfer  transfers leadership to another voter
    snapshots            writes snapshots and compacts the log
    snapshot_transfer    downloads and installs the leader's snapshot
    upgrade              upgrades an old cluster, and saves the state before its level rises
    status               publishes the voter's status

The driver (the consensus thread, or the simulation with its virtual clock) repeats these steps. One iteration is called
a turn.

    deliver_message(), submit(), reads           queue incoming messages and requests
    append()                                     pass them to pysyncobj; AppendEntries is sent immediately
    sync_journal()                               write one durable batch; the only blocking step; any thread
    commit_unless_idle()                         send acknowledgements and votes, tick, commit, apply, respond
    pop_background_task() -> run() -> finish()   occasionally, run a background task (snapshots)

Between `append` and `commit`, only `deliver_message`, `submit` and reads may be called, because they only queue their
input.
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
    upgrade,
)
from ringrift_cluster.raft.entry_buffer import AppliedEntry, EntryBuffer
from ringrift_cluster.raft.errors import REPAIR_INSTRUCTIONS, JournalDamaged
from ringrift_cluster.raft.log import Journal, JournalStore, JournalWriteBatch
from ringrift_cluster.raft.membership import Membership
from ringrift_cluster.raft.messages import (
    AppendReply,
    FetchSnapshotPart,
    ForwardedResults,
    ForwardProposals,
    Message,
    Ping,
    SnapshotPart,
    TimeoutNow,
    TransferLeadership,
)
from ringrift_cluster.raft.options import VoterConfig
from ringrift_cluster.raft.proposals import Outcome, ProposalQueue
from ringrift_cluster.raft.pysyncobj_adapter import (
    COMMIT_BROADCAST_DELAY_S,
    LEADER,
    VoterSyncObj,
    build_pysyncobj_settings,
)
from ringrift_cluster.raft.reads import PendingReads
from ringrift_cluster.raft.snapshots import BackgroundTask, CompactionState, SnapshotDir, start_snapshot_if_due
from ringrift_cluster.raft.voter_list import (
    apply_committed_configuration,
    apply_voter_configuration,
    get_voter_configuration_from_state,
)
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ConfigureVoters, RaiseFeatureLevel
from statemachine.entries import encode_entry, replace_commands
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL, VOTER_SECRETS
from statemachine.machine import StateMachine
from statemachine.replica import Halted, ReplicaStatus
from statemachine.types import VoterInfo

_UP, _DOWN = "up", "down"
#: Interval between scans for expired proposals.
EXPIRY_INTERVAL_S = 0.05
#: Timeout for a leadership transfer that another voter requested or that a full disk triggered.
TRANSFER_TIMEOUT_S = 5.0
#: Interval between leadership transfer attempts by a leader with a full disk. The other disks may be full too.
TRANSFER_RETRY_S = 30.0


class PeerConnections(Protocol):
    """The connections to the other voters."""

    def send(self, peer: str, message: Message) -> None:
        """Send the message if the peer is connected, or drop it otherwise. This never blocks."""
        ...

    def set_peer_addresses(self, addresses: Mapping[str, str]) -> None:
        """Maintain connections to these peers (node ID to host:port), and do not connect to any others."""
        ...


class Voter:
    """The complete state of one voter. Modules in this package access it directly, and other code calls its methods."""

    def __init__(
        self,
        config: VoterConfig,
        store: JournalStore,
        snapshots: SnapshotDir,
        links: PeerConnections,
        *,
        clock: Callable[[], float],
        rng: random.Random,
    ) -> None:
        """Load the voter's state from disk. Raises JournalDamaged or NodeIdMismatch.

        `clock` returns monotonic seconds and must be the clock that pysyncobj uses in this thread.
        """
        self.config = config
        self.node_id = config.node_id
        self.timing = config.timing
        self.clock = clock
        self.links = links
        self.store = store
        self.snapshots = snapshots
        self.counters = status.RaftCounters()
        #: The reason why this voter has stopped, or None while it is running.
        self.halted: str | None = None

        # The Raft log and the state machine
        self.journal = Journal(store.load(), birth_id=f"{rng.getrandbits(96):024x}")
        self.machine = load_state_machine(config.node_id, self.journal, snapshots)
        index = self.machine.index
        initial_voters = tuple(VoterInfo(v, config.voters[v], config.urls.get(v, "")) for v in sorted(config.voters))
        salt = rng.getrandbits(128)
        log_id = f"{salt:032x}"
        self.membership = Membership(
            config.node_id, initial_voters, self.journal, log_id, get_voter_configuration_from_state(self.machine.state)
        )
        self.buffer = EntryBuffer(config.limits.window_entries, config.limits.window_bytes, start=index)
        self.compaction = CompactionState(base=index)
        self.snapshot_downloader = snapshot_transfer.SnapshotDownloader(snapshots.directory, links.send)

        # The Raft algorithm
        self.sync_obj = VoterSyncObj(
            config.node_id,
            self.membership.other_voters,
            build_pysyncobj_settings(config.timing, config.limits),
            self.journal,
            send=partial(pysyncobj_guard.send_pysyncobj_message, self),
            apply=self._apply_entry,
            urgent=lambda: self.proposals.has_unsent_results,
        )
        self.raft = self.sync_obj.state
        self.raft.applied = max(self.raft.applied, index)
        self.raft.commit = min(max(self.raft.commit, index), self.journal.last_index)
        self.journal.committed = self.raft.commit
        self.replication = pysyncobj_guard.SupplementalRaftState()
        self.election = prevote.PreVoteState()
        self.transfer = leadership_transfer.LeadershipTransfer()
        self.changes = membership_change.MembershipChangeState()
        #: The last term in which this voter appended the upgrade of an old cluster.
        self.upgrade_term = 0

        # Pending proposals and reads
        self.proposals = ProposalQueue(config.limits, config.timing, self.counters, links.send, salt)
        self.reads = PendingReads(self.proposals, config.timing, clock)

        # The connected peers, the addresses to connect to (node ID to host:port), and the commit index at which the
        # addresses were last checked.
        self.connected_peers: set[str] = set()
        self.addresses: Mapping[str, str] = {}
        self.peers_checked_at_commit = 0
        self.journal.configurations.on_change = lambda: apply_voter_configuration(self)
        apply_voter_configuration(self)

        # State of the current turn
        self._inbox: deque[tuple[str, Message | str]] = deque()
        self._batch: JournalWriteBatch | None = None
        self._expired_at = 0.0
        self._next_transfer_at = 0.0
        self._committed_at = 0.0
        #: The applied index at which the buffer's subscribers were last notified.
        self._notified_index = self.raft.applied
        #: Tasks waiting to run in a background thread.
        self.background: deque[BackgroundTask] = deque()
        #: The time of the last contact with the leader or, while this voter was leader, with a quorum.
        self.contact_at = 0.0
        self.published = status.current_status(self)

    @property
    def status(self) -> ReplicaStatus:
        """The status at the end of the last turn."""
        return self.published.status

    # Input methods, which only queue their arguments

    def deliver_message(self, peer: str, message: Message) -> None:
        """Queue a message from a connected voter."""
        self._inbox.append((peer, message))

    def on_peer_connected(self, peer: str) -> None:
        """Queue a notification that both sides have completed the handshake with a voter."""
        self._inbox.append((peer, _UP))

    def on_peer_disconnected(self, peer: str) -> None:
        self._inbox.append((peer, _DOWN))

    def submit(self, commands: Sequence[bytes], timeout_s: float, done: Callable[[Outcome], None]) -> None:
        """Propose encoded commands. `done` is called exactly once, on this thread."""
        if self.halted is not None:
            done(Halted(self.halted))
            return
        self.proposals.submit(commands, self.clock(), timeout_s, done)

    # Steps of a turn

    def run_first_loop_iteration(self) -> None:
        """Run one full turn before the first handshake, so that the log ID is durable before other voters record it."""
        self.append()
        self.sync_journal()
        self.commit()

    @property
    def has_unwritten_changes(self) -> bool:
        """Whether there are changes for `sync_journal` to write."""
        return self.journal.has_unwritten_changes

    @property
    def has_unapplied_entries(self) -> bool:
        """Whether there are committed entries that the next turn must apply."""
        return self.raft.applied < self.raft.commit

    @property
    def has_journal_batch_to_write(self) -> bool:
        """Whether the last `append` produced a batch to write."""
        return self._batch is not None

    def append(self) -> bool:
        """Process the queued messages, then append or forward proposals. Return whether the commit step was handled.

        Acknowledgements can commit entries that are already on this voter's disk. Committing those entries here means
        that their callers do not wait for the next write.
        """
        now = self.clock()
        has_messages = bool(self._inbox)
        while self._inbox:
            peer, message = self._inbox.popleft()
            self._handle_inbox_message(peer, message)
        committed = has_messages and self.raft.role == LEADER and not self.journal.has_unwritten_changes
        if committed:
            self.commit_unless_idle()
        self.reads.propose_read_barrier(now)
        if self.membership.is_admitted:
            self._append_or_forward_proposals(now)
        self._batch = self.journal.pop_unwritten_changes() if self.journal.has_unwritten_changes else None
        return committed

    def _is_idle_leader(self, now: float) -> bool:
        """Return whether this voter is a leader that has nothing to commit, apply or send before its next timer.

        A command takes three turns, but only the first acknowledgement commits it. The turn that appends the command
        and the turn with the extra acknowledgement do not require a pysyncobj tick.
        """
        raft = self.raft
        if raft.role != LEADER or now - self._committed_at >= COMMIT_BROADCAST_DELAY_S:
            return False
        # A leader without other voters commits its entries by itself.
        acknowledged = max(raft.match_index.values()) if self.membership.other_voters else self.journal.last_index
        return (
            acknowledged <= raft.commit == raft.applied
            and self.status.role == "leader"
            and not (
                self.replication.deferred_messages or self.proposals.has_unsent_results or self.proposals.is_paused
            )
            and self.changes.running is None
        )

    def _append_or_forward_proposals(self, now: float) -> None:
        raft, proposals = self.raft, self.proposals
        if self.machine.state.needs_upgrade:
            if raft.role == LEADER:
                upgrade.append_upgrade_if_due(self)
            return
        if raft.role == LEADER:
            if not self.machine.state.is_created:
                return  # A command or a read must not precede the entry that records a new cluster's feature level.
            idle, level = self.journal.last_index == raft.commit, self.machine.state.cluster.feature_level
            while (entry := proposals.build_next_entry(raft.term, now, level, idle=idle)) is not None:
                self.sync_obj.append(entry.data)
                proposals.mark_entry_appended(self.journal.last_index, entry)
            return
        leader = prevote.get_current_leader_id(self)
        if leader is not None and leader in self.connected_peers:
            proposals.forward_to_leader(leader, now)

    def sync_journal(self) -> None:
        """Write the batch that `append` produced. This may run in another thread. Raises DiskFailed."""
        batch, self._batch = self._batch, None
        if batch is None:
            return
        started = time.perf_counter()
        self.store.write(batch)
        duration_s = time.perf_counter() - started
        self.counters.fsyncs += 1
        self.counters.fsync_s += duration_s
        self.counters.fsync_max_s = max(self.counters.fsync_max_s, duration_s)

    def commit_unless_idle(self) -> None:
        """Like `commit`, but a leader that has nothing to commit only serves the waiting reads."""
        now = self.clock()
        if self._is_idle_leader(now):
            self._run_ready_reads(now)
        else:
            self.commit()

    def commit(self) -> None:
        """Send the delayed acknowledgements and votes, tick, apply committed entries, and respond to callers.

        Call this only when everything appended is durable. Any exception must stop the voter.
        """
        now = self._committed_at = self.clock()
        raft, proposals = self.raft, self.proposals
        pysyncobj_guard.send_deferred_messages(self)
        self.journal.committed = max(raft.commit, raft.applied)
        was_leader = raft.role == LEADER
        self.sync_obj.tick(election=prevote.may_start_election(self, now))
        if was_leader and raft.role != LEADER:
            prevote.reset_election_timeout(self)
        if not proposals.is_paused:
            membership_change.advance_membership_change(self, now)
        apply_committed_configuration(self)
        proposals.requeue_overwritten_entries(raft.applied)
        leadership_transfer.advance_leadership_transfer(self, now)
        self._run_ready_reads(now)
        if now - self._expired_at >= EXPIRY_INTERVAL_S:
            self._expired_at = now
            proposals.fail_expired_proposals(now)
        proposals.send_forwarded_proposal_results()
        if not self.membership.cluster_id:
            self.membership.set_cluster_id_from_log(raft.commit)
        start_snapshot_if_due(self, now)
        status.publish_status(self, now)
        if self._notified_index != raft.applied:
            self._notified_index = raft.applied
            self.buffer.notify_subscribers()

    def _run_ready_reads(self, now: float) -> None:
        if self.reads.has_waiting_reads:
            contact_age_s = status.seconds_since_leader_contact(self, now)
            self.reads.run_ready_reads(self.machine, self.raft.applied, contact_age_s, now)

    def _handle_inbox_message(self, peer: str, message: Message | str) -> None:
        if message == _UP:
            self.connected_peers.add(peer)
            self.membership.on_peer_connected(peer)
            apply_voter_configuration(self)
            pysyncobj_guard.on_peer_connected(self, peer)
            return
        if message == _DOWN:
            self.connected_peers.discard(peer)
            self.membership.on_peer_disconnected(peer)
            pysyncobj_guard.on_peer_disconnected(self, peer)
            self.proposals.fail_proposals_forwarded_to(peer)
            apply_voter_configuration(self)
            return
        if peer == self.node_id or peer not in self.connected_peers:
            self.counters.refusals["not_a_voter"] += 1
            return
        if not self.membership.accepts_entries:
            self.counters.refusals["not_admitted"] += 1
            return
        if isinstance(message, AppendReply):
            self.membership.mark_peer_eligible_to_vote(peer)
        match message:
            case ForwardProposals():
                self.proposals.on_forwarded_proposals(peer, message, self.clock(), leading=self.raft.role == LEADER)
            case ForwardedResults():
                self.proposals.on_forward_results(peer, message)
            case FetchSnapshotPart():
                snapshot_transfer.send_snapshot_chunk(self, peer, message)
            case SnapshotPart():
                snapshot_transfer.receive_snapshot_chunk(self, peer, message)
            case TransferLeadership():
                leadership_transfer.start_transfer(
                    self, message.target or None, TRANSFER_TIMEOUT_S, lambda leader: None
                )
            case Ping():
                pass
            case TimeoutNow() if not self._is_connected_to_quorum():
                self.counters.refusals["cannot_win"] += 1
            case Message():
                pysyncobj_guard.handle_peer_message(self, peer, message)

    def _is_connected_to_quorum(self) -> bool:
        """Return whether enough voters are connected for this voter to win an election."""
        return len(self.connected_peers.intersection(self.membership.other_voters)) + 1 >= self.membership.quorum

    # Appending and applying entries

    def append_voter_configuration(self, voters: tuple[VoterInfo, ...], request: str) -> int:
        """Append a configuration entry, which takes effect immediately, and return its index. Leader only."""
        if not self.membership.configuration.index:
            # The first configuration entry creates the cluster, which starts at this release's feature level.
            self.append_command(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
        return self.append_command(ConfigureVoters(voters, request), configuration=True)

    def append_command(self, command: Command, *, configuration: bool = False) -> int:
        """Append a command without the checks of a proposal, and return its index. Leader only."""
        term = self.raft.term
        entry = encode_entry(
            term, self.proposals.next_entry_timestamp_ms(term, self.clock()), [encode_command(command)]
        )
        self.sync_obj.append(entry, configuration=configuration)
        return self.journal.last_index

    def _apply_entry(self, index: int, term: int, data: bytes) -> None:
        state = self.machine.state
        previous_level = state.cluster.feature_level
        upgrade.save_state_if_entry_raises_level(self, data)
        # Entries that this leader proposed are already decoded.
        results = self.machine.apply(index, term, self.proposals.get_cached_decoded_entry(index, term) or data)
        self.counters.entries_applied += 1
        self.counters.commands_applied += len(results)
        self.compaction.applied_bytes += len(data)
        if previous_level < VOTER_SECRETS <= state.cluster.feature_level and state.is_created:
            # Earlier entries and snapshots contain secret values, so every follower starts over from a new snapshot.
            self.buffer.reset_to_snapshot(index)
            # A restart must not replay this entry, which would bring back a backup that the operator has deleted.
            self.compaction.snapshot_requests.append((index, lambda file: None))
        else:
            public_entry = replace_commands(data, self.machine.concealed_commands)
            self.buffer.append(AppliedEntry(index, term, public_entry, self.machine.chain))
        self.proposals.complete_proposals_of_applied_entry(index, term, results)

    def replace_state(self, machine: StateMachine) -> None:
        """Replace the state machine with that of an installed snapshot."""
        self.machine.retire()
        self.machine = machine
        self.raft.commit = self.raft.applied = machine.index
        self.compaction.reset_counters(machine.index)
        self.buffer.reset_to_snapshot(machine.index)
        self.proposals.fail_entries_covered_by_snapshot(machine.index)

    def pop_background_task(self) -> BackgroundTask | None:
        """Remove and return the next background task, or None if there is none."""
        return self.background.popleft() if self.background else None

    # Rejecting commands and stopping

    def set_command_rejection_reason(self, reason: str | None) -> None:
        """On the leader, reject commands with `reason` and try to transfer leadership. None accepts commands again.

        A voter that is not the leader must write the leader's entries anyway, so it keeps forwarding commands,
        including the heartbeats that report its full disk. This method is called repeatedly while the reason persists.
        """
        is_leader = self.raft.role == LEADER
        self.proposals.rejection_reason = reason if is_leader else None
        now = self.clock()
        if reason is None:
            self._next_transfer_at = 0.0
        elif is_leader and self.membership.other_voters and now >= self._next_transfer_at:
            self._next_transfer_at = now + TRANSFER_RETRY_S
            leadership_transfer.start_transfer(self, None, TRANSFER_TIMEOUT_S, lambda leader: None)

    def halt(self, reason: str) -> None:
        """Stop the voter permanently and fail all pending requests."""
        self.halted = reason
        self.proposals.halt(reason)
        self.reads.halt(reason)
        leadership_transfer.fail_pending_transfer(self)
        membership_change.fail_pending_membership_change(self, reason)
        self.published = status.current_status(self)
        self.buffer.notify_subscribers()

    def pop_unwritten_changes_at_shutdown(self) -> JournalWriteBatch | None:
        """Return the changes left to write at a clean shutdown, usually just the commit index."""
        return self.journal.pop_unwritten_changes()


def load_state_machine(node_id: str, journal: Journal, snapshots: SnapshotDir) -> StateMachine:
    """Load the state from the newest snapshot, and complete a snapshot installation that a crash interrupted.

    An installation renames the snapshot file before it resets the journal. If the journal ends before the snapshot or
    has a different term at its index, the snapshot therefore takes precedence. Raises JournalDamaged if the snapshot
    and the journal are inconsistent.
    """
    snapshot = snapshots.load_latest()
    is_empty = len(journal) == 0
    if snapshot is None:
        if not is_empty and journal.first_index > 1:
            raise JournalDamaged(
                f"the journal of {node_id} starts at entry {journal.first_index}, but no snapshot covers the "
                f"earlier entries; {REPAIR_INSTRUCTIONS}"
            )
        return StateMachine()
    head, machine = snapshot
    if is_empty and not journal.get_metadata("node_id"):
        raise JournalDamaged(
            f"there is a snapshot at entry {head.index}, but the journal is missing; {REPAIR_INSTRUCTIONS}"
        )
    cluster_id = journal.get_metadata("cluster_id")
    if cluster_id and head.cluster_id != cluster_id:
        raise JournalDamaged(
            f"the snapshot at entry {head.index} belongs to cluster {head.cluster_id}, "
            f"but the journal belongs to {cluster_id}; {REPAIR_INSTRUCTIONS}"
        )
    if is_empty or (head.index >= journal.first_index and journal.term_at(head.index) != head.term):
        journal.reset_to_snapshot(head.index, head.term)
        journal.configurations.reset_to_snapshot(get_voter_configuration_from_state(machine.state))
        journal.set_durable_metadata("cluster_id", head.cluster_id)
    elif head.index < journal.first_index:
        raise JournalDamaged(
            f"the journal of {node_id} starts at entry {journal.first_index}, but its newest snapshot ends at "
            f"entry {head.index}; {REPAIR_INSTRUCTIONS}"
        )
    return machine
