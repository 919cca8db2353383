"""Asserts that a collapsed model does no harm, and that no candidate is skipped during its match."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.models import SkipCandidate
from statemachine.commands.work import AddWork
from statemachine.work.window import has_collapsed
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.programs import find_input, is_from_user
from tests.simulation.cluster.world import World


class PacingOracle:
    def __init__(self, world: World, training: TrainingOracle) -> None:
        self._world = world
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
