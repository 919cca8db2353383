"""Applies Raft log entries from a voter, verifies the state digest after each, and tracks replication lag."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from ringrift_cluster.raft.entry_buffer import AppliedEntry, EntryBuffer
from ringrift_cluster.replication.broadcast import AsyncChangeNotifier
from ringrift_cluster.replication.follower_snapshot import FollowerSnapshot, StoredSnapshot
from ringrift_cluster.replication.options import FollowerConfig
from ringrift_cluster.replication.protocol import OTHER_CLUSTER, ReplicatedEntry, ReplicationSourceStatus
from ringrift_cluster.replication.voter_client import LogPositionRefused, ReceivedBatch, VoterFailed
from statemachine import replica as rp
from statemachine.errors import Halt
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine

log = logging.getLogger(__name__)

#: Number of entries to apply before yielding to other tasks on the event loop.
_ENTRIES_PER_YIELD = 64


class StateDiverged(Exception):  # noqa: N818 - describes a condition
    """The local state differed from the voter's state and was discarded."""


class FollowerStateApplier:
    """Holds and updates a follower's copy of the cluster state. Runs on a single event loop."""

    def __init__(self, config: FollowerConfig, clock: Callable[[], float]) -> None:
        self.node_id = config.node_id
        #: Recently applied entries, retained for nodes that replicate from this follower.
        self.entries = EntryBuffer(config.window_entries, config.window_bytes)
        self.snapshot = FollowerSnapshot(config.data_dir, config.snapshot_every_entries)
        self.machine: StateMachine | None = None
        self.cluster_id = ""
        #: Index of the last applied log entry, which may be an entry without commands.
        self.applied = 0
        #: The status most recently reported by the replication source.
        self.source: ReplicationSourceStatus | None = None
        #: If set, the reason why the state can be neither read nor updated.
        self.halted: str | None = None
        #: If set, the reason why the state can still be read but no longer updated.
        self.frozen: str | None = None
        self._clock = clock
        #: The latest time at which the local state is known to have matched the leader's state.
        self._fresh_at: float | None = None
        self._divergences = 0
        self._changes = AsyncChangeNotifier()

    @property
    def is_stopped(self) -> bool:
        return self.halted is not None or self.frozen is not None

    @property
    def has_caught_up(self) -> bool:
        """Whether this follower has caught up with its voter's commit index since it last loaded a snapshot."""
        return self._fresh_at is not None

    @property
    def state_age_ms(self) -> int:
        """An upper bound on the staleness of the local state, in milliseconds."""
        if self._fresh_at is None:
            return rp.NEVER_MS
        return min(rp.NEVER_MS, max(0, int((self._clock() - self._fresh_at) * 1000)))

    @property
    def read_only_reason(self) -> str | None:
        """The reason why this node cannot accept writes, or None if it can."""
        if self.frozen is not None or self.machine is None:
            return self.frozen
        level = self.machine.state.cluster.feature_level
        return self._format_upgrade_required_message(level) if level > SUPPORTED_FEATURE_LEVEL else self.pending_upgrade

    @property
    def pending_upgrade(self) -> str | None:
        """The reason why the state is too old to be served, or None."""
        return rp.explain_pending_upgrade(self.machine.state) if self.machine is not None else None

    def _format_upgrade_required_message(self, level: int) -> str:
        return (
            f"the cluster is at feature level {level}, but {self.node_id} only supports level"
            f" {SUPPORTED_FEATURE_LEVEL}; install a newer release on this node"
        )

    # Snapshots

    def restore(self, machine: StateMachine, cluster_id: str) -> None:
        """Replace the local state with a state machine loaded from a snapshot."""
        self._replace_machine(machine)
        self.cluster_id = cluster_id
        self.applied = machine.index
        self._fresh_at = None
        self.entries.reset_to_snapshot(machine.index)
        self.notify_waiters()

    def drop_state(self) -> None:
        """Discard the local state and its snapshot file. A new snapshot must be loaded afterwards."""
        self._replace_machine(None)
        self.snapshot.discard()
        self._fresh_at = None
        self.entries.reset_to_snapshot(0)
        self.notify_waiters()

    def _replace_machine(self, machine: StateMachine | None) -> None:
        if self.machine is not None:
            self.machine.retire()
        self.machine = machine

    async def ensure_snapshot_file(self, max_behind: int, voters: tuple[str, ...]) -> StoredSnapshot:
        """Return this follower's snapshot file, writing a new one first if necessary.

        A new file is needed if the current one is more than `max_behind` entries old, or if the entries after it are no
        longer buffered. Raises Stale or Halted.
        """
        machine = self.require_state_machine()
        min_index = machine.index - max_behind
        latest = self.snapshot.latest
        if latest is None or latest.index < min_index or self.entries.entries_after(latest.index, 1) is None:
            await self.snapshot.save(machine, self.cluster_id, voters)
            latest = self.snapshot.latest
        if latest is None or latest.index < min_index:
            raise rp.Stale(self.snapshot.error or f"{self.node_id} is itself fetching a new snapshot")
        return latest

    # Entries

    async def apply(self, received: ReceivedBatch, voter: str) -> None:
        """Apply a batch of entries received from a voter.

        Raises VoterFailed, LogPositionRefused, or StateDiverged if the local state had to be discarded.
        """
        machine, source = self.require_state_machine(), received.batch.source
        if source.cluster_id != self.cluster_id:
            raise LogPositionRefused(OTHER_CLUSTER, f"{voter} belongs to a different cluster ({source.cluster_id})")
        await self._apply_entries(machine, received.batch.frames, voter)
        if self.is_stopped:
            return
        if machine.index != source.index:
            raise VoterFailed(
                f"voter {voter} sent entries up to index {machine.index} but reported index {source.index}"
            )
        if machine.chain != source.chain:
            self._handle_divergence(machine.index, voter)
        self.applied = max(self.applied, source.through)
        if self.source is not None:
            for removed_voter in sorted(set(self.source.voters).difference(source.voters)):
                log.info("event=voter_left voter=%s reason=%s", removed_voter, "removed from the Raft configuration")
        self.source = source
        if self.applied >= source.commit:
            fresh_at = received.read_at_s - source.contact_age_ms / 1000
            self._fresh_at = max(fresh_at, self._fresh_at or fresh_at)
        self.notify_waiters()
        self.snapshot.save_when_due(machine, self.cluster_id, source.voters)

    async def _apply_entries(self, machine: StateMachine, frames: Sequence[ReplicatedEntry], voter: str) -> None:
        for count, frame in enumerate(frames, 1):
            if frame.index <= machine.index:
                raise VoterFailed(f"voter {voter} sent entry {frame.index} out of order, after entry {machine.index}")
            try:
                machine.apply(frame.index, frame.term, frame.entry)
            except Halt as halt:
                self._stop_at_unappliable_entry(machine, str(halt))
                return
            if machine.chain != frame.chain:
                self._handle_divergence(frame.index, voter)
            self.applied = frame.index
            self.entries.append(AppliedEntry(frame.index, frame.term, frame.entry, frame.chain))
            if count % _ENTRIES_PER_YIELD == 0:
                self.notify_waiters()
                await asyncio.sleep(0)

    def _handle_divergence(self, index: int, voter: str) -> None:
        self._divergences += 1
        log.error("event=chain_mismatch index=%d voter=%s times=%d", index, voter, self._divergences)
        if self._divergences >= 2:
            self.halted = (
                f"the state of {self.node_id} diverged for the second time, from voter {voter} at entry {index};"
                " install the same release as the voters on this node and restart it"
            )
        self.drop_state()
        raise StateDiverged(f"the local state diverged from voter {voter} at entry {index}")

    def _stop_at_unappliable_entry(self, machine: StateMachine, reason: str) -> None:
        """Stop at an entry that cannot be applied. The state stays readable if the entry needs a newer release."""
        level = machine.state.cluster.feature_level
        if level > SUPPORTED_FEATURE_LEVEL:
            self.frozen = (
                f"{self._format_upgrade_required_message(level)}; replication is stopped at entry {machine.index}"
            )
        else:
            self.halted = f"{self.node_id} stopped at entry {machine.index}: {reason}"
        log.error("event=feed_stopped reason=%s", self.frozen or self.halted)
        self.notify_waiters()

    def halt(self, reason: str) -> None:
        self.halted = reason
        self.notify_waiters()

    # Readers

    def require_state_machine(self) -> StateMachine:
        """Return the state machine. Raises Halted, or Stale if no snapshot has been loaded yet."""
        if self.halted is not None:
            raise rp.Halted(self.halted)
        if self.machine is None:
            raise rp.Stale(f"{self.node_id} has no cluster state yet; it is fetching a snapshot from a voter")
        return self.machine

    def notify_waiters(self) -> None:
        """Wake the tasks that are waiting for a state change, including streams to downstream followers."""
        self._changes.notify()
        self.entries.notify_subscribers()

    async def wait_until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Wait until `condition` is true, and return False on timeout. Raises Halted."""

        def check_condition() -> bool:
            if self.halted is not None:
                raise rp.Halted(self.halted)
            return condition()

        return await self._changes.wait_until(check_condition, seconds)
