"""Asserts that no large share of the fleet is idle while self-play limits a config with independent stages.

A node may be idle while it is reserved, and while the config has a fixed size or a limit, waits to repeat its training
or needs an operator. A GPU counts as idle only if its whole node has no job.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from statistics import fmean
from typing import NamedTuple

from ringrift_cluster.diagnostics.node_survey import SchedulingForecast
from ringrift_cluster.scheduler.selfplay_failures import MAX_BACKOFF_MS
from statemachine.origins import is_stage_item
from statemachine.query_results import Alarm
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.excuses import (
    is_delayed_by_refused_models,
    is_healthy_gpu_node,
    is_node_idle,
    needs_operator,
)
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The longest time for which one node may be idle while a trainer waits for games.
MAX_IDLE_MS = 20 * MINUTE_MS
#: The samples of one hour, over which the shares are averaged.
SAMPLE_COUNT = 12
MAX_IDLE_SHARE = 0.25
#: Self-play is the limit of a config whose trainer waits for games for this share of the time.
MIN_WAITING_SHARE = 0.5


class Sample(NamedTuple):
    is_trainer_waiting: bool = False
    #: The share of the healthy GPUs that could have played the config's games, but had no job.
    idle_share: float = 0


class IdlenessOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        self._samples: dict[str, deque[Sample]] = defaultdict(lambda: deque(maxlen=SAMPLE_COUNT))
        #: The time since which each pair of a config and a node has been idle.
        self._idle_since_ms: dict[tuple[str, str], int] = {}

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.PACING, description)

    def observe_restore(self) -> None:
        self._idle_since_ms.clear()

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        world, state = self._world, self._world.state
        healthy_nodes = [name for name in state.peers if is_healthy_gpu_node(world, name)]
        idle_nodes = self._list_unreserved_idle_nodes()
        idle_share = self._count_gpus(idle_nodes) / max(self._count_gpus(healthy_nodes), 1)
        waiting_keys = []
        for key, config in state.configs().items():
            may_play = self._may_fill_fleet(key, config) and not needs_operator(alerts, key)
            sample = self._take_sample(key, idle_share) if may_play else Sample()
            self._samples[key].append(sample)
            self._check_share(key)
            if sample.is_trainer_waiting:
                waiting_keys.append(key)
        self._check_single_nodes(waiting_keys, idle_nodes)

    def _list_unreserved_idle_nodes(self) -> list[str]:
        state = self._world.state
        nodes = [name for name in state.peers if is_node_idle(self._world, name)]
        assignments = SchedulingForecast(state).assignment_by_node if nodes else {}
        reserved_nodes = {name for name, (_, is_reserved) in assignments.items() if is_reserved}
        return [name for name in nodes if name not in reserved_nodes]

    def _count_gpus(self, nodes: list[str]) -> int:
        return sum(len(self._world.machines[name].facts.gpus) for name in nodes)

    def _may_fill_fleet(self, key: str, config: GameConfig) -> bool:
        """Return whether neither a fixed size nor a limit holds a config's self-play back."""
        state = self._world.state
        control = state.config_controls.get(key)
        if control is not None and control.limits:
            return False
        is_playing = config.enabled and config.selfplay.stock > 0 and key in state.index.champions
        return is_playing and all(map(config.training.is_automatic, ("ahead_games", "stock")))

    def _take_sample(self, key: str, idle_share: float) -> Sample:
        items = (item for item in self._world.state.work.values() if item.spec.config == key)
        stages = [item for item in items if item.spec.work_type not in ("selfplay", "evaluation")]
        stages = list(filter(is_stage_item, stages))
        if any(map(self._awaits_repetition, stages)) or is_delayed_by_refused_models(self._world, key):
            return Sample()
        return Sample(not any(item.status in OPEN_WORK for item in stages), idle_share)

    def _awaits_repetition(self, item: Work) -> bool:
        is_unsuccessful = item.status not in OPEN_WORK and item.status is not WorkStatus.COMPLETED
        return is_unsuccessful and self._world.state.now_ms - item.finished_at_ms < MAX_BACKOFF_MS

    def _check_share(self, key: str) -> None:
        samples = self._samples[key]
        if len(samples) < SAMPLE_COUNT:
            return
        waiting_share = fmean(sample.is_trainer_waiting for sample in samples)
        idle_share = fmean(sample.idle_share for sample in samples)
        if waiting_share >= MIN_WAITING_SHARE and idle_share > MAX_IDLE_SHARE:
            self._report(
                f"{idle_share:.0%} of the GPUs were idle for an hour, "
                f"although the trainer of {key} waited for games for {waiting_share:.0%} of that time"
            )

    def _check_single_nodes(self, waiting_keys: list[str], idle_nodes: list[str]) -> None:
        world = self._world
        pairs = ((key, node) for key in waiting_keys for node in idle_nodes)
        self._idle_since_ms = {pair: self._idle_since_ms.get(pair, world.now_ms) for pair in pairs}
        for (key, node), since_ms in self._idle_since_ms.items():
            if world.now_ms - max(since_ms, world.machines[node].worked_at_ms or 0) > MAX_IDLE_MS:
                self._report(f"{node} is idle, although the trainer of {key} waits for games")
