"""Asserts that the controllers queue the stages that the diagnostics announce, and no stage that has an obstacle."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ringrift_cluster.diagnostics.pipeline import find_stage_obstacle
from statemachine.commands import Command
from statemachine.commands.matches import VoidMatch
from statemachine.commands.work import AddWork, RetryWork
from statemachine.conditions import Condition, Wait
from statemachine.errors import Done, Result
from statemachine.schema.work import OPEN_WORK
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World

#: The interval at which the stages that get no item are examined. A stage that gets an item is always examined.
CHECK_MINUTES = 2


class AnnouncementOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The announced stage of each config for which the running controller has yet to act.
        self._announced_stages: dict[str, str] = {}
        #: The new items of decisions without results. A failover may have left only the first of them queued.
        self._unconfirmed_items: set[str] = set()
        world.cluster.decision_observers.append(self._observe_decision)
        world.cluster.result_observers.append(self._observe_results)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.ANNOUNCEMENTS, description)

    def _iter_stages(self, controller: str) -> Iterator[tuple[str, str]]:
        """Yield each config with the stage that a controller queues for it."""
        state = self._world.state
        for key, config in state.configs().items():
            if key in state.index.growth_parents:
                if controller == "growth":
                    yield key, "training"
            elif controller == "population":
                yield key, "selfplay" if key in state.index.champions else "initial"
            elif controller == "training":
                yield key, "training"
            elif controller in ("validation", "promotion") and config.enabled:
                # The tests of users continue while a config is paused.
                yield key, "evaluation"

    def _observe_decision(self, controller: str, commands: Sequence[Command]) -> None:
        # `promotion` runs directly after `validation`, and either of them can fulfill the announcement of a match.
        takes_announcements = controller != "promotion"
        if takes_announcements:
            self._announced_stages.clear()
        items = [item for item in commands if isinstance(item, AddWork)]
        self._unconfirmed_items.update(item.work for item in items if item.work not in self._world.state.work)
        queued_stages = {(item.config, item.work_type) for item in items}
        examines_all_stages = takes_announcements and self._world.is_due_every(CHECK_MINUTES)
        if not queued_stages and not examines_all_stages:
            return
        for key, stage in self._iter_stages(controller):
            gets_item = (key, stage) in queued_stages
            if not gets_item and not examines_all_stages:
                continue
            obstacle = find_stage_obstacle(self._world.state, key, stage)
            if obstacle.code is Wait.LEADER:
                self._announced_stages[key] = stage
            elif gets_item and not self._is_selfplay_under_way(key, stage, obstacle):
                self._report(f"{stage} of {key} gets an item despite its obstacle: {obstacle.sentence}")

    def _is_selfplay_under_way(self, key: str, stage: str, obstacle: Condition) -> bool:
        """Only the first self-play item is announced, because further items depend on the shares of all configs."""
        has_items = any(self._world.state.index.count_open_items(stage, key, status) for status in OPEN_WORK)
        return stage == "selfplay" and obstacle.code is Wait.TURN and has_items

    def _observe_results(self, controller: str, results: Sequence[tuple[Command, Result]]) -> None:
        for key, stage in list(self._announced_stages.items()):
            steps = [(command, result) for command, result in results if self._find_config(command) == key]
            items = [(command, result) for command, result in steps if isinstance(command, AddWork)]
            # The next step of a gate or of a growth attempt can also be a verdict or a promotion, and that of
            # training a retry of the stages after it.
            if controller == "training" and steps and all(isinstance(command, RetryWork) for command, _ in steps):
                is_fulfilled = all(isinstance(result, Done) for _, result in steps)
            elif items or controller in ("population", "training"):
                is_fulfilled = bool(items) and all(self._is_queued(item, result) for item, result in items)
            else:
                is_fulfilled = any(isinstance(result, Done) for _, result in steps)
            if is_fulfilled:
                del self._announced_stages[key]
            elif steps or controller != "validation":
                self._report(f"{stage} of {key} was announced, but not queued; the results of {controller}: {steps}")
        self._unconfirmed_items -= {item.work for item, _ in results if isinstance(item, AddWork)}

    def _is_queued(self, item: AddWork, result: Result) -> bool:
        """A command that repeats the ID of a finished item can be accepted without an effect."""
        return isinstance(result, Done) and item.work in self._world.state.work and item.work in self._unconfirmed_items

    def _find_config(self, command: Command) -> str:
        state = self._world.state
        if isinstance(command, VoidMatch) and command.match in state.matches:
            return state.matches[command.match].config
        row = state.work.get(getattr(command, "work", "")) or state.gauntlets.get(getattr(command, "gauntlet", ""))
        row = row or state.gauntlets.get(getattr(command, "test", ""))
        return row.spec.config if row else getattr(command, "config", "") or getattr(command, "branch", "")
