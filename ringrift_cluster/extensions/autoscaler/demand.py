"""Determines the work that needs more machines: pending items, and self-play that the pipeline could still use."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cache, partial
from itertools import islice
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.fleet import compute_mean_games_per_job, measure_selfplay_fleets
from ringrift_cluster.controllers.sizing.search import count_jobs_of_deeper_search, is_deepened_item
from ringrift_cluster.controllers.sizing.shares import compute_machine_shares, compute_max_share
from ringrift_cluster.controllers.training.failed_generations import find_training_failure
from ringrift_cluster.controllers.training.selfplay_limits import compute_selfplay_job_limit
from ringrift_cluster.scheduler.gpu_sharing import build_max_jobs_per_gpu_function, count_selfplay_jobs_fitting_node
from ringrift_cluster.scheduler.line_sharing import choose_lines_per_job
from ringrift_cluster.scheduler.selfplay_failures import find_selfplay_failures
from ringrift_cluster.scheduler.surplus import get_usable_job_count
from statemachine.artifacts.result_space import list_nodes_that_hold_back_lines
from statemachine.conditions import Condition
from statemachine.jobs.time_limits import has_outlasted_node
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.work import SWEEP_TEMPLATE_PREFIX, WorkStatus
from statemachine.settings import Autoscaling
from statemachine.settings.automatic_sizes import apply_sizes
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import (
    EXCLUSIVE_TYPES,
    find_item_obstacle,
    find_placement_obstacle,
    find_unavailable_input_obstacle,
    needs_whole_gpu,
)
from statemachine.work.excluded_nodes import find_excluded_nodes
from statemachine.work.project_versions import version_for_template_name

#: Maximum number of items examined per work type and config. The rest are assumed to be like the last one examined.
MAX_EXAMINED_ITEMS = 200
#: The name of the controller that queues self-play.
SELFPLAY_CONTROLLER = "population"
#: Maximum number of configs whose reasons are listed in a decision.
MAX_LISTED_CONFIGS = 3


class JobProgramIdentity(NamedTuple):
    """What a job runs. `version` is empty if the template does not belong to a project."""

    work_type: str
    template: str
    version: str

    def __str__(self) -> str:
        text = f"{self.work_type} with template {self.template}"
        return f"{text} at version {self.version[:12]}" if self.version else text


def _get_program_for_new_job(
    state: State, work_type: str, template: str, config: str, version: str = ""
) -> JobProgramIdentity:
    return JobProgramIdentity(work_type, template, version_for_template_name(state, template, config, version) or "")


class WaitingDemand(Struct, frozen=True):
    """A number of pending items with the same program and resource needs that are waiting only for a node."""

    program: JobProgramIdentity
    needs: Needs
    items: int
    #: Time since which the oldest of the items has been ready to run.
    since_ms: int = 0
    #: The nodes that get no job of the items' config.
    excluded_nodes: frozenset[str] = frozenset()

    @property
    def work_type(self) -> str:
        return self.program.work_type


#: The program, the resource needs and the excluded nodes of a `WaitingDemand`.
type _DemandKey = tuple[JobProgramIdentity, Needs, frozenset[str]]


def group_pending_items_into_demands(state: State) -> list[WaitingDemand]:
    """Group the items that are ready to run by program and resource needs, largest group first.

    A growth attempt never causes a rental, so neither its items nor those that wait because of it are counted.
    The items of a deepened search are not counted either. Their group remains, in case no node can run them.
    The lines of a sweep that would share a job count as one item.
    """
    is_unavailable = cache(partial(availability.is_artifact_unavailable, state))
    counts: Counter[_DemandKey] = Counter()
    since_ms: dict[_DemandKey, int] = {}
    deepened_groups = set()
    is_store_full = bool(list_nodes_that_hold_back_lines(state))
    program_of = cache(partial(_get_program_for_new_job, state))
    for work_type, config, group in state.index.groups():
        if config in state.index.growth_parents:
            continue
        last_key = None
        excluded_nodes = frozenset(find_excluded_nodes(state, config))
        for _, _, name in islice(group.queue, MAX_EXAMINED_ITEMS):
            item = state.work[name]
            if not item.spec.template:
                continue
            if find_item_obstacle(state, item, state.now_ms) or (item.line and is_store_full):
                continue
            if has_outlasted_node(state, item):
                continue  # Another machine would reach its time limit too.
            # A rented machine is not known to be on a gang's network, so it would stay idle.
            if find_unavailable_input_obstacle(item, is_unavailable) or state.resource_needs(item.spec).nodes > 1:
                continue
            program = program_of(work_type, item.spec.template, config, item.spec.version)
            last_key = program, state.resource_needs(item.spec), excluded_nodes
            since_ms[last_key] = min(since_ms.get(last_key, state.now_ms), item.ready_at_ms)
            if is_deepened_item(state, item):
                deepened_groups.add(last_key)
                last_key = None
                continue
            counts[last_key] += 1
            if work_type in EXCLUSIVE_TYPES:
                break
        else:
            # The unexamined items are assumed to resemble the last one, unless a pause may be holding them.
            if last_key is not None and config not in state.paused_configs:
                counts[last_key] += max(len(group.queue) - MAX_EXAMINED_ITEMS, 0)
    for key, count in counts.items():
        program, _, _ = key
        if program.template.startswith(SWEEP_TEMPLATE_PREFIX):
            counts[key] = math.ceil(count / choose_lines_per_job(state, program.work_type))
    for node, held_needs in _iter_resources_held_by_growth(state):
        for key, count in counts.most_common():
            program, needs, _ = key
            if count > 0 and can_idle_node_run_work(state, node, program.work_type, needs):
                counts[key] -= _count_displaced_items(state, node, held_needs, needs)
                break
    groups = [(key, count) for key, count in counts.most_common() if count > 0]
    groups += [(key, 0) for key in since_ms if key in deepened_groups and counts[key] <= 0]
    return [
        WaitingDemand(program, needs, count, since_ms[program, needs, excluded_nodes], excluded_nodes)
        for (program, needs, excluded_nodes), count in groups
    ]


def _iter_resources_held_by_growth(state: State) -> Iterator[tuple[Peer, Needs]]:
    """Yield the node and the resources of each job of a growth attempt, and of each GPU that is being freed for one."""
    attempts = [key for key in state.index.growth_parents if state.config(key) is not None]
    if not attempts:
        return
    for names in state.index.live_jobs.values():
        for job in (state.jobs[name] for name in names):
            if job.config in attempts and job.peer in state.peers and not job.replaced:
                needs = state.resource_needs(state.work[job.work].spec)
                is_exclusive = needs_whole_gpu(job.work_type, needs)
                yield state.peers[job.peer], replace(needs, vram_bytes=0) if is_exclusive else needs
    for key in attempts:
        item = state.work.get(state.index.unique.get(f"training/{key}", ""))
        if item is None or item.status is not WorkStatus.PENDING or find_item_obstacle(state, item, state.now_ms):
            continue
        needs = state.resource_needs(item.spec)
        nodes = (node for node in state.peers.values() if can_idle_node_run_work(state, node, "training", needs))
        if needs.gpus and (node := next(nodes, None)) is not None:
            yield node, replace(needs, vram_bytes=0)


def _count_displaced_items(state: State, node: Peer, held_needs: Needs, needs: Needs) -> int:
    """Return how many items with `needs` could run on the resources that a growth attempt holds on a node."""
    if not needs.gpus:
        return -(-held_needs.cpu_slots // max(needs.cpu_slots, 1))
    if held_needs.vram_bytes or not held_needs.gpus:
        return min(held_needs.gpus, 1)
    jobs_per_node = count_selfplay_jobs_fitting_node(state, node, needs, build_max_jobs_per_gpu_function(state))
    return -(-jobs_per_node * held_needs.gpus // len(node.facts.gpus))


def can_idle_node_run_work(state: State, node: Peer, work_type: str, needs: Needs) -> bool:
    """Check whether a node could run an item if the node were idle."""
    return find_placement_obstacle(node, work_type, needs, (), state.limits) is None


def _count_jobs_worth_renting(state: State, key: str, job_games: float) -> int:
    """Return the most self-play jobs while the trainer's limit is unknown.

    The lead keeps the present machines busy during training, so it holds many consecutive jobs for each of them.
    """
    timings = state.timings.get(state.find_owner_of_sizes(key))
    measured_at_ms = timings.training.at_ms if timings is not None and timings.training is not None else 0
    # Newer nodes do not count, or the fleet would double again after each boot, without a new measurement.
    earlier_nodes = (node for node in state.peers.values() if node.joined_at_ms < measured_at_ms)
    # The jobs of a departing node have no capacity, so they would cause another rental after each boot.
    staying_nodes = (node for node in state.peers.values() if not node.draining and node.status is not PeerStatus.DEAD)
    initial_jobs = math.ceil(apply_sizes(state.stored_configs[key], None).selfplay.ahead_games / job_games)
    current_jobs = _count_selfplay_jobs(state, key, staying_nodes)
    return max(initial_jobs, current_jobs, 2 * _count_selfplay_jobs(state, key, earlier_nodes))


def _count_selfplay_jobs(state: State, key: str, nodes: Iterable[Peer]) -> int:
    jobs = (state.jobs[name] for node in nodes for name in state.index.live_jobs_of(node.peer))
    return sum(job.work_type == "selfplay" and job.config == key for job in jobs)


def _add_jobs_of_deeper_searches(state: State, jobs_by_config: Mapping[str, float]) -> dict[str, float]:
    """Return the jobs of each config, including those for which its search would deepen.

    A search deepens only with its config's share of the machines. If another config neither uses its share nor
    passes it on, further machines would be surplus, and would be returned and rented again.
    """
    configs = {key: config for key, config in state.configs().items() if config.enabled}
    if not any(config.selfplay.max_simulations for config in configs.values()):
        return dict(jobs_by_config)
    shares, fleets = compute_machine_shares(state, configs), measure_selfplay_fleets(state)
    uses_gpus = {key: state.resource_needs(config.selfplay.stage).gpus > 0 for key, config in configs.items()}
    usable_slots = {True: math.inf, False: math.inf}
    deeper_jobs = {}
    for key in configs:
        jobs, fleet = jobs_by_config.get(key, 0), fleets.get(state.find_owner_of_sizes(key))
        deeper_jobs[key] = count_jobs_of_deeper_search(state, key, fleet, shares[key]) if fleet else 0
        max_share = compute_max_share(state, key, fleets)
        if max_share == math.inf or (max_share and not jobs):
            usable_slots[uses_gpus[key]] = min(usable_slots[uses_gpus[key]], jobs / shares[key])
    # A rounding error must not rent a machine.
    share_jobs = {key: round(shares[key] * usable_slots[uses_gpus[key]], 6) for key in configs}
    return {key: max(jobs, min(deeper_jobs[key], share_jobs[key])) for key, jobs in jobs_by_config.items()}


class SelfplayDemand:
    """The self-play jobs that the pipeline could use beyond the capacity of the nodes. Empty without `fill_budget`."""

    def __init__(self, state: State, policy: Autoscaling, nodes: Iterable[Peer], rented: Collection[str]) -> None:
        self._state = state
        #: The number of jobs without a node, by resource needs. It is infinite if a config has no `ahead_games`.
        self.jobs: dict[Needs, float] = {}
        #: The programs that the configs run, regardless of the capacity of the nodes. They count no items.
        self.demands: list[WaitingDemand] = []
        #: The reasons why configs need no more self-play.
        self.limits: list[str] = []
        #: The nodes that are excluded from every config with these resource needs.
        self._excluded_nodes: dict[Needs, set[str]] = {}
        if not policy.fill_budget:
            return
        self._max_jobs_per_gpu = cache(build_max_jobs_per_gpu_function(state))
        self._add_demand_per_game_config()
        for node in nodes:
            self.add_node(node)
        self._drop_demand_if_machines_are_idle(rented)

    def count_jobs_fitting_node(self, node: Peer, needs: Needs) -> int:
        """Return the number of self-play jobs with these needs that a node runs at once."""
        if node.peer in self._excluded_nodes.get(needs, ()):
            return 0
        return count_selfplay_jobs_fitting_node(self._state, node, needs, self._max_jobs_per_gpu)

    def add_node(self, node: Peer) -> None:
        """Subtract a node's capacity from the demand."""
        for needs in list(self.jobs):
            self.jobs[needs] -= self.count_jobs_fitting_node(node, needs)
            if self.jobs[needs] <= 0:
                del self.jobs[needs]
                self.limits.append("more nodes would put self-play ahead of training (selfplay.ahead_games)")

    def _add_demand_per_game_config(self) -> None:
        state = self._state
        configs = {key: config for key, config in state.configs().items() if config.enabled and config.selfplay.stock}
        if not state.controller(SELFPLAY_CONTROLLER).enabled:
            self.limits.append(f"self-play is paused because controller/{SELFPLAY_CONTROLLER} is disabled")
            return
        if not configs:
            self.limits.append("no config has self-play enabled")
        games_per_job = compute_mean_games_per_job(state)
        reasons = []
        jobs_by_config = {}
        for key, config in configs.items():
            job_games = games_per_job.get(key, config.selfplay.games_per_job)
            jobs = compute_selfplay_job_limit(state, key, config, job_games)
            if isinstance(jobs, Condition):
                reasons.append(f"{key}: {jobs.cause}")
            elif find_selfplay_failures(state, key) is not None:
                reasons.append(f"self-play of {key} is failing")
            elif failure := find_training_failure(state, key, config):
                reasons.append(f"{key}: {failure.cause}")
            else:
                needs = state.resource_needs(config.selfplay.stage)
                if config.training.is_automatic("ahead_games"):
                    # An automatic lead follows the current machines, so only the trainer's speed limits the demand.
                    usable_jobs = get_usable_job_count(state, key, config)
                    jobs = usable_jobs or min(jobs, _count_jobs_worth_renting(state, key, job_games))
                jobs_by_config[key] = jobs
                program = _get_program_for_new_job(state, "selfplay", config.selfplay.stage.template, key)
                self.demands.append(WaitingDemand(program, needs, 0))
        for key, job_count in _add_jobs_of_deeper_searches(state, jobs_by_config).items():
            needs = state.resource_needs(configs[key].selfplay.stage)
            self.jobs[needs] = self.jobs.get(needs, 0) + job_count
            if job_count:
                excluded_nodes = set(find_excluded_nodes(state, key))
                self._excluded_nodes[needs] = self._excluded_nodes.get(needs, excluded_nodes) & excluded_nodes
        self.limits += reasons[:MAX_LISTED_CONFIGS]

    def _drop_demand_if_machines_are_idle(self, rented: Collection[str]) -> None:
        """Stop filling while a rented machine gets no self-play. More machines would be idle too."""
        state = self._state
        for name in rented:
            node = state.peers.get(name)
            if node is None or node.status is not PeerStatus.ALIVE or node.draining or state.index.live_jobs_of(name):
                continue
            for needs in list(self.jobs):
                if self.count_jobs_fitting_node(node, needs):
                    del self.jobs[needs]
                    self.limits.append(f"{name} can run self-play but has no job")
