"""Caches the scheduler's view of the schedulable nodes between scheduling passes."""

from __future__ import annotations

import operator
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple
from weakref import WeakKeyDictionary

from ringrift_cluster.scheduler.aging import STARVATION_THRESHOLD_MS
from ringrift_cluster.scheduler.fair_share import (
    FairShareBalance,
    RunningJobUsage,
    compute_config_priorities,
    compute_config_shares,
)
from ringrift_cluster.scheduler.gpu_affinity import (
    DEFAULT_WEIGHTS,
    GpuPowerRange,
    assign_gpu_ranges_to_board_sizes,
    infer_board_size_class,
)
from ringrift_cluster.scheduler.gpu_performance import rate_gpus_of_node
from ringrift_cluster.scheduler.gpu_sharing import build_max_jobs_per_gpu_function, count_selfplay_jobs_fitting_node
from ringrift_cluster.scheduler.node_selection import (
    NodeRequirements,
    build_node_offer_calculator,
    is_overloaded,
)
from ringrift_cluster.scheduler.offer_cache import NodeOfferCache
from ringrift_cluster.scheduler.reservation_offers import ReservationRequirements, compute_reservation_offer
from ringrift_cluster.scheduler.surplus import Surplus, find_surplus, is_packed_item
from statemachine.cluster.reliability import is_node_reliable
from statemachine.jobs import quarantine
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs

#: How long config shares, GPU sharing limits and the surplus are cached. All of them change slowly.
CACHE_TTL_MS = 10_000
#: Maximum number of nodes whose job capacity is computed in one pass.
MAX_NODES_COUNTED_PER_PASS = 1_000


class _CachedNode(NamedTuple):
    """The cached state of a node."""

    peer: Peer
    #: A fingerprint that changes whenever the node's jobs or failure count change.
    fingerprint: tuple[int, str, int, int]
    #: The node's jobs. Empty if the node is not schedulable.
    jobs: Sequence[Job]


class NodeCache:
    """A cache of the schedulable nodes and the machine time that their jobs have used."""

    def __init__(self) -> None:
        self.for_work: NodeOfferCache[NodeRequirements] = NodeOfferCache(
            build_node_offer_calculator(
                self._get_max_jobs_per_gpu,
                lambda size: self._gpu_ranges.get(size),
                lambda name: self._surplus.positions.get(name, 0),
            )
        )
        self.for_reservations: NodeOfferCache[ReservationRequirements] = NodeOfferCache(
            compute_reservation_offer, requires_all_nodes=True
        )
        self._running_usage = RunningJobUsage()
        self._nodes: dict[str, _CachedNode] = {}
        #: The fair share of each config.
        self.share: Mapping[str, float] = {}
        #: The target number of jobs on each node, by resource needs.
        self._job_targets: dict[Needs, dict[str, int]] = {}
        self._compute_sharing_limit: Callable[[str], int] = lambda gpu_name: 1
        #: The cached results of `_compute_sharing_limit`, by GPU name.
        self._sharing_limits: dict[str, int] = {}
        self._gpu_count_by_power: Counter[int] = Counter()
        #: The preferred GPUs for each board size.
        self._gpu_ranges: Mapping[int, GpuPowerRange] = {}
        #: The weights of the configs that run self-play on GPUs.
        self._config_weights: Mapping[str, int] = {}
        #: The settings that the cached values were computed from, and the time of that computation.
        self._settings: tuple[object, ...] = ()
        self._refreshed_at_ms = 0
        self._surplus = Surplus()
        #: The nodes that were schedulable when the surplus was computed, or None if the surplus has expired.
        self._surplus_basis: set[str] | None = None

    def refresh(self, state: State, *, everywhere: bool = False) -> None:
        """Start a scheduling pass by updating the nodes that have changed since the previous pass."""
        self.for_work.begin_pass(evaluate_all_nodes=everywhere)
        self.for_reservations.begin_pass(evaluate_all_nodes=everywhere)
        index = state.index
        cached_nodes = self._nodes
        for name, peer in state.peers.items():
            job_names = index.live_jobs.get(name, {})
            failure_count = 0
            if peer.failures:
                failure_count = quarantine.node_failure_count(peer, state.now_ms, state.timing)
            # Job names are unique and kept in insertion order, so the count and the last name reveal any change.
            fingerprint = len(job_names), next(reversed(job_names), ""), index.stopping.get(name, 0), failure_count
            cached = cached_nodes.get(name)
            if (
                cached is not None
                and fingerprint == cached.fingerprint
                and _have_same_scheduling_fields(peer, cached.peer)
            ):
                continue
            jobs: Sequence[Job] = ()
            if _is_schedulable(peer):
                jobs = [state.jobs[job] for job in job_names]
            self._store_node(state, name, _CachedNode(peer, fingerprint, jobs))
        if len(cached_nodes) > len(state.peers):
            for name in cached_nodes.keys() - state.peers.keys():
                self._remove_node(name)
        self._refresh_shares_and_gpu_preferences(state)

    def build_fair_share_balance(self, state: State) -> FairShareBalance:
        """Return the fair-share usage of all work types and configs, including running jobs."""
        return FairShareBalance(state, self._running_usage, self.share)

    def count_gpus(self) -> int:
        return self._gpu_count_by_power.total()

    def count_selfplay_job_capacity(self, state: State, needs: Needs) -> int:
        """Return how many self-play jobs with these resource needs the cluster should run if it has no other work.

        If many nodes are not cached yet, some of them are counted only in later passes.
        """
        return sum(self.get_selfplay_job_capacities(state, needs).values())

    def get_selfplay_job_capacities(self, state: State, needs: Needs) -> Mapping[str, int]:
        """Return the same capacity by node."""
        targets = self._job_targets.setdefault(needs, {})
        if len(targets) < len(self._nodes):
            uncounted_nodes = (name for name in self._nodes if name not in targets)
            for name in list(islice(uncounted_nodes, MAX_NODES_COUNTED_PER_PASS)):
                targets[name] = count_selfplay_jobs_fitting_node(
                    state, self._nodes[name].peer, needs, self._get_max_jobs_per_gpu
                )
        return targets

    def get_surplus(self, state: State) -> Surplus:
        """Return the surplus as of the last `refresh`, and make the offers for packed work follow it."""
        if self._surplus_basis != self.for_work.peers.keys():
            self._surplus_basis = set(self.for_work.peers)
            previous_positions = self._surplus.positions
            self._surplus = find_surplus(state, partial(self.get_selfplay_job_capacities, state))
            changes = previous_positions.items() ^ self._surplus.positions.items()
            self.for_work.invalidate_offers(sorted({name for name, _ in changes}))
        return self._surplus

    def list_barred_surplus_nodes(self, state: State, item: Work) -> Collection[str]:
        """Return the paid surplus nodes if an item can wait for a needed node. One job per hour would keep them."""
        needed_nodes = self._surplus.needed_nodes.get((item.spec.work_type, item.spec.config), ())
        if not self._surplus.paid_nodes or not needed_nodes or not is_packed_item(item):
            return ()
        if state.now_ms - item.ready_at_ms >= STARVATION_THRESHOLD_MS:
            return ()
        can_wait = any(self.for_work.could_run_item(state, name, item) for name in needed_nodes)
        return self._surplus.paid_nodes if can_wait else ()

    def _store_node(self, state: State, name: str, entry: _CachedNode) -> None:
        if name in self._nodes:
            self._remove_node(name)
        self._nodes[name] = entry
        for job in entry.jobs:
            self._running_usage.add_job(job)
        if _is_schedulable(entry.peer):
            self._gpu_count_by_power.update(rate_gpus_of_node(entry.peer).values())
            self.for_work.store_node(name, entry.peer, entry.jobs)
            self.for_reservations.store_node(name, entry.peer, entry.jobs)

    def _remove_node(self, name: str) -> None:
        entry = self._nodes.pop(name)
        for job in entry.jobs:
            self._running_usage.remove_job(job)
        if _is_schedulable(entry.peer):
            self._gpu_count_by_power.subtract(rate_gpus_of_node(entry.peer).values())
        for targets in self._job_targets.values():
            targets.pop(name, None)
        self.for_work.remove_node(name)
        self.for_reservations.remove_node(name)

    def _refresh_shares_and_gpu_preferences(self, state: State) -> None:
        """Recompute config shares and GPU preferences if the settings have changed or the cache has expired."""
        settings = state.limits, state.timing, state.configs()
        are_settings_same = len(self._settings) == len(settings) and all(
            map(operator.is_, settings, self._settings, strict=False)
        )
        weights = _collect_gpu_config_weights(state)
        gpu_ranges = assign_gpu_ranges_to_board_sizes(weights or DEFAULT_WEIGHTS, self._gpu_count_by_power)
        has_changed = not are_settings_same or gpu_ranges != self._gpu_ranges
        if not has_changed and state.now_ms < self._refreshed_at_ms + CACHE_TTL_MS:
            return
        self._settings = settings
        self._refreshed_at_ms = state.now_ms
        self._surplus_basis = None
        self._config_weights = weights
        self._gpu_ranges = gpu_ranges
        shares = compute_config_shares(compute_config_priorities(state))
        self.share = {key: share * self.get_config_gpu_time_multiplier(key) for key, share in shares.items()}
        self._compute_sharing_limit = build_max_jobs_per_gpu_function(state)
        sharing_limits = {gpu_name: self._compute_sharing_limit(gpu_name) for gpu_name in self._sharing_limits}
        if has_changed or sharing_limits != self._sharing_limits:
            self._sharing_limits = sharing_limits
            self._job_targets.clear()
            self.for_work.clear_rankings()
            self.for_reservations.clear_rankings()

    def get_config_gpu_time_multiplier(self, config: str) -> float:
        """Return the GPU time that a config needs for its share, relative to other configs."""
        if config not in self._config_weights:
            return 1.0
        gpu_range = self._gpu_ranges.get(infer_board_size_class(config))
        if gpu_range is None:
            return 1.0
        return gpu_range.time

    def _get_max_jobs_per_gpu(self, gpu_name: str) -> int:
        if gpu_name not in self._sharing_limits:
            self._sharing_limits[gpu_name] = self._compute_sharing_limit(gpu_name)
        return self._sharing_limits[gpu_name]


def _collect_gpu_config_weights(state: State) -> Mapping[str, int]:
    """Return the weights of the enabled configs that run self-play on GPUs."""
    weights = {}
    for key, config in state.configs().items():
        if config.enabled and state.resource_needs(config.selfplay.stage).gpus:
            weights[key] = config.weight
    return weights


def _is_schedulable(peer: Peer) -> bool:
    return is_node_reliable(peer) and not peer.draining


def _have_same_scheduling_fields(a: Peer, b: Peer) -> bool:
    """Return whether two records of a node are equivalent for scheduling. Heartbeats also update unrelated fields."""
    return a is b or (
        a.facts is b.facts
        and is_node_reliable(a) == is_node_reliable(b)
        and a.status is b.status
        and a.incarnation == b.incarnation
        and a.draining is b.draining
        and a.held_until_ms == b.held_until_ms
        and a.gpu_drains == b.gpu_drains
        and a.gpu_sharing == b.gpu_sharing
        and a.left == b.left
        and (a.programs is b.programs or a.lacking == b.lacking)
        and (a.load is b.load or is_overloaded(a) == is_overloaded(b))
    )


_caches: WeakKeyDictionary[State, NodeCache] = WeakKeyDictionary()


def get_node_cache(state: State) -> NodeCache:
    """Return the node cache for a cluster state, creating it on first use."""
    nodes = _caches.get(state.unwrap())
    if nodes is None:
        nodes = _caches[state.unwrap()] = NodeCache()
    return nodes
