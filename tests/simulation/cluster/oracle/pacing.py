"""Asserts that a config with independent stages uses idle machines, and that a collapsed model does no harm."""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.scheduler.selfplay_failures import MAX_BACKOFF_MS
from statemachine.commands import Command
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.models import SkipCandidate
from statemachine.commands.work import AddWork
from statemachine.query_results import Alarm
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.work.window import has_collapsed
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.excuses import is_node_idle, needs_operator
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.programs import find_input, is_from_user
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The longest time for which a node may be idle while a trainer waits for games.
MAX_IDLE_MS = 20 * MINUTE_MS


class PacingOracle:
    def __init__(self, world: World, training: TrainingOracle) -> None:
        self._world = world
        #: The time since which each pair of a config and a node has been idle.
        self._idle_since_ms: dict[tuple[str, str], int] = {}
        #: The collapsed models whose games no training job may read.
        self._collapsed_models: set[str] = set()
        #: The champion at each config's collapse, which must play until another gating match has ended.
        self._champions_on_duty: dict[str, str] = {}
        world.cluster.observers.insert(0, self._observe_command)
        training.collapse_observers.append(self._observe_collapse)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.PACING, description)

    def observe_restore(self) -> None:
        """Forget the collapses, which is the limit "A restore forgets decisions"."""
        self._collapsed_models.clear()
        self._champions_on_duty.clear()
        self._idle_since_ms.clear()

    def _observe_collapse(self, key: str, model: str) -> None:
        self._world.record_event("collapse", f"{model[:12]} of {key}")
        self._collapsed_models.add(model)
        self._champions_on_duty[key] = self._world.state.index.champions[key]

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        self._collapsed_models.difference_update(state.index.champions.values())
        # A new champion ends a collapse, even if the previous champion returns before the next item is queued.
        for key, champion in list(self._champions_on_duty.items()):
            if champion != state.index.champions.get(key):
                del self._champions_on_duty[key]
        match command:
            case ConcludeGauntlet(gauntlet=name):
                self._champions_on_duty.pop(state.gauntlets[name].spec.config, None)
            case DeleteResource():
                self._champions_on_duty.pop(command.resource.removeprefix("config/"), None)
            case SkipCandidate(model=digest):
                tests = (state.gauntlets[name] for name in state.index.tests.get(digest, ()))
                if state.models[digest].status == "rejected" and any(test.status == "running" for test in tests):
                    self._report(f"{digest[:12]} was skipped during its gating match")
            case AddWork(work=name, config=key) if name in state.work and not is_from_user(state.work[name]):
                self._check_new_item(name, key)

    def _check_new_item(self, name: str, key: str) -> None:
        state = self._world.state
        item, champion = state.work[name], self._champions_on_duty.get(key)
        if champion is not None and item.spec.work_type == "selfplay" and find_input(item, "model") != champion:
            self._report(f"{name} does not play with the champion, although {key} has just collapsed")
        files = (state.artifacts[digest] for digest in item.reads if digest in state.artifacts)
        # The untested ancestors of a collapsed model are marked too.
        players = {file.parent for file in files if file.kind == "games"}
        if any(player in self._collapsed_models or has_collapsed(state, player) for player in players):
            self._report(f"{name} reads the games of a collapsed model")

    def check_idle_nodes(self, alerts: Sequence[Alarm]) -> None:
        world, state = self._world, self._world.state
        idle_nodes = [name for name in state.peers if is_node_idle(world, name)]
        keys = [key for key, config in state.configs().items() if self._waits_for_games(key, config, alerts)]
        pairs = ((key, node) for key in keys for node in idle_nodes)
        self._idle_since_ms = {pair: self._idle_since_ms.get(pair, world.now_ms) for pair in pairs}
        for (key, node), since_ms in self._idle_since_ms.items():
            if world.now_ms - max(since_ms, world.machines[node].worked_at_ms or 0) > MAX_IDLE_MS:
                self._report(f"{node} is idle, although the trainer of {key} waits for games")

    def _waits_for_games(self, key: str, config: GameConfig, alerts: Sequence[Alarm]) -> bool:
        """Return whether a config has queued nothing that could use a node, although no fixed size holds it back."""
        state = self._world.state
        is_playing = config.enabled and config.selfplay.stock > 0 and key in state.index.champions
        if not is_playing or not all(map(config.training.is_automatic, ("ahead_games", "stock"))):
            return False
        if needs_operator(alerts, key):
            return False
        control = state.config_controls.get(key)
        items = (item for item in state.work.values() if item.spec.config == key)
        is_training = any(
            item.spec.work_type not in ("selfplay", "evaluation")
            and (item.status in OPEN_WORK or self._is_recent(item))
            for item in items
        )
        is_queued = state.index.count_open_items("selfplay", key, WorkStatus.PENDING) > 0
        return not (is_training or is_queued or (control is not None and control.limits))

    def _is_recent(self, item: Work) -> bool:
        """Return whether training is about to be repeated after a delay."""
        return item.status != "completed" and self._world.state.now_ms - item.finished_at_ms < MAX_BACKOFF_MS
