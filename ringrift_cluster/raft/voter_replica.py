"""The interface through which the rest of the process uses the voter.

    replica = RaftReplica.start(VoterConfig(node_id="a", voters={"a": "127.0.0.1:8771", ...}, data_dir=path))
    proposed = await replica.propose([encode_command(command)])
    await replica.stop()

The coroutines may be awaited on any event loop. The work itself runs on the consensus thread.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from executors.storage.disk_errors import DiskError
from ringrift_cluster.raft import leadership_transfer, membership_change, snapshots
from ringrift_cluster.raft.counters import RaftCounters
from ringrift_cluster.raft.entry_buffer import AppliedEntry
from ringrift_cluster.raft.event_loop import ConsensusThread
from ringrift_cluster.raft.options import VoterConfig
from ringrift_cluster.raft.snapshot_store import SnapshotFile
from ringrift_cluster.raft.voter import Voter
from statemachine.conditions import Condition
from statemachine.machine import StateMachine
from statemachine.replica import (
    Busy,
    CommittedProposal,
    Consistency,
    Halted,
    NoLeader,
    ReadResult,
    ReplicaError,
    ReplicaStatus,
    Stale,
    VoterConfiguration,
    VoterState,
)
from statemachine.state import State
from statemachine.types import NodeProblemCode, VoterInfo


class _QueryFailure(NamedTuple):
    error: Exception


class RaftReplica:
    """A voter's `statemachine.replica.Replica`, which also provides log entries and snapshots to followers."""

    def __init__(self, thread: ConsensusThread) -> None:
        self._thread = thread
        self._voter: Voter = thread.voter

    @classmethod
    def start(cls, config: VoterConfig) -> RaftReplica:
        """Open the voter's files, start listening, and return the replica. This blocks for a few milliseconds.

        Raises PortTaken, DataDirLocked, NodeIdMismatch or JournalDamaged, which are all subclasses of RaftError.
        """
        thread = ConsensusThread(config)
        threading.Thread(target=thread.run, name=f"raft-{config.node_id}", daemon=True).start()
        thread.started.wait()
        if thread.start_failure is not None:
            raise thread.start_failure
        return cls(thread)

    # The replica protocol

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> CommittedProposal:
        """Commit encoded commands in one entry, in order, and return a result for each. Raises ReplicaError."""
        if self._thread.is_overloaded:
            raise Busy("the consensus thread is overloaded; retry shortly")
        return await self._run_on_consensus_thread(partial(self._voter.submit, commands, timeout_s))

    async def _run_on_consensus_thread[A](self, operation: Callable[[Callable[[A | ReplicaError], None]], None]) -> A:
        """Run an operation on the consensus thread, and return the value that it passes to its `done` callback.

        If that value is a ReplicaError, raise it. Raises Halted if the voter has stopped.
        """
        thread = self._thread
        loop = asyncio.get_running_loop()
        future: asyncio.Future[A | ReplicaError] = loop.create_future()
        thread.enqueue_call(partial(operation, partial(thread.defer_future_result, future)), loop)
        result = await future
        if isinstance(result, ReplicaError):
            # Raise a copy, because several callers may share the same exception object.
            raise type(result)(*result.args)
        return result

    async def read[T](
        self,
        query: Callable[[State], T],
        *,
        consistency: Consistency = Consistency.LOCAL,
        at_least: int = 0,
        wait_s: float = 0.0,
    ) -> ReadResult[T]:
        """Run a short, pure query on the consensus thread. Exceptions from the query propagate to the caller.

        Raises Stale, NoLeader, Busy or Halted.
        """

        def run_query(
            done: Callable[[ReadResult[T] | _QueryFailure | ReplicaError], None], machine: StateMachine | ReplicaError
        ) -> None:
            if isinstance(machine, ReplicaError):
                done(machine)
                return
            try:
                done(ReadResult(query(machine.state), self._voter.raft.applied))
            except Exception as error:  # noqa: BLE001 - the caller raises it, so that the consensus thread continues
                done(_QueryFailure(error))

        reads = self._voter.reads
        result: ReadResult[T] | _QueryFailure = await self._run_on_consensus_thread(
            lambda done: reads.submit(consistency, at_least, wait_s, partial(run_query, done))
        )
        if isinstance(result, _QueryFailure):
            raise result.error
        return result

    async def read_secrets(self, ids: Collection[str], *, timeout_s: float = 10.0) -> dict[str, str]:
        return (await self.read(lambda state: state.secrets.get_values(ids))).value

    async def wait_for(self, index: int, timeout_s: float) -> int:
        """Wait until `index` is applied or the timeout expires, and return the applied index. Raises Halted."""
        await self._wait_until(lambda: self._voter.status.applied >= index, timeout_s)
        return self._voter.status.applied

    async def wait_for_state(self, condition: Callable[[State], bool], timeout_s: float) -> None:
        """Wait until the state meets a condition or the timeout expires. Raises Halted."""
        await self._wait_until(lambda: condition(self._voter.machine.state), timeout_s)

    async def _wait_until(self, condition: Callable[[], bool], timeout_s: float) -> None:
        """The consensus thread checks `condition` after it has applied entries, so other entries wake no caller."""
        voter = self._voter
        reached: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def check_condition() -> None:
            if condition() or voter.halted is not None:
                self._thread.defer_future_result(reached, None)

        subscription_id = voter.buffer.subscribe(check_condition)
        try:
            # Check after subscribing, because an entry applied before the subscription triggers no notification.
            if not condition() and voter.halted is None:
                async with asyncio.timeout(timeout_s):
                    await reached
        except TimeoutError:
            pass
        finally:
            voter.buffer.unsubscribe(subscription_id)
        if voter.halted is not None:
            raise Halted(voter.halted)

    def status(self) -> ReplicaStatus:
        """Return the status as of the last turn, without waiting for the consensus thread."""
        return self._thread.status()

    def live_state(self) -> State:
        """Return the live state without copying it. Any thread may use it for single lookups by key."""
        return self._voter.machine.state

    async def transfer_leadership(self, target: str | None = None) -> str:
        """Transfer leadership and return the new leader's node ID. Raises NoLeader if the transfer fails."""
        voters = self.status().voters
        if target is None and len(voters) == 1:
            raise NoLeader(
                f"cannot transfer leadership, because {voters[0]} is the only voter; "
                "add another voter with `ringrift-node cluster voters add NODE`"
            )
        timeout_s = 4 * self._thread.config.timing.election_max_s
        new_leader: str | None = await self._run_on_consensus_thread(
            partial(leadership_transfer.start_transfer, self._voter, target, timeout_s)
        )
        if new_leader is None or (target is not None and new_leader != target):
            leader = new_leader or self.status().leader_id or "none"
            raise NoLeader(f"the leadership transfer to {target or 'another voter'} failed (current leader: {leader})")
        return new_leader

    # Cluster membership

    async def add_voter(self, voter: VoterInfo, *, request: str = "", timeout_s: float = 30.0) -> VoterConfiguration:
        """On the leader, let the node `voter` catch up and then add it as a voter. The request is idempotent.

        Raises ChangeRefused or NoLeader if nothing was changed, and may also raise OutcomeUnknown or Halted.
        """
        return await self._run_on_consensus_thread(
            partial(membership_change.add_voter, self._voter, voter, request, timeout_s)
        )

    async def remove_voter(self, name: str, *, request: str = "") -> VoterConfiguration:
        """On the leader, remove the voter `name`.

        If `name` is the leader itself, transfer leadership and raise NoLeader instead. Other errors are the same as for
        `add_voter`.
        """
        status = self.status()
        if status.role == "leader" and name == status.node_id and len(status.voters) > 1:
            new_leader = await self.transfer_leadership()
            raise NoLeader(
                f"{name} has transferred leadership to {new_leader}; send the removal request to {new_leader}"
            )
        return await self._run_on_consensus_thread(partial(membership_change.remove_voter, self._voter, name, request))

    async def voter_states(self) -> list[VoterState]:
        """Return each voter's replication progress. Only the leader has complete data. Raises Halted."""
        voter = self._voter
        return await self._run_on_consensus_thread(
            lambda done: done(membership_change.list_voter_replication_progress(voter))
        )

    @property
    def log_id(self) -> str:
        """The ID that this voter's Raft log was assigned when it was first started."""
        return self._voter.membership.log_id

    @property
    def is_voter(self) -> bool:
        """Whether this node is a voter. False for a joining node until its addition is committed."""
        return not self._voter.membership.is_joining

    @property
    def removal_reason(self) -> str | None:
        """The reason why this node is no longer a voter, or None if it has not learned of a removal."""
        return self._thread.removal_reason

    @property
    def disk_error(self) -> DiskError | None:
        """The disk fault, if this voter has stopped because it currently cannot write."""
        return self._thread.disk_error

    def collect_problems(self) -> list[Condition]:
        """Return a running voter's disk problems and internal state machine errors."""
        machine = self._voter.machine
        disk_texts = (self._thread.low_disk, self._voter.compaction.last_error)
        problems = [Condition(NodeProblemCode.RAFT_DISK, text) for text in disk_texts if text]
        if machine.internal_errors:
            text = (
                f"a bug in this release caused changes to be dropped (count: {machine.internal_errors}); please "
                f"report it; last error: {machine.last_internal_error}"
            )
            problems.append(Condition(NodeProblemCode.CHANGES_DROPPED, text))
        return problems

    async def stop(self) -> None:
        """Shut down cleanly: finish the turn, write the remaining changes and close. Leadership is not transferred."""
        with suppress(Halted):
            self._thread.enqueue_call(self._thread.stop)
        await asyncio.to_thread(self._thread.ended.wait)

    def set_halt_callback(self, callback: Callable[[str], None]) -> None:
        """Set the callback that runs on the consensus thread if this voter stops unexpectedly."""
        self._thread.set_halt_callback(callback)

    # Interface for followers and metrics

    @property
    def counters(self) -> RaftCounters:
        """The live counters, which callers must not modify."""
        return self._voter.counters

    def applied_entries_after(self, index: int, limit: int = 1000) -> list[AppliedEntry] | None:
        """Return the applied entries after `index`, oldest first, or None if some have been evicted. Thread-safe."""
        return self._voter.buffer.entries_after(index, limit)

    def subscribe(self, wake: Callable[[], None]) -> int:
        """Register `wake` to be called after entries are applied, and return a subscription ID.

        The callback runs on the consensus thread and must not block.
        """
        return self._voter.buffer.subscribe(wake)

    def unsubscribe(self, ticket: int) -> None:
        self._voter.buffer.unsubscribe(ticket)

    async def snapshot_file(self, max_behind: int = 5_000) -> SnapshotFile:
        """Return a complete snapshot that is at most `max_behind` entries old, writing one if necessary.

        The file is retained for at least one minute after it was last requested. Raises Halted or Stale.
        """
        if not self._voter.machine.state.is_created:
            # A follower that loaded this state would be ready at feature level 1.
            raise Stale("the cluster has not been created yet; retry shortly")
        return await self._run_on_consensus_thread(partial(snapshots.request_snapshot, self._voter, max_behind))
