"""The working state of one scheduling pass: the allocations that it has made, and the resources that remain."""

from __future__ import annotations

from collections import Counter
from functools import cache, partial
from itertools import islice

from ringrift_cluster.scheduler import gang_selection
from ringrift_cluster.scheduler.aging import AGING_PERIOD, STARVATION_THRESHOLD_MS, is_aging_pass
from ringrift_cluster.scheduler.critical_path import CriticalPathRank
from ringrift_cluster.scheduler.long_training import (
    compute_owed_usage,
    find_postponed_training,
    would_postpone_training,
)
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.node_judgement import WorkClass, get_work_class
from ringrift_cluster.scheduler.node_selection import (
    Allocation,
    NodeRequirements,
    build_node_requirements,
    build_placeholder_job,
)
from ringrift_cluster.scheduler.reservation_offers import build_reservation_requirements
from ringrift_cluster.scheduler.second_opinions import find_nodes_of_test
from ringrift_cluster.scheduler.surplus import is_packed_item
from ringrift_cluster.scheduler.training_placement import (
    find_best_reservation,
    needs_more_resources,
    reserve_resources_for_second_opinions,
    reserve_resources_for_training,
    reserve_resources_for_training_queues,
)
from ringrift_cluster.scheduler.training_room import list_room_for_next_training, may_keep_room
from statemachine.artifacts.result_space import list_nodes_that_hold_back_lines
from statemachine.commands import Command
from statemachine.schema.jobs import Job
from statemachine.schema.work import COMMAND_WORK_TYPE, Work
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work import availability
from statemachine.work.eligibility import EXCLUSIVE_TYPES, find_item_obstacle, find_unavailable_input_obstacle

#: Maximum number of blocked items that one pass tracks, and maximum number of reservations that it attempts for them.
MAX_BLOCKED, MAX_RESERVATIONS = 256, 16


class SchedulingPass:
    """The working state and the decisions of one scheduling pass."""

    def __init__(self, state: State, max_placements: int, *, everywhere: bool) -> None:
        self.state = state
        self.commands: list[Command] = []
        #: The allocation of each item, in assignment order. If jobs must finish first, the allocation is a reservation.
        self.allocations: dict[str, Allocation] = {}
        nodes = get_node_cache(state)
        nodes.refresh(state, everywhere=everywhere)
        self.balance = nodes.build_fair_share_balance(state)
        self._nodes = nodes
        self.surplus = nodes.get_surplus(state)
        self._offers = nodes.for_work
        self._reservation_offers = nodes.for_reservations
        #: The items that did not fit on any node, most urgent first.
        self._blocked_items: list[Work] = []
        self._reservation_attempts = 0
        self._live_job_counts: Counter[tuple[str, str]] = Counter()
        for work_type, config, group in state.index.groups():
            self._live_job_counts[work_type, config] = group.live
        #: The demands that no node can currently satisfy, and the classes of work that are barred from all free nodes.
        self.unmet: set[NodeRequirements | WorkClass] = set()
        self.is_aging_pass = is_aging_pass(state)
        # A reservation must last until jobs finish, so large items age during a time period instead of a single pass.
        period_number = state.now_ms // STARVATION_THRESHOLD_MS
        self.is_large_aging_period = period_number % AGING_PERIOD == AGING_PERIOD - 1
        self.lacks_reliable_copy = cache(partial(availability.lacks_reliable_copy, state))
        self._is_store_full = bool(list_nodes_that_hold_back_lines(state))
        #: The nodes of each two-player test, including those that this pass has chosen.
        self._get_test_nodes = cache(partial(find_nodes_of_test, state))
        for item, allocation in reserve_resources_for_second_opinions(state, nodes.for_reservations, self.balance):
            self.place_or_reserve(item, allocation)
        self._place_urgent_commands(max_placements)
        #: The training items that `place_postponed_training` serves, by config.
        self.postponed_training = find_postponed_training(state, nodes)
        reservations = reserve_resources_for_training(
            state, nodes.for_reservations, self.balance, self.postponed_training
        )
        for training, allocation in reservations:
            # If jobs must finish first, the resources that they free are not assigned to other items.
            self.place_or_reserve(training, allocation)
        #: The config for whose next training job a node keeps room.
        self.awaited_trainers: dict[str, str] = {}
        for key, settings in state.configs().items():
            self._keep_room_for_training(key, settings)
        #: The items that the scan of the queues skips.
        self.served_first = {*self.allocations, *(item.work for item, _ in self.postponed_training.values())}

    def place_postponed_training(self, max_placements: int) -> None:
        """Place the self-play of the configs below their share, and then reserve what remains for the training."""
        state, balance, owed_configs = self.state, self.balance, set()
        for on_gpu in sorted({self.needs_gpu(item) for item, _ in self.postponed_training.values()}):
            tracker = balance.get_config_tracker(on_gpu=on_gpu)
            usage_by_config = compute_owed_usage(state, self._nodes, tracker, self.postponed_training, on_gpu=on_gpu)
            for key, owed_usage in usage_by_config.items():
                group = state.index.group("selfplay", key)
                if group is None or key in self.postponed_training:
                    continue
                owed_configs.add(key)
                for _, _, name in islice(group.queue, max(max_placements - len(self.commands), 0)):
                    self.reserve_for_blocked_items(state.work[name])
                    if tracker.used.get(key, 0) >= owed_usage or not self._place_if_possible(state.work[name]):
                        break
                    self.served_first.add(name)
        for item, _ in self.postponed_training.values():
            self.reserve_for_blocked_items(item)
        self._update_reservation_offers()
        queues = [("training", key) for key in self.postponed_training]
        offers = self._reservation_offers
        for training, allocation in reserve_resources_for_training_queues(state, offers, balance, queues, owed_configs):
            self.place_or_reserve(training, allocation)
            self.served_first.add(training.work)

    def _keep_room_for_training(self, key: str, config: GameConfig) -> None:
        has_surplus = bool(self.surplus.machine_counts.get(key))
        room = list_room_for_next_training(self.state, key, config, has_surplus=has_surplus)
        if not room or would_postpone_training(self.state, self._nodes, key):
            return
        # Training waits for these stages, so they may use its room.
        for step in (*config.steps, *config.after_training):
            self._place_queue_head(step.name, key)
        if may_keep_room(self.state, self._offers, room, self.allocations):
            for job in room:
                self._offers.set_planned_jobs(job.peer, [*self._offers.get_node_jobs(job.peer), job])
                self.awaited_trainers[job.peer] = key

    def _place_queue_head(self, work_type: str, key: str) -> None:
        group = self.state.index.group(work_type, key)
        if group is None or not len(group.queue):
            return
        _, _, name = next(iter(group.queue))
        self._place_if_possible(self.state.work[name])

    def _place_if_possible(self, item: Work) -> list[Job]:
        """Place an item ahead of the scan of the queues, if resources are free. Return its jobs."""
        if item.work in self.allocations or not item.spec.template or not self.is_runnable(item):
            return []
        if find_unavailable_input_obstacle(item, self.lacks_reliable_copy):
            return []
        allocation = self.find_best_allocation(item, unmet=set())
        jobs = self.place_or_reserve(item, allocation) if allocation else []
        for job in jobs:
            self.balance.charge_job(job)
        return jobs

    def _place_urgent_commands(self, max_placements: int) -> None:
        """Give free resources to the commands that a person waits for, before training can take them."""
        group = self.state.index.group(COMMAND_WORK_TYPE, "")
        if group is None:
            return
        for _, _, name in islice(group.queue, max_placements):
            item = self.state.work[name]
            if self.balance.get_urgency_ignoring_shares(item).critical_rank is not CriticalPathRank.VERDICT:
                break
            # The scan of the queues must still find the item blocked, so that it gets a reservation.
            is_ready = item.command and self.is_runnable(item)
            allocation = self.find_best_allocation(item, unmet=set()) if is_ready else None
            if allocation is None:
                continue
            for job in self.place_or_reserve(item, allocation):
                self.balance.charge_job(job)
                self._reservation_offers.set_planned_jobs(job.peer, self._offers.get_node_jobs(job.peer))

    def is_runnable(self, item: Work) -> bool:
        """Return whether a work item is ready to run, apart from needing a node and its input files."""
        if item.line and self._is_store_full:
            return False
        return find_item_obstacle(self.state, item, self.state.now_ms, self._count_live_jobs) is None

    def needs_gpu(self, item: Work) -> bool:
        return self.state.resource_needs(item.spec).gpus > 0

    def should_leave_gpu_to_better_suited_item(self, item: Work, allocation: Allocation | None) -> bool:
        """Return whether a work item should leave its GPU to an item with a better-matching board size.

        An item accepts any GPU if it is on the critical path, or if no job of its work type and config is running.
        """
        if allocation is None or allocation.suits:
            return False
        if not self._count_live_jobs(item.spec.work_type, item.spec.config):
            return False
        return self.balance.get_urgency_ignoring_shares(item).critical_rank >= CriticalPathRank.TRAINING

    def may_place_item_ahead_of(self, item: Work, other: Work) -> bool:
        """Return whether a work item may be placed ahead of `other`: same type, equal urgency, and within its share."""
        work_type = item.spec.work_type
        is_over_share = self.balance.is_config_over_share(work_type, item.spec.config, on_gpu=True)
        if is_over_share or work_type != other.spec.work_type:
            return False
        return self.balance.get_urgency_ignoring_shares(item) == self.balance.get_urgency_ignoring_shares(other)

    def _count_live_jobs(self, work_type: str, config: str) -> int:
        return self._live_job_counts[work_type, config]

    def find_best_allocation(
        self, item: Work, unmet: set[NodeRequirements | WorkClass] | None = None
    ) -> Allocation | None:
        """Return the best allocation for a work item.

        If there is none, add the item's demand or class to `unmet`, which defaults to `self.unmet`.
        """
        if unmet is None:
            unmet = self.unmet
        spec = item.spec
        demand = build_node_requirements(self.state, spec)
        if demand in unmet or get_work_class(spec) in unmet:
            return None
        offer_demand = demand
        if demand.needs.nodes == 1:
            if self.surplus.positions and is_packed_item(item):
                offer_demand = demand._replace(is_packed=True)
            allocation = self._offers.find_best_allocation(self.state, offer_demand, item)
            if allocation is not None and spec.gauntlet:
                allocation = self._prefer_second_node(item, offer_demand, allocation)
            if allocation is not None and self._must_leave_node_idle(item, allocation.peer.peer):
                return None
        else:
            allocation = gang_selection.find_best_gang_allocation(self.state, self._offers, demand, item)
        if allocation is None:
            may_have_free_nodes = demand.needs.nodes > 1 or self._offers.has_offer(offer_demand)
            unmet.update(
                self._nodes.judge.list_refused_scopes(self.state, item, demand) if may_have_free_nodes else [demand]
            )
        return allocation

    def _prefer_second_node(self, item: Work, demand: NodeRequirements, best: Allocation) -> Allocation:
        """Give a test a second node as soon as one is free, so that its verdict need not wait for one later."""
        if self._get_test_nodes(item.spec.gauntlet) != {best.peer.peer}:
            return best
        other = self._offers.find_best_allocation(self.state, demand, item, excluded=(best.peer.peer,))
        if other is None or self._must_leave_node_idle(item, other.peer.peer):
            return best
        return other if self._nodes.judge.is_node_usable(self.state, other.peer.peer, item) else best

    def _must_leave_node_idle(self, item: Work, node: str) -> bool:
        return node in self.surplus.paid_nodes and node in self._nodes.list_barred_surplus_nodes(self.state, item)

    def record_blocked_item(self, item: Work) -> None:
        """Record that a work item did not fit on any node."""
        if len(self._blocked_items) < MAX_BLOCKED:
            self._blocked_items.append(item)

    def reserve_for_blocked_items(self, small_item: Work) -> bool:
        """Reserve resources for the blocked items that a smaller item would overtake. Return whether any were reserved.

        Reserving this late costs nothing while the cluster is full or all items have the same size.
        """
        assigned_count = len(self.allocations)
        still_blocked = []
        for item in self._blocked_items:
            if needs_more_resources(self.state, item, small_item):
                self._reserve_resources(item)
            else:
                still_blocked.append(item)
        self._blocked_items = still_blocked
        return len(self.allocations) > assigned_count

    def _reserve_resources(self, item: Work) -> None:
        """Reserve resources for a work item, unless no node could run it even when idle."""
        state, spec = self.state, item.spec
        if self._reservation_attempts >= MAX_RESERVATIONS or not self.is_runnable(item):
            return
        if spec.work_type in EXCLUSIVE_TYPES:
            for name in self.allocations:
                other = state.work[name].spec
                if other.work_type == spec.work_type and other.config == spec.config:
                    return
        self._reservation_attempts += 1
        self._update_reservation_offers()
        demand = build_reservation_requirements(state, spec, waits=True, preempts=False)
        allocation = find_best_reservation(state, self._reservation_offers, demand, item)
        if allocation is not None:
            self.place_or_reserve(item, allocation)

    def _update_reservation_offers(self) -> None:
        """Make a reservation account for the resources that this pass has already assigned."""
        assigned_nodes = list(self.awaited_trainers)
        for assigned in self.allocations.values():
            assigned_nodes.extend(part.peer.peer for part in assigned.parts)
        for node in dict.fromkeys(assigned_nodes):
            self._reservation_offers.set_planned_jobs(node, self._offers.get_node_jobs(node))

    def place_or_reserve(self, item: Work, allocation: Allocation) -> list[Job]:
        """Place a work item, or reserve its allocation until the jobs that occupy it have finished."""
        jobs = []
        for part in allocation.parts:
            job = build_placeholder_job(self.state, item, part.peer.peer, part.gpus)
            self._offers.set_planned_jobs(job.peer, [*self._offers.get_node_jobs(job.peer), job])
            jobs.append(job)
        self.allocations[item.work] = allocation
        if not allocation.jobs:
            self._live_job_counts[item.spec.work_type, item.spec.config] += 1
            if item.spec.gauntlet:
                self._get_test_nodes(item.spec.gauntlet).add(allocation.peer.peer)
            self.commands.append(gang_selection.build_placement_command(item, allocation))
        return jobs
