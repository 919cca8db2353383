"""Reads of the cluster state. Each read runs on the consensus thread once its consistency requirement is met."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ringrift_cluster.raft.options import RaftTiming
from ringrift_cluster.raft.proposals import Outcome, ProposalQueue
from statemachine.machine import StateMachine
from statemachine.replica import (
    Busy,
    CommittedProposal,
    Consistency,
    Halted,
    NoLeader,
    ReplicaError,
    Stale,
    explain_pending_upgrade,
)

#: Callback that receives the state machine to read from, or the error that prevented the read.
Reader = Callable[[StateMachine | ReplicaError], None]


@dataclass(slots=True, eq=False)
class _PendingReadRequest:
    consistency: Consistency
    at_least: int
    deadline: float
    reader: Reader


class PendingReads:
    """The pending reads of one voter.

    A linearizable read waits for a barrier: an entry without commands that is proposed after the read arrives and is
    applied on this voter before the read runs. All reads in one turn share a barrier.
    """

    def __init__(self, proposals: ProposalQueue, timing: RaftTiming, clock: Callable[[], float]) -> None:
        self._proposals = proposals
        self._timing = timing
        self._clock = clock
        self._waiting: list[_PendingReadRequest] = []
        self._awaiting_barrier: list[_PendingReadRequest] = []
        self._halted: str | None = None

    def submit(self, consistency: Consistency, at_least: int, wait_s: float, reader: Reader) -> None:
        """Queue a read. `reader` is called exactly once, at the end of a turn."""
        if self._halted is not None:
            reader(Halted(self._halted))
            return
        now = self._clock()
        if consistency is Consistency.LINEARIZABLE:
            wait_s = max(wait_s, self._timing.barrier_s)
            self._awaiting_barrier.append(_PendingReadRequest(consistency, at_least, now + wait_s, reader))
        else:
            self._waiting.append(_PendingReadRequest(consistency, at_least, now + wait_s, reader))

    def propose_read_barrier(self, now: float) -> None:
        """Propose one barrier for all linearizable reads that arrived since the last turn."""
        if not self._awaiting_barrier:
            return
        readers, self._awaiting_barrier = self._awaiting_barrier, []
        timeout_s = max(r.deadline for r in readers) - now

        def done(outcome: Outcome) -> None:
            if isinstance(outcome, CommittedProposal):
                for read in readers:
                    read.at_least = max(read.at_least, outcome.index)
                self._waiting.extend(readers)
                return
            error = outcome
            if not isinstance(outcome, NoLeader | Busy | Halted):
                error = Stale("the leader did not confirm the read in time; retry the read")
            for read in readers:
                read.reader(error)

        self._proposals.submit((), now, timeout_s, done)

    @property
    def has_waiting_reads(self) -> bool:
        """Whether there are pending reads for `run_ready_reads` to check."""
        return bool(self._waiting)

    def run_ready_reads(self, machine: StateMachine, applied: int, contact_age_s: float, now: float) -> None:
        """Run the reads whose requirements are met, and fail those that have timed out."""
        pending_reads, self._waiting = self._waiting, []
        pending_upgrade = explain_pending_upgrade(machine.state)
        for read in pending_reads:
            fresh = read.consistency is not Consistency.FRESH or contact_age_s <= self._timing.fresh_s
            if applied >= read.at_least and fresh and not pending_upgrade:
                read.reader(machine)
            elif now >= read.deadline:
                read.reader(Stale(pending_upgrade or self._explain_stale_read(read, applied, contact_age_s)))
            else:
                self._waiting.append(read)

    def _explain_stale_read(self, read: _PendingReadRequest, applied: int, contact_age_s: float) -> str:
        if applied < read.at_least:
            return f"entry {read.at_least} has not been applied on this voter yet (last applied: {applied})"
        return (
            f"this voter's last contact with a leader was {contact_age_s:.1f} s ago; "
            f"a fresh read requires contact within {self._timing.fresh_s:g} s"
        )

    def halt(self, reason: str) -> None:
        self._halted = reason
        pending_reads = [*self._waiting, *self._awaiting_barrier]
        self._waiting, self._awaiting_barrier = [], []
        for read in pending_reads:
            read.reader(Halted(reason))
