"""Computes the fair share of machine time for each work type and game config, and compares it with actual usage.

The `schedule` setting defines the shares of work types. A config's share follows from its priority, which is the sum of
five terms:

- `weight`: the config's setting of that name.

- `elo`: 0 to 3, one point for every 100 Elo that the config's recent models gained.

- `curriculum`: -2 to 3, from the config's Elo gain per GPU-hour relative to other configs.

- `boost`: 0 to 6, set by the operator.

- `starvation`: 0 to 5, one point for every 12 minutes without self-play.

Usage is the machine time of running jobs plus that of finished jobs, which decays over time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import NamedTuple

from msgspec import Struct

from ringrift_cluster.scheduler.critical_path import BlockedResult, result_blocked_by
from ringrift_cluster.scheduler.curriculum import LearningProgress, curriculum_priorities, learning_progress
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
    def sum(self) -> float:
        return max(self.weight + self.elo + self.curriculum + self.boost + self.starvation, 0.0)


def config_priorities(state: State, known: Mapping[str, LearningProgress] | None = None) -> dict[str, ConfigPriority]:
    """Return the priority of each enabled config."""
    configs = {key: config for key, config in state.configs().items() if config.enabled}
    known = known or {key: learning_progress(state, key) for key in configs}
    terms = curriculum_priorities(known)
    result: dict[str, ConfigPriority] = {}
    for key, config in configs.items():
        # A branch uses its parent config's priority, so that both train under the same conditions.
        game = state.index.root_config(key)
        priority_source = game if game in configs else key
        family = [member for member in (game, *state.index.branches.get(game, ())) if member in configs]
        result[key] = ConfigPriority(
            weight=configs[priority_source].weight,
            elo=min(max(known[priority_source].elo / ELO_PER_POINT, 0.0), 3.0),
            curriculum=terms[priority_source],
            boost=configs[priority_source].boost,
            starvation=_starvation_bonus(state, priority_source),
            share=max(config.weight, 1) / sum(max(configs[member].weight, 1) for member in family),
        )
    return result


def _starvation_bonus(state: State, key: str) -> float:
    """Return the starvation term, which grows while a config that has run self-play before has no self-play jobs."""
    end_times = [record.at_ms for record in state.index.usage.get(key, {}).values() if record.work_type == "selfplay"]
    if not end_times or state.index.live("selfplay", key):
        return 0.0
    return min((state.now_ms - max(end_times)) / STARVATION_MS_PER_POINT, 5.0)


def config_shares(priority: Mapping[str, ConfigPriority]) -> dict[str, float]:
    """Return the relative share of each config, with a minimum so that no config starves."""
    minimum = MIN_PRIORITY_FRACTION * sum(terms.sum for terms in priority.values()) / max(len(priority), 1) or 1.0
    return {key: max(terms.sum, minimum) * terms.share for key, terms in priority.items()}


class ShareTracker:
    """Tracks how much of a resource each consumer has used, relative to its fair share."""

    def __init__(self, part: Callable[[str], float]) -> None:
        self._part = part
        self._total = 0.0
        #: The sum of the weights of all registered consumers.
        self.parts = 0.0
        self.used: dict[str, float] = {}

    def use(self, name: str, cost: float) -> None:
        """Add to a consumer's usage and register the consumer. A waiting consumer is registered with cost 0."""
        if name not in self.used:
            self.used[name] = 0.0
            self.parts += self._part(name)
        self.used[name] += cost
        self._total += cost

    def wanted(self, name: str) -> float:
        """Return a consumer's share as a fraction of the shares of all registered consumers."""
        self.use(name, 0.0)
        return self._part(name) / self.parts

    def fair_usage(self, name: str) -> float:
        """Return the part of the total usage that a consumer is entitled to."""
        return self._total * self.wanted(name)

    def had(self, name: str) -> float:
        """Return the ratio of a consumer's usage to its fair usage."""
        return self.used.get(name, 0.0) / max(self.fair_usage(name), 1.0)

    def is_over(self, name: str) -> bool:
        """Return whether a consumer exceeds its fair usage by more than one job's time. A smaller excess is noise."""
        return self.used.get(name, 0.0) - self.fair_usage(name) > MIN_JOB_CHARGE_MS

    @property
    def level(self) -> float:
        """The total usage divided by the total weight, which is the fair usage of a consumer with weight 1."""
        return self._total / self.parts

    def weighted_usage(self, name: str) -> float:
        """Return a consumer's usage divided by its weight.

        This sorts consumers in the same order as `had`, but does not change when other consumers' usage does.
        """
        return self.used.get(name, 0.0) / self._part(name)

    def recovery_level(self, name: str) -> float:
        """Return the `level` at which a consumer no longer exceeds its share."""
        return (self.used[name] - MIN_JOB_CHARGE_MS) / self._part(name)


class RunningJobUsage:
    """The machine time of running jobs. It is updated incrementally, because there may be tens of thousands of jobs."""

    def __init__(self, jobs: Iterable[Job] = ()) -> None:
        #: The grant time of each job, grouped by work type, config, number of GPUs and number of jobs per GPU.
        self._since: dict[tuple[str, str, int, int], dict[str, int]] = {}
        for job in jobs:
            self.add(job)

    def add(self, job: Job) -> None:
        self._since.setdefault(_kind(job), {})[job.job] = job.granted_at_ms

    def remove(self, job: Job) -> None:
        kind = _kind(job)
        del self._since[kind][job.job]
        if not self._since[kind]:
            del self._since[kind]

    def costs(self, now_ms: int) -> Iterator[tuple[bool, str, str, float]]:
        """Yield (uses GPUs, work type, config, machine time) for each group of running jobs."""
        latest = now_ms - MIN_JOB_CHARGE_MS
        for (work_type, config, gpus, sharers), since in self._since.items():
            spent_ms = len(since) * now_ms - sum([at if at < latest else latest for at in since.values()])
            yield gpus > 0, work_type, config, spent_ms * max(gpus, 1) / sharers


def _kind(job: Job) -> tuple[str, str, int, int]:
    return job.work_type, job.config, len(job.gpus), job.sharers or 1


class UrgencyKey(NamedTuple):
    """A sort key for work items. Lower values are scheduled first."""

    #: The critical path rank, which is compared before fair shares. It is capped at `Awaited.TRAINING`.
    first: BlockedResult
    #: The negated priority of the work item.
    priority: int
    waits: BlockedResult


class FairShareBalance:
    """Compares the recent usage of work types and configs with their fair shares, separately for GPUs and CPUs."""

    def __init__(self, state: State, running: RunningJobUsage, share: Mapping[str, float] | None = None) -> None:
        share = config_shares(config_priorities(state)) if share is None else share
        self.state = state
        self._now_ms = state.now_ms
        #: A work item whose priority exceeds that of every gating and training stage is scheduled ahead of them.
        self._max_stage_priority = max(
            (max(c.gate.stage.priority, c.training.stage.priority) for c in state.configs().values()), default=1_000
        )
        self.types = {on_gpu: ShareTracker(state.schedule.share) for on_gpu in (True, False)}
        self.configs: dict[tuple[bool, str], ShareTracker] = defaultdict(
            lambda: ShareTracker(lambda config: share.get(config, DEFAULT_PRIORITY))
        )
        for record in state.usage.values():
            self._add_usage(
                record.on_gpu, record.work_type, record.config, usage.decayed_usage_ms(record, state.now_ms)
            )
        for on_gpu, work_type, config, cost_ms in running.costs(state.now_ms):
            self._add_usage(on_gpu, work_type, config, cost_ms)
        for work_type, config, group in state.index.groups():
            for _, _, name in islice(group.queue, 1):
                self._add_usage(state.resource_needs(state.work[name].spec).gpus > 0, work_type, config, 0.0)

    def add(self, job: Job) -> None:
        """Charge the usage of a job that is running or about to start."""
        cost = usage.job_machine_ms(job, max(self._now_ms, job.granted_at_ms + MIN_JOB_CHARGE_MS))
        self._add_usage(bool(job.gpus), job.work_type, job.config, cost)

    def _add_usage(self, on_gpu: bool, work_type: str, config: str, cost_ms: float) -> None:
        self.types[on_gpu].use(work_type, cost_ms)
        self.configs[on_gpu, work_type].use(config, cost_ms)

    def is_over(self, work_type: str, *, on_gpu: bool) -> bool:
        """Return whether a work type has exceeded its fair share."""
        return self.types[on_gpu].is_over(work_type)

    def is_queue_over(self, work_type: str, config: str, *, on_gpu: bool) -> bool:
        """Return whether a work type has exceeded its fair share, and a config has exceeded its part of that share."""
        types, configs = self.types[on_gpu], self.configs[on_gpu, work_type]
        fair_usage = types.fair_usage(work_type) * configs.wanted(config)
        return types.is_over(work_type) and configs.used[config] - fair_usage > MIN_JOB_CHARGE_MS

    def place(self, item: Work) -> UrgencyKey:
        """Return the part of a work item's sort key that does not depend on fair shares."""
        blocked_result, priority = result_blocked_by(self.state, item), item.spec.priority
        critical_rank = (
            BlockedResult.VERDICT
            if priority > self._max_stage_priority
            else min(blocked_result, BlockedResult.TRAINING)
        )
        return UrgencyKey(critical_rank, -priority, blocked_result)

    def urgency(self, item: Work, *, on_gpu: bool) -> tuple[float, ...]:
        """Return the full sort key of a work item. Lower keys are scheduled first.

        Items that block a gating decision or the next model come first, then items within their fair share. Ties are
        broken by priority, then by the result that the item blocks, then by the lowest usage relative to the share.

        Work types are compared before configs, because a work type's only config always has all of that type's usage.
        """
        spec, rank = item.spec, self.place(item)
        types, configs = self.types[on_gpu], self.configs[on_gpu, spec.work_type]
        over_share = (
            rank.first is BlockedResult.TRAINING and types.is_over(spec.work_type),
            configs.is_over(spec.config),
        )
        return rank.first, *over_share, *rank[1:], types.had(spec.work_type), configs.had(spec.config), item.seq
