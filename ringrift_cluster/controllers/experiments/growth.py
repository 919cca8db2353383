"""Trains a larger network when a config's promotions stall, and switches to it once it wins at equal thinking time.

An attempt is a branch that plays no self-play games and runs one job at a time:

    create the network -> train on the parent's window -> equal-time test against the parent's champion -> switch
                          ^                               |
                          +------- not accepted ----------+

If the parent's stages are independent, its champion lags behind its head. The network must then win a second test,
against the head.

Every step follows from the cluster state, so a new leader continues an attempt. The `branches` controller ends an
attempt that has used its budget or cannot train. `growth_rules` decides when an attempt starts.
"""

from __future__ import annotations

from ringrift_cluster.controllers.evaluation.gauntlets import (
    build_gating_match_command,
    conclude_without_verdict,
)
from ringrift_cluster.controllers.evaluation.player_tests import advance_test
from ringrift_cluster.controllers.experiments.growth_rules import (
    build_catch_up_config,
    decide_growth,
    explain_growth_hold,
)
from ringrift_cluster.controllers.obstacles import Decision, find_disabled_controller, get_commands
from ringrift_cluster.controllers.training.promotion import RETEST_AFTER_MS, UNREACHABLE_CANDIDATE
from ringrift_cluster.controllers.training.selfplay import queue_initial_model_creation
from ringrift_cluster.controllers.training.train import (
    build_training_items,
    find_unfinished_training_item,
    repair_unfinished_training,
)
from ringrift_cluster.controllers.work_items import build_wait_for_item, is_available
from statemachine import generated_ids, queries
from statemachine.commands import AttributedCommand, Command
from statemachine.commands.branches import EndBranch
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.growth import SwitchNetwork
from statemachine.commands.models import PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.conditions import Condition, Wait
from statemachine.evaluation.equal_time import is_equal_time_test
from statemachine.evaluation.reviews import get_review
from statemachine.models.networks import list_growth_attempts
from statemachine.models.registry import UNGATED, may_skip_gating_match, participant_model_digest
from statemachine.models.training_line import find_head
from statemachine.origins import build_pipeline_origin, get_test_origin
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import Model
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import wins_draws_losses
from statemachine.types import Evidence
from statemachine.work.availability import lacks_copy_for_promotion

#: An attempt ends when this many of its models have not won.
MAX_MODELS = 3
#: An attempt fails when this many tests of one model could not be played.
MAX_ABANDONED_TESTS = 3
#: The champion's simulations per move in an equal-time test. With fewer, a network that is several times slower would
#: hardly search at all. With more, the test would take a large part of the attempt's budget.
MIN_SIMULATIONS, MAX_SIMULATIONS = 32, 128
#: The stage in the origin of a test against the parent's head.
HEAD_TEST = "head"


def grow_stalled_networks(state: State) -> list[Command]:
    """Advance the running growth attempt of each config, or start an attempt if its promotions have stalled."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        if key in state.branches:
            continue
        if attempt := find_running_attempt(state, key):
            commands += get_commands(plan_attempt(state, attempt))
        elif config.grows and config.network and (start := decide_growth(state, key, config, config.network).start):
            commands.append(start)
    return commands


def find_running_attempt(state: State, key: str) -> Branch | None:
    attempts = list_growth_attempts(state, key)
    return next((attempt for attempt in attempts if attempt.status is BranchStatus.RUNNING), None)


def list_equal_time_tests(state: State, digest: str) -> list[Gauntlet]:
    """Return the equal-time tests of a model, oldest first."""
    tests = (state.gauntlets[name] for name in state.index.tests.get(digest, ()))
    return sorted((test for test in tests if is_equal_time_test(state, test)), key=lambda test: test.seq)


def _end_attempt(attempt: Branch, status: BranchStatus, reason: str) -> list[Command]:
    return [EndBranch(attempt.branch, str(status), reason[:256])]


def plan_attempt(state: State, attempt: Branch) -> Decision:
    key, parent = attempt.branch, attempt.spec.parent
    if not state.configs()[parent].grows:
        return _end_attempt(attempt, BranchStatus.CANCELLED, "growth was turned off")
    if hold := explain_growth_hold(state, parent):
        return Condition(Wait.NOTHING, hold)
    if obstacle := find_disabled_controller(state, "growth"):
        return obstacle
    config, champion = state.configs()[key], queries.champion_digest(state, key)
    candidates = [digest for digest in queries.candidate_digests(state, key) if may_skip_gating_match(state, digest)]
    candidates = [digest for digest in candidates if is_available(state, digest)]
    if candidates:
        if lacks_copy_for_promotion(state, candidates[0]):
            return UNREACHABLE_CANDIDATE
        evidence = Evidence(kind=UNGATED if champion else "initial", note="the newest model of the larger network")
        return [PromoteModel(key, candidates[0], champion, evidence)]
    if not champion:
        return queue_initial_model_creation(state, key, config)
    if not is_available(state, champion):
        return _end_attempt(attempt, BranchStatus.FAILED, "the larger network is no longer available on any node")
    model = state.models[champion]
    if training := find_unfinished_training_item(state, key):
        return repair_unfinished_training(state, config, training) or build_wait_for_item(training)
    if lacks_copy_for_promotion(state, champion):
        return UNREACHABLE_CANDIDATE
    if not model.generation:
        return _queue_training(state, attempt, config)
    return _test_or_train_again(state, attempt, config, model)


def _queue_training(state: State, attempt: Branch, config: GameConfig) -> Decision:
    totals = state.totals[attempt.spec.parent]
    return build_training_items(state, attempt.branch, build_catch_up_config(state, attempt, config), totals)


def _test_or_train_again(state: State, attempt: Branch, config: GameConfig, model: Model) -> Decision:
    parent = attempt.spec.parent
    rival = queries.champion_digest(state, parent)
    # Voided games can reopen the test of an earlier model.
    for name in state.index.open_tests.get(attempt.branch, ()):
        test = state.gauntlets[name]
        if test.status is GauntletStatus.RUNNING and is_equal_time_test(state, test):
            return _advance_test(state, config, test, model, rival)
    tests = list_equal_time_tests(state, model.digest)
    if any(get_review(test).needs_recheck for test in tests):
        return Condition(Wait.TURN, "a verdict with voided games is being checked")
    won_test = _find_win_against_champion(tests, rival)
    head = _find_head_beyond_champion(state, parent)
    if won_test is not None and (not head or (_is_head_test(tests[-1]) and _is_won(tests[-1]))):
        return [SwitchNetwork(won_test.spec.gauntlet)]
    if tests:
        latest = tests[-1]
        if latest.status in (GauntletStatus.REJECTED, GauntletStatus.INCONCLUSIVE):
            return _train_again_or_give_up(state, attempt, config, model, latest)
        if latest.status is GauntletStatus.ABANDONED:
            if sum(test.status is GauntletStatus.ABANDONED for test in tests) >= MAX_ABANDONED_TESTS:
                note = latest.evidence.note if latest.evidence else ""
                return _end_attempt(attempt, BranchStatus.FAILED, f"the equal-time test could not be played: {note}")
            if state.now_ms < latest.finished_at_ms + RETEST_AFTER_MS:
                return Condition(Wait.RETRY, "equal-time test failed; retrying")
    if won_test is not None:
        rival = head
    if not is_available(state, rival):
        return Condition(Wait.NODE, "no reachable node has the opponent's model")
    test_id = generated_ids.build_equal_time_test_id(attempt.branch, model.generation, len(tests))
    name = generated_ids.skip_taken_id(test_id, state.gauntlets, state.plans)
    opponent = f"{rival}@gumbel-mcts:{_choose_simulations(config)}"
    start = build_gating_match_command(config.gate, name, attempt.branch, model.digest, opponent, config.gate.cap_games)
    stage = HEAD_TEST if won_test is not None else ""
    origin = build_pipeline_origin(Purpose.EQUAL_TIME, generation=model.generation, stage=stage)
    return [AttributedCommand(origin, start)]


def _is_head_test(test: Gauntlet) -> bool:
    return get_test_origin(test).stage == HEAD_TEST


def _is_won(test: Gauntlet) -> bool:
    return test.status is GauntletStatus.ACCEPTED and not get_review(test).is_status_withdrawn


def _find_win_against_champion(tests: list[Gauntlet], champion: str) -> Gauntlet | None:
    """Return a model's latest test against a champion, if the model has won it and that champion is still current."""
    test = next((test for test in reversed(tests) if not _is_head_test(test)), None)
    return test if test and _is_won(test) and participant_model_digest(test.spec.opponent) == champion else None


def _find_head_beyond_champion(state: State, key: str) -> str:
    """Return the head of a config whose stages are independent, unless the head is the champion."""
    head = find_head(state, key) if state.configs()[key].training.is_independent else None
    return head.model if head is not None and head.model != queries.champion_digest(state, key) else ""


def _choose_simulations(config: GameConfig) -> int:
    """Return the champion's simulations per move, which follow those of self-play."""
    text = config.selfplay.stage.params.get("simulations", "")
    return min(max(int(text) if text.isdecimal() else 0, MIN_SIMULATIONS), MAX_SIMULATIONS)


def _advance_test(state: State, config: GameConfig, test: Gauntlet, model: Model, rival: str) -> list[Command]:
    # The head moves with every generation, so its test keeps the model with which it began.
    has_outdated_opponent = participant_model_digest(test.spec.opponent) != rival and not _is_head_test(test)
    if test.spec.candidate != model.digest or has_outdated_opponent:
        return [conclude_without_verdict(test, GauntletStatus.SUPERSEDED, "a newer model has replaced a player")]
    commands = advance_test(state, config, test)
    won_test: Gauntlet | None = test
    if _is_head_test(test):
        won_test = _find_win_against_champion(list_equal_time_tests(state, model.digest), rival)
    elif _find_head_beyond_champion(state, state.index.growth_parents[model.config]):
        won_test = None
    if won_test is None:
        return commands
    for command in commands:
        if isinstance(command, ConcludeGauntlet) and command.verdict == GauntletStatus.ACCEPTED:
            # The switch follows in the same batch, so that the end of the budget cannot come in between.
            return [*commands, SwitchNetwork(won_test.spec.gauntlet)]
    return commands


def _train_again_or_give_up(
    state: State, attempt: Branch, config: GameConfig, model: Model, test: Gauntlet
) -> Decision:
    if model.generation >= MAX_MODELS:
        won, drawn, lost = wins_draws_losses(test.tally)
        reason = f"the larger network did not win at equal thinking time; its last score was +{won} ={drawn} -{lost}"
        return _end_attempt(attempt, BranchStatus.COMPLETED, reason)
    new_games = state.totals[attempt.spec.parent].games - state.totals[attempt.branch].games_at_training
    is_due = new_games >= state.configs()[attempt.spec.parent].training.games_between
    return _queue_training(state, attempt, config) if is_due else Condition(Wait.TURN, "waiting for new games")
