"""Drives a two-player test, which is a gating test or an A/B test, until its stopping rule gives a verdict.

A failed evaluation contributes no games, so it can favor neither player. The test is abandoned after too many failures
that are not confined to particular nodes. `verdict_checks` can postpone a verdict.
"""

from __future__ import annotations

from msgspec.structs import asdict, replace

from ringrift_cluster.controllers.evaluation import openings
from ringrift_cluster.controllers.evaluation.calibration import build_calibration_evaluations
from ringrift_cluster.controllers.evaluation.failed_evaluations import (
    MAX_ERROR_CHARS,
    MAX_FAILED_EVALUATIONS,
    describe_lost_player,
    explain_excess_failures,
)
from ringrift_cluster.controllers.evaluation.gauntlets import conclude_without_verdict
from ringrift_cluster.controllers.evaluation.large_losses import MAX_CONFIRMATION_GAMES, LossSize, judge_loss_size
from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from ringrift_cluster.controllers.evaluation.player_test_jobs import queue_evaluations
from ringrift_cluster.controllers.evaluation.player_test_records import PlayerTestRecord, read_test_record
from ringrift_cluster.controllers.evaluation.verdict_checks import VerdictCheck, check_nodes_of_test
from statemachine.commands import Command
from statemachine.commands.gauntlets import ConcludeGauntlet, ConcludeGauntlet3
from statemachine.commands.origins import Purpose
from statemachine.commands.plans import AbandonPlan, EndPlan
from statemachine.commands.reviews import RecheckVerdict
from statemachine.evaluation.abtests import decide_ab_test
from statemachine.evaluation.conditions import apply_conditions_of_test
from statemachine.evaluation.reviews import TwoPlayerTest, get_test_name
from statemachine.evaluation.sprt import evaluate_sprt
from statemachine.evaluation.verdicts import NO_WINNER
from statemachine.models.gate_role import uses_untested_models
from statemachine.origins import get_test_origin
from statemachine.reasons import add_reason_code
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import ReasonCode


def advance_test(state: State, config: GameConfig, row: TwoPlayerTest) -> list[Command]:
    """Queue the next evaluations of a running test, or end the test."""
    config = apply_conditions_of_test(state, config, get_test_name(row))
    test = read_test_record(state, row)
    check = check_nodes_of_test(state, config, test)
    if check.failure:
        return [_abandon_test(test, check.failure)]
    if check.commands and not (check.may_conclude or check.may_queue):
        return [*check.commands]
    return [*check.commands, *_end_or_continue_test(state, config, test, check)]


def _end_or_continue_test(
    state: State, config: GameConfig, test: PlayerTestRecord, check: VerdictCheck
) -> list[Command]:
    calibration = test.calibration if test.calibration and test.calibration.pairing.games else None
    verdict = test.verdict if check.may_conclude and calibration is None else ""
    lost_player = describe_lost_player(state, test)
    if lost_player and not verdict:
        return [_abandon_test(test, lost_player)]
    if calibration is not None:
        if len(errors := calibration.error_messages) > MAX_FAILED_EVALUATIONS:
            note = f"the opponent failed to play against itself: {errors[-1][:MAX_ERROR_CHARS]}"
            return [_abandon_test(test, note, ReasonCode.CALIBRATION_FAILED)]
        return [*build_calibration_evaluations(state, calibration)]

    is_exhausted = is_book_exhausted(state, config, test)
    can_play_on = not (lost_player or is_exhausted) and _can_more_games_reveal_collapse(config, test)
    loss = judge_loss_size(test.sample, can_play_on=can_play_on)
    needs_confirmation = verdict == GauntletStatus.REJECTED and loss is LossSize.UNCERTAIN and can_play_on
    if verdict and not needs_confirmation:
        return [_conclude_test(test, loss)]
    if check.unresolved_doubt:
        return [_conclude_test(test, LossSize.UNCERTAIN, check.unresolved_doubt)]
    if is_exhausted:
        note = openings.describe_exhausted_book(state, test.name, test.games)
        return [_conclude_test(test, loss, note, ReasonCode.BOOK_EXHAUSTED)]
    if failure := explain_excess_failures(state, config, test):
        return [_abandon_test(test, failure)]
    if not check.may_queue:
        return []
    return openings.cancel_items_beyond_end_of_book(state, test.name) or queue_evaluations(state, config, test)


def is_book_exhausted(state: State, config: GameConfig, test: PlayerTestRecord) -> bool:
    return openings.is_book_exhausted(state, test.name, test.stem, config.gate.stage, games_per_group(config))


def recheck_verdict(state: State, row: TwoPlayerTest) -> RecheckVerdict:
    """Withdraw the verdict of a finished test unless the games that were not voided support it."""
    test = read_test_record(state, row)
    recorded_verdict = (row.winner or NO_WINNER) if isinstance(row, Plan) else row.status
    return RecheckVerdict(test.name, test.games, withdraw=test.verdict != recorded_verdict)


def _can_more_games_reveal_collapse(config: GameConfig, test: PlayerTestRecord) -> bool:
    is_check_of_line = get_test_origin(test.row).purpose in (Purpose.GATING, Purpose.REGRESSION_CHECK)
    has_games_left = test.games < min(test.rule.max_games, MAX_CONFIRMATION_GAMES)
    return is_check_of_line and has_games_left and uses_untested_models(config)


def _conclude_test(
    test: PlayerTestRecord, loss: LossSize, obstacle: str = "", code: ReasonCode = ReasonCode.OTHER
) -> Command:
    """Record the verdict of the games, or, if there is an `obstacle` to a verdict, that the test is inconclusive."""
    conclusion: EndPlan | ConcludeGauntlet
    if isinstance(test.row, Plan):
        outcome = decide_ab_test(test.row, test.sample, test.games)
        winner = "" if obstacle else outcome.winner
        conclusion = EndPlan(test.name, PlanStatus.COMPLETED, obstacle or outcome.text, winner, test.games)
    else:
        result = evaluate_sprt(test.row, test.calibration.self_play_sample if test.calibration else None)
        status = GauntletStatus.INCONCLUSIVE if obstacle else result.verdict
        conclusion = ConcludeGauntlet(test.name, status, replace(result.to_verdict_evidence(test.name), note=obstacle))
        if status == GauntletStatus.REJECTED and loss is LossSize.LARGE:
            code = ReasonCode.CLEAR_LOSS
        if loss is not LossSize.SMALL:
            return ConcludeGauntlet3(**asdict(conclusion), code=code, is_sound=False)
    return conclusion if code is ReasonCode.OTHER else add_reason_code(conclusion, code)


def _abandon_test(test: PlayerTestRecord, reason: str, code: ReasonCode = ReasonCode.OTHER) -> Command:
    if isinstance(test.row, Plan):
        return AbandonPlan(test.name, reason)
    conclusion = conclude_without_verdict(test.row, GauntletStatus.ABANDONED, reason)
    return conclusion if code is ReasonCode.OTHER else add_reason_code(conclusion, code)
