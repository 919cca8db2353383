"""Liveness check: a voter that can reach its leader catches up in bounded time, even while the leader is busy."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ringrift_cluster.raft.pysyncobj_adapter import LEADER
from tests.simulation.raft.disk import FAST_S
from tests.simulation.raft.network import Connection, Network
from tests.simulation.raft.voter import LIMITS, VoterMachine
from tests.simulation.raft.world import World

#: The round-trip time for one snapshot part.
PART_S = 0.004
POLL_INTERVAL_S = 0.1
#: The time within which a connected voter must learn of a commit, including a snapshot transfer.
CATCH_UP_S = 2.5


@dataclass(frozen=True, slots=True)
class _Span:
    """A period of uninterrupted connectivity between a leader and a voter."""

    since: float
    goal: int
    term: int
    connection: Connection
    lives: tuple[int, int]
    #: The number of snapshots that the voter had installed.
    installed: int


class ReplicationProgressCheck:
    """Checks replication progress between each leader and every other voter."""

    def __init__(
        self, world: World, network: Network, voters: Sequence[VoterMachine], leader: Callable[[], VoterMachine | None]
    ) -> None:
        self._world = world
        self._network = network
        self._voters = voters
        self._leader = leader
        self._spans: dict[tuple[str, str], _Span] = {}
        #: The number of periods after which the voter had caught up.
        self.caught_up = 0

    def start(self) -> None:
        self._check_progress()
        self._world.schedule_after(POLL_INTERVAL_S, self.start)

    def _check_progress(self) -> None:
        leader = self._leader()
        spans, self._spans = self._spans, {}
        if leader is None or leader.node is None or leader.node.raft.role != LEADER or not _is_healthy(leader):
            return
        now = self._world.now
        for voter in self._voters:
            fresh = self._start_span(leader, voter)
            if fresh is None:
                continue
            pair = (leader.name, voter.name)
            span = spans.get(pair, fresh)
            same = (span.term, span.lives) == (fresh.term, fresh.lives) and span.connection is fresh.connection
            if same and now - span.since >= _catch_up_timeout_s(leader, voter, span):
                assert voter.node is not None
                if voter.node.raft.applied < span.goal:
                    self._world.fail(
                        f"{voter.name} has heard {leader.name} for {now - span.since:.1f} s and is at "
                        f"{voter.node.raft.applied}; {span.goal} was committed there when that began"
                    )
                self.caught_up += 1
                same = False
            self._spans[pair] = span if same else fresh

    def _start_span(self, leader: VoterMachine, voter: VoterMachine) -> _Span | None:
        """Start a new period, or return None if a fault separates the leader and the voter."""
        network = self._network
        connection = network.connection(leader.name, voter.name)
        if voter is leader or voter.node is None or leader.node is None or connection is None or not _is_healthy(voter):
            return None
        if network.slowness > 1.0 or not network.reachable(leader.name, voter.name):
            return None
        if voter.name not in leader.node.membership.voters or not voter.node.membership.is_admitted:
            return None
        raft = leader.node.raft
        installed = voter.node.counters.snapshots_installed
        return _Span(self._world.now, raft.commit, raft.term, connection, (leader.life, voter.life), installed)


def _is_healthy(voter: VoterMachine) -> bool:
    return not voter.paused and voter.disk.fsync_s == FAST_S and not voter.disk.full


def _catch_up_timeout_s(leader: VoterMachine, voter: VoterMachine, span: _Span) -> float:
    """Return the time allowed to catch up, including two snapshot transfers if the voter fetches snapshots."""
    assert leader.node is not None
    assert voter.node is not None
    latest = leader.node.snapshots.latest
    fetches = (
        voter.node.snapshot_downloader._transfer is not None or voter.node.counters.snapshots_installed > span.installed
    )
    if latest is None or not fetches:
        return CATCH_UP_S
    return CATCH_UP_S + 2 * latest.size_bytes / LIMITS.part_bytes * PART_S
