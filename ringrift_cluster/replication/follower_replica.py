"""`FollowerReplica`: a copy of the replicated state on a node that does not vote.

VoterClient   chooses a voter, streams its log; a `Voters`, which sends it commands
Applier       applies the entries, verifies the digest after each, keeps a snapshot file
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import aclosing
from typing import Any, Self, TypeVar

import httpx

from executors.backoff import Backoff
from executors.storage.disk_errors import trouble_with
from ringrift_cluster.config.members import urls_in_log
from ringrift_cluster.raft.entry_buffer import AppliedEntry
from ringrift_cluster.replication.applier import Applier, StateDiverged
from ringrift_cluster.replication.follower_snapshot import StoredSnapshot
from ringrift_cluster.replication.options import FollowerConfig
from ringrift_cluster.replication.protocol import FELL_OUT
from ringrift_cluster.replication.voter_client import PositionRefused, TokenEnded, VoterClient, VoterFailed
from statemachine import replica as rp
from statemachine.replica import NEVER_MS, Consistency, Proposed, Read, ReplicaStatus
from statemachine.snapshot_format import SnapshotDamaged
from statemachine.state import State
from statemachine.types import Beat, VoterInfo

log = logging.getLogger(__name__)

T = TypeVar("T")

#: voters that failed one after the other before that is worth a warning
WARN_AFTER_FAILURES = 5


class VoterWithoutLeader(VoterFailed):
    """The voter answers and has heard no leader for too long."""


class FollowerReplica:
    """Follows the log of one voter at a time, and implements `Replica`.

    Everything happens on the event loop that started it; its methods may be awaited on any loop of the process.
    """

    def __init__(
        self,
        config: FollowerConfig,
        http: httpx.AsyncClient,
        *,
        rng: random.Random | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.config = config
        self._clock = clock
        self._rng = rng or random.Random()
        self.voters = VoterClient(config.voters, http, rng=self._rng, clock=clock)
        self.applier = Applier(config, clock)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[None] | None = None
        self._needs_snapshot = True
        #: no stream has continued from the last snapshot yet
        self._snapshot_untried = False
        #: attempts that failed since a voter that hears its leader was streamed from
        self.failures = 0
        self.snapshots_taken = 0
        #: why a voter was left the last time
        self.last_error = ""

    @classmethod
    async def start(cls, config: FollowerConfig, http: httpx.AsyncClient, **options: Any) -> Self:
        """Load the snapshot on disk and begin to follow; ready once a first message was applied."""
        replica = cls(config, http, **options)
        replica._loop = asyncio.get_running_loop()
        await replica._load_snapshot()
        replica._task = asyncio.create_task(replica._follow(), name="feed")
        replica._task.add_done_callback(replica._ended)
        return replica

    def _ended(self, task: asyncio.Task[None]) -> None:
        """An unexpected error halts the replica, which makes it visible."""
        failure = None if task.cancelled() else task.exception()
        if failure is not None:
            reason = f"the feed of {self.config.node_id} failed: {type(failure).__name__}: {failure}"
            log.error("event=feed_failed reason=%s", reason, exc_info=failure)
            self.applier.halt(reason)

    # Following: a snapshot where there is no state, then one stream after another

    async def _load_snapshot(self) -> None:
        found = await self.applier.snapshot.load()
        if found is not None:
            stored, machine = found
            self.applier.restore(machine, stored.cluster_id)
            self._needs_snapshot = False
            self._update_voters()
            log.info("event=resumed index=%d cluster=%s", stored.index, stored.cluster_id)

    async def _follow(self) -> None:
        """Keep the state up to date until it cannot be continued. A voter that fails is left for the next one."""
        applier = self.applier
        while not applier.stopped:
            try:
                if self._needs_snapshot:
                    await self._fetch_snapshot()
                await self._stream()
            except PositionRefused as refused:
                log.warning("event=position_refused code=%s reason=%s", refused.code, refused)
                self._needs_snapshot = True
                if refused.code != FELL_OUT:
                    applier.drop_state()
                if self._snapshot_untried:
                    # This voter's snapshot is older than the entries it still keeps: ask another one, after a pause.
                    await self._back_off(str(refused))
            except StateDiverged:
                self._needs_snapshot = True
                # This voter may be the one that is wrong, so the next snapshot comes from another one.
                self.voters.rotate()
            except TokenEnded as error:
                log.error("event=shut_out reason=%s", error)
                applier.halt(f"{self.config.node_id}: {error}; give this node a new token and start it again")
            except VoterWithoutLeader as error:
                await self._back_off(str(error))
            except (VoterFailed, SnapshotDamaged) as error:
                self.voters.source = ""
                await self._back_off(str(error))
            except OSError as error:
                folder = applier.snapshot.path.parent
                await self._back_off(f"{folder} cannot be written: {trouble_with(folder, error)}")

    async def _back_off(self, reason: str) -> None:
        """Change to the next voter, after a pause that grows with the failures."""
        self.last_error = reason
        left = self.voters.current
        self.voters.rotate()
        self.applier.notify()
        self.failures += 1
        level = logging.INFO if self.failures < WARN_AFTER_FAILURES else logging.DEBUG
        log.log(level, "event=source_left voter=%s next=%s reason=%s", left, self.voters.current, reason)
        if self.failures == WARN_AFTER_FAILURES:
            log.warning("event=feed_waits failures=%d reason=%s", self.failures, reason)
        backoff = Backoff(self.config.backoff_s, self.config.backoff_cap_s)
        await asyncio.sleep(backoff.pause_s(self.failures, self._rng.random()))

    async def _fetch_snapshot(self) -> None:
        applier = self.applier
        applier.snapshot.download.parent.mkdir(parents=True, exist_ok=True)
        await self.voters.download_snapshot(applier.snapshot.download)
        stored, machine = await applier.snapshot.adopt_download()
        self._snapshot_untried = True
        self.snapshots_taken += 1
        if applier.cluster_id not in ("", stored.cluster_id):
            log.warning("event=cluster_changed before=%s now=%s", applier.cluster_id, stored.cluster_id)
        applier.restore(machine, stored.cluster_id)
        self._needs_snapshot = False
        self._update_voters()
        log.info("event=bootstrapped index=%d voter=%s", stored.index, self.voters.current)

    async def _stream(self) -> None:
        """Apply what one voter sends, until the time of the stream is over or another voter is the better one."""
        applier, voter, config = self.applier, self.voters.current, self.config
        machine = applier.require_machine()
        seconds = config.stream_s * self._rng.uniform(0.8, 1.0)
        async with aclosing(self.voters.stream(applier.cluster_id, machine.index, machine.chain, seconds)) as batches:
            async for received in batches:
                await applier.apply(received, voter)
                if applier.stopped:
                    return
                self.voters.source = voter
                self._snapshot_untried = False
                self._update_voters()
                age_ms = received.batch.source.contact_age_ms
                if age_ms > config.leave_after_s * 1000:
                    span = "since it started" if age_ms >= NEVER_MS else f"for {age_ms / 1000:.0f} s"
                    raise VoterWithoutLeader(f"voter {voter} has heard no leader {span}")
                if self.failures >= WARN_AFTER_FAILURES:
                    log.warning("event=feed_resumed voter=%s failures=%d", voter, self.failures)
                self.failures = 0
                if self.voters.current != voter:
                    return  # it was removed from the voters

    def _update_voters(self) -> None:
        own = self.config.node_id
        urls = urls_in_log(self.applier.require_machine().state)
        self.voters.update_addresses({name: url for name, url in urls.items() if name != own})

    @property
    def _trouble(self) -> str:
        """Why no voter is streamed from."""
        return self.last_error if self.failures else ""

    async def snapshot_file(self, max_behind: int = 5_000) -> StoredSnapshot:
        """The own snapshot file, at most so many entries old, with the entries after it still kept.

        Raises Stale, Halted.
        """
        return await self._on_own_loop(lambda: self.applier.stored_snapshot(max_behind, self.status().voters))

    # `Replica`

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> Proposed:
        """Commit through a voter and wait until the outcome is applied here too. Raises ReplicaError."""
        return await self._on_own_loop(lambda: self._propose(commands, timeout_s))

    async def _propose(self, commands: Sequence[bytes], timeout_s: float) -> Proposed:
        applier = self.applier
        if applier.halted is not None:
            raise rp.Halted(applier.halted)
        read_only = applier.read_only
        if read_only is not None:
            raise rp.ReadOnly(read_only)
        deadline = self._clock() + timeout_s
        proposed = await self.voters.propose(commands, timeout_s)
        # What was answered here can be read here. The outcome is certain even when the feed is late.
        await applier.wait_until(lambda: applier.applied >= proposed.index, deadline - self._clock())
        return proposed

    async def read(
        self,
        query: Callable[[State], T],
        *,
        consistency: Consistency = Consistency.LOCAL,
        at_least: int = 0,
        wait_s: float = 0.0,
    ) -> Read[T]:
        """Run a short pure query on the applied state. Raises Stale, NoLeader, Busy, Halted."""
        return await self._on_own_loop(lambda: self._read(query, consistency, at_least, wait_s))

    async def _read(
        self, query: Callable[[State], T], consistency: Consistency, at_least: int, wait_s: float
    ) -> Read[T]:
        applier = self.applier
        if consistency is Consistency.LINEARIZABLE:
            wait_s = max(wait_s, self.config.barrier_s)
            deadline = self._clock() + wait_s
            try:
                barrier = await self.voters.propose((), wait_s)
            except rp.OutcomeUnknown as error:
                raise rp.Stale(f"no leader confirmed the view in time: {error}") from error
            at_least = max(at_least, barrier.index)
            wait_s = deadline - self._clock()
        fresh = consistency is Consistency.FRESH

        def holds() -> bool:
            there = applier.machine is not None and applier.applied >= at_least
            return there and (not fresh or applier.age_ms <= self.config.fresh_s * 1000)

        if not await applier.wait_until(holds, wait_s):
            if applier.machine is None and applier.halted is None and self._trouble:
                raise rp.Stale(f"{self.config.node_id} has no state yet: {self._trouble}")
            applier.require_machine()
            if applier.applied < at_least:
                raise rp.Stale(
                    f"entry {at_least} is not applied here yet; {self.config.node_id} is at {applier.applied}"
                )
            raise rp.Stale(
                f"the view of {self.config.node_id} is {applier.age_ms / 1000:.1f} s old;"
                f" a fresh one wants {self.config.fresh_s:g} s"
            )
        return Read(query(applier.require_machine().state), applier.applied)

    async def wait_for(self, index: int, timeout_s: float) -> int:
        """Wait until `index` is applied or the time is over; returns the applied index. Raises Halted."""
        await self._on_own_loop(lambda: self.applier.wait_until(lambda: self.applier.applied >= index, timeout_s))
        return self.applier.applied

    def metrics(self) -> dict[str, float]:
        """For the metrics."""
        return {"feed_snapshots_taken_total": self.snapshots_taken}

    async def record(self, beat: Beat, timeout_s: float = 10.0) -> int:
        """Send a heartbeat to a voter; returns the index at which it was applied. Raises ReplicaError, Refused.

        One that stands still raises Halted: its jobs are not told what the cluster decides, so their leases must
        end. One that may only read goes on beating, so that what it runs is not lost.
        """
        return await self._on_own_loop(lambda: self._record(beat, timeout_s))

    async def _record(self, beat: Beat, timeout_s: float) -> int:
        stopped = self.applier.halted or self.applier.frozen
        if stopped is not None:
            raise rp.Halted(stopped)
        return await self.voters.heartbeat(beat, timeout_s)

    async def transfer_leadership(self, target: str | None = None) -> str:
        """Ask the voters to hand leadership over. Raises NoLeader."""
        return await self._on_own_loop(lambda: self.voters.transfer_leadership(target))

    async def add_voter(self, voter: VoterInfo, *, request: str = "", timeout_s: float = 30.0) -> rp.Configuration:
        raise rp.NoLeader("the voters are changed at the leader")

    async def remove_voter(self, name: str, *, request: str = "") -> rp.Configuration:
        raise rp.NoLeader("the voters are changed at the leader")

    async def voter_states(self) -> list[rp.VoterState]:
        return []

    def status(self) -> ReplicaStatus:
        applier = self.applier
        machine, source = applier.machine, applier.source
        return ReplicaStatus(
            node_id=self.config.node_id,
            cluster_id=applier.cluster_id,
            role="follower",
            leader_id=source.leader_id if source and self.failures < WARN_AFTER_FAILURES else None,
            term=source.term if source else 0,
            commit=max(source.commit if source else 0, applier.applied),
            applied=applier.applied,
            chain=(machine.chain if machine else bytes(32)).hex(),
            ready=machine is not None and applier.caught_up and applier.halted is None,
            voters=source.voters if source else tuple(sorted(self.config.voters)),
            voters_heard=(self.voters.source,) if self.voters.source else (),
            contact_age_ms=applier.age_ms,
            clock_ms=machine.state.now_ms if machine else 0,
            halted=applier.halted,
            read_only=applier.read_only,
            trouble=self._trouble,
        )

    def live_state(self) -> State | None:
        """The state itself, for single look-ups by key from any thread; None before there is one."""
        machine = self.applier.machine
        return machine.state if machine is not None else None

    # The log, for followers of this follower

    def feed_since(self, index: int, limit: int = 1000) -> Sequence[AppliedEntry] | None:
        """Entries after `index`, oldest first; None when the window no longer has them. Any thread."""
        return self.applier.entries.since(index, limit) if self.applier.machine is not None else None

    def subscribe(self, wake: Callable[[], None]) -> int:
        return self.applier.entries.subscribe(wake)

    def unsubscribe(self, ticket: int) -> None:
        self.applier.entries.unsubscribe(ticket)

    async def stop(self) -> None:
        """Stop following and keep what is applied for the next start."""
        await self._on_own_loop(self._stop)

    async def _stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        applier = self.applier
        if applier.machine is not None:
            await applier.snapshot.save(applier.machine, applier.cluster_id, self.status().voters)
        applier.halt(applier.halted or f"{self.config.node_id} was stopped")

    async def _on_own_loop(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run on the loop that owns the state, from whichever loop the caller is on."""
        loop = self._loop
        if loop is None or loop is asyncio.get_running_loop():
            return await work()
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work(), loop))
