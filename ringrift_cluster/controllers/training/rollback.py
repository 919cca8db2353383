"""Runs the post-promotion regression check, and rolls back a new champion that is weaker than its predecessor.

The games that promoted a model overestimate its strength, so the check ignores them. Each champion is checked only
once, and a former champion is never promoted again by a gating match, so two models cannot keep replacing each other.
A champion that was promoted without a gating match is never rolled back. The strength trend reports its losses.
"""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.gauntlets import (
    build_gating_match_command,
    conclude_without_verdict,
)
from ringrift_cluster.controllers.evaluation.pairings import (
    rated_player_name,
)
from ringrift_cluster.controllers.evaluation.player_tests import advance_test
from ringrift_cluster.controllers.training.trend_games import advance_trend
from ringrift_cluster.controllers.work_items import is_available
from ringrift_cluster.scheduler.match_budget import may_start_routine_match
from statemachine import queries
from statemachine.commands import AttributedCommand, Command
from statemachine.commands.models import RollbackModel
from statemachine.commands.origins import Purpose
from statemachine.evaluation.gauntlets import get_regression_check_name_and_opponent
from statemachine.evaluation.reviews import get_review
from statemachine.feature_levels import REGRESSION_CHECKS
from statemachine.models.registry import participant_model_digest
from statemachine.origins import build_pipeline_origin
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import Model, ModelStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import wins_draws_losses
from statemachine.work.availability import lacks_copy_for_promotion


def check_champion_regressions(state: State) -> list[Command]:
    """Measure the strength trend of each config, and roll back a new champion that is weaker than its predecessor."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        if config.enabled:
            commands += advance_trend(state, key, config)
            commands += check_champion_for_regression(state, key, config)
    return commands


def check_champion_for_regression(state: State, key: str, config: GameConfig) -> list[Command]:
    """Start or advance the regression check of a config's champion, or act on its result."""
    champion = state.models.get(queries.champion_digest(state, key))
    if champion is None or champion.config != key:
        return []
    regression_check = get_regression_check_name_and_opponent(state, champion)
    if regression_check is None:
        return []
    name, predecessor = regression_check
    predecessor_digest = participant_model_digest(predecessor)
    test = state.gauntlets.get(name)
    if test is None:
        if not config.gate.watch_games or _was_promoted_before_checks_existed(state, champion):
            return []
        history = queries.champion_history(state, key, limit=2)
        if len(history) < 2 or history[1] != predecessor_digest:
            return []
        if not may_start_routine_match(state, key, config):
            return []
        return _start_regression_check(state, config, champion, name, predecessor)
    if test.status is GauntletStatus.RUNNING:
        return _advance_regression_check(state, config, test, predecessor)
    review = get_review(test)
    if review.needs_recheck or review.is_status_withdrawn:
        return []
    if test.status is GauntletStatus.REJECTED and champion.promoted_at_ms < test.finished_at_ms:
        return _roll_back_champion(state, champion, test, predecessor_digest)
    return []


def _was_promoted_before_checks_existed(state: State, champion: Model) -> bool:
    """An upgrade must not replace a champion, which may have been in use for a long time."""
    upgrade = state.find_upgrade_to(REGRESSION_CHECKS)
    return upgrade is not None and champion.promoted_at_ms <= upgrade.at_ms


def _start_regression_check(
    state: State, config: GameConfig, champion: Model, name: str, predecessor: str
) -> list[Command]:
    if not is_available(state, champion.digest) or not is_available(state, participant_model_digest(predecessor)):
        return []
    gate = config.gate
    test = build_gating_match_command(gate, name, champion.config, champion.digest, predecessor, gate.watch_games)
    # H0: the new champion is weaker. H1: it is as strong as its predecessor.
    test = replace(test, elo0=gate.elo0 - gate.elo1, elo1=0)
    origin = build_pipeline_origin(Purpose.REGRESSION_CHECK, generation=champion.generation)
    return [AttributedCommand(origin, test)]


def _advance_regression_check(state: State, config: GameConfig, test: Gauntlet, predecessor: str) -> list[Command]:
    if predecessor != rated_player_name(participant_model_digest(predecessor), config):
        note = "the evaluation harness changed during the regression check"
        return [conclude_without_verdict(test, GauntletStatus.SUPERSEDED, note)]
    return advance_test(state, config, test)


def _roll_back_champion(state: State, champion: Model, test: Gauntlet, predecessor: str) -> list[Command]:
    previous_model = state.models[predecessor]
    if previous_model.status is not ModelStatus.FORMER or predecessor not in state.artifacts:
        return []
    if lacks_copy_for_promotion(state, predecessor):
        return []
    won, drawn, lost = wins_draws_losses(test.tally)
    result = f"{won + drawn / 2:g} points in {won + drawn + lost} games"
    reason = f"the model scored {result} against the previous champion in {test.spec.gauntlet}"
    rollback = RollbackModel(champion.config, predecessor, champion.digest, reason)
    # The line of training treats this rollback differently from that of an operator.
    return [AttributedCommand(build_pipeline_origin(Purpose.REGRESSION_CHECK, group=test.spec.gauntlet), rollback)]
