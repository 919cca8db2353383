"""The node and the GPUs that suit an item best, of those that are free.

With a GPU: an idle one first, then the one with the fewest jobs; of these one that suits the size of the board, then
the strongest. Without: a machine that has no GPU, then the one with the most free slots. Of machines that are as free,
a loaded one comes last. Trainings have rules of their own, in `training_placement`.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Generic, NamedTuple, TypeVar

from ringrift_cluster.scheduler.gpu_affinity import Suited, size_of
from ringrift_cluster.scheduler.gpu_performance import gpu_powers
from ringrift_cluster.scheduler.gpu_sharing import SHARING
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.jobs import quarantine
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import WHOLE_GPU_TYPES, placeable_gpus, placement_obstacle
from statemachine.work.project_versions import lacked_of

#: nodes with inputs of an item that are compared, where several suit it equally well
MAX_ALIKE = 64
#: kinds of demands for which the nodes are kept in order; one that was not asked for longest makes way
MAX_DEMANDS = 32
#: looks at a node in one pass; where more have changed at once, as for a new leader, the others follow in the next ones
MAX_LOOKS = 256
#: a machine is loaded when its cores are so busy, or when less than this part of its memory is free
BUSY_PERCENT, FREE_PART = 80, 0.1


@dataclass(frozen=True, slots=True)
class NodeRoom:
    """A node and its GPUs for an item, free once these jobs have ended, and for people what speaks for it."""

    peer: Peer
    gpus: tuple[str, ...]
    jobs: tuple[Job, ...]
    reason: str
    #: whether a board of the item's size should have such GPUs
    suits: bool = True


class Demand(NamedTuple):
    """What an item needs of a node; if no node suits one item, none suits others with the same demand."""

    #: of the types that are placed alike
    work_type: str
    needs: Needs
    #: whether it shares a GPU only where that was measured to gain something
    measured: bool
    #: of its board, see `size_of`; 0 where it needs no GPU
    size: int = 0
    #: programs that some node lacks
    lacked: tuple[str, ...] = ()


def demand_of(state: State, work_type: str, config: str, needs: Needs, template: str) -> Demand:
    """What items of this type and config with these needs and program ask of a node."""
    measured = work_type in SHARING and needs.gpus == 1 and state.config(config) is not None
    kind = work_type if work_type in WHOLE_GPU_TYPES else ""
    size = size_of(config) if needs.gpus else 0
    return Demand(kind, needs, measured, size, lacked_of(state, template, config))


def is_loaded(peer: Peer) -> bool:
    """Whether a machine has little left for another job, whoever uses it."""
    if not (load := peer.load):
        return False
    return load.cpu_busy_percent >= BUSY_PERCENT or load.ram_free_bytes < FREE_PART * peer.facts.ram_bytes


class NodeOffer(NamedTuple):
    """What a node has for an item, and what it costs beside others: the least is taken."""

    gpus: tuple[str, ...]
    jobs: tuple[Job, ...]
    #: ends with the power of the GPUs, negative
    cost: tuple[int, ...]
    suits: bool = True


D = TypeVar("D", bound=Hashable)
#: what a node that holds these jobs has for a demand
Look = Callable[[State, D, Peer, Sequence[Job]], NodeOffer | None]
#: the place of a node among the others: whether it failed often and the cost, its free slots (negative), its failures
Place = tuple[tuple[int, ...], int, int, str]


def place_of(state: State, peer: Peer, jobs: Sequence[Job], offer: NodeOffer) -> Place:
    failures = quarantine.failures(peer, state.now_ms, state.timing)
    slots = peer.facts.cpu_slots - sum(job.needs.cpu_slots for job in jobs)
    # A few failures are chance.
    return (failures.bit_length() > 2, *offer.cost), -slots, failures, peer.peer


@dataclass(slots=True)
class _Ranking:
    """What the nodes have for one demand, best first."""

    order: SortedTuples[Place] = field(default_factory=SortedTuples)
    offers: dict[str, tuple[Place, NodeOffer]] = field(default_factory=dict)
    #: nodes that have to be looked at
    changed: dict[str, None] = field(default_factory=dict)


class Rooms(Generic[D]):
    """What nodes have for each demand. It is kept: a node is looked at again only after something there changed."""

    def __init__(self, look: Look[D], *, of_all: bool = False) -> None:
        self.look = look
        #: whether the best of all nodes is wanted, not that of the nodes that were looked at so far
        self._of_all = of_all
        self._peers: dict[str, Peer] = {}
        self._jobs: dict[str, Sequence[Job]] = {}
        #: nodes of which this pass expects other jobs than they have
        self._planned: dict[str, Sequence[Job]] = {}
        self._rankings: dict[D, _Ranking] = {}
        self._looks = 0
        self._holders: dict[tuple[str, ...], Counter[str]] = {}

    def begin(self, *, everywhere: bool = False) -> None:
        """A pass begins: what the last one planned has happened by now, or does not."""
        for name in self._planned:
            self._changed(name)
        self._planned.clear()
        self._holders.clear()
        self._looks = sys.maxsize if everywhere else MAX_LOOKS

    def forget(self) -> None:
        """The rules have changed: everything has to be looked at again."""
        self._rankings.clear()

    def write(self, name: str, peer: Peer, jobs: Sequence[Job]) -> None:
        """A node, and what it holds."""
        self._peers[name], self._jobs[name] = peer, jobs
        self._changed(name)

    def remove(self, name: str) -> None:
        """A node takes no work."""
        if self._peers.pop(name, None) is not None:
            del self._jobs[name]
            self._changed(name)

    def jobs(self, name: str) -> Sequence[Job]:
        """What a node holds, or is about to."""
        return self._planned[name] if name in self._planned else self._jobs[name]

    def plan(self, name: str, jobs: Sequence[Job]) -> None:
        """A node is about to hold these jobs."""
        self._planned[name] = jobs
        self._changed(name)

    def best(self, state: State, demand: D, row: Work) -> NodeRoom | None:
        """The best room for an item. A node on which it failed comes last; of equal ones, who has its inputs."""
        ranking = self._ranking(state, demand)
        best = next((place for place in ranking.order if place[-1] not in row.failed_on), ranking.order.first())
        if best is None or (self._of_all and ranking.changed):
            return None
        local = self._local(state, row.reads)
        holders = (ranking.offers[name][0] for name in local if name in ranking.offers and name not in row.failed_on)
        alike = (place for place in holders if place[0] == best[0])
        _, slots, failures, name = min([best, *islice(alike, MAX_ALIKE)], key=lambda one: (-local.get(one[-1], 0), one))
        offer = ranking.offers[name][1]
        reason = f"power={-offer.cost[-1]} local_inputs={local.get(name, 0)} room={-slots} failures={failures}"
        return NodeRoom(self._peers[name], offer.gpus, offer.jobs, reason, offer.suits)

    def _changed(self, name: str) -> None:
        for ranking in self._rankings.values():
            known = ranking.offers.pop(name, None)
            if known is not None:
                ranking.order.discard(known[0])
            ranking.changed[name] = None

    def _ranking(self, state: State, demand: D) -> _Ranking:
        """The nodes in order, after a look at those that have changed."""
        # What was asked for last is the last one.
        ranking = self._rankings.pop(demand, None) or _Ranking(changed=dict.fromkeys(self._peers))
        self._rankings[demand] = ranking
        if len(self._rankings) > MAX_DEMANDS:
            del self._rankings[next(iter(self._rankings))]
        for name in list(islice(ranking.changed, self._looks)):
            del ranking.changed[name]
            peer = self._peers.get(name)
            if peer is None:
                continue
            self._looks -= 1
            jobs = self.jobs(name)
            offer = self.look(state, demand, peer, jobs)
            if offer is not None:
                place = place_of(state, peer, jobs, offer)
                ranking.offers[name] = place, offer
                ranking.order.add(place)
        return ranking

    def _local(self, state: State, inputs: tuple[str, ...]) -> Mapping[str, int]:
        """How many of these inputs each node has."""
        found = self._holders.get(inputs)
        if found is None:
            artifacts = (state.artifacts.get(digest) for digest in set(inputs))
            found = Counter(holder for one in artifacts if one is not None for holder in one.holders)
            self._holders[inputs] = found
        return found


def look_for_work(most: Callable[[str], int], suitable: Callable[[int], Suited | None]) -> Look[Demand]:
    """What a node has for ordinary work.

    `most` says how many jobs share each kind of GPU at most, `suitable` which GPUs suit a size of board.
    """

    def look(state: State, demand: Demand, peer: Peer, jobs: Sequence[Job]) -> NodeOffer | None:
        needs = demand.needs
        # The type matters only to a job that needs whole GPUs.
        if placement_obstacle(peer, demand.work_type, needs, jobs, state.limits, demand.lacked) is not None:
            return None
        loaded = is_loaded(peer)
        if not needs.gpus:
            return NodeOffer((), (), (loaded, bool(peer.facts.gpus), 0))
        power = gpu_powers(peer)
        sharers = Counter(uuid for job in jobs for uuid in job.gpus)
        free = placeable_gpus(peer, demand.work_type, needs, jobs, state.limits)
        if demand.measured:
            names = {gpu.uuid: gpu.name for gpu in peer.facts.gpus}
            free = [uuid for uuid in free if sharers[uuid] < most(names[uuid])]
        if len(free) < needs.gpus:
            return None
        suits = suitable(demand.size)
        misses = {uuid: suits.misses(power[uuid]) if suits else 0 for uuid in free}
        gpus = tuple(sorted(free, key=lambda uuid: (sharers[uuid], misses[uuid], -power[uuid]))[: needs.gpus])
        shared, missed, strength = (sum(one[uuid] for uuid in gpus) for one in (sharers, misses, power))
        return NodeOffer(gpus, (), (shared, loaded, missed, -strength), suits=not missed)

    return look


def placeholder_job(state: State, row: Work, peer: str, gpus: tuple[str, ...]) -> Job:
    """A job for a planned placement, so that the rest of the pass counts what it takes."""
    return Job(
        job="",
        work=row.work,
        work_type=row.spec.work_type,
        config=row.spec.config,
        peer=peer,
        incarnation=0,
        fence=0,
        desired=Desired.RUN,
        actual=Actual.PENDING,
        granted_at_ms=state.now_ms,
        lease_ms=1,
        renewed_at_ms=0,
        needs=state.needs_of(row.spec),
        timeout_ms=1,
        gpus=gpus,
    )
