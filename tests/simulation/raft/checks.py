"""Invariants that must hold in every run, regardless of faults."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from ringrift_cluster.raft.log import NO_OP
from ringrift_cluster.raft.pysyncobj_adapter import LEADER
from ringrift_cluster.raft.status import seconds_since_leader_contact
from statemachine.machine import StateMachine
from tests.simulation.raft.follower import Follower
from tests.simulation.raft.job_checks import JobChecks
from tests.simulation.raft.operator import SETTINGS
from tests.simulation.raft.voter import VoterMachine
from tests.simulation.raft.world import InvariantError, World

#: A leader whose last quorum contact was always this recent must not be deposed.
HEALTHY_S = 0.3
#: How long the leader must have been healthy, with no faults other than unreachable voters.
QUIET_S = 1.5


@dataclass(slots=True)
class InvariantChecks:
    """The log that all replicas must agree on, and the responses that clients received."""

    world: World
    job_checks: JobChecks
    voters: Sequence[VoterMachine]
    #: index -> (term, entry, chain after it), as the first replica applied it
    log: dict[int, tuple[int, bytes, bytes]] = field(default_factory=dict)
    leaders: dict[int, str] = field(default_factory=dict)
    #: request id -> index it was acknowledged at
    acknowledged: dict[str, int] = field(default_factory=dict)
    #: Work items of attempts that were reported as definitely not applied.
    refused: list[str] = field(default_factory=list)
    #: The time of the last fault that could justify a leader change.
    disturbed_at: float = 0.0
    #: By term, whether such a fault preceded its first candidacy. The vote request may arrive much later.
    disturbed_terms: dict[int, bool] = field(default_factory=dict)
    unknown: int = 0
    reads: int = 0
    applied: int = 0
    installs: int = 0
    followed: int = 0

    @property
    def acknowledged_to(self) -> int:
        return max(self.acknowledged.values(), default=0)

    def committed(self, index: int, term: int) -> bool:
        known = self.log.get(index)
        return known is not None and known[0] == term

    # Voters

    def watch(self, voter: VoterMachine) -> None:
        """Compare the entries that a voter applied in its last turn with those that other replicas applied."""
        node = voter.node
        assert node is not None
        machine, inside = node.machine, node.raft
        if machine.state.upgrades and not self.job_checks.machine.state.upgrades:
            self._record_first_upgrade(voter)
        if machine.index != voter.seen:
            self._compare_applied_entries(voter)
        if inside.applied < voter.furthest:
            raise InvariantError(f"{voter.name} went back from {voter.furthest} to {inside.applied}")
        voter.furthest = inside.applied
        if node.replay.is_complete:
            if inside.applied < voter.disk.served and node.status.leader_id is not None:
                raise InvariantError(f"{voter.name} serves {inside.applied} after it has served {voter.disk.served}")
            voter.disk.served = inside.applied
        if inside.commit > node.journal.last_index or inside.applied > inside.commit:
            raise InvariantError(f"{voter.name}: applied {inside.applied}, commit {inside.commit}")
        self._watch_role(voter)

    def _record_first_upgrade(self, voter: VoterMachine) -> None:
        """Read the new entries from the journal, because the upgrade empties the voter's buffer of applied entries."""
        node = voter.node
        assert node is not None
        if not any(voter.directory.glob("*.backup")):
            raise InvariantError(f"{voter.name} applied the upgrade without saving the old state")
        for index in range(self.job_checks.machine.index + 1, node.machine.index + 1):
            data, _, term = node.journal.entry_at(index)
            if data[0] != NO_OP:
                self.log[index] = (term, data[1:], self.job_checks.apply(index, term, data[1:]))

    def _compare_applied_entries(self, voter: VoterMachine) -> None:
        node = voter.node
        assert node is not None
        fresh = node.buffer.entries_after(voter.seen, limit=100_000, limit_bytes=1 << 40)
        if fresh is None:
            self.installs += 1
            self._compare_chain_hash(voter.name, node.machine)
            self.world.log(f"{voter.name} took a snapshot, now at {node.machine.index}")
            fresh = node.buffer.entries_after(node.machine.index) or []
            voter.seen = node.machine.index
        for applied in fresh:
            known = self.log.get(applied.index)
            if known is None:
                chain = self.job_checks.apply(applied.index, applied.term, applied.entry)
                known = self.log[applied.index] = (applied.term, applied.entry, chain)
            if known != (applied.term, applied.entry, applied.chain):
                raise InvariantError(
                    f"{voter.name} applied another entry at {applied.index}: term {applied.term} against {known[0]}, "
                    f"{len(applied.entry)} bytes against {len(known[1])}"
                )
            voter.seen = applied.index
            self.applied += 1

    def _watch_role(self, voter: VoterMachine) -> None:
        node = voter.node
        assert node is not None
        status = node.status
        self.disturbed_terms.setdefault(node.raft.term, self.world.now - self.disturbed_at <= QUIET_S)
        if status.role == "leader":
            if voter.role != "leader":
                # Another candidate may still be campaigning in this term.
                voter.unhealthy_at = self.world.now
                self.world.log(f"{voter.name} leads term {status.term} at {status.applied}, commit {status.commit}")
            leader = self.leaders.setdefault(status.term, voter.name)
            if leader != voter.name:
                raise InvariantError(f"{voter.name} and {leader} both lead term {status.term}")
            voter.led_at = self.world.now
            if node.raft.commit > voter.commit_seen:
                self._check_durable_on_majority(voter, node.raft.commit)
            # The status dates from the last turn, and the leader may have stepped down since.
            if node.raft.role == LEADER and seconds_since_leader_contact(node, voter.clock()) >= HEALTHY_S:
                voter.unhealthy_at = self.world.now
        elif voter.role == "leader":
            self.world.log(f"{voter.name} no longer leads, term {status.term}, at {status.applied}")
            since = max(self.disturbed_at, voter.unhealthy_at)
            quiet = self.world.now - since > QUIET_S and not self.disturbed_terms[node.raft.term]
            if quiet and node.proposals.rejection_reason is None and self.world.now - voter.led_at < HEALTHY_S:
                raise InvariantError(f"{voter.name} was deposed in term {status.term} while a quorum answered it")
        voter.role = status.role
        voter.commit_seen = node.raft.commit
        voter.list_seen = node.membership.configuration

    def _check_durable_on_majority(self, leader: VoterMachine, index: int) -> None:
        """Check that an entry that the leader considers committed is durable on a majority of voters."""
        node = leader.node
        assert node is not None
        term = node.journal.term_at(index)
        if term is None:
            return
        # The leader may have appended a new voter list just after committing, so also accept the previous list.
        lists = [node.membership.configuration, leader.list_seen or node.membership.configuration]
        holding = [v.name for v in self.voters if v.holds(index, term)]
        if all(len(set(holding).intersection(known.names)) < known.quorum for known in lists):
            raise InvariantError(
                f"{leader.name} counts entry {index} of term {term} as committed in term {node.raft.term}, "
                f"but only the disks of {holding} hold it"
            )

    def _compare_chain_hash(self, name: str, machine: StateMachine) -> None:
        if machine.index and machine.index in self.log and self.log[machine.index][2] != machine.chain:
            raise InvariantError(f"{name} stands at {machine.index} with another chain")

    # Followers

    def watch_follower(self, follower: Follower) -> None:
        """Check that a follower's digest matches the voters', and that its index decreases only with a new snapshot."""
        replica = follower.replica
        if replica is None:
            return
        machine = replica.applier.machine
        if machine is None or machine.index == follower.seen:
            return
        if machine.index < follower.seen and replica.snapshots_taken == follower.snapshots:
            self.world.fail(f"{follower.name} went back from {follower.seen} to {machine.index}")
        known = self.log.get(machine.index)
        if known is None:
            self.world.fail(f"{follower.name} is at {machine.index}, which nobody applied")
        elif known[2] != machine.chain:
            self.world.fail(f"{follower.name} stands at {machine.index} with another chain")
        self.followed += 1
        follower.seen, follower.snapshots = machine.index, replica.snapshots_taken

    # Final checks

    def finish(self, voters: Iterable[VoterMachine]) -> None:
        """Check that all voters have every acknowledged request and that no request took effect twice."""
        for voter in voters:
            node = voter.node
            assert node is not None
            machine = node.machine
            self._compare_chain_hash(voter.name, machine)
            if machine.index < self.acknowledged_to:
                raise InvariantError(f"{voter.name} is at {machine.index}, {self.acknowledged_to} was acknowledged")
        missing = SETTINGS.keys() - self.job_checks.machine.state.settings.keys()
        if missing:
            raise InvariantError(f"the cluster runs without the settings {sorted(missing)}")
        work = self.job_checks.machine.state.work
        by_request: dict[str, int] = {}
        for name in work:
            request, _, attempt = name.partition(":")
            if attempt:
                by_request[request] = by_request.get(request, 0) + 1
        for request, times in by_request.items():
            if times > 1:
                raise InvariantError(f"request {request} took effect {times} times")
        for request, index in self.acknowledged.items():
            if request not in by_request:
                raise InvariantError(f"request {request}, acknowledged at {index}, is lost")
        for item in self.refused:
            if item in work:
                raise InvariantError(f"{item} took effect after its client was told that it certainly would not")
        wrong = self.job_checks.finish()
        if wrong:
            raise InvariantError(wrong)
