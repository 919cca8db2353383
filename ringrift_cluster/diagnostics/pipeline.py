"""Explains why a pipeline stage has no queued work items, or cannot make progress."""

from __future__ import annotations

from bisect import bisect_left

from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from ringrift_cluster.controllers.experiments.branches import describe_settings_conflict
from ringrift_cluster.controllers.training.promotion import list_open_gating_matches
from ringrift_cluster.controllers.training.train import (
    choose_stage_id,
    count_candidates_blocking_training,
    find_training_with_unchanged_model,
    find_unfinished_training_item,
)
from ringrift_cluster.controllers.training.validation import may_become_first_champion
from ringrift_cluster.controllers.work_items import (
    build_initial_series,
    build_training_series,
    compute_retry_time_ms,
    list_numbered_items_and_next_names,
)
from ringrift_cluster.diagnostics import bad_games
from ringrift_cluster.diagnostics.config_advice import describe_config_change
from ringrift_cluster.diagnostics.growth import describe_attempt_step
from ringrift_cluster.scheduler.match_budget import may_start_gating_match
from ringrift_cluster.scheduler.selfplay_failures import find_selfplay_failures
from ringrift_cluster.scheduler.selfplay_limits import count_games_waiting_for_training
from statemachine import queries
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.commands.origins import Purpose
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.evaluation.samples import build_sample
from statemachine.evaluation.sprt import Sprt
from statemachine.feature_levels import EXACT_LLR
from statemachine.models.training_line import find_head
from statemachine.models.training_states import find_reason_training_must_wait
from statemachine.origins import has_purpose
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.work import WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.types import Tally
from statemachine.work import chains
from statemachine.work.window import totals_with_shared_games

#: The largest valid value of `gate.cap_games`.
MAX_CAP_GAMES = 10**6


def explain_idle_stage(state: State, key: str, config: GameConfig, name: str) -> str:
    """Return the reason why a pipeline stage has no queued work items."""
    if state.cluster.paused:
        return f"the cluster is paused: {state.cluster.pause_reason or 'by an operator'}"
    if config.evaluation_only:
        return "waiting for a test; start one with `ringrift-node tests start`"
    if key in state.paused_configs:
        return f"{state.index.root_config(key)} is paused"
    if parent := state.index.growth_parents.get(key):
        if name == "selfplay":
            return f"the larger network trains on the games of {parent}"
        return _describe_pending_retry(state, key, name) or describe_attempt_step(state, state.branches[key])
    if not config.enabled:
        branch, game = state.branches.get(key), state.index.root_config(key)
        conflict = describe_settings_conflict(state, branch) if branch is not None else ""
        return conflict or f"config/{game} is not enabled"
    if name == "initial":
        if any(may_become_first_champion(state, key, digest) for digest in queries.candidate_digests(state, key)):
            opponent = " and ".join(config.gate.baselines[:1]) or "no baseline"
            return f"the initial model exists and is checked against {opponent} before it is used"
        return _describe_pending_retry(state, key, name) or "the leader will queue this stage shortly"
    if name == "evaluation":
        return _explain_idle_evaluation(state, key, config)
    if has_trained_last_generation(state, key):
        return "the generations limit is reached; the config pauses when its last model has been evaluated"
    totals = totals_with_shared_games(state, key)
    new_games = totals.untrained_game_count if totals else 0
    if name == "selfplay":
        if not queries.champion_digest(state, key):
            return "waiting for the first model"
        if (failing := find_selfplay_failures(state, key)) is not None:
            return failing.describe_throttling_and_last_error(state.now_ms)
        if target_message := describe_if_target_elo_reached(state, key):
            return target_message
        new_games = count_games_waiting_for_training(state, key, config)
        if config.selfplay.ahead_games and new_games >= config.selfplay.ahead_games:
            if state_message := _explain_wait_for_training_state(state, key):
                return f"self-play is paused until the next training job, which is {state_message}"
            if failed := bad_games.find_latest_failed_training_item(state, key):
                hint = (
                    bad_games.suggest_game_files_to_remove(state, failed)
                    or f"see `ringrift-node work show {failed.work}`"
                )
                return f"{failed.work} failed (games waiting for training: {new_games}): {hint}"
            games_limit = config.selfplay.ahead_games
            pause = f"self-play is paused until the next training job (new games: {new_games}, limit: {games_limit})"
            if config.training.is_automatic("ahead_games"):
                return pause
            return f"{pause}; to raise the limit, {describe_config_change(state, key, 'selfplay.ahead_games', 'N')}"
        return "the leader will queue self-play shortly" if config.selfplay.stock else "selfplay.stock is set to 0"
    if training := find_unfinished_training_item(state, key):
        if not has_purpose(training, Purpose.TRAINING):
            return f"waiting for {training.work}, which has the unique name {training.spec.unique}"
        return f"completed for {chains.find_originating_training_item(state, training).work}"
    if state_message := _explain_wait_for_training_state(state, key):
        return state_message
    if any(step.name == name for step in config.after_training) and (
        retry := _describe_pending_retry(state, key, name)
    ):
        return retry
    if new_games < config.training.games_between:
        needed = config.training.games_between - new_games
        wait = f"waiting for {needed} more game{'s' * (needed != 1)}"
        if unchanged := find_training_with_unchanged_model(state, key):
            return f"{wait}, or for a change of the config; in {unchanged.work}, {unchanged.reason}"
        return wait
    if not queries.champion_digest(state, key) and key not in state.index.models:
        return "waiting for the first model"
    if waiting := count_candidates_blocking_training(state, key, config):
        return f"waiting for the gating decision on {waiting} candidate model{'s' * (waiting != 1)}"
    if find_head(state, key) is None:
        return "waiting for a champion whose file is on a reachable node; see `ringrift-node status`"
    return _describe_pending_retry(state, key, name) or "the leader will queue this stage shortly"


def _explain_wait_for_training_state(state: State, key: str) -> str:
    wait = find_reason_training_must_wait(state, key)
    return f"waiting because {wait.cause}; {wait.advice}" if wait is not None else ""


def _explain_idle_evaluation(state: State, key: str, config: GameConfig) -> str:
    running = list_open_gating_matches(state, key, GauntletStatus.RUNNING)
    if running:
        games = total_games(running[0].tally)
        return f"{running[0].spec.gauntlet} has played {games} game{'s' * (games != 1)}; more will be queued shortly"
    if not queries.candidate_digests(state, key):
        return "waiting for a candidate"
    if may_start_gating_match(state, key, config):
        return "candidate models are awaiting evaluation"
    return "matches have used their share of the machine time; the newest candidate is tested later"


def build_low_gating_game_limit_warning(state: State, key: str, config: GameConfig) -> str:
    """Return a warning if `gate.cap_games` games cannot accept even a candidate that wins them all, or ""."""
    gate, group_games = config.gate, games_per_group(config)
    is_gated = config.enabled and not config.evaluation_only and gate.promote == "test"
    if not is_gated or not state.cluster.supports(EXACT_LLR):
        return ""
    test = Sprt(gate.elo0, gate.elo1, gate.alpha_milli / 1000, gate.beta_milli / 1000, exact=True)

    def accepts_after(groups: int) -> bool:
        wins = Tally(1, config.players - 1, groups * group_games, 0, 0)
        return test.llr(build_sample([wins], [0] * 2 * group_games + [groups])) >= test.bounds[1]

    # A match plays whole groups, so the last group may exceed the limit.
    if accepts_after(-(-gate.cap_games // group_games)):
        return ""
    needed = group_games * bisect_left(range(MAX_CAP_GAMES // group_games + 1), True, lo=1, key=accepts_after)
    advice = describe_config_change(state, key, "gate.cap_games", "N")
    return (
        f"gate.cap_games ({gate.cap_games}) is too small to accept a candidate, because one that wins every game needs "
        f"at least {needed} games; to set it well above that, {advice}"
    )


def _describe_pending_retry(state: State, key: str, name: str) -> str:
    """Describe the failure of a stage's last item if the item will be retried, or return an empty string."""
    series = build_initial_series(state, key) if name == "initial" else build_training_series(state, key)
    items, _ = list_numbered_items_and_next_names(state, series)
    last = items[-1] if items else None
    if last is not None and name not in ("initial", "training"):
        last = state.work.get(choose_stage_id(state, last.work, name))
    if last is None or last.status is WorkStatus.COMPLETED or not compute_retry_time_ms(state, last):
        return ""
    failed = bad_games.find_latest_failed_training_item(state, key) if last.status is WorkStatus.FAILED else None
    hint = bad_games.suggest_game_files_to_remove(state, last) if failed is last else ""
    prefix = f"{hint}: " if hint else ""
    return f"{last.work} ({last.status}) will be retried after a delay: {prefix}{last.reason[:300]}"
