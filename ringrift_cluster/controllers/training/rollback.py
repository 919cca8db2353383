"""Runs the post-promotion regression check, and rolls back a new champion that is weaker than its predecessor.

The games that promoted a model overestimate its strength, so the check ignores them. Each champion is checked only
once, and a former champion is never promoted again by a gating match, so two models cannot keep replacing each other.
A champion that was promoted without a gating match plays the same number of games, but is never rolled back.
"""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.gauntlets import (
    advance_gauntlet,
    build_gating_match_command,
    conclude_without_verdict,
)
from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    next_evaluations,
    rated_player_name,
    rating_game_priority,
)
from ringrift_cluster.controllers.work_items import is_available, next_item_name
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.models import RollbackModel
from statemachine.evaluation.gauntlets import regression_check_for
from statemachine.feature_levels import REGRESSION_CHECKS
from statemachine.models.registry import participant_model_digest
from statemachine.models.regressions import review_ungated_champions
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import Model, ModelStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import wins_draws_losses


def check_champion_regressions(state: State) -> list[Command]:
    """Play each new champion against its predecessor, and roll back if the predecessor is stronger."""
    if not state.cluster.supports(REGRESSION_CHECKS):
        return []
    commands: list[Command] = []
    for key, config in state.configs().items():
        commands += _queue_ungated_games(state, key, config) if config.enabled else []
        champion = state.models.get(queries.champion_digest(state, key))
        watch = regression_check_for(state, champion) if champion and config.enabled else None
        if champion is None or watch is None or champion.config != key:
            continue
        name, predecessor = watch
        test = state.gauntlets.get(name)
        if test is None:
            if (
                config.gate.watch_games
                and [participant_model_digest(predecessor)] == queries.champion_history(state, key)[1:2]
            ):
                commands += _start_regression_check(state, config, champion, name, predecessor)
        elif test.status is GauntletStatus.RUNNING:
            commands += _advance_regression_check(state, config, test, predecessor)
        elif test.status is GauntletStatus.REJECTED and champion.promoted_at_ms < test.finished_at_ms:
            commands += _roll_back(state, champion, test, participant_model_digest(predecessor))
    return commands


def _queue_ungated_games(state: State, key: str, config: GameConfig) -> list[Command]:
    """Queue the next games from which the regression alert of a champion without a gating match is computed."""
    comparison, _ = review_ungated_champions(state, key, config)
    unique = f"watch/{key}"
    if comparison is None or comparison.is_regression or unique in state.index.unique:
        return []
    digests = comparison.model.digest, comparison.reference.digest
    name = next_item_name(state, f"rating-{key}-{digests[0][:12]}-{digests[1][:12]}-watch-{comparison.games}")
    if name is None or not all(is_available(state, digest) for digest in digests):
        return []
    player, opponent = (rated_player_name(digest, config) for digest in digests)
    games = config.gate.watch_games - comparison.games
    pairing = Pairing(key, player, opponent, games, priority=rating_game_priority(config))
    return [replace(item, unique=unique) for item in next_evaluations(state, pairing, [name])]


def _start_regression_check(
    state: State, config: GameConfig, champion: Model, name: str, predecessor: str
) -> list[Command]:
    if not is_available(state, champion.digest) or not is_available(state, participant_model_digest(predecessor)):
        return []
    gate = config.gate
    test = build_gating_match_command(gate, name, champion.config, champion.digest, predecessor, gate.watch_games)
    # H0: the new champion is weaker. H1: it is as strong as its predecessor.
    return [replace(test, elo0=gate.elo0 - gate.elo1, elo1=0)]


def _advance_regression_check(state: State, config: GameConfig, test: Gauntlet, predecessor: str) -> list[Command]:
    if predecessor != rated_player_name(participant_model_digest(predecessor), config):
        return [
            conclude_without_verdict(
                test, GauntletStatus.SUPERSEDED, "the evaluation harness changed during the regression check"
            )
        ]
    return advance_gauntlet(state, config, test, urgent=False)


def _roll_back(state: State, champion: Model, test: Gauntlet, predecessor: str) -> list[Command]:
    previous_model = state.models[predecessor]
    if previous_model.status is not ModelStatus.FORMER or predecessor not in state.artifacts:
        return []
    won, drawn, lost = wins_draws_losses(test.tally)
    result = f"{won + drawn / 2:g} points in {won + drawn + lost} games"
    reason = f"the model scored {result} against the previous champion in {test.spec.gauntlet}"
    return [RollbackModel(champion.config, predecessor, champion.digest, reason)]
