"""Caches the schedulable nodes between scheduling passes, and tells the offer caches which nodes have changed."""

from __future__ import annotations

import operator
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from weakref import WeakKeyDictionary

from ringrift_cluster.scheduler.aging import STARVATION_THRESHOLD_MS
from ringrift_cluster.scheduler.fair_share import (
    FairShareBalance,
    RunningJobUsage,
    compute_config_priorities,
    compute_config_shares,
)
from ringrift_cluster.scheduler.gpu_affinity import find_max_power_for_small_boards
from ringrift_cluster.scheduler.gpu_performance import rate_gpus_of_node
from ringrift_cluster.scheduler.gpu_sharing import build_max_jobs_per_gpu_function, count_selfplay_jobs_fitting_node
from ringrift_cluster.scheduler.node_judgement import NodeJudge
from ringrift_cluster.scheduler.node_selection import (
    build_node_offer_calculator,
    is_overloaded,
)
from ringrift_cluster.scheduler.offer_cache import NodeOfferCache
from ringrift_cluster.scheduler.reservation_offers import compute_reservation_offer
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


class NodeCache:
    """A cache of the schedulable nodes and the machine time that their jobs have used."""

    def __init__(self) -> None:
        #: The schedulable nodes and their jobs, which both offer caches read.
        self._peers: dict[str, Peer] = {}
        self._jobs: dict[str, Sequence[Job]] = {}
        #: Values that change whenever a node's jobs or failure count change.
        self._fingerprints: dict[str, tuple[int, str, int, int]] = {}
        compute_offer = build_node_offer_calculator(
            self._get_max_jobs_per_gpu,
            lambda: self._max_small_board_power,
            lambda name: self._surplus.positions.get(name, 0),
        )
        self.for_work = NodeOfferCache(compute_offer, self._peers, self._jobs)
        self.for_reservations = NodeOfferCache(compute_reservation_offer, self._peers, self._jobs)
        #: The judge of the current pass.
        self.judge = NodeJudge()
        self._running_usage = RunningJobUsage()
        #: The fair share of each config.
        self.share: Mapping[str, float] = {}
        #: The target number of jobs on each node, by resource needs.
        self._job_targets: dict[Needs, dict[str, int]] = {}
        self._compute_sharing_limit: Callable[[str], int] = lambda gpu_name: 1
        #: The cached results of `_compute_sharing_limit`, by GPU name.
        self._sharing_limits: dict[str, int] = {}
        self._gpu_count_by_power: Counter[int] = Counter()
        self._max_small_board_power = 0
        #: The settings that the cached values were computed from, and the time of that computation.
        self._settings: tuple[object, ...] = ()
        self._refreshed_at_ms = 0
        self._surplus = Surplus()
        #: The nodes that were schedulable when the surplus was computed, or None if the surplus has expired.
        self._surplus_basis: set[str] | None = None

    def refresh(self, state: State, *, everywhere: bool = False) -> None:
        """Start a scheduling pass by updating the nodes that have changed since the previous pass."""
        self.judge = NodeJudge()
        self.for_work.begin_pass(self.judge, evaluate_all_nodes=everywhere)
        self.for_reservations.begin_pass(self.judge, evaluate_all_nodes=everywhere)
        index = state.index
        for name in self._peers.keys() - state.peers.keys():
            self._remove_node(name)
        for name, peer in state.peers.items():
            job_names = index.live_jobs.get(name, {})
            failure_count = 0
            if peer.failures:
                failure_count = quarantine.node_failure_count(peer, state.now_ms, state.timing)
            # Job names are unique and kept in insertion order, so the count and the last name reveal any change.
            fingerprint = len(job_names), next(reversed(job_names), ""), index.stopping.get(name, 0), failure_count
            if name in self._peers:
                if fingerprint == self._fingerprints[name] and _have_same_scheduling_fields(peer, self._peers[name]):
                    continue
                self._remove_node(name)
            if is_node_reliable(peer) and not peer.draining:
                self._fingerprints[name] = fingerprint
                self._add_node(peer, [state.jobs[job] for job in job_names])
        self._refresh_shares_and_gpu_preferences(state)

    def build_fair_share_balance(self, state: State) -> FairShareBalance:
        """Return the fair-share usage of all work types and configs, including running jobs."""
        return FairShareBalance(state, self._running_usage, self.share)

    def count_gpus(self) -> int:
        return self._gpu_count_by_power.total()

    def count_selfplay_job_capacity(self, state: State, needs: Needs) -> int:
        """Return how many self-play jobs with these resource needs the cluster should run if it has no other work."""
        return sum(self.get_selfplay_job_capacities(state, needs).values())

    def get_selfplay_job_capacities(self, state: State, needs: Needs) -> Mapping[str, int]:
        """Return the same capacity by node."""
        targets = self._job_targets.setdefault(needs, {})
        if len(targets) < len(self._peers):
            for name, peer in self._peers.items():
                if name not in targets:
                    targets[name] = count_selfplay_jobs_fitting_node(state, peer, needs, self._get_max_jobs_per_gpu)
        return targets

    def get_surplus(self, state: State) -> Surplus:
        """Return the surplus as of the last `refresh`, and make the offers for packed work follow it."""
        if self._surplus_basis != self._peers.keys():
            self._surplus_basis = set(self._peers)
            previous_positions = self._surplus.positions
            self._surplus = find_surplus(state, self.judge, partial(self.get_selfplay_job_capacities, state))
            changes = previous_positions.items() ^ self._surplus.positions.items()
            self.for_work.invalidate_offers({name for name, _ in changes})
        return self._surplus

    def list_barred_surplus_nodes(self, state: State, item: Work) -> Collection[str]:
        """Return the paid surplus nodes if an item can wait for a needed node. One job per hour would keep them."""
        needed_nodes = self._surplus.needed_nodes.get((item.spec.work_type, item.spec.config), ())
        if not self._surplus.paid_nodes or not needed_nodes or not is_packed_item(item):
            return ()
        if state.now_ms - item.ready_at_ms >= STARVATION_THRESHOLD_MS:
            return ()
        can_wait = any(self.judge.is_node_usable(state, name, item) for name in needed_nodes)
        return self._surplus.paid_nodes if can_wait else ()

    def _add_node(self, peer: Peer, jobs: Sequence[Job]) -> None:
        self._peers[peer.peer] = peer
        self._jobs[peer.peer] = jobs
        for job in jobs:
            self._running_usage.add_job(job)
        self._gpu_count_by_power.update(rate_gpus_of_node(peer).values())
        for offers in (self.for_work, self.for_reservations):
            offers.invalidate_offers((peer.peer,))

    def _remove_node(self, name: str) -> None:
        del self._fingerprints[name]
        for job in self._jobs.pop(name):
            self._running_usage.remove_job(job)
        self._gpu_count_by_power.subtract(rate_gpus_of_node(self._peers.pop(name)).values())
        for targets in self._job_targets.values():
            targets.pop(name, None)
        for offers in (self.for_work, self.for_reservations):
            offers.invalidate_offers((name,))

    def _refresh_shares_and_gpu_preferences(self, state: State) -> None:
        """Recompute config shares and GPU preferences if the settings have changed or the cache has expired."""
        settings = state.limits, state.timing, state.configs()
        are_settings_same = len(self._settings) == len(settings) and all(
            map(operator.is_, settings, self._settings, strict=False)
        )
        max_power = find_max_power_for_small_boards(state, self._gpu_count_by_power)
        has_changed = not are_settings_same or max_power != self._max_small_board_power
        if not has_changed and state.now_ms < self._refreshed_at_ms + CACHE_TTL_MS:
            return
        self._settings = settings
        self._refreshed_at_ms = state.now_ms
        self._surplus_basis = None
        self._max_small_board_power = max_power
        self.share = compute_config_shares(compute_config_priorities(state))
        self._compute_sharing_limit = build_max_jobs_per_gpu_function(state)
        sharing_limits = {gpu_name: self._compute_sharing_limit(gpu_name) for gpu_name in self._sharing_limits}
        if has_changed or sharing_limits != self._sharing_limits:
            self._sharing_limits = sharing_limits
            self._job_targets.clear()
            self.for_work.clear_rankings()
            self.for_reservations.clear_rankings()

    def _get_max_jobs_per_gpu(self, gpu_name: str) -> int:
        if gpu_name not in self._sharing_limits:
            self._sharing_limits[gpu_name] = self._compute_sharing_limit(gpu_name)
        return self._sharing_limits[gpu_name]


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
