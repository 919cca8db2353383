"""Computes the fair share of machine time for each work type and game config, and compares it with actual usage.

The `schedule` setting defines the shares of work types. A config's share follows from its priority, which is the sum of
five terms:

- `weight`: the config's setting of that name.

- `elo`: 0 to 3, one point for every 100 Elo that the config's recent models gained.

- `curriculum`: -2 to 3, from the config's Elo gain per GPU-hour relative to other configs.

- `boost`: 0 to 6, set by the operator.

- `starvation`: 0 to 5, one point for every 12 minutes without a job, unless training is waiting.

Usage is the machine time of running jobs plus that of finished jobs, which decays over time. The jobs of a growth
attempt count as self-play of its parent config. All of a config's jobs count against its share of self-play.
`branch_shares` divides that usage among a config and its experiment branches.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import NamedTuple

from msgspec import Struct

from ringrift_cluster.scheduler.aging import is_aging_pass, is_queue_starving
from ringrift_cluster.scheduler.branch_shares import adjust_rank_for_lead, compute_leads, divide_usage
from ringrift_cluster.scheduler.critical_path import CriticalPathRank, compute_critical_path_rank
from ringrift_cluster.scheduler.curriculum import (
    LearningProgress,
    compute_curriculum_priorities,
    estimate_learning_progress,
)
from statemachine import generated_ids
from statemachine.accounting import usage
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.state import State

#: Minimum time charged for a running job. Without it, many jobs would start before the first one affected the shares.
MIN_JOB_CHARGE_MS = 600_000
ELO_PER_POINT = 100
STARVATION_MS_PER_POINT = 720_000
#: Minimum priority of a config, as a fraction of the mean priority.
MIN_PRIORITY_FRACTION = 0.25
#: The priority of configs that have no settings.
DEFAULT_PRIORITY = 10.0


class ConfigPriority(Struct, frozen=True):
    """The terms that determine a config's share of machine time."""

    weight: float
    elo: float
    curriculum: float
    boost: float
    starvation: float
    #: This config's fraction of the share that a parent config and its experiment branches divide among themselves.
    share: float = 1.0

    @property
    def total(self) -> float:
        return max(self.weight + self.elo + self.curriculum + self.boost + self.starvation, 0.0)


def compute_config_priorities(
    state: State, progress_by_config: Mapping[str, LearningProgress] | None = None
) -> dict[str, ConfigPriority]:
    """Return the priority of each enabled config."""
    configs = {key: config for key, config in state.configs().items() if config.enabled}
    if not progress_by_config:
        progress_by_config = {key: estimate_learning_progress(state, key) for key in configs}
    curriculum_terms = compute_curriculum_priorities(progress_by_config)
    priorities: dict[str, ConfigPriority] = {}
    for key, config in configs.items():
        # A branch uses its parent config's priority, so that both train under the same conditions.
        root_key = state.index.root_config(key)
        priority_source = root_key if root_key in configs else key
        family = (root_key, *state.index.branches.get(root_key, ()))
        family_weight = sum(max(configs[member].weight, 1) for member in family if member in configs)
        elo_points = progress_by_config[priority_source].elo / ELO_PER_POINT
        priorities[key] = ConfigPriority(
            weight=configs[priority_source].weight,
            elo=min(max(elo_points, 0.0), 3.0),
            curriculum=curriculum_terms[priority_source],
            boost=configs[priority_source].boost,
            starvation=_compute_starvation_bonus(state, priority_source),
            share=max(config.weight, 1) / family_weight,
        )
    return priorities


def _compute_starvation_bonus(state: State, key: str) -> float:
    """Return the starvation term, which grows while a config that has played before has no job.

    A config that trains, or waits to train, lacks no games, and a bonus would enlarge its share for good.
    """
    records = state.index.usage.get(key, {}).values()
    end_times = [record.at_ms for record in records if record.work_type in ("selfplay", "training")]
    is_training = generated_ids.build_unique_name(generated_ids.TRAINING, key) in state.index.unique
    if not end_times or is_training or state.index.count_live_jobs("selfplay", key):
        return 0.0
    return min((state.now_ms - max(end_times)) / STARVATION_MS_PER_POINT, 5.0)


def compute_config_shares(priorities: Mapping[str, ConfigPriority]) -> dict[str, float]:
    """Return the relative share of each config, with a minimum so that no config starves."""
    total_priority = sum(priority.total for priority in priorities.values())
    minimum = MIN_PRIORITY_FRACTION * total_priority / max(len(priorities), 1)
    if not minimum:
        minimum = 1.0
    return {key: max(priority.total, minimum) * priority.share for key, priority in priorities.items()}


class ShareTracker:
    """Tracks how much of a resource each consumer has used, relative to its fair share."""

    def __init__(self, get_weight: Callable[[str], float]) -> None:
        self._get_weight = get_weight
        self._total_usage = 0.0
        #: The sum of the weights of all registered consumers.
        self.total_weight = 0.0
        self.used: dict[str, float] = {}

    def add_usage(self, name: str, cost: float) -> None:
        """Add to a consumer's usage and register the consumer. A waiting consumer is registered with cost 0."""
        if name not in self.used:
            self.used[name] = 0.0
            self.total_weight += self._get_weight(name)
        self.used[name] += cost
        self._total_usage += cost

    def get_target_fraction(self, name: str) -> float:
        """Return a consumer's share as a fraction of the shares of all registered consumers."""
        self.add_usage(name, 0.0)
        return self._get_weight(name) / self.total_weight

    def get_entitled_usage(self, name: str) -> float:
        """Return the part of the total usage that a consumer is entitled to."""
        return self._total_usage * self.get_target_fraction(name)

    def get_usage_to_share_ratio(self, name: str) -> float:
        """Return the ratio of a consumer's usage to its fair usage."""
        return self.used.get(name, 0.0) / max(self.get_entitled_usage(name), 1.0)

    def is_over_share(self, name: str) -> bool:
        """Return whether a consumer exceeds its fair usage by more than one job's time. A smaller excess is noise."""
        return self.used.get(name, 0.0) - self.get_entitled_usage(name) > MIN_JOB_CHARGE_MS

    @property
    def fair_usage_per_weight(self) -> float:
        """The total usage divided by the total weight, which is the fair usage of a consumer with weight 1."""
        return self._total_usage / self.total_weight

    def get_usage_per_weight(self, name: str) -> float:
        """Return a consumer's usage divided by its weight.

        This sorts consumers in the same order as `get_usage_to_share_ratio`, but does not change when other consumers'
        usage does.
        """
        return self.used.get(name, 0.0) / self._get_weight(name)

    def get_usage_per_weight_minus_tolerance(self, name: str) -> float:
        """Return the `fair_usage_per_weight` at which a consumer no longer exceeds its share."""
        return (self.used[name] - MIN_JOB_CHARGE_MS) / self._get_weight(name)


class RunningJobUsage:
    """The machine time of running jobs. It is updated incrementally, because there may be tens of thousands of jobs."""

    def __init__(self, jobs: Iterable[Job] = ()) -> None:
        #: The grant time of each job, grouped by work type, config, number of GPUs and number of jobs per GPU.
        self._grant_times: dict[tuple[str, str, int, int], dict[str, int]] = {}
        for job in jobs:
            self.add_job(job)

    def add_job(self, job: Job) -> None:
        group = self._grant_times.setdefault(_build_usage_group_key(job), {})
        group[job.job] = job.granted_at_ms

    def remove_job(self, job: Job) -> None:
        group_key = _build_usage_group_key(job)
        del self._grant_times[group_key][job.job]
        if not self._grant_times[group_key]:
            del self._grant_times[group_key]

    def iter_machine_time_by_group(self, now_ms: int) -> Iterator[tuple[bool, str, str, float]]:
        """Yield (uses GPUs, work type, config, machine time) for each group of running jobs."""
        latest_ms = now_ms - MIN_JOB_CHARGE_MS
        for (work_type, config, gpus, sharers), grant_times in self._grant_times.items():
            # This runs for every job in every pass, and a conditional expression is faster than `min`.
            charged_from = [granted_ms if granted_ms < latest_ms else latest_ms for granted_ms in grant_times.values()]
            spent_ms = len(grant_times) * now_ms - sum(charged_from)
            yield gpus > 0, work_type, config, spent_ms * max(gpus, 1) / sharers

    def estimate_training_loop_ms(self, state: State, key: str) -> float:
        """Return the machine time of a config's jobs except matches. Self-play counts with its planned duration."""
        total_ms = 0.0
        for (work_type, config, gpus, sharers), grant_times in self._grant_times.items():
            if config == key and work_type != "evaluation":
                min_ms = state.configs()[key].selfplay.job_ms if work_type == "selfplay" else 0
                run_ms = sum(max(state.now_ms - granted_ms, min_ms) for granted_ms in grant_times.values())
                total_ms += run_ms * max(gpus, 1) / sharers
        return total_ms


def _build_usage_group_key(job: Job) -> tuple[str, str, int, int]:
    return job.work_type, job.config, len(job.gpus), job.sharers or 1


class UrgencyKey(NamedTuple):
    """A sort key for work items. Lower values are scheduled first."""

    #: The critical path rank, which is compared before fair shares. It is capped at `CriticalPathRank.TRAINING`.
    critical_rank: CriticalPathRank
    negated_priority: int
    blocked_result: CriticalPathRank


class FairShareBalance:
    """Compares the recent usage of work types and configs with their fair shares, separately for GPUs and CPUs."""

    def __init__(self, state: State, running: RunningJobUsage, shares: Mapping[str, float] | None = None) -> None:
        if shares is None:
            shares = compute_config_shares(compute_config_priorities(state))
        self.state = state
        self._now_ms = state.now_ms
        self._is_aging_pass = is_aging_pass(state)
        stage_priorities = [
            max(config.gate.stage.priority, config.training.stage.priority) for config in state.configs().values()
        ]
        #: A work item whose priority exceeds that of every gating and training stage is scheduled ahead of them.
        self._max_stage_priority = max(stage_priorities, default=1_000)
        self.types = {
            True: ShareTracker(state.schedule.weight_of_work_type),
            False: ShareTracker(state.schedule.weight_of_work_type),
        }

        def get_config_share(config: str) -> float:
            return shares.get(config, DEFAULT_PRIORITY)

        self._plays_on_gpu = {
            key: state.resource_needs(config.selfplay.stage).gpus > 0 for key, config in state.configs().items()
        }
        self.configs: dict[tuple[bool, str], ShareTracker] = defaultdict(lambda: ShareTracker(get_config_share))
        for record in state.usage.values():
            cost_ms: float = usage.decayed_usage_ms(record, state.now_ms)
            self._add_usage(record.on_gpu, record.work_type, record.config, cost_ms)
        for on_gpu, work_type, config, cost_ms in running.iter_machine_time_by_group(state.now_ms):
            self._add_usage(on_gpu, work_type, config, cost_ms)
        for work_type, config, group in state.index.groups():
            for _, _, head_name in islice(group.queue, 1):
                needs = state.resource_needs(state.work[head_name].spec)
                self._add_usage(needs.gpus > 0, work_type, config, 0.0)
        #: How far each config of an experiment is ahead of the others in machine time.
        self._leads: dict[str, float] = {}
        for parent in state.index.branches:
            self._divide_usage_of_family(parent, shares, running)

    def _divide_usage_of_family(self, parent: str, shares: Mapping[str, float], running: RunningJobUsage) -> None:
        on_gpu = self._plays_on_gpu.get(parent, False)
        family = (parent, *self.state.index.branches[parent])
        members = {key: shares[key] for key in family if key in shares and self._plays_on_gpu.get(key) is on_gpu}
        if parent not in members or len(members) == 1:
            return
        leads = compute_leads(self.state, parent, members, partial(running.estimate_training_loop_ms, self.state))
        self._leads |= leads
        tracker = self.get_config_tracker(on_gpu=on_gpu)
        usage_ms = sum(tracker.used.get(key, 0.0) for key in members)
        for key, part_ms in divide_usage(usage_ms, members, leads).items():
            tracker.add_usage(key, part_ms - tracker.used.get(key, 0.0))

    def charge_job(self, job: Job) -> None:
        """Charge the usage of a job that is running or about to start."""
        charged_until_ms = max(self._now_ms, job.granted_at_ms + MIN_JOB_CHARGE_MS)
        cost_ms = usage.job_machine_ms(job, charged_until_ms)
        self._add_usage(bool(job.gpus), job.work_type, job.config, cost_ms)

    def get_account(self, work_type: str, config: str) -> tuple[str, str]:
        """Return the work type and the config whose shares pay for this work."""
        parent = self.state.index.growth_parents.get(config)
        return (work_type, config) if parent is None else ("selfplay", parent)

    def _add_usage(self, on_gpu: bool, work_type: str, config: str, cost_ms: float) -> None:
        work_type, config = self.get_account(work_type, config)
        self.types[on_gpu].add_usage(work_type, cost_ms)
        self.configs[on_gpu, work_type].add_usage(config, cost_ms)
        if work_type != "selfplay" and self._plays_on_gpu.get(config) is on_gpu:
            self.get_config_tracker(on_gpu=on_gpu).add_usage(config, cost_ms)

    def get_config_tracker(self, *, on_gpu: bool) -> ShareTracker:
        """Return the usage by which self-play is divided, which includes the other jobs of each config."""
        return self.configs[on_gpu, "selfplay"]

    def get_config_usage_per_weight(self, config: str) -> float:
        return self.get_config_tracker(on_gpu=self._plays_on_gpu.get(config, True)).get_usage_per_weight(config)

    def is_work_type_over_share(self, work_type: str, *, on_gpu: bool) -> bool:
        """Return whether a work type has exceeded its fair share."""
        return self.types[on_gpu].is_over_share(work_type)

    def is_config_over_share(self, work_type: str, config: str, *, on_gpu: bool) -> bool:
        """Return whether a config has used more than its part of a work type's machine time."""
        work_type, config = self.get_account(work_type, config)
        return self.configs[on_gpu, work_type].is_over_share(config)

    def are_work_type_and_config_over_share(self, work_type: str, config: str, *, on_gpu: bool) -> bool:
        """Return whether a work type has exceeded its fair share, and a config has exceeded its part of that share."""
        work_type, config = self.get_account(work_type, config)
        type_tracker = self.types[on_gpu]
        config_tracker = self.configs[on_gpu, work_type]
        fair_usage = type_tracker.get_entitled_usage(work_type) * config_tracker.get_target_fraction(config)
        excess_ms = config_tracker.used[config] - fair_usage
        return type_tracker.is_over_share(work_type) and excess_ms > MIN_JOB_CHARGE_MS

    def get_urgency_ignoring_shares(self, item: Work) -> UrgencyKey:
        """Return the part of a work item's sort key that does not depend on fair shares."""
        blocked_result = compute_critical_path_rank(self.state, item)
        if lead := self._leads.get(item.spec.config):
            blocked_result = adjust_rank_for_lead(self.state, item, blocked_result, lead)
        priority = item.spec.priority
        if priority > self._max_stage_priority:
            critical_rank = CriticalPathRank.VERDICT
        elif self._is_aging_pass and is_queue_starving(self.state, item):
            critical_rank = min(blocked_result, CriticalPathRank.MODEL)
        else:
            critical_rank = min(blocked_result, CriticalPathRank.TRAINING)
        return UrgencyKey(critical_rank, -priority, blocked_result)

    def compute_sort_key(self, item: Work, *, on_gpu: bool) -> tuple[float, ...]:
        """Return the full sort key of a work item. Lower keys are scheduled first.

        Items that block a gating decision or the next model come first, then items within their fair share. Ties are
        broken by priority, then by the result that the item blocks, then by the lowest usage relative to the share.

        Work types are compared before configs, because a work type's only config always has all of that type's usage.
        """
        work_type, config = self.get_account(item.spec.work_type, item.spec.config)
        urgency = self.get_urgency_ignoring_shares(item)
        type_tracker = self.types[on_gpu]
        config_tracker = self.configs[on_gpu, work_type]
        is_type_over_share = urgency.critical_rank is CriticalPathRank.TRAINING and type_tracker.is_over_share(
            work_type
        )
        is_config_over_share = config_tracker.is_over_share(config)
        return (
            urgency.critical_rank,
            is_type_over_share,
            is_config_over_share,
            urgency.negated_priority,
            urgency.blocked_result,
            type_tracker.get_usage_to_share_ratio(work_type),
            config_tracker.get_usage_to_share_ratio(config),
            item.seq,
        )
