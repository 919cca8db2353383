"""Caches the scheduler's view of the schedulable nodes between scheduling passes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import NamedTuple
from weakref import WeakKeyDictionary

from ringrift_cluster.scheduler import training_placement
from ringrift_cluster.scheduler.fair_share import FairShareBalance, RunningJobUsage, config_priorities, config_shares
from ringrift_cluster.scheduler.gpu_affinity import (
    DEFAULT_WEIGHTS,
    GpuPowerRange,
    board_size_class,
    gpu_ranges_by_board,
)
from ringrift_cluster.scheduler.gpu_performance import node_gpu_ratings
from ringrift_cluster.scheduler.gpu_sharing import max_jobs_per_gpu, node_target_jobs
from ringrift_cluster.scheduler.node_selection import NodeRequirements, OfferCache, is_overloaded, work_offer_function
from ringrift_cluster.scheduler.training_placement import reservation_offer
from statemachine.jobs import quarantine
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State
from statemachine.types import Needs

#: How long config shares and GPU sharing limits are cached. Both are derived from finished jobs and gating matches.
CACHE_TTL_MS = 10_000
#: Maximum number of nodes whose job capacity is computed in one pass.
MAX_COUNTED = 1_000


class _CachedNode(NamedTuple):
    """The cached state of a node."""

    peer: Peer
    #: A fingerprint that changes whenever the node's jobs or failure count change.
    mark: tuple[int, str, int, int]
    #: The node's jobs. Empty if the node is not schedulable.
    jobs: Sequence[Job]


class NodeCache:
    """A cache of the schedulable nodes and the machine time that their jobs have used."""

    def __init__(self) -> None:
        self.for_work: OfferCache[NodeRequirements] = OfferCache(
            work_offer_function(self._max_jobs_per_device, lambda size: self._suitable.get(size))
        )
        self.for_reservations: OfferCache[training_placement.ReservationDemand] = OfferCache(
            reservation_offer, of_all=True
        )
        self._running = RunningJobUsage()
        self._seen: dict[str, _CachedNode] = {}
        #: The fair share of each config.
        self.share: Mapping[str, float] = {}
        #: The target number of jobs on each node, by resource needs.
        self._targets: dict[Needs, dict[str, int]] = {}
        self._measured: Callable[[str], int] = lambda device: 1
        #: The cached results of `_measured`, by GPU name.
        self._sharing: dict[str, int] = {}
        #: The number of GPUs with each power rating, and the preferred GPUs for each board size.
        self._powers: Counter[int] = Counter()
        self._suitable: Mapping[int, GpuPowerRange] = {}
        #: The weights of the configs that run self-play on GPUs.
        self._weights: Mapping[str, int] = {}
        #: The settings that the cached values were computed from, and the time of that computation.
        self._rules: tuple[object, ...] = ()
        self._refreshed_at_ms = 0

    def refresh(self, state: State, *, everywhere: bool = False) -> None:
        """Start a scheduling pass by updating the nodes that have changed since the previous pass."""
        self.for_work.begin(everywhere=everywhere)
        self.for_reservations.begin(everywhere=everywhere)
        index, cached = state.index, self._seen
        for name, peer in state.peers.items():
            job_names = index.live_jobs.get(name, {})
            failures = quarantine.node_failure_count(peer, state.now_ms, state.timing) if peer.failures else 0
            # Job names are unique and kept in insertion order, so the count and the last name reveal any change.
            fingerprint = len(job_names), next(reversed(job_names), ""), index.stopping.get(name, 0), failures
            previous = cached.get(name)
            if previous is None or fingerprint != previous.mark or not _same_for_scheduling(peer, previous.peer):
                self._store_node(
                    state,
                    name,
                    _CachedNode(
                        peer, fingerprint, [state.jobs[job] for job in job_names] if _is_schedulable(peer) else ()
                    ),
                )
        if len(cached) > len(state.peers):
            for name in cached.keys() - state.peers.keys():
                self._remove_node(name)
        self._refresh_estimates(state)

    def balance(self, state: State) -> FairShareBalance:
        """Return the fair-share usage of all work types and configs, including running jobs."""
        return FairShareBalance(state, self._running, self.share)

    def target_jobs(self, state: State, needs: Needs) -> int:
        """Return how many self-play jobs with these resource needs the cluster should run if it has no other work.

        If many nodes are not cached yet, some of them are counted only in later passes.
        """
        targets = self._targets.setdefault(needs, {})
        if len(targets) < len(self._seen):
            for name in list(islice((name for name in self._seen if name not in targets), MAX_COUNTED)):
                targets[name] = node_target_jobs(state, self._seen[name].peer, needs, self._max_jobs_per_device)
        return sum(targets.values())

    def _store_node(self, state: State, name: str, entry: _CachedNode) -> None:
        if name in self._seen:
            self._remove_node(name)
        self._seen[name] = entry
        for job in entry.jobs:
            self._running.add(job)
        if _is_schedulable(entry.peer):
            self._powers.update(node_gpu_ratings(entry.peer).values())
            self.for_work.write(name, entry.peer, entry.jobs)
            self.for_reservations.write(name, entry.peer, entry.jobs)

    def _remove_node(self, name: str) -> None:
        entry = self._seen.pop(name)
        for job in entry.jobs:
            self._running.remove(job)
        if _is_schedulable(entry.peer):
            self._powers.subtract(node_gpu_ratings(entry.peer).values())
        for targets in self._targets.values():
            targets.pop(name, None)
        self.for_work.remove(name)
        self.for_reservations.remove(name)

    def _refresh_estimates(self, state: State) -> None:
        """Recompute config shares and GPU preferences if the settings have changed or the cache has expired."""
        rules = state.limits, state.timing, state.configs()
        changed = len(self._rules) != len(rules) or any(a is not b for a, b in zip(rules, self._rules, strict=True))
        weights = _gpu_config_weights(state)
        suitable = gpu_ranges_by_board(weights or DEFAULT_WEIGHTS, self._powers)
        changed |= suitable != self._suitable
        if not changed and state.now_ms < self._refreshed_at_ms + CACHE_TTL_MS:
            return
        self._rules, self._refreshed_at_ms = rules, state.now_ms
        self._weights, self._suitable = weights, suitable
        self.share = {key: part * self.time(key) for key, part in config_shares(config_priorities(state)).items()}
        self._measured = max_jobs_per_gpu(state)
        sharing = {device: self._measured(device) for device in self._sharing}
        if changed or sharing != self._sharing:
            self._sharing = sharing
            self._targets.clear()
            self.for_work.forget()
            self.for_reservations.forget()

    def time(self, config: str) -> float:
        """Return the GPU time that a config needs for its share, relative to other configs."""
        gpu_range = self._suitable.get(board_size_class(config)) if config in self._weights else None
        return gpu_range.time if gpu_range else 1.0

    def _max_jobs_per_device(self, device: str) -> int:
        if device not in self._sharing:
            self._sharing[device] = self._measured(device)
        return self._sharing[device]


def _gpu_config_weights(state: State) -> Mapping[str, int]:
    """Return the weights of the enabled configs that run self-play on GPUs."""
    enabled = {key: config for key, config in state.configs().items() if config.enabled}
    return {key: config.weight for key, config in enabled.items() if state.resource_needs(config.selfplay.stage).gpus}


def _is_schedulable(peer: Peer) -> bool:
    return peer.status is PeerStatus.ALIVE and not peer.draining


def _same_for_scheduling(a: Peer, b: Peer) -> bool:
    """Return whether two records of a node are equivalent for scheduling. Heartbeats also update unrelated fields."""
    return a is b or (
        a.facts is b.facts
        and a.status is b.status
        and a.incarnation == b.incarnation
        and a.draining is b.draining
        and a.held_until_ms == b.held_until_ms
        and a.gpu_drains == b.gpu_drains
        and a.left == b.left
        and (a.programs is b.programs or a.lacking == b.lacking)
        and (a.load is b.load or is_overloaded(a) == is_overloaded(b))
    )


_caches: WeakKeyDictionary[State, NodeCache] = WeakKeyDictionary()


def node_cache_for(state: State) -> NodeCache:
    """Return the node cache for a cluster state, creating it on first use."""
    nodes = _caches.get(state)
    if nodes is None:
        nodes = _caches[state] = NodeCache()
    return nodes
