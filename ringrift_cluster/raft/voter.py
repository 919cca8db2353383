"""One Raft voter, without any threads, sockets or clocks of its own.

`VoterCore` holds the state. `Voter` adds the turn, in which it calls the functions of these modules on that state:

    pysyncobj_guard      works around pysyncobj bugs in the messages between voters
    prevote              runs the pre-vote phase before an election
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
from collections.abc import Callable, Sequence
from functools import partial

from ringrift_cluster.raft import (
    leadership_transfer,
    membership_change,
    prevote,
    pysyncobj_guard,
    snapshot_transfer,
    status,
    upgrade,
)
from ringrift_cluster.raft.algorithm_state import BackgroundTask
from ringrift_cluster.raft.entry_buffer import AppliedEntry
from ringrift_cluster.raft.log import JournalStore, JournalWriteBatch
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
from ringrift_cluster.raft.proposals import Outcome
from ringrift_cluster.raft.pysyncobj_adapter import (
    COMMIT_BROADCAST_DELAY_S,
    LEADER,
)
from ringrift_cluster.raft.snapshot_store import SnapshotDir
from ringrift_cluster.raft.snapshots import start_snapshot_if_due
from ringrift_cluster.raft.voter_core import PeerConnections, VoterCore
from statemachine.entries import replace_commands
from statemachine.feature_levels import VOTER_SECRETS
from statemachine.replica import Halted

_UP, _DOWN = "up", "down"
#: Interval between scans for expired proposals.
EXPIRY_INTERVAL_S = 0.05
#: Timeout for a leadership transfer that another voter requested or that a full disk triggered.
TRANSFER_TIMEOUT_S = 5.0
#: Interval between leadership transfer attempts by a leader with a full disk. The other disks may be full too.
TRANSFER_RETRY_S = 30.0
#: How long the commit index waits for the next entry before it is written by itself. After a restart without a quorum,
#: a voter can replay its log only up to the stored commit index.
COMMIT_WRITE_DELAY_S = 0.1


class Voter(VoterCore):
    """A voter that queues its input and processes it in turns."""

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
        super().__init__(
            config,
            store,
            snapshots,
            links,
            clock=clock,
            rng=rng,
            send=partial(pysyncobj_guard.send_pysyncobj_message, self),
            apply=self._apply_entry,
        )

        # State of the current turn
        self._inbox: deque[tuple[str, Message | str]] = deque()
        self._batch: JournalWriteBatch | None = None
        self._expired_at = 0.0
        self._next_transfer_at = 0.0
        self._committed_at = 0.0
        self._written_at = 0.0
        #: The applied index at which the buffer's subscribers were last notified.
        self._notified_index = self.raft.applied
        self.published = status.current_status(self)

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
        if self._batch is not None:
            self._written_at = now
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
        self.apply_committed_configuration()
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
        if not self.replay.is_complete:
            has_leader = prevote.get_current_leader_id(self) is not None
            self.replay.update(raft.applied, raft.commit, now, has_leader=has_leader)
        if now - self._written_at >= COMMIT_WRITE_DELAY_S:
            self.journal.request_write_of_commit_index()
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
            self.apply_voter_configuration()
            pysyncobj_guard.on_peer_connected(self, peer)
            return
        if message == _DOWN:
            self.connected_peers.discard(peer)
            self.membership.on_peer_disconnected(peer)
            pysyncobj_guard.on_peer_disconnected(self, peer)
            self.proposals.fail_proposals_forwarded_to(peer)
            self.apply_voter_configuration()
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

    # Applying entries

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
