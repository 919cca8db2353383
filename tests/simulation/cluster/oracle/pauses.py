"""Asserts that a paused config starts no pipeline job, and that a limit pauses its config once and in time."""

from __future__ import annotations

from collections.abc import Sequence

from statemachine.accounting.pause_limits import CENT, measure_use
from statemachine.commands import Command
from statemachine.commands.configs import ChangeConfig, LimitKind, PauseConfig, PauseConfigAtLimit, ResumeConfig
from statemachine.commands.gangs import PlaceGang
from statemachine.commands.work import AddWork, PlaceWork
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import is_from_user
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The time in which a limit of time or cost must pause its config, even if the leader fails.
MAX_DELAY_MS = 3 * MINUTE_MS


class PauseOracle:
    def __init__(self, world: World, configs: Sequence[str]) -> None:
        self._world = world
        self._configs = configs
        self._paused: set[str] = set()
        #: The time for which each config has not been paused, up to `_counted_until_ms`.
        self._active_ms = dict.fromkeys(configs, 0)
        self._counted_until_ms = 0
        #: The total at which each limit that has not paused its config yet is reached.
        self._targets: dict[tuple[str, LimitKind], int] = {}
        self._reached_at_ms: dict[tuple[str, LimitKind], int] = {}
        world.cluster.observers.append(self._observe_command)

    def _count_active_time(self) -> None:
        now_ms = self._world.state.now_ms
        for key in set(self._configs) - self._paused:
            self._active_ms[key] += now_ms - self._counted_until_ms
        self._counted_until_ms = now_ms

    def _measure_total(self, key: str, kind: LimitKind) -> int:
        state = self._world.state
        if kind is LimitKind.DURATION:
            return self._active_ms[key]
        if kind is LimitKind.GENERATIONS:
            return state.totals[key].generations if key in state.totals else 0
        # The `spending` assertion checks the cluster's accounting, so this one relies on it.
        control = state.config_controls[key]
        limits = (limit for limit in control.limits if limit.kind is kind)
        return sum(measure_use(state, control, limit, state.now_ms) for limit in limits)

    def _is_reached(self, key: str, kind: LimitKind) -> bool:
        target = self._targets.get((key, kind))
        return target is not None and self._measure_total(key, kind) >= target

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.PAUSES, description)

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case PauseConfig() | PauseConfigAtLimit() | ResumeConfig() | ChangeConfig():
                if command.config in self._configs:
                    self._count_active_time()
                    self._observe_control(command)
            case AddWork(work=name) | PlaceWork(work=name) | PlaceGang(work=name) if is_from_user(state.work[name]):
                pass  # A pause concerns only the pipeline.
            case PlaceWork(work=name) | PlaceGang(work=name):
                spec = state.work[name].spec
                if spec.work_type in ("selfplay", "training") and spec.config.partition(".")[0] in self._paused:
                    self._report(f"{name} was placed although its config is paused")
            case AddWork(work_type="selfplay" | "training") if self._is_reached(command.config, LimitKind.GENERATIONS):
                self._report(f"{command.work} was queued after the last generation")

    def _observe_control(self, command: PauseConfig | PauseConfigAtLimit | ResumeConfig | ChangeConfig) -> None:
        key = command.config
        if isinstance(command, PauseConfigAtLimit):
            self._check_pause_at_limit(key, command.limit)
        if isinstance(command, PauseConfig | PauseConfigAtLimit):
            self._paused.add(key)
            return
        if isinstance(command, ResumeConfig) and key in self._paused:
            self._paused.remove(key)
            stored_kinds = {limit.kind for limit in self._world.state.config_controls[key].limits}
            for kind in LimitKind:
                # A cost can be measured only while its limit is stored.
                if self._is_reached(key, kind) or (kind is LimitKind.COST and kind not in stored_kinds):
                    self._targets.pop((key, kind), None)
        for limit in command.limits:
            self._targets.pop((key, limit.kind), None)
            if limit.amount:
                amount = limit.amount * (CENT if limit.kind is LimitKind.COST else 1)
                self._targets[key, limit.kind] = self._measure_total(key, limit.kind) + amount

    def _check_pause_at_limit(self, key: str, kind: LimitKind) -> None:
        if key in self._paused or not self._is_reached(key, kind):
            self._report(f"{key} paused at a {kind} limit that it has not reached, or that has paused it before")
        gauntlets = (gauntlet for gauntlet in self._world.state.gauntlets.values() if gauntlet.spec.config == key)
        if kind is LimitKind.GENERATIONS and any(gauntlet.status == "running" for gauntlet in gauntlets):
            self._report(f"{key} paused before the gating of its last generation had ended")

    def check_step(self) -> None:
        self._count_active_time()
        now_ms = self._world.now_ms
        self._reached_at_ms = {
            (key, kind): self._reached_at_ms.get((key, kind), now_ms)
            for key, kind in self._targets
            if kind is not LimitKind.GENERATIONS and key not in self._paused and self._is_reached(key, kind)
        }
        for (key, kind), reached_at_ms in self._reached_at_ms.items():
            if now_ms - reached_at_ms > MAX_DELAY_MS:
                self._report(f"{key} is still running after it has reached its {kind} limit")

    def observe_restore(self) -> None:
        """Continue from the pauses and limits of the backup."""
        state = self._world.state
        self._counted_until_ms = state.now_ms
        self._paused = state.paused_configs & set(self._configs)
        self._targets.clear()
        for key in state.config_controls.keys() & set(self._configs):
            control = state.config_controls[key]
            for limit in control.limits:
                remaining = limit.amount - measure_use(state, control, limit, state.now_ms)
                self._targets[key, limit.kind] = self._measure_total(key, limit.kind) + remaining
