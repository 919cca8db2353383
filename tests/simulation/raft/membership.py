"""Adds and removes voters while other faults are injected."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING

from ringrift_cluster.raft import membership_change
from ringrift_cluster.raft.algorithm_state import Outcome
from ringrift_cluster.raft.voter import Voter
from statemachine.replica import OutcomeUnknown, VoterConfiguration
from statemachine.types import VoterInfo
from tests.simulation.raft.voter import VoterMachine

if TYPE_CHECKING:
    from tests.simulation.raft.cluster import SimulatedRaftCluster

Then = Callable[[], None]
ROUNDS = 5
FOREVER = 1_000
#: The time that a new voter needs to connect to its peers.
CONNECTED_S = 1.0


def _nothing() -> None: ...


class Membership:
    """Membership changes with one spare machine: joins with an empty disk alternate with removals."""

    def __init__(self, cluster: SimulatedRaftCluster, size: int, make: Callable[[str, bool], VoterMachine]) -> None:
        self._cluster = cluster
        self._size = size
        self._make = make
        self._idle = f"v{size + 1}"
        self.orders = 0
        self.changed = 0
        self._changed_at = 0.0
        #: The voter that lost its disk, until it has rejoined.
        self.replacing = ""
        self.wipes = 0
        self.replaced = 0

    def names(self) -> tuple[str, ...]:
        """Return the names in the committed voter list."""
        row = self._cluster.checks.job_checks.machine.state.voters
        return tuple(v.node for v in row.voters) if row.index else tuple(f"v{i + 1}" for i in range(self._size))

    @property
    def is_stable(self) -> bool:
        """Return whether every running machine is a voter that has had time to connect and is not being removed."""
        if self._cluster.world.now - self._changed_at < CONNECTED_S:
            return False
        return not self.replacing and sorted(v.name for v in self._cluster.voters) == sorted(self.names())

    def change(self, rng: Random) -> None:
        """Add the spare machine or remove a voter."""
        self.orders += 1
        names = self.names()
        if len(names) > self._size:
            leaving = rng.choice(names)
            self._cluster.world.log(f"remove voter {leaving}")
            self._remove(leaving, f"change-{self.orders}", ROUNDS)
        elif self._idle:
            name, self._idle = self._idle, ""
            self._join(name, ROUNDS)
        else:
            joining = next((v for v in self._cluster.voters if v.name not in names), None)
            if joining is not None:
                self._add(joining, f"change-{self.orders}", ROUNDS)

    # A voter that lost its disk

    def may_wipe(self, voter: VoterMachine) -> bool:
        """Return whether a disk loss is tolerable: one at a time, in a complete cluster whose ID is on every disk."""
        names = self.names()
        known = [v for v in self._cluster.voters if v.name in names and v.disk.facts.get("cluster_id")]
        row = self._cluster.checks.job_checks.machine.state.voters
        # A pending voter list may be smaller and therefore tolerate fewer failures.
        under_way = any((v.disk.list_at or 0) > row.index for v in known)
        whole = len(known) == len(names) >= self._size
        return not self.replacing and row.index > 0 and voter.name in names and whole and not under_way

    def on_disk_wiped(self, voter: VoterMachine, after_s: float) -> None:
        """Simulate an operator who, after a delay, removes the wiped voter and adds it again as a new voter."""
        self.replacing = voter.name
        self.wipes += 1
        self._cluster.world.schedule_after(after_s, lambda: self._replace(voter))

    def _replace(self, voter: VoterMachine) -> None:
        self.orders += 1
        self._cluster.world.log(f"remove voter {voter.name}, which lost its disk")
        self._remove(voter.name, f"change-{self.orders}", FOREVER, lambda: self._rejoin_with_empty_disk(voter))

    def _rejoin_with_empty_disk(self, voter: VoterMachine) -> None:
        if voter.alive:
            self._cluster.crash(voter)
        if voter in self._cluster.voters:
            self._cluster.voters.remove(voter)

        def back() -> None:
            self.replacing = ""
            self.replaced += 1

        self._join(voter.name, FOREVER, back)

    def _join(self, name: str, rounds: int, then: Then = _nothing) -> None:
        """Start a machine with an empty disk and add it as a voter."""
        self.orders += 1
        voter = self._make(name, True)
        self._cluster.voters.append(voter)
        voter.start()
        self._cluster.world.log(f"add voter {name}")
        self._add(voter, f"change-{self.orders}", rounds, then)

    # Requests to the leader

    def _add(self, voter: VoterMachine, request: str, rounds: int, then: Then = _nothing) -> None:
        leader = self._cluster.leader()
        if rounds == 0:
            return
        if leader is not None and voter.node is not None:
            joins = VoterInfo(voter.name, f"{voter.name}:1", "", voter.node.membership.log_id)
            done = self._build_response_handler(lambda: self._add(voter, request, rounds - 1, then), then)
            self._call(leader, lambda node: membership_change.add_voter(node, joins, request, 3.0, done), done)
        else:
            self._cluster.world.schedule_after(0.5, lambda: self._add(voter, request, rounds - 1, then))

    def _remove(self, name: str, request: str, rounds: int, then: Then = _nothing) -> None:
        leader = self._cluster.leader()
        if rounds == 0:
            return
        if name not in self.names():
            then()
            return
        if leader is not None and leader.name == name:
            self._cluster.transfer_leadership(None)
        if leader is not None and leader.name != name:
            done = self._build_response_handler(lambda: self._remove(name, request, rounds - 1, then), then)
            self._call(leader, lambda node: membership_change.remove_voter(node, name, request, done), done)
        else:
            self._cluster.world.schedule_after(0.5, lambda: self._remove(name, request, rounds - 1, then))

    def order_removal(self, leader: VoterMachine, name: str) -> None:
        """Send a removal request to this leader once, without waiting for the response."""
        self.orders += 1
        request = f"change-{self.orders}"
        self._cluster.world.log(f"{leader.name} is told to remove voter {name}")
        leader.call(lambda node: membership_change.remove_voter(node, name, request, lambda outcome: None))

    def _call(self, leader: VoterMachine, order: Callable[[Voter], None], done: Callable[[Outcome], None]) -> None:
        """Send a request to the leader. `done` is called even if the leader crashes first."""
        life = leader.life
        leader.call(order)

        def lost() -> None:
            if leader.life != life:
                done(OutcomeUnknown("the leader died"))
            else:
                self._cluster.world.schedule_after(0.5, lost)

        self._cluster.world.schedule_after(0.5, lost)

    def _build_response_handler(self, again: Callable[[], None], then: Then) -> Callable[[Outcome], None]:
        answered = False

        def done(outcome: Outcome) -> None:
            nonlocal answered
            if answered:
                return
            answered = True
            if isinstance(outcome, VoterConfiguration):
                self.changed += 1
                self._changed_at = self._cluster.world.now
                self._cluster.world.log(f"the voters are {', '.join(sorted(outcome.names))} from {outcome.index} on")
                then()
            else:
                self._cluster.world.schedule_after(0.4, again)

        return done

    def on_voter_removed(self, voter: VoterMachine) -> None:
        """Turn a removed voter into the spare machine. Its disk is wiped when it rejoins."""
        if voter.name == self.replacing:
            return
        self._cluster.voters.remove(voter)
        self._idle = voter.name
