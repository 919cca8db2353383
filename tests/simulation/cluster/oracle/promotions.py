"""Asserts that manual promotions leave the champion to a person, and keep the newest candidate that has passed."""

from __future__ import annotations

from collections.abc import Sequence

from statemachine.commands import Command
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.branches import TakeOverBranch
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.growth import SwitchNetwork
from statemachine.commands.models import PromoteModel, SkipCandidate
from statemachine.evaluation.reviews import get_review
from statemachine.tallies import total_games
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World


class PromotionOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The test that each model has won while promotions were manual.
        self._won_tests: dict[str, str] = {}
        world.cluster.decision_observers.append(self._observe_decision)

    def _observe_decision(self, controller: str, commands: Sequence[Command]) -> None:
        world, state = self._world, self._world.state
        if not commands or state.controller("promotion").enabled:
            return
        for command in commands:
            match command:
                case PromoteModel(config=key) if key not in state.index.champions:
                    world.record_event("first champion with manual promotions", key)
                case PromoteModel() | SwitchNetwork() | TakeOverBranch():
                    world.findings.report(Rule.PROMOTIONS, f"{controller} replaces a champion: {command}")
                case ConcludeGauntlet(gauntlet=name, verdict="accepted") if controller == "promotion":
                    self._observe_win(name, command.evidence.games)
                case SkipCandidate(model=digest) | ForgetArtifact(digest=digest) if self._must_be_kept(digest):
                    world.findings.report(Rule.PROMOTIONS, f"{controller} drops the newest passed candidate: {command}")

    def _observe_win(self, name: str, games: int) -> None:
        state = self._world.state
        spec = state.gauntlets[name].spec
        if games >= state.configs()[spec.config].gate.floor_games:
            self._world.record_event("withheld promotion", name)
            self._won_tests[spec.candidate] = name

    def _must_be_kept(self, digest: str) -> bool:
        state = self._world.state
        if not self._has_passed(digest) or not self._world.is_stored(digest):
            return False
        model = state.models[digest]
        newer_models = [other for seq, other in state.index.models[model.config] if seq > model.seq]
        # The champion of a branch that was taken back belongs to the parent.
        champion = state.models[state.index.champions[model.config]]
        return champion.seq < model.seq and not any(map(self._has_passed, newer_models))

    def _has_passed(self, digest: str) -> bool:
        """Return whether a candidate needs no test, or has a win against the current champion that still stands."""
        state = self._world.state
        model = state.models.get(digest)
        if model is None or model.status != "candidate":
            return False
        config, champion = state.config(model.config), state.index.champions.get(model.config)
        if config is None or champion is None:
            return False
        if config.gate.promote == "always":
            return True
        test = state.gauntlets.get(self._won_tests.get(digest, ""))
        if test is None or test.status != "accepted" or get_review(test).is_status_withdrawn:
            return False
        # A user can void the games of a win before the leader has withdrawn the verdict.
        return test.spec.opponent.startswith(champion) and total_games(test.tally) >= config.gate.floor_games
