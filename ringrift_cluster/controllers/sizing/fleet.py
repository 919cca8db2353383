"""Estimates how fast the present machines play each config's games.

The automatic sizes, the limit on self-play, the autoscaler and the bottleneck all use this estimate. If one of them
assumed other jobs than the rest, the limit would leave machines idle.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial

from ringrift_cluster.scheduler.node_cache import NodeCache, get_node_cache
from ringrift_cluster.scheduler.surplus import sort_nodes_for_packing
from statemachine.accounting.depth_scaling import count_units_per_game, find_current_depth
from statemachine.accounting.durations import DurationEstimate, estimate_duration, get_selfplay_fixed_ms
from statemachine.accounting.job_sizes import count_max_job_games
from statemachine.accounting.program_limits import limit_job_games
from statemachine.accounting.speed_groups import find_group
from statemachine.accounting.speeds import CPU_DEVICE
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.excluded_nodes import find_excluded_nodes


@dataclass(frozen=True, slots=True)
class SelfplayFleet:
    """The machines that can play a config's games. A slot runs one job."""

    key: str
    #: The number of slots of each speed group, with the duration of a job there.
    groups: list[tuple[int, DurationEstimate]]
    #: The number of GPUs with these slots.
    gpus: int
    #: The games of a job that is not sized by its duration, and the most games of a job that is.
    fixed_job_games: int
    max_job_games: int
    #: The slots of each node and device type, with the duration of a job there.
    nodes: Sequence[tuple[str, int, DurationEstimate]] = ()

    @property
    def slots(self) -> int:
        return sum(slots for slots, _ in self.groups)

    @property
    def start_ms(self) -> float:
        return sum(slots * estimate.start_ms for slots, estimate in self.groups) / self.slots

    def count_games_in_flight(self, job_ms: int) -> int:
        """Return the games of one job on every slot."""
        return sum(slots * self._count_job_games(estimate, job_ms) for slots, estimate in self.groups)

    def are_jobs_capped(self, job_ms: int) -> bool:
        """Return whether `max_job_games` keeps all jobs shorter than this duration."""
        return bool(job_ms) and all(estimate.estimate_size(job_ms) > self.max_job_games for _, estimate in self.groups)

    def estimate_job_ms(self, games: int) -> float:
        """Return the mean duration of a job with this many games."""
        return sum(slots * estimate.estimate_duration_ms(games) for slots, estimate in self.groups) / self.slots

    def estimate_games_per_ms(self, job_ms: int, training_slots: float = 0) -> float:
        """Return the rate of self-play while training occupies some slots. Training gets the fastest machines."""
        slot_rates = [(self._estimate_slot_rate(estimate, job_ms), slots) for slots, estimate in self.groups]
        rate = 0.0
        for slot_rate, slots in sorted(slot_rates, reverse=True):
            taken_slots = min(training_slots, slots)
            training_slots -= taken_slots
            rate += (slots - taken_slots) * slot_rate
        return rate

    def estimate_games_per_slot_ms(self, job_ms: int, training_slots: float) -> float:
        """Return the mean rate of the slots that training leaves, or of all slots if training leaves none."""
        taken_slots = training_slots if training_slots < self.slots else 0
        return self.estimate_games_per_ms(job_ms, taken_slots) / (self.slots - taken_slots)

    def count_slots_for_rate(self, games_per_ms: float, job_ms: int, training_slots: float, share: float) -> float:
        """Return the slots for training and for this rate of self-play, on the machines that are not surplus.

        The mean speed of all machines would give too few slots if the cheapest machines are slow. The fleet must
        come from `sort_fleet_for_packing`.
        """
        mean_rate = self.estimate_games_per_slot_ms(job_ms, training_slots)
        slot_count = games_per_ms / mean_rate + training_slots
        if len(self.groups) == 1 or slot_count >= share * self.slots:
            return slot_count
        slot_count, missing_rate = training_slots, games_per_ms
        estimate_slot_rate = cache(partial(self._estimate_slot_rate, job_ms=job_ms))
        for _, slots, estimate in self.nodes:
            taken_slots = min(training_slots, share * slots)
            training_slots -= taken_slots
            slot_rate = estimate_slot_rate(estimate)
            playing_slots = min(share * slots - taken_slots, missing_rate / slot_rate)
            slot_count += playing_slots
            missing_rate -= playing_slots * slot_rate
        return slot_count + missing_rate / mean_rate

    def estimate_games_per_machine_ms(self, job_ms: int) -> float:
        """Return the mean rate of one GPU, or of one slot if self-play needs no GPU."""
        return self.estimate_games_per_ms(job_ms) / (self.gpus or self.slots)

    def estimate_games_per_training_ms(self, job_ms: int) -> float:
        """Return the same rate for the fastest machine, which is what the time of training costs."""
        slot_rate = max(self._estimate_slot_rate(estimate, job_ms) for _, estimate in self.groups)
        return slot_rate * self.slots / (self.gpus or self.slots)

    def _estimate_slot_rate(self, estimate: DurationEstimate, job_ms: int) -> float:
        games = self._count_job_games(estimate, job_ms)
        return games / max(estimate.estimate_duration_ms(games), 1)

    def _count_job_games(self, estimate: DurationEstimate, job_ms: int) -> int:
        return min(estimate.estimate_size(job_ms), self.max_job_games) if job_ms else self.fixed_job_games


def sort_fleet_for_packing(state: State, fleet: SelfplayFleet) -> SelfplayFleet:
    """Return the fleet with its nodes in the order in which the config takes them."""
    if len(fleet.groups) == 1:
        return fleet
    needs = state.resource_needs(state.stored_configs[fleet.key].selfplay.stage)
    capacities = {name: slots for name, slots, _ in fleet.nodes}
    names = sort_nodes_for_packing(state, capacities, needs, [state.timings[fleet.key].training_node or ""])
    positions = {name: position for position, name in enumerate(names)}
    return replace(fleet, nodes=sorted(fleet.nodes, key=lambda node: positions[node[0]]))


@dataclass(frozen=True, slots=True)
class _Capacity:
    #: The number of slots by device type and node.
    slots: Mapping[tuple[str, str], int]
    gpus: int


def measure_selfplay_fleets(state: State, nodes: NodeCache | None = None) -> dict[str, SelfplayFleet]:
    """Return the fleet of each config with independent stages, if a present device type has completed a job.

    A caller that has just refreshed the node cache passes it as `nodes`.
    """
    keys = [key for key, config in state.configs().items() if config.training.is_independent and key in state.timings]
    if not keys:
        return {}
    if nodes is None:
        nodes = get_node_cache(state)
        nodes.refresh(state)
    count_capacity = cache(partial(_count_capacity, state, nodes))
    fleets = {}
    for key in keys:
        needs = state.resource_needs(state.stored_configs[key].selfplay.stage)
        if fleet := _measure_fleet(state, key, count_capacity(needs)):
            fleets[key] = fleet
    return fleets


def _count_capacity(state: State, nodes: NodeCache, needs: Needs) -> _Capacity:
    slots_by_device: dict[tuple[str, str], int] = defaultdict(int)
    gpu_count = 0
    for name, slots in nodes.get_selfplay_job_capacities(state, needs).items():
        if slots and needs.gpus:
            gpus = state.peers[name].facts.gpus
            gpu_count += len(gpus)
            # The GPUs of one node can be of different types.
            for slot in range(slots):
                slots_by_device[gpus[slot % len(gpus)].name, name] += 1
        elif slots:
            slots_by_device[CPU_DEVICE, name] = slots
    return _Capacity(slots_by_device, gpu_count)


def _measure_fleet(state: State, key: str, capacity: _Capacity) -> SelfplayFleet | None:
    row, excluded_nodes = state.timings[key], find_excluded_nodes(state, key)
    slots_by_group: dict[str, int] = defaultdict(int)
    node_groups = [
        (node, slots, find_group(row, device, node))
        for (device, node), slots in capacity.slots.items()
        if node not in excluded_nodes
    ]
    for _, slots, group in node_groups:
        slots_by_group[group] += slots
    measured_slots = {group: slots for group, slots in slots_by_group.items() if group in row.selfplay}
    if not measured_slots:
        return None
    # A new device type is assumed to be like the most common of the others.
    largest_group = max(sorted(measured_slots), key=measured_slots.__getitem__)
    measured_slots[largest_group] += sum(slots_by_group.values()) - sum(measured_slots.values())
    fixed_ms = get_selfplay_fixed_ms(row)
    units_per_game = count_units_per_game(row, find_current_depth(state, key))
    estimates = {
        group: estimate_duration(row.selfplay[group], fixed_ms).convert_to_games(units_per_game)
        for group in measured_slots
    }
    groups = [(slots, estimates[group]) for group, slots in measured_slots.items()]
    nodes = [(node, slots, estimates.get(group, estimates[largest_group])) for node, slots, group in node_groups]
    fixed_job_games = limit_job_games(state, key, state.stored_configs[key].selfplay.games_per_job)
    return SelfplayFleet(key, groups, capacity.gpus, fixed_job_games, count_max_job_games(state, key), nodes)


def compute_mean_games_per_job(state: State, nodes: NodeCache | None = None) -> dict[str, float]:
    """Return the mean number of games per self-play job, for configs whose jobs are sized by node speed.

    Running jobs can be probes, or have an earlier size, so they count only for a config without a measured fleet.
    """
    running_games: dict[str, list[int]] = {}
    for names in state.index.live_jobs.values():
        for name in names:
            job = state.jobs[name]
            if job.games:
                running_games.setdefault(job.config, []).append(job.games)
    mean_games = {key: sum(counts) / len(counts) for key, counts in running_games.items()}
    for key, fleet in measure_selfplay_fleets(state, nodes).items():
        mean_games[key] = fleet.count_games_in_flight(state.configs()[key].selfplay.job_ms) / fleet.slots
    return mean_games
