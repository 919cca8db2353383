"""Summarizes in a few words what a config is doing, or what blocks it."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice, takewhile
from typing import NamedTuple

from executors.text.plurals import format_count
from ringrift_cluster.controllers.evaluation.calibration import compute_seat_calibration
from ringrift_cluster.controllers.training.promotion import list_open_gating_matches
from ringrift_cluster.controllers.training.train import find_unfinished_training_item
from ringrift_cluster.diagnostics.error_lines import summarize_item_error
from ringrift_cluster.diagnostics.growth import describe_attempt_step
from ringrift_cluster.diagnostics.pipeline import explain_idle_stage
from ringrift_cluster.protocol.overview import ConfigState, GatingProgress, StageProgress
from ringrift_cluster.protocol.pipeline import Pipeline
from ringrift_cluster.protocol.player_tests import PlayerTestKind, classify_gauntlet_kind
from ringrift_cluster.scheduler.selfplay_failures import MAX_SCANNED_FAILURES, find_selfplay_failures
from statemachine import queries
from statemachine.commands.origins import Purpose
from statemachine.evaluation import sprt
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.evaluation.validations import iter_candidates_with_failed_evaluation
from statemachine.jobs.retries import NO_PROGRAM_ERROR
from statemachine.origins import get_item_origin
from statemachine.schema.branches import BranchStatus
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.work.window import totals_with_shared_games

#: Number of a config's newest models that are checked for a failed gating test.
MAX_CHECKED_MODELS = 16
#: Maximum length of a quoted error.
MAX_DETAIL = 300
STAGE_LABELS = {"selfplay": "self-play", "initial": "first model"}


class Activity(NamedTuple):
    state: ConfigState
    summary: str
    detail: str = ""
    #: The work item that has failed.
    work: str = ""


def describe_activity(state: State, key: str, config: GameConfig, get_pipeline: Callable[[], Pipeline]) -> Activity:
    """Return the most important fact about a config's pipeline.

    `get_pipeline` can require a scheduling pass, so it is called only for a config whose work is waiting.
    """
    activity = (
        _describe_stop(state, key, config)
        or _describe_failure(state, key, config)
        or _describe_growth_attempt(state, key)
        or _describe_running_work(state, key, config)
        or _describe_wait(state, key, config, get_pipeline)
    )
    first_line, _, _ = activity.detail.partition("\n")
    return activity._replace(detail=first_line[:MAX_DETAIL])


def is_config_paused(state: State, key: str, config: GameConfig) -> bool:
    stop = _describe_stop(state, key, config)
    return stop is not None and stop.state is ConfigState.PAUSED


def _describe_stop(state: State, key: str, config: GameConfig) -> Activity | None:
    branch = state.branches.get(key)
    if branch is not None and branch.status is not BranchStatus.RUNNING:
        return Activity(ConfigState.IDLE, f"branch {branch.status}")
    if key in state.paused_configs:
        control = state.config_controls[state.index.root_config(key)]
        reason, _, _ = control.reason.partition("\n")
        return Activity(ConfigState.PAUSED, f"paused: {reason}" if reason else "paused", reason)
    # The settings of a growth attempt are always disabled.
    is_enabled = state.configs()[branch.spec.parent].enabled if branch is not None and branch.growth else config.enabled
    if not is_enabled and not config.evaluation_only:
        return Activity(ConfigState.PAUSED, "paused", explain_idle_stage(state, key, config, "training"))
    if state.cluster.paused:
        return Activity(ConfigState.PAUSED, "cluster paused", state.cluster.pause_reason)
    return None


def _describe_growth_attempt(state: State, key: str) -> Activity | None:
    if key not in state.index.growth_parents:
        return None
    is_running = any(count_live_items(state, key, stage) for stage in state.configs()[key].stages)
    config_state = ConfigState.RUNNING if is_running else ConfigState.WAITING
    return Activity(config_state, describe_attempt_step(state, state.branches[key]))


def list_model_stages(config: GameConfig) -> list[str]:
    """Return the stages that produce the next model, in pipeline order."""
    return [name for name in config.stages if name not in ("selfplay", "evaluation")]


def count_live_items(state: State, key: str, stage: str) -> int:
    return sum(state.index.count_open_items(stage, key, status) for status in LIVE_WORK)


def _describe_failure(state: State, key: str, config: GameConfig) -> Activity | None:
    if config.evaluation_only:
        return None
    return (
        _describe_training_retry(state, key)
        or describe_failed_model_stage(state, key, config)
        or describe_failed_selfplay(state, key)
        or describe_failed_gating(state, key)
    )


def describe_failed_selfplay(state: State, key: str) -> Activity | None:
    selfplay = find_selfplay_failures(state, key)
    if selfplay is None:
        return None
    summary = f"self-play failed {format_count(selfplay.count, 'time')}"
    return Activity(ConfigState.FAILING, summary, summarize_item_error(state, state.work[selfplay.work]), selfplay.work)


def describe_failed_gating(state: State, key: str) -> Activity | None:
    undecided = next(iter_candidates_with_failed_evaluation(state, key, MAX_CHECKED_MODELS), None)
    if undecided is not None and not list_open_gating_matches(state, key, GauntletStatus.RUNNING):
        summary = f"gating g{state.models[undecided.digest].generation} failed"
        return Activity(ConfigState.FAILING, summary, undecided.reason)
    return None


def _describe_training_retry(state: State, key: str) -> Activity | None:
    """Describe a training item whose program has failed and that waits for its next attempt."""
    item = find_unfinished_training_item(state, key)
    if item is None or item.status is not WorkStatus.PENDING or not item.attempts:
        return None
    if not item.error_class or item.error_class in NO_PROGRAM_ERROR:
        return None
    return Activity(ConfigState.FAILING, f"{item.spec.work_type} failed; retrying", summarize_item_error(state, item))


def list_failed_model_items(state: State, key: str, config: GameConfig) -> list[Work]:
    """Return the items of the model stages that have used up their attempts since the config's last model."""
    newest_model = next(reversed(state.index.models.get(key, ())), None)
    since_ms = state.models[newest_model[1]].created_at_ms if newest_model else 0
    if branch := state.branches.get(key):
        since_ms = max(since_ms, branch.started_at_ms)
    failed_items = []
    for stage in list_model_stages(config):
        newest_first = islice(reversed(state.index.failed.get((stage, key), ())), MAX_SCANNED_FAILURES)
        for _, name in takewhile(lambda entry: entry[0] > since_ms, newest_first):
            # Items that users have submitted do not block the pipeline.
            if get_item_origin(state.work[name]).purpose in (Purpose.TRAINING, Purpose.INITIAL):
                failed_items.append(state.work[name])
    return failed_items


def describe_failed_model_stage(state: State, key: str, config: GameConfig) -> Activity | None:
    """Describe the stage that has failed most recently since the config's last model, unless it is running again."""
    if any(count_live_items(state, key, stage) for stage in list_model_stages(config)):
        return None
    failed_items = list_failed_model_items(state, key, config)
    if not failed_items:
        return None
    latest = max(failed_items, key=lambda item: item.finished_at_ms)
    stage = latest.spec.work_type
    attempts = sum(item.attempts for item in failed_items if item.spec.work_type == stage)
    repetitions = f" {attempts} times" if attempts > 1 else ""
    return Activity(
        ConfigState.FAILING,
        f"{STAGE_LABELS.get(stage, stage)} failed{repetitions}",
        summarize_item_error(state, latest),
        latest.work,
    )


def _describe_running_work(state: State, key: str, config: GameConfig) -> Activity | None:
    """Describe the running stage that is closest to a promotion."""
    is_evaluating = count_live_items(state, key, "evaluation") > 0
    tests = list_open_gating_matches(state, key, GauntletStatus.RUNNING)
    gating_tests = [test for test in tests if classify_gauntlet_kind(test) is PlayerTestKind.GATING]
    if is_evaluating and gating_tests:
        return Activity(ConfigState.RUNNING, _describe_test(state, config, "gating", gating_tests[0]))
    for stage in reversed(list_model_stages(config)):
        if count_live_items(state, key, stage):
            return Activity(ConfigState.RUNNING, "creating the first model" if stage == "initial" else stage)
    if count_live_items(state, key, "selfplay"):
        return Activity(ConfigState.RUNNING, f"self-play: {describe_new_games(count_new_games(state, key, config))}")
    if is_evaluating and tests:
        return Activity(ConfigState.RUNNING, _describe_test(state, config, "checking", tests[0]))
    return Activity(ConfigState.RUNNING, "playing matches") if is_evaluating else None


def count_new_games(state: State, key: str, config: GameConfig) -> StageProgress:
    """Return the number of games that no model has been trained on, and the number that starts the next training."""
    totals = totals_with_shared_games(state, key)
    return StageProgress(totals.untrained_game_count if totals else 0, config.training.games_between, "games")


def describe_new_games(games: StageProgress) -> str:
    return f"{games.count:,} of {games.target:,} games" if games.count < games.target else f"{games.count:,} new games"


def compute_gating_progress(state: State, config: GameConfig, test: Gauntlet) -> GatingProgress:
    calibration = compute_seat_calibration(state, config, test)
    sample = sprt.build_gauntlet_score_sample(test, calibration.self_play_sample if calibration else None)
    sequential_test = sprt.build_gauntlet_sprt(test)
    return GatingProgress(test.spec.gauntlet, sequential_test.llr(sample), *sequential_test.bounds)


def _describe_test(state: State, config: GameConfig, verb: str, test: Gauntlet) -> str:
    candidate = state.models.get(test.spec.candidate)
    subject = f"{verb} g{candidate.generation}" if candidate else verb
    games = total_games(test.tally)
    if not games:
        return subject
    return f"{subject}: {games:,} games, LLR {compute_gating_progress(state, config, test).llr:z.1f}"


def _describe_wait(state: State, key: str, config: GameConfig, get_pipeline: Callable[[], Pipeline]) -> Activity:
    # The earliest pending stage of a chain is the one that can run, and a test or a new model precedes more self-play.
    for stage in ("evaluation", *list_model_stages(config), "selfplay"):
        if state.index.count_open_items(stage, key, WorkStatus.PENDING):
            reason = next((view.state for view in get_pipeline().stages if view.stage == stage), "")
            return Activity(ConfigState.WAITING, f"{STAGE_LABELS.get(stage, stage)} is queued", reason)
    if config.evaluation_only:
        return Activity(ConfigState.IDLE, "no test is running")
    if target_message := describe_if_target_elo_reached(state, key):
        return Activity(ConfigState.IDLE, "target Elo reached", target_message)
    stage = "selfplay" if queries.champion_digest(state, key) else "initial"
    reason = explain_idle_stage(state, key, config, stage)
    return Activity(ConfigState.WAITING, reason.partition("; ")[0], reason)
