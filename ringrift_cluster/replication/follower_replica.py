"""`FollowerReplica`: a copy of the replicated state on a non-voting node. It is built from two components:

VoterClient            chooses a voter, streams the Raft log from it, and sends commands to it
FollowerStateApplier   applies the entries, verifies the state digest after each, and maintains a snapshot file
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import aclosing
from typing import Any, Self

import httpx

from executors.backoff import Backoff
from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.config.members import voter_urls_from_state
from ringrift_cluster.protocol.secrets import SecretRequest
from ringrift_cluster.protocol.token_ends import TokenEnd
from ringrift_cluster.raft.entry_buffer import AppliedEntry
from ringrift_cluster.replication.applier import FollowerStateApplier, StateDiverged
from ringrift_cluster.replication.follower_snapshot import StoredSnapshot
from ringrift_cluster.replication.options import FollowerConfig
from ringrift_cluster.replication.protocol import ENTRIES_NOT_RETAINED
from ringrift_cluster.replication.voter_client import LogPositionRefused, TokenNoLongerValid, VoterClient, VoterFailed
from statemachine import replica as rp
from statemachine.replica import NEVER_MS, CommittedProposal, Consistency, ReadResult, ReplicaStatus
from statemachine.snapshot_format import SnapshotDamaged
from statemachine.state import State
from statemachine.types import Beat, VoterInfo

log = logging.getLogger(__name__)


#: Number of consecutive failed replication attempts after which a warning is logged.
WARN_AFTER_FAILURES = 5


class VoterWithoutLeader(VoterFailed):
    """The voter is reachable but has had no contact with a leader for too long."""


class FollowerReplica:
    """Implements `Replica` by replicating the Raft log from one voter at a time.

    All work runs on the event loop that started the replica, but its methods may be awaited from any event loop in the
    process.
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
        self.applier = FollowerStateApplier(config, clock)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[None] | None = None
        self._needs_snapshot = True
        #: True until a stream has successfully continued from the most recently fetched snapshot.
        self._snapshot_untried = False
        #: Number of failed attempts since the last message from a voter that was in contact with a leader.
        self.failures = 0
        self.snapshots_taken = 0
        #: The reason for the most recent switch to another voter.
        self.last_error = ""
        #: The `TokenEnd` code if the replica has halted because its token is no longer valid. Empty otherwise.
        self.halt_code = ""

    @classmethod
    async def start(cls, config: FollowerConfig, http: httpx.AsyncClient, **options: Any) -> Self:
        """Load the local snapshot and start replicating. The replica is ready once it has caught up with a voter."""
        replica = cls(config, http, **options)
        replica._loop = asyncio.get_running_loop()
        await replica._load_snapshot()
        replica._task = asyncio.create_task(replica._run_replication_loop(), name="feed")
        replica._task.add_done_callback(replica._on_replication_done)
        return replica

    def _on_replication_done(self, task: asyncio.Task[None]) -> None:
        """Halt the replica if the replication task failed unexpectedly, so that the failure is visible."""
        failure = None if task.cancelled() else task.exception()
        if failure is not None:
            reason = f"replication to {self.config.node_id} failed: {type(failure).__name__}: {failure}"
            log.error("event=feed_failed reason=%s", reason, exc_info=failure)
            self.applier.halt(reason)

    # Replication: fetch a snapshot if there is no local state, then stream log entries

    async def _load_snapshot(self) -> None:
        loaded = await self.applier.snapshot.load()
        if loaded is not None:
            stored, machine = loaded
            self.applier.restore(machine, stored.cluster_id)
            self._needs_snapshot = False
            self._update_voter_addresses()
            log.info("event=resumed index=%d cluster=%s", stored.index, stored.cluster_id)

    async def _run_replication_loop(self) -> None:
        """Replicate until the state halts or freezes, switching to the next voter whenever the current one fails."""
        applier = self.applier
        while not applier.is_stopped:
            try:
                if self._needs_snapshot:
                    await self._fetch_snapshot()
                await self._apply_entry_stream()
            except LogPositionRefused as rejection:
                log.warning("event=position_refused code=%s reason=%s", rejection.code, str(rejection))
                self._needs_snapshot = True
                if rejection.code != ENTRIES_NOT_RETAINED:
                    applier.drop_state()
                if self._snapshot_untried:
                    # The voter no longer has the entries that follow its own snapshot. Wait, then try another voter.
                    await self._switch_voter_and_back_off(str(rejection))
            except StateDiverged:
                self._needs_snapshot = True
                # The voter's state may be the incorrect one, so fetch the next snapshot from another voter.
                self.voters.switch_to_next_voter()
            except TokenNoLongerValid as error:
                self.halt_code = error.token_end
                level = logging.INFO if self.halt_code == TokenEnd.NODE_LEFT else logging.ERROR
                log.log(level, "event=shut_out reason=%s", error)
                applier.halt(f"{self.config.node_id}: {error}; give this node a new token and restart it")
            except VoterWithoutLeader as error:
                await self._switch_voter_and_back_off(str(error))
            except (VoterFailed, SnapshotDamaged) as error:
                self.voters.source = ""
                await self._switch_voter_and_back_off(str(error))
            except OSError as error:
                folder = applier.snapshot.path.parent
                await self._switch_voter_and_back_off(f"cannot write to {folder}: {diagnose_error(folder, error)}")

    async def _switch_voter_and_back_off(self, reason: str) -> None:
        """Switch to the next voter and wait for a delay that increases with the number of consecutive failures."""
        self.last_error = reason
        previous_voter = self.voters.current_voter
        self.voters.switch_to_next_voter()
        self.applier.notify_waiters()
        self.failures += 1
        level = logging.INFO if self.failures < WARN_AFTER_FAILURES else logging.DEBUG
        log.log(
            level, "event=source_left voter=%s next=%s reason=%s", previous_voter, self.voters.current_voter, reason
        )
        if self.failures == WARN_AFTER_FAILURES:
            log.warning("event=feed_waits failures=%d reason=%s", self.failures, reason)
        backoff = Backoff(self.config.backoff_s, self.config.backoff_cap_s)
        await asyncio.sleep(backoff.compute_delay_s(self.failures, self._rng.random()))

    async def _fetch_snapshot(self) -> None:
        applier = self.applier
        applier.snapshot.download.parent.mkdir(parents=True, exist_ok=True)
        await self.voters.download_snapshot(applier.snapshot.download)
        stored, machine = await applier.snapshot.verify_and_install_download(self.live_state())
        self._snapshot_untried = True
        self.snapshots_taken += 1
        if applier.cluster_id not in ("", stored.cluster_id):
            log.warning("event=cluster_changed before=%s now=%s", applier.cluster_id, stored.cluster_id)
        applier.restore(machine, stored.cluster_id)
        self._needs_snapshot = False
        self._update_voter_addresses()
        log.info("event=bootstrapped index=%d voter=%s", stored.index, self.voters.current_voter)

    async def _apply_entry_stream(self) -> None:
        """Apply entries from the current voter until the stream expires or another voter is selected."""
        applier, voter, config = self.applier, self.voters.current_voter, self.config
        machine = applier.require_state_machine()
        seconds = config.stream_s * self._rng.uniform(0.8, 1.0)
        async with aclosing(
            self.voters.stream_entries(applier.cluster_id, machine.index, machine.chain, seconds)
        ) as batches:
            async for received in batches:
                await applier.apply(received, voter)
                if applier.is_stopped:
                    return
                self.voters.source = voter
                self._snapshot_untried = False
                self._update_voter_addresses()
                age_ms = received.batch.source.contact_age_ms
                if age_ms > config.leave_after_s * 1000:
                    duration = "since it started" if age_ms >= NEVER_MS else f"for {age_ms / 1000:.0f} s"
                    raise VoterWithoutLeader(f"voter {voter} has had no contact with a leader {duration}")
                if self.failures >= WARN_AFTER_FAILURES:
                    log.warning("event=feed_resumed voter=%s failures=%d", voter, self.failures)
                self.failures = 0
                if self.voters.current_voter != voter:
                    return  # The voter was removed from the cluster's voters.

    def _update_voter_addresses(self) -> None:
        local_node_id = self.config.node_id
        urls = voter_urls_from_state(self.applier.require_state_machine().state)
        self.voters.update_addresses({name: url for name, url in urls.items() if name != local_node_id})

    @property
    def _replication_error(self) -> str:
        """The reason why replication is failing, or an empty string if it is working."""
        return self.last_error if self.failures else ""

    async def snapshot_file(self, max_behind: int = 5_000) -> StoredSnapshot:
        """Return a local snapshot file that is at most `max_behind` entries old and whose later entries are buffered.

        Raises Stale or Halted.
        """
        return await self._run_on_replica_loop(
            lambda: self.applier.ensure_snapshot_file(max_behind, self.status().voters)
        )

    # Implementation of `Replica`

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> CommittedProposal:
        """Commit commands through a voter and wait until they are also applied locally. Raises ReplicaError."""
        return await self._run_on_replica_loop(lambda: self._propose_and_wait_until_applied(commands, timeout_s))

    async def _propose_and_wait_until_applied(self, commands: Sequence[bytes], timeout_s: float) -> CommittedProposal:
        applier = self.applier
        if applier.halted is not None:
            raise rp.Halted(applier.halted)
        read_only = applier.read_only_reason
        if read_only is not None:
            raise rp.ReadOnly(read_only)
        deadline = self._clock() + timeout_s
        proposed = await self.voters.propose(commands, timeout_s)
        # Wait so that clients can read their own writes on this node. The commit stands even if this wait times out.
        await applier.wait_until(lambda: applier.applied >= proposed.index, deadline - self._clock())
        return proposed

    async def read[T](
        self,
        query: Callable[[State], T],
        *,
        consistency: Consistency = Consistency.LOCAL,
        at_least: int = 0,
        wait_s: float = 0.0,
    ) -> ReadResult[T]:
        """Run a short, side-effect-free query on the applied state. Raises Stale, NoLeader, Busy or Halted."""
        return await self._run_on_replica_loop(
            lambda: self._wait_for_consistency_and_read(query, consistency, at_least, wait_s)
        )

    async def _wait_for_consistency_and_read[T](
        self, query: Callable[[State], T], consistency: Consistency, at_least: int, wait_s: float
    ) -> ReadResult[T]:
        applier = self.applier
        if consistency is Consistency.LINEARIZABLE:
            wait_s = max(wait_s, self.config.barrier_s)
            deadline = self._clock() + wait_s
            try:
                barrier = await self.voters.propose((), wait_s)
            except rp.OutcomeUnknown as error:
                raise rp.Stale(f"no leader confirmed the linearizable read in time: {error}") from error
            at_least = max(at_least, barrier.index)
            wait_s = deadline - self._clock()
        fresh = consistency is Consistency.FRESH

        def is_readable() -> bool:
            is_applied = applier.machine is not None and applier.applied >= at_least and not applier.pending_upgrade
            return is_applied and (not fresh or applier.state_age_ms <= self.config.fresh_s * 1000)

        if not await applier.wait_until(is_readable, wait_s):
            if applier.machine is None and applier.halted is None and self._replication_error:
                raise rp.Stale(f"{self.config.node_id} has no cluster state yet: {self._replication_error}")
            applier.require_state_machine()
            if applier.pending_upgrade:
                raise rp.Stale(applier.pending_upgrade)
            if applier.applied < at_least:
                raise rp.Stale(
                    f"{self.config.node_id} has not applied log entry {at_least} yet; it is at entry {applier.applied}"
                )
            raise rp.Stale(
                f"the cluster state on {self.config.node_id} is {applier.state_age_ms / 1000:.1f} s old;"
                f" a fresh read allows at most {self.config.fresh_s:g} s"
            )
        return ReadResult(query(applier.require_state_machine().state), applier.applied)

    async def read_secrets(self, ids: Collection[str], *, timeout_s: float = 10.0) -> dict[str, str]:
        request = SecretRequest(tuple(ids), self.applier.applied)
        return await self._run_on_replica_loop(lambda: self.voters.read_secrets(request, timeout_s))

    async def wait_for(self, index: int, timeout_s: float) -> int:
        """Wait until `index` is applied or the timeout expires, and return the applied index. Raises Halted."""
        await self._run_on_replica_loop(
            lambda: self.applier.wait_until(lambda: self.applier.applied >= index, timeout_s)
        )
        return self.applier.applied

    async def wait_for_state(self, condition: Callable[[State], bool], timeout_s: float) -> None:
        """Wait until the state meets a condition or the timeout expires. Raises Halted."""

        def is_met() -> bool:
            state = self.live_state()
            return state is not None and condition(state)

        await self._run_on_replica_loop(lambda: self.applier.wait_until(is_met, timeout_s))

    def metrics(self) -> dict[str, float]:
        """Return the replication metrics of this follower."""
        return {"feed_snapshots_taken_total": self.snapshots_taken}

    async def record(self, beat: Beat, timeout_s: float = 10.0) -> int:
        """Send a heartbeat to a voter and return the log index at which it was applied.

        A follower that has stopped applying entries raises Halted: its jobs no longer receive the cluster's decisions,
        so their leases must expire. A follower that is only read-only keeps sending heartbeats so that its running jobs
        are not lost. Also raises ReplicaError or Refused.
        """
        return await self._run_on_replica_loop(lambda: self._send_heartbeat_unless_halted(beat, timeout_s))

    async def _send_heartbeat_unless_halted(self, beat: Beat, timeout_s: float) -> int:
        stop_reason = self.applier.halted or self.applier.frozen
        if stop_reason is not None:
            raise rp.Halted(stop_reason)
        return await self.voters.send_heartbeat(beat, timeout_s)

    async def transfer_leadership(self, target: str | None = None) -> str:
        """Ask the voters to transfer leadership. Raises NoLeader."""
        return await self._run_on_replica_loop(lambda: self.voters.transfer_leadership(target))

    async def add_voter(self, voter: VoterInfo, *, request: str = "", timeout_s: float = 30.0) -> rp.VoterConfiguration:
        raise rp.NoLeader("only the leader can add or remove voters")

    async def remove_voter(self, name: str, *, request: str = "") -> rp.VoterConfiguration:
        raise rp.NoLeader("only the leader can add or remove voters")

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
            ready=machine is not None and applier.has_caught_up and not (applier.halted or applier.pending_upgrade),
            voters=source.voters if source else tuple(sorted(self.config.voters)),
            voters_heard=(self.voters.source,) if self.voters.source else (),
            contact_age_ms=applier.state_age_ms,
            clock_ms=machine.state.now_ms if machine else 0,
            halted=applier.halted,
            read_only=applier.read_only_reason,
            trouble=self._replication_error,
            # A follower stores no log, so only a voter can supply the entries that it applied after its snapshot.
            replaying=machine is not None and not (applier.has_caught_up or applier.is_stopped),
        )

    def live_state(self) -> State | None:
        """Return the live state for single key lookups from any thread, or None if no state is loaded yet."""
        machine = self.applier.machine
        return machine.state if machine is not None else None

    # Log access for nodes that replicate from this follower

    def applied_entries_after(self, index: int, limit: int = 1000) -> Sequence[AppliedEntry] | None:
        """Return the entries after `index`, oldest first, or None if they are no longer buffered. Thread-safe."""
        return self.applier.entries.entries_after(index, limit) if self.applier.machine is not None else None

    def subscribe(self, wake: Callable[[], None]) -> int:
        return self.applier.entries.subscribe(wake)

    def unsubscribe(self, ticket: int) -> None:
        self.applier.entries.unsubscribe(ticket)

    async def stop(self) -> None:
        """Stop replicating and save the applied state for the next start."""
        await self._run_on_replica_loop(self._stop_and_save_snapshot)

    async def _stop_and_save_snapshot(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        applier = self.applier
        if applier.machine is not None:
            await applier.snapshot.save(applier.machine, applier.cluster_id, self.status().voters)
        applier.halt(applier.halted or f"{self.config.node_id} was stopped")

    async def _run_on_replica_loop[T](self, make_coroutine: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine on the event loop that owns the state, regardless of the caller's event loop."""
        loop = self._loop
        if loop is None or loop is asyncio.get_running_loop():
            return await make_coroutine()
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(make_coroutine(), loop))
