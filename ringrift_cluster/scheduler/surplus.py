"""Finds the machines that the pipelines do not need, because training cannot use more games.

The configs take the machines in a fixed order, until each has room for its trainer, for the self-play jobs that the
trainer can use, and for its matches. The remaining machines are the surplus. The order does not depend on the load or
on measurements, so the same machines stay idle for long enough to be returned.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ringrift_cluster.scheduler.gpu_performance import rate_gpus_of_node
from ringrift_cluster.scheduler.gpu_sharing import build_max_jobs_per_gpu_function, count_selfplay_jobs_fitting_node
from ringrift_cluster.scheduler.match_budget import MATCH_SHARE
from ringrift_cluster.scheduler.node_judgement import NodeJudge, build_spec_of_stage
from statemachine.accounting.depth_scaling import find_current_depth
from statemachine.accounting.prices import current_price_microcents
from statemachine.commands.origins import LOOP_PURPOSES, Purpose
from statemachine.nodes.rental_use import find_last_use_ms, list_live_jobs
from statemachine.origins import get_item_origin
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.training_nodes import find_previous_node

#: The work that a config creates by itself in every generation.
PACKED_PURPOSES = LOOP_PURPOSES | {Purpose.CALIBRATION, Purpose.AUDIT}
#: Returns the number of jobs with given resource needs that each node runs at once.
CapacityFunction = Callable[[Needs], Mapping[str, int]]


@dataclass(frozen=True, slots=True)
class Surplus:
    #: The surplus nodes, numbered from 1 in the order in which they would be needed.
    positions: Mapping[str, int] = field(default_factory=dict)
    #: The surplus nodes that are rented or have a price.
    paid_nodes: frozenset[str] = frozenset()
    #: By config, the number of surplus nodes that could play its games, and have no other use such as a user's command.
    machine_counts: Mapping[str, int] = field(default_factory=dict)
    #: The nodes that have the room for self-play and for matches, by work type and config.
    needed_nodes: Mapping[tuple[str, str], Sequence[str]] = field(default_factory=dict)


def get_usable_job_count(state: State, key: str, config: GameConfig) -> int:
    """Return the number of concurrent self-play jobs whose games training can use, or 0 if no such limit applies."""
    owner = state.find_owner_of_sizes(key)
    row = state.sizes.get(owner)
    jobs = row.sizes.usable_jobs if row is not None and config.training.is_automatic("ahead_games") else 0
    if not jobs or owner == key:
        return jobs
    depth, owner_depth = find_current_depth(state, key), find_current_depth(state, owner)
    if not depth or not owner_depth or depth == owner_depth:
        return jobs
    # The trainer's slots and the one spare job do not depend on the depth.
    constant_jobs = min(_count_trainer_slots(state, owner) + 1, jobs - 1)
    return math.ceil(constant_jobs + (jobs - constant_jobs) * depth / owner_depth)


def _count_trainer_slots(state: State, key: str) -> float:
    """Return the self-play jobs that a config's trainer displaces on its latest node."""
    config, timings = state.stored_configs[key], state.timings.get(key)
    training, selfplay = state.resource_needs(config.training.stage), state.resource_needs(config.selfplay.stage)
    if not selfplay.gpus:
        return training.cpu_slots * training.nodes / max(selfplay.cpu_slots, 1)
    node = state.peers.get(timings.training_node or "") if timings else None
    if node is None:
        return 0
    slots = count_selfplay_jobs_fitting_node(state, node, selfplay, build_max_jobs_per_gpu_function(state))
    return training.gpus * training.nodes * slots / max(len(node.facts.gpus), 1)


def is_packed_item(item: Work) -> bool:
    return get_item_origin(item).purpose in PACKED_PURPOSES


def is_paid_node(state: State, name: str) -> bool:
    machine = state.machines().get(name)
    return machine is not None and (machine.rented is not None or bool(current_price_microcents(state, name)))


def sort_nodes_for_packing(
    state: State, capacities: Mapping[str, int], needs: Needs, kept_nodes: Collection[str]
) -> list[str]:
    """Return the nodes with capacity: those that stay anyway, then the cheapest for their work, then the fastest."""
    voters = {voter.node for voter in state.voters.voters}

    def rank_node(name: str) -> tuple[tuple[float, ...], str]:
        peer, machine = state.peers[name], state.machines().get(name)
        gpu_powers = rate_gpus_of_node(peer).values()
        power = max(sum(gpu_powers), 1) if needs.gpus else capacities[name]
        is_rented, price_per_power = False, 0.0
        if machine is not None and name not in voters:
            is_rented = machine.rented is not None
            price_per_power = (current_price_microcents(state, name) or 0) / power
        speed = power / len(gpu_powers) if needs.gpus else power
        wastes_gpus = bool(gpu_powers) and not needs.gpus
        return (name not in kept_nodes, is_rented, price_per_power, wastes_gpus, bool(peer.ephemeral), -speed), name

    return sorted((name for name, capacity in capacities.items() if capacity), key=rank_node)


class _Demand(NamedTuple):
    work_type: str
    key: str
    stage: Stage
    jobs: float


def find_surplus(state: State, judge: NodeJudge, get_capacities: CapacityFunction) -> Surplus:
    configs = {
        key: config
        for key, config in state.configs().items()
        if config.enabled and config.selfplay.stock and get_usable_job_count(state, key, config)
    }
    usable_jobs: dict[Needs, int] = defaultdict(int)
    for key, config in configs.items():
        usable_jobs[state.resource_needs(config.selfplay.stage)] += get_usable_job_count(state, key, config)
    if all(jobs >= sum(get_capacities(needs).values()) for needs, jobs in usable_jobs.items()):
        return Surplus()

    packing = _Packing(state, judge, configs, get_capacities)
    demands = []
    for key, config in configs.items():
        # The usable jobs include the slots of the trainer.
        selfplay_jobs = max(get_usable_job_count(state, key, config) - packing.add_trainer(key, config), 1)
        demands.append(_Demand("selfplay", key, config.selfplay.stage, selfplay_jobs))
        demands.append(_Demand("evaluation", key, config.gate.stage, _count_match_jobs(state, key, selfplay_jobs)))
    # A demand that few nodes can meet chooses first.
    demands.sort(key=lambda demand: len(packing.list_nodes(demand.stage)))
    for demand in demands:
        packing.add_demand(demand)

    candidates = dict.fromkeys(name for demand in demands for name in packing.list_nodes(demand.stage))
    names = [name for name in candidates if name not in packing.kept_nodes and not _is_on_trial(state, name)]
    other_node_count = len(candidates) - len(names)
    del names[: max(_count_nodes_for_backlog(state, configs) - other_node_count, 0)]
    unused_nodes = {name for name in names if not packing.list_other_jobs(name)}
    machine_counts = {
        key: len(unused_nodes.intersection(packing.list_nodes(config.selfplay.stage)))
        for key, config in configs.items()
    }
    return Surplus(
        positions={name: position for position, name in enumerate(names, start=1)},
        paid_nodes=frozenset(name for name in names if is_paid_node(state, name)),
        machine_counts=machine_counts,
        needed_nodes=packing.needed_nodes,
    )


def _count_match_jobs(state: State, key: str, selfplay_jobs: float) -> float:
    """Return the mean number of jobs of the matches that each generation needs, and of the routine matches."""
    timings = state.timings.get(key)
    required_share = timings.required_match_time.machine_ms / max(timings.selfplay_time.machine_ms, 1) if timings else 0
    return selfplay_jobs * (required_share + MATCH_SHARE)


def _is_on_trial(state: State, name: str) -> bool:
    """A rented machine that never got a job would count as evidence against its machine type."""
    return name in state.rentals.machines and not find_last_use_ms(state, name)


def _count_nodes_for_backlog(state: State, keys: Iterable[str]) -> int:
    """Return the number of nodes below which the autoscaler would rent machines again for the waiting matches."""
    pending_count = sum(state.index.count_open_items("evaluation", key, WorkStatus.PENDING) for key in keys)
    return math.ceil(pending_count / state.autoscaling.pending_per_node)


class _Packing:
    """Divides the nodes among configs. The GPUs and the CPU slots of a node are divided separately."""

    def __init__(self, state: State, judge: NodeJudge, keys: Collection[str], get_capacities: CapacityFunction) -> None:
        self._state = state
        self._judge = judge
        self._keys = keys
        self._get_capacities = get_capacities
        self.kept_nodes: set[str] = set()
        self.needed_nodes: dict[tuple[str, str], list[str]] = {}
        #: The part of a node that has been given away, by node and by whether it is a part of the GPUs.
        self._used_parts: dict[tuple[str, bool], float] = {}
        self._orders: dict[Needs, list[str]] = {}

    def list_nodes(self, stage: Stage) -> list[str]:
        """Return the nodes that can run a stage, in the order of packing. Add all trainers first."""
        needs = self._state.resource_needs(stage)
        if needs not in self._orders:
            capacities = self._get_capacities(needs)
            self._orders[needs] = sort_nodes_for_packing(self._state, capacities, needs, self.kept_nodes)
        return self._orders[needs]

    def list_other_jobs(self, name: str) -> list[Job]:
        """Return the jobs of a node that belong to no demand. A gang has no node of its own."""
        state = self._state
        return [
            job
            for job in list_live_jobs(state, name)
            if job.config not in self._keys or job.gang or not is_packed_item(state.work[job.work])
        ]

    def add_trainer(self, key: str, config: GameConfig) -> float:
        """Keep the node of a config's trainer, and return the number of self-play jobs that the trainer displaces."""
        state = self._state
        needs, selfplay_needs = state.resource_needs(config.training.stage), state.resource_needs(config.selfplay.stage)
        name = find_previous_node(state, key, config, "training")
        spec = build_spec_of_stage("training", key, config.training.stage)
        if name is None or needs.nodes > 1 or name in self._judge.find_barred_nodes(state, spec):
            return 0
        facts, uses_gpus = state.peers[name].facts, needs.gpus > 0
        part = needs.gpus / len(facts.gpus) if uses_gpus else needs.cpu_slots / max(facts.cpu_slots, 1)
        self._take_part(name, part, of_gpus=uses_gpus)
        self.kept_nodes.add(name)
        if uses_gpus != (selfplay_needs.gpus > 0):
            return 0
        return part * self._get_capacities(selfplay_needs).get(name, 0)

    def add_demand(self, demand: _Demand) -> None:
        """Give a demand the first nodes that have room left."""
        state, needs = self._state, self._state.resource_needs(demand.stage)
        capacities, uses_gpus = self._get_capacities(needs), needs.gpus > 0
        spec = build_spec_of_stage(demand.work_type, demand.key, demand.stage)
        # Self-play fills the room of the matches between two tests, so that room must be sound for self-play too.
        selfplay = build_spec_of_stage("selfplay", demand.key, state.configs()[demand.key].selfplay.stage)
        doubtful_nodes = self._judge.judge_doubtful_nodes(state, selfplay)
        missing_jobs = demand.jobs
        # Matches can take turns with self-play, so they keep no paid node if self-play needs none.
        names = [name for name in self.needed_nodes.get(("selfplay", demand.key), ()) if capacities.get(name)]
        avoids_paid_nodes = bool(names) and not any(is_paid_node(state, name) for name in names)
        for name in self.list_nodes(demand.stage):
            if avoids_paid_nodes and is_paid_node(state, name):
                continue
            # A node that other work fills stays open too, or the config could never claim its share of that node.
            self.kept_nodes.add(name)
            free_jobs = round((1 - self._get_used_part(name, of_gpus=uses_gpus)) * capacities[name], 6)
            if free_jobs <= 0 or name in doubtful_nodes or not self._judge.is_node_usable(state, name, spec):
                continue
            names.append(name)
            self._take_part(name, min(free_jobs, missing_jobs) / capacities[name], of_gpus=uses_gpus)
            missing_jobs -= free_jobs
            if missing_jobs <= 0:
                break
        self.needed_nodes[demand.work_type, demand.key] = names

    def _take_part(self, name: str, part: float, *, of_gpus: bool) -> None:
        self._used_parts[name, of_gpus] = self._get_used_part(name, of_gpus=of_gpus) + part

    def _get_used_part(self, name: str, *, of_gpus: bool) -> float:
        if (name, of_gpus) not in self._used_parts:
            facts, jobs = self._state.peers[name].facts, self.list_other_jobs(name)
            if of_gpus:
                part = len({uuid for job in jobs for uuid in job.gpus}) / len(facts.gpus)
            else:
                part = sum(job.needs.cpu_slots for job in jobs if not job.gpus) / max(facts.cpu_slots, 1)
            ram_part = sum(job.needs.ram_bytes for job in jobs) / max(facts.ram_bytes, 1)
            self._used_parts[name, of_gpus] = max(part, ram_part)
        return self._used_parts[name, of_gpus]
