"""Priorities: the part of the machines that each config and each kind of work should have, and who is behind.

Kinds of work share by the setting `schedule`. Configs share by their priority, the sum of five terms:

    weight       the setting of the config
    elo          0 to 3, one for every 100 Elo that its last models gained
    curriculum   -2 to 3, by the Elo that a GPU hour brings there, beside the other configs
    boost        0 to 6, the operator's setting
    starvation   0 to 5, one for every 12 minutes without selfplay

Both are measured in machine time: what running jobs have used, and what ended jobs have used, which fades.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import NamedTuple

from msgspec import Struct

from ringrift_cluster.scheduler.critical_path import Awaited, awaited
from ringrift_cluster.scheduler.curriculum import LearningProgress, curriculum_terms, progress
from statemachine.accounting import usage
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.state import State

#: a running job counts for this time at least, or many would start before the first of them counts
EXPECTED_MS = 600_000
ELO_PER_POINT = 100
STARVED_MS = 720_000
#: a config has this part of the mean priority at least
FLOOR = 0.25
#: of configs without settings
PRIORITY = 10.0


class Priority(Struct, frozen=True):
    """Why a config has its share."""

    weight: float
    elo: float
    curriculum: float
    boost: float
    starvation: float
    #: what it gets of the part of its game, which it shares with its branches
    share: float = 1.0

    @property
    def sum(self) -> float:
        return max(self.weight + self.elo + self.curriculum + self.boost + self.starvation, 0.0)


def priorities(state: State, known: Mapping[str, LearningProgress] | None = None) -> dict[str, Priority]:
    """The priority of each enabled config."""
    configs = {key: config for key, config in state.configs().items() if config.enabled}
    known = known or {key: progress(state, key) for key in configs}
    terms = curriculum_terms(known)
    found: dict[str, Priority] = {}
    for key, config in configs.items():
        # A branch has the priority of its game, so that both learn alike.
        game = state.index.game_of(key)
        first = game if game in configs else key
        lines = [one for one in (game, *state.index.branches.get(game, ())) if one in configs]
        found[key] = Priority(
            weight=configs[first].weight,
            elo=min(max(known[first].elo / ELO_PER_POINT, 0.0), 3.0),
            curriculum=terms[first],
            boost=configs[first].boost,
            starvation=_starvation(state, first),
            share=max(config.weight, 1) / sum(max(configs[one].weight, 1) for one in lines),
        )
    return found


def _starvation(state: State, key: str) -> float:
    """Grows while a config that has had selfplay runs none."""
    ended = [row.at_ms for row in state.index.usage.get(key, {}).values() if row.work_type == "selfplay"]
    if not ended or state.index.live("selfplay", key):
        return 0.0
    return min((state.now_ms - max(ended)) / STARVED_MS, 5.0)


def parts(priority: Mapping[str, Priority]) -> dict[str, float]:
    """The share of each config beside the others, with a floor so that none starves."""
    floor = FLOOR * sum(one.sum for one in priority.values()) / max(len(priority), 1) or 1.0
    return {key: max(one.sum, floor) * one.share for key, one in priority.items()}


class Claims:
    """What each of several has used of something, beside the part that it should have."""

    def __init__(self, part: Callable[[str], float]) -> None:
        self._part = part
        self._total = 0.0
        #: of all who share
        self.parts = 0.0
        self.used: dict[str, float] = {}

    def use(self, name: str, cost: float) -> None:
        """Count something; who has used anything or waits is one of those that share."""
        if name not in self.used:
            self.used[name] = 0.0
            self.parts += self._part(name)
        self.used[name] += cost
        self._total += cost

    def wanted(self, name: str) -> float:
        """The share of one among those that share, as a part of 1."""
        self.use(name, 0.0)
        return self._part(name) / self.parts

    def fair(self, name: str) -> float:
        """What one would have used by its part."""
        return self._total * self.wanted(name)

    def had(self, name: str) -> float:
        """What one has used, beside its part."""
        return self.used.get(name, 0.0) / max(self.fair(name), 1.0)

    def is_over(self, name: str) -> bool:
        """Whether one has used a job's time more than its part; less is chance."""
        return self.used.get(name, 0.0) - self.fair(name) > EXPECTED_MS

    @property
    def level(self) -> float:
        """What has been used beside all parts: what each would have had of a part of 1."""
        return self._total / self.parts

    def weighted(self, name: str) -> float:
        """What one has used beside its part, in the order of `had`; it does not change with what others use."""
        return self.used.get(name, 0.0) / self._part(name)

    def over_until(self, name: str) -> float:
        """The level at which one that is over its part is so no longer."""
        return (self.used[name] - EXPECTED_MS) / self._part(name)


class Running:
    """The machine time of running jobs. It is kept in step with them, since there may be tens of thousands."""

    def __init__(self, jobs: Iterable[Job] = ()) -> None:
        #: by what they are, on how many GPUs, and shared by how many: the jobs and the times of their grants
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
        """Whether on GPUs, the type of work, the config, and the machine time."""
        latest = now_ms - EXPECTED_MS
        for (work_type, config, gpus, sharers), since in self._since.items():
            spent_ms = len(since) * now_ms - sum([at if at < latest else latest for at in since.values()])
            yield gpus > 0, work_type, config, spent_ms * max(gpus, 1) / sharers


def _kind(job: Job) -> tuple[str, str, int, int]:
    return job.work_type, job.config, len(job.gpus), job.sharers or 1


class Urgency(NamedTuple):
    """Where an item stands among others, the least first."""

    #: up to `Awaited.TRAINING`, which all the rest have: before any share is compared
    first: Awaited
    #: negative
    priority: int
    waits: Awaited


class Balance:
    """Machine time used lately, on GPUs and on CPU slots apart, and who has had less than its share."""

    def __init__(self, state: State, running: Running, share: Mapping[str, float] | None = None) -> None:
        share = parts(priorities(state)) if share is None else share
        self.state = state
        self._now_ms = state.now_ms
        #: what people gave a higher priority than any test or training has goes before these
        self._highest = max(
            (max(c.gate.stage.priority, c.training.stage.priority) for c in state.configs().values()), default=1_000
        )
        self.types = {on_gpu: Claims(state.schedule.share) for on_gpu in (True, False)}
        self.configs: dict[tuple[bool, str], Claims] = defaultdict(
            lambda: Claims(lambda config: share.get(config, PRIORITY))
        )
        for row in state.usage.values():
            self._use(row.on_gpu, row.work_type, row.config, usage.recent_ms(row, state.now_ms))
        for on_gpu, work_type, config, cost_ms in running.costs(state.now_ms):
            self._use(on_gpu, work_type, config, cost_ms)
        for work_type, config, group in state.index.groups():
            for _, _, name in islice(group.queue, 1):
                self._use(state.needs_of(state.work[name].spec).gpus > 0, work_type, config, 0.0)

    def add(self, job: Job) -> None:
        """Count a job that runs or is about to."""
        cost = usage.cost_ms(job, max(self._now_ms, job.granted_at_ms + EXPECTED_MS))
        self._use(bool(job.gpus), job.work_type, job.config, cost)

    def _use(self, on_gpu: bool, work_type: str, config: str, cost_ms: float) -> None:
        self.types[on_gpu].use(work_type, cost_ms)
        self.configs[on_gpu, work_type].use(config, cost_ms)

    def is_over(self, work_type: str, *, on_gpu: bool) -> bool:
        """Whether a kind of work has had more than its share."""
        return self.types[on_gpu].is_over(work_type)

    def place(self, row: Work) -> Urgency:
        """Where an item stands by itself: no share changes it."""
        waits, priority = awaited(self.state, row), row.spec.priority
        first = Awaited.VERDICT if priority > self._highest else min(waits, Awaited.TRAINING)
        return Urgency(first, -priority, waits)

    def urgency(self, row: Work, *, on_gpu: bool) -> tuple[float, ...]:
        """The least goes first: what a verdict or a model waits for, then who is within its share, of these by
        priority, then by what waits for it, then who has least of its share.

        Types are compared before configs: the only config of a type has had all of that type's time.
        """
        spec, place = row.spec, self.place(row)
        types, configs = self.types[on_gpu], self.configs[on_gpu, spec.work_type]
        over = place.first is Awaited.TRAINING and types.is_over(spec.work_type), configs.is_over(spec.config)
        return place.first, *over, *place[1:], types.had(spec.work_type), configs.had(spec.config), row.seq
