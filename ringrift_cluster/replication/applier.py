"""Applies the log entries that a voter sends, verifies the digest after each, and knows how old the state is."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from ringrift_cluster.raft.entry_buffer import AppliedEntry, EntryBuffer
from ringrift_cluster.replication.broadcast import ChangeSignal
from ringrift_cluster.replication.follower_snapshot import FollowerSnapshot, StoredSnapshot
from ringrift_cluster.replication.options import FollowerConfig
from ringrift_cluster.replication.protocol import OTHER_CLUSTER, Frame, SourceStatus
from ringrift_cluster.replication.voter_client import PositionRefused, ReceivedBatch, VoterFailed
from statemachine import replica as rp
from statemachine.errors import Halt
from statemachine.machine import SUPPORTED_FEATURE_LEVEL, StateMachine

log = logging.getLogger(__name__)

#: entries applied before other tasks of the loop get their turn
_SLICE = 64


class StateDiverged(Exception):  # noqa: N818 - names a state of the world
    """The state here differed from the voter's and was dropped."""


class Applier:
    """The state of a follower. Runs on one event loop."""

    def __init__(self, config: FollowerConfig, clock: Callable[[], float]) -> None:
        self.node_id = config.node_id
        #: applied entries, for followers of this follower
        self.entries = EntryBuffer(config.window_entries, config.window_bytes)
        self.snapshot = FollowerSnapshot(config.data_dir, config.snapshot_every_entries)
        self.machine: StateMachine | None = None
        self.cluster_id = ""
        #: the log is applied up to this index, which may be that of an entry without commands
        self.applied = 0
        #: as the voter said that was heard last
        self.source: SourceStatus | None = None
        #: why the state can neither be read nor continued
        self.halted: str | None = None
        #: why the state can be read and not continued
        self.frozen: str | None = None
        self._clock = clock
        #: when the state was that of the leader, at the latest
        self._fresh_at: float | None = None
        self._divergences = 0
        self._changes = ChangeSignal()

    @property
    def stopped(self) -> bool:
        return self.halted is not None or self.frozen is not None

    @property
    def caught_up(self) -> bool:
        """Whether it has had everything that its voter knew to be committed, since the last snapshot."""
        return self._fresh_at is not None

    @property
    def age_ms(self) -> int:
        """How old the state is at most."""
        if self._fresh_at is None:
            return rp.NEVER_MS
        return min(rp.NEVER_MS, max(0, int((self._clock() - self._fresh_at) * 1000)))

    @property
    def read_only(self) -> str | None:
        """Why nothing may be proposed through this node."""
        if self.frozen is not None or self.machine is None:
            return self.frozen
        level = self.machine.state.cluster.feature_level
        return self._too_old(level) if level > SUPPORTED_FEATURE_LEVEL else None

    def _too_old(self, level: int) -> str:
        return (
            f"the cluster is at feature level {level} and {self.node_id} supports {SUPPORTED_FEATURE_LEVEL};"
            " install the newer release here"
        )

    # Snapshots

    def restore(self, machine: StateMachine, cluster_id: str) -> None:
        """Continue from the state of a snapshot."""
        self.machine = machine
        self.cluster_id = cluster_id
        self.applied = machine.index
        self._fresh_at = None
        self.entries.restart(machine.index)
        self.notify()

    def drop_state(self) -> None:
        """Forget the state and its file; another snapshot has to follow."""
        self.machine = None
        self.snapshot.drop()
        self._fresh_at = None
        self.entries.restart(0)
        self.notify()

    async def stored_snapshot(self, max_behind: int, voters: tuple[str, ...]) -> StoredSnapshot:
        """The own snapshot file. A new one is written if it is older, or if the entries after it are no longer kept.

        Raises Stale, Halted.
        """
        machine = self.require_machine()
        oldest = machine.index - max_behind
        latest = self.snapshot.latest
        if latest is None or latest.index < oldest or self.entries.since(latest.index, 1) is None:
            await self.snapshot.save(machine, self.cluster_id, voters)
            latest = self.snapshot.latest
        if latest is None or latest.index < oldest:
            raise rp.Stale(self.snapshot.error or f"{self.node_id} is taking a new snapshot itself")
        return latest

    # Entries

    async def apply(self, received: ReceivedBatch, voter: str) -> None:
        """Apply a message of a voter.

        Raises VoterFailed, PositionRefused, and StateDiverged when the state had to be dropped.
        """
        machine, source = self.require_machine(), received.batch.source
        if source.cluster_id != self.cluster_id:
            raise PositionRefused(OTHER_CLUSTER, f"{voter} is of cluster {source.cluster_id}")
        await self._apply_entries(machine, received.batch.frames, voter)
        if self.stopped:
            return
        if machine.index != source.index:
            raise VoterFailed(f"voter {voter} sent the entries up to {machine.index} and says {source.index}")
        if machine.chain != source.chain:
            self._diverged(machine.index, voter)
        self.applied = max(self.applied, source.through)
        for left in sorted(set(self.source.voters if self.source else ()).difference(source.voters)):
            log.info("event=voter_left voter=%s reason=%s", left, "the log says that it votes no longer")
        self.source = source
        if self.applied >= source.commit:
            fresh_at = received.read_at_s - source.contact_age_ms / 1000
            self._fresh_at = max(fresh_at, self._fresh_at or fresh_at)
        self.notify()
        self.snapshot.save_when_due(machine, self.cluster_id, source.voters)

    async def _apply_entries(self, machine: StateMachine, frames: Sequence[Frame], voter: str) -> None:
        for count, frame in enumerate(frames, 1):
            if frame.index <= machine.index:
                raise VoterFailed(f"voter {voter} sent entry {frame.index} after {machine.index}")
            try:
                machine.apply(frame.index, frame.term, frame.entry)
            except Halt as halt:
                self._stop(machine, str(halt))
                return
            if machine.chain != frame.chain:
                self._diverged(frame.index, voter)
            self.applied = frame.index
            self.entries.append(AppliedEntry(frame.index, frame.term, frame.entry, frame.chain))
            if count % _SLICE == 0:
                self.notify()
                await asyncio.sleep(0)

    def _diverged(self, index: int, voter: str) -> None:
        self._divergences += 1
        log.error("event=chain_mismatch index=%d voter=%s times=%d", index, voter, self._divergences)
        if self._divergences >= 2:
            self.halted = (
                f"after entry {index} the state of {self.node_id} differed from that of voter {voter}, for the"
                " second time; run the same release here as on the voters and start the node again"
            )
        self.drop_state()
        raise StateDiverged(f"after entry {index} the state differs from that of voter {voter}")

    def _stop(self, machine: StateMachine, reason: str) -> None:
        """An entry cannot be applied: the state stays readable if a newer release could apply it."""
        level = machine.state.cluster.feature_level
        if level > SUPPORTED_FEATURE_LEVEL:
            self.frozen = f"{self._too_old(level)}; the state here stays at entry {machine.index}"
        else:
            self.halted = f"{self.node_id} stopped at entry {machine.index}: {reason}"
        log.error("event=feed_stopped reason=%s", self.frozen or self.halted)
        self.notify()

    def halt(self, reason: str) -> None:
        self.halted = reason
        self.notify()

    # Readers

    def require_machine(self) -> StateMachine:
        """The machine. Raises Halted, and Stale when there is none yet."""
        if self.halted is not None:
            raise rp.Halted(self.halted)
        if self.machine is None:
            raise rp.Stale(f"{self.node_id} has no state yet; it is taking a snapshot from a voter")
        return self.machine

    def notify(self) -> None:
        """Wake everyone who waits for a change here, and the followers of this follower."""
        self._changes.notify()
        self.entries.wake()

    async def wait_until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Wait for a condition on this state; False when the time is over. Raises Halted."""

        def holds() -> bool:
            if self.halted is not None:
                raise rp.Halted(self.halted)
            return condition()

        return await self._changes.wait_until(holds, seconds)
