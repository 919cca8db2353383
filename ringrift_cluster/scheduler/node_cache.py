"""The nodes that take work, as placement sees them. What is found out of them is kept from one pass to the next."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import NamedTuple
from weakref import WeakKeyDictionary

from ringrift_cluster.scheduler import training_placement
from ringrift_cluster.scheduler.fair_share import Balance, Running, parts, priorities
from ringrift_cluster.scheduler.gpu_affinity import USUAL, Suited, size_of, suitable_gpus
from ringrift_cluster.scheduler.gpu_performance import gpu_powers
from ringrift_cluster.scheduler.gpu_sharing import most_jobs, target_of
from ringrift_cluster.scheduler.node_selection import Demand, Rooms, is_loaded, look_for_work
from ringrift_cluster.scheduler.training_placement import look_for_training
from statemachine.jobs import quarantine
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State
from statemachine.types import Needs

#: how long what follows from ended jobs and tests is kept: the shares of configs, and how many jobs share a GPU
LEARNT_MS = 10_000
#: nodes whose jobs are counted in one pass
MAX_COUNTED = 1_000


class _Seen(NamedTuple):
    """A node when it was looked at."""

    peer: Peer
    #: changes whenever its jobs or its failures do
    mark: tuple[int, str, int, int]
    #: those that count: none where it takes no work
    jobs: Sequence[Job]


class Nodes:
    """The nodes that are there and take work, and what their jobs have used."""

    def __init__(self) -> None:
        self.for_work: Rooms[Demand] = Rooms(look_for_work(self._most, lambda size: self._suitable.get(size)))
        self.for_trainings: Rooms[training_placement.TrainingDemand] = Rooms(look_for_training, of_all=True)
        self._running = Running()
        self._seen: dict[str, _Seen] = {}
        #: the share of each config
        self.share: Mapping[str, float] = {}
        #: by needs, how many jobs each node should run
        self._targets: dict[Needs, dict[str, int]] = {}
        self._measured: Callable[[str], int] = lambda device: 1
        #: what it said
        self._sharing: dict[str, int] = {}
        #: how many GPUs have which power, and which of them suit each size of board
        self._powers: Counter[int] = Counter()
        self._suitable: Mapping[int, Suited] = {}
        #: of the configs that play on GPUs
        self._weights: Mapping[str, int] = {}
        #: the settings and the time of which all this is
        self._rules: tuple[object, ...] = ()
        self._learnt_ms = 0

    def refresh(self, state: State, *, everywhere: bool = False) -> None:
        """A pass begins: read what has changed since the last one."""
        self.for_work.begin(everywhere=everywhere)
        self.for_trainings.begin(everywhere=everywhere)
        index, seen = state.index, self._seen
        for name, peer in state.peers.items():
            held = index.live_jobs.get(name, {})
            failures = quarantine.failures(peer, state.now_ms, state.timing) if peer.failures else 0
            # Each job has a name of its own, and the latest is the last.
            mark = len(held), next(reversed(held), ""), index.stopping.get(name, 0), failures
            before = seen.get(name)
            if before is None or mark != before.mark or not _alike(peer, before.peer):
                self._write(
                    state, name, _Seen(peer, mark, [state.jobs[job] for job in held] if _is_there(peer) else ())
                )
        if len(seen) > len(state.peers):
            for name in seen.keys() - state.peers.keys():
                self._remove(name)
        self._learn(state)

    def balance(self, state: State) -> Balance:
        """Who has had how much, with the jobs that run."""
        return Balance(state, self._running, self.share)

    def target_jobs(self, state: State, needs: Needs) -> int:
        """How many selfplay jobs with these needs the nodes should run when they run nothing else.

        Of a large fleet that is new here, some nodes are counted in the next passes.
        """
        known = self._targets.setdefault(needs, {})
        if len(known) < len(self._seen):
            for name in list(islice((name for name in self._seen if name not in known), MAX_COUNTED)):
                known[name] = target_of(state, self._seen[name].peer, needs, self._most)
        return sum(known.values())

    def _write(self, state: State, name: str, now: _Seen) -> None:
        if name in self._seen:
            self._remove(name)
        self._seen[name] = now
        for job in now.jobs:
            self._running.add(job)
        if _is_there(now.peer):
            self._powers.update(gpu_powers(now.peer).values())
            self.for_work.write(name, now.peer, now.jobs)
            self.for_trainings.write(name, now.peer, now.jobs)

    def _remove(self, name: str) -> None:
        gone = self._seen.pop(name)
        for job in gone.jobs:
            self._running.remove(job)
        if _is_there(gone.peer):
            self._powers.subtract(gpu_powers(gone.peer).values())
        for known in self._targets.values():
            known.pop(name, None)
        self.for_work.remove(name)
        self.for_trainings.remove(name)

    def _learn(self, state: State) -> None:
        """Look again at what changes slowly, and after a setting was changed."""
        rules = state.limits, state.timing, state.configs()
        changed = len(self._rules) != len(rules) or any(a is not b for a, b in zip(rules, self._rules, strict=True))
        weights = _weights(state)
        suitable = suitable_gpus(weights or USUAL, self._powers)
        changed |= suitable != self._suitable
        if not changed and state.now_ms < self._learnt_ms + LEARNT_MS:
            return
        self._rules, self._learnt_ms = rules, state.now_ms
        self._weights, self._suitable = weights, suitable
        self.share = {key: part * self.time(key) for key, part in parts(priorities(state)).items()}
        self._measured = most_jobs(state)
        sharing = {device: self._measured(device) for device in self._sharing}
        if changed or sharing != self._sharing:
            self._sharing = sharing
            self._targets.clear()
            self.for_work.forget()
            self.for_trainings.forget()

    def time(self, config: str) -> float:
        """The time on GPUs that a config needs for its share, beside others."""
        suited = self._suitable.get(size_of(config)) if config in self._weights else None
        return suited.time if suited else 1.0

    def _most(self, device: str) -> int:
        if device not in self._sharing:
            self._sharing[device] = self._measured(device)
        return self._sharing[device]


def _weights(state: State) -> Mapping[str, int]:
    """Of the configs that play on GPUs."""
    enabled = {key: config for key, config in state.configs().items() if config.enabled}
    return {key: config.weight for key, config in enabled.items() if state.needs_of(config.selfplay.stage).gpus}


def _is_there(peer: Peer) -> bool:
    return peer.status is PeerStatus.ALIVE and not peer.draining


def _alike(a: Peer, b: Peer) -> bool:
    """Whether two rows of a node say the same to placement; heartbeats write the others."""
    return a is b or (
        a.facts is b.facts
        and a.status is b.status
        and a.incarnation == b.incarnation
        and a.draining is b.draining
        and a.held_until_ms == b.held_until_ms
        and a.gpu_drains == b.gpu_drains
        and a.left == b.left
        and (a.programs is b.programs or a.lacking == b.lacking)
        and (a.load is b.load or is_loaded(a) == is_loaded(b))
    )


_known: WeakKeyDictionary[State, Nodes] = WeakKeyDictionary()


def nodes_of(state: State) -> Nodes:
    """What was found out of the nodes of this state."""
    nodes = _known.get(state)
    if nodes is None:
        nodes = _known[state] = Nodes()
    return nodes
