"""Watch: a new champion plays on against the one before it, and gives its place back when it is weaker.

The games that promoted a model flatter it, so they do not count here. Each champion is watched once, and a former
champion never comes back by a test: so two models cannot take turns.
"""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.gauntlets import ended, new_test, play_on
from ringrift_cluster.controllers.evaluation.pairings import participant
from ringrift_cluster.controllers.work_items import is_available
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.models import RollbackModel
from statemachine.evaluation.gauntlets import watch_of
from statemachine.models.registry import model_of
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import Model, ModelStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import score_of


def watch_champions(state: State) -> list[Command]:
    """Have each new champion play against the former one, and go back to that when it turns out to be stronger."""
    if state.cluster.feature_level < 2:
        return []
    commands: list[Command] = []
    for key, config in state.configs().items():
        champion = state.models.get(queries.champion(state, key))
        watch = watch_of(state, champion) if champion and config.enabled else None
        if champion is None or watch is None or champion.config != key:
            continue
        name, before = watch
        test = state.gauntlets.get(name)
        if test is None:
            if config.gate.watch_games and [model_of(before)] == queries.champions(state, key)[1:2]:
                commands += _begin(state, config, champion, name, before)
        elif test.status is GauntletStatus.RUNNING:
            commands += _continue(state, config, test, before)
        elif test.status is GauntletStatus.REJECTED and champion.promoted_at_ms < test.finished_at_ms:
            commands += _go_back(state, champion, test, model_of(before))
    return commands


def _begin(state: State, config: GameConfig, champion: Model, name: str, before: str) -> list[Command]:
    if not is_available(state, champion.digest) or not is_available(state, model_of(before)):
        return []
    gate = config.gate
    test = new_test(gate, name, champion.config, champion.digest, before, gate.watch_games)
    # It is weaker, against: it is as strong.
    return [replace(test, elo0=gate.elo0 - gate.elo1, elo1=0)]


def _continue(state: State, config: GameConfig, test: Gauntlet, before: str) -> list[Command]:
    if before != participant(model_of(before), config):
        return [ended(test, GauntletStatus.SUPERSEDED, "the harness changed while the test ran")]
    return play_on(state, config, test, urgent=False)


def _go_back(state: State, champion: Model, test: Gauntlet, before: str) -> list[Command]:
    row = state.models[before]
    if row.status is not ModelStatus.FORMER or before not in state.artifacts:
        return []
    won, drawn, lost = score_of(test.tally)
    result = f"{won + drawn / 2:g} points in {won + drawn + lost} games"
    reason = f"it took {result} against the champion before it: {test.spec.gauntlet}"
    return [RollbackModel(champion.config, before, champion.digest, reason)]
