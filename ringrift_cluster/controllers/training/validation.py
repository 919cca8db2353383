"""Runs the baseline check: a short match between a new model and a baseline before the model's gating match.

A model file that cannot play is rejected within seconds, as is a model that loses to a baseline that the champion
clearly beats. The match is an ordinary evaluation job, so it works with any program and counts towards the ratings.

A failed match may be caused by the model or by the evaluation program, so the champion then plays the same match:

- If the champion's match succeeds, the candidate is retried once and is rejected if it fails again.

- If the champion's match also fails, the candidate proceeds to its gating match, which is retried while it fails.

- If there is no champion, the candidate is retried after a delay, or immediately if the settings have changed.

One node's games do not reject a candidate if another node can repeat them.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    build_check_items,
    get_evaluation_settings_change_time_ms,
    get_head_to_head_score,
    is_on_unreachable_node,
    rated_player_name,
)
from ringrift_cluster.controllers.work_items import cancel_item_with_lost_input, has_lost_input, is_available
from ringrift_cluster.scheduler.second_opinions import find_nodes_for_second_opinion
from ringrift_cluster.scheduler.selfplay_failures import next_retry_ms
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.models import RefuseModel
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork, CancelWork
from statemachine.jobs.results import match_id_of_job
from statemachine.models.baseline_checks import find_failed_validation_item, list_validation_items_and_next_name
from statemachine.models.registry import may_skip_gating_match
from statemachine.reasons import get_item_reason_code
from statemachine.schema.jobs import Actual
from statemachine.schema.matches import Faults, Match
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import swap_fault_sides, swap_player_sides, total_games, wins_draws_losses
from statemachine.types import ReasonCode

#: Number of games in a baseline check, rounded up to whole groups.
BASELINE_CHECK_GAMES = 40
#: Allow one retry, because the first node may be at fault.
MAX_ATTEMPTS = 2
#: Error classes that the model may have caused. Other errors are attributed to the node, and the gating match then
#: retries the candidate elsewhere.
MODEL_ERROR_CLASSES = frozenset({"user", "no_output"})
MAX_REASON = 500
#: A match that repeats the games of one node expires after this wait. The gating match then decides, or, if there is
#: none, the match is queued again for the nodes that exist by then.
REPEAT_TTL_MS = 900_000
#: Maximum number of nodes that a work item can list in `needs.peers`.
MAX_REPEAT_NODES = 64
REQUEUED_REASON = "the node became unreachable, so the match was queued again for another node"


class BaselineCheckResult(NamedTuple):
    """The outcome of a candidate model's baseline check."""

    #: Why the candidate failed the check: "" if it passed, or None if the outcome is not known yet.
    problem: str | None
    #: The model that must play the baseline next to determine the outcome.
    player: str = ""
    #: The nodes on which that match may run, if it repeats the games of another node.
    nodes: tuple[str, ...] = ()


def advance_candidate_baseline_checks(state: State) -> list[Command]:
    """Queue the baseline checks of candidate models, and reject the candidates that fail."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        if config.enabled:
            commands += advance_baseline_checks_of_config(state, key, config)
    return commands


def advance_baseline_checks_of_config(state: State, key: str, config: GameConfig) -> list[Command]:
    candidates = queries.candidate_digests(state, key)
    if not candidates:
        return []
    commands: list[Command] = []
    next_matches = {}
    for digest in candidates:
        result = _determine_baseline_check_result(state, key, config, digest)
        next_matches[result.player] = result.nodes
        if result.problem:
            commands.append(RefuseModel(key, digest, result.problem))

    models = list(candidates)
    champion = queries.champion_digest(state, key)
    if champion:
        models.append(champion)
    for digest in models:
        items, next_name = list_validation_items_and_next_name(state, key, digest)
        commands += [cancel_item_with_lost_input(item) for item in items if has_lost_input(state, item)]
        commands += [CancelWork(item.work, REQUEUED_REASON) for item in items[:-1] if item.status in OPEN_WORK]
        if digest in next_matches and is_available(state, digest):
            pairing = Pairing(
                key,
                rated_player_name(digest, config),
                config.gate.baselines[0],
                BASELINE_CHECK_GAMES,
                groups=BASELINE_CHECK_GAMES,
                is_single_job=True,
            )
            new_items = build_check_items(state, pairing, Purpose.BASELINE_CHECK, [next_name])
            for item in new_items:
                item = replace(item, max_attempts=MAX_ATTEMPTS)
                if nodes := next_matches[digest]:
                    item = restrict_repeat_to_nodes(state, item, nodes)
                commands.append(item)
    return commands


def restrict_repeat_to_nodes(state: State, item: AddWork, nodes: Iterable[str]) -> AddWork:
    """Return a match that gives a second opinion, and may run only on these nodes."""
    peers = tuple(sorted(nodes)[:MAX_REPEAT_NODES])
    return replace(item, needs=replace(state.resource_needs(item), peers=peers), ttl_ms=REPEAT_TTL_MS)


def explain_baseline_check_failure(state: State, key: str, config: GameConfig, digest: str) -> str | None:
    """Return why a candidate failed the baseline check, "" if it passed, or None if the outcome is not known yet."""
    return _determine_baseline_check_result(state, key, config, digest).problem


def may_become_first_champion(state: State, key: str, digest: str) -> bool:
    """Return whether a candidate is likely to become the first champion of its config."""
    if not may_skip_gating_match(state, digest):
        return False
    return is_available(state, digest) and find_failed_validation_item(state, key, digest) is None


def _determine_baseline_check_result(state: State, key: str, config: GameConfig, digest: str) -> BaselineCheckResult:
    if not config.gate.baselines or not state.controller("validation").enabled:
        return BaselineCheckResult("")
    champion = queries.champion_digest(state, key)
    if not champion and state.models[digest].work:
        # This is the untrained model that the config's `initial` stage has just created.
        return BaselineCheckResult("")
    items, _ = list_validation_items_and_next_name(state, key, digest)
    half_points, games = _score_games_of_check(
        state, items, rated_player_name(digest, config), config.gate.baselines[0]
    )
    is_incomplete = 0 < games < BASELINE_CHECK_GAMES and any(_has_ended_early(state, item) for item in items)
    if is_incomplete and not _describe_crashes(_list_valid_matches(state, items), rated_player_name(digest, config)):
        return BaselineCheckResult("")  # The model can play, and so few games do not show that it is weak.
    if games:
        return _judge_baseline_games(state, key, config, digest, half_points, games)

    if not items:
        return BaselineCheckResult(None, digest)
    last_item = items[-1]
    if last_item.status in OPEN_WORK:
        if is_on_unreachable_node(state, last_item):
            return BaselineCheckResult(None, digest)
        return BaselineCheckResult(None)
    if get_item_reason_code(last_item) is ReasonCode.LOST_INPUT and is_available(state, digest):
        return BaselineCheckResult(None, digest)  # The model's node has returned.
    if last_item.status is not WorkStatus.FAILED:
        return BaselineCheckResult("")
    if champion and last_item.error_class not in MODEL_ERROR_CLASSES:
        return BaselineCheckResult("")

    settings_changed_at_ms = get_evaluation_settings_change_time_ms(state, key, config)
    failed = [
        item for item in items if item.status is WorkStatus.FAILED and item.created_at_ms >= settings_changed_at_ms
    ]
    if not failed:
        return BaselineCheckResult(None, digest)
    if champion:
        return _determine_if_candidate_caused_failures(state, key, digest, failed, champion)
    if state.now_ms >= next_retry_ms(failed):
        return BaselineCheckResult(None, digest)
    return BaselineCheckResult(None)


def _score_games_of_check(state: State, items: list[Work], player: str, baseline: str) -> tuple[int, int]:
    """Return a model's half points and games. The standings also have games that a `submit` token can report."""
    half_points = games = 0
    for match in _list_valid_matches(state, items):
        result = match.result if match.result.a == player else swap_player_sides(match.result)
        if (result.a, result.b) == (player, baseline):
            won, drawn, lost = wins_draws_losses(result.tally)
            half_points += 2 * won + drawn
            games += won + drawn + lost
    return half_points, games


def _has_ended_early(state: State, item: Work) -> bool:
    """Return whether a completed match was stopped, or was a retry that its node may have shortened."""
    job = state.jobs.get(item.job)
    if job is None or item.status is not WorkStatus.COMPLETED:
        return False
    return job.actual is Actual.STOPPED or bool(item.failed_on)


def _judge_baseline_games(
    state: State, key: str, config: GameConfig, digest: str, half_points: int, games: int
) -> BaselineCheckResult:
    """Reject a candidate that loses to the baseline or crashes, after a second node has had the chance to differ."""
    items, _ = list_validation_items_and_next_name(state, key, digest)
    matches = _list_valid_matches(state, items)
    player = rated_player_name(digest, config)
    is_gated = bool(queries.champion_digest(state, key)) and config.gate.promote == "test"
    # A gating match tells the crashes of a model from those of its evaluation program, and can be repeated.
    problem = "" if is_gated else _describe_crashes(matches, player)
    problem = problem or _describe_loss_to_baseline(state, key, config, half_points, games)
    if not problem:
        return BaselineCheckResult("")
    nodes_with_games = {match.peer for match in matches}
    other_nodes = find_nodes_for_second_opinion(state, config.gate.stage, key) - nodes_with_games
    if len(nodes_with_games) > 1 and is_gated and any(_has_scored_half(match, player) for match in matches):
        return BaselineCheckResult("")
    if len(nodes_with_games) != 1 or not other_nodes:
        return BaselineCheckResult(problem)
    is_first_repeat_due = items[-1].status is WorkStatus.COMPLETED and not items[-1].spec.ttl_ms
    is_repeat_interrupted = _has_repeat_lost_its_nodes(state, items[-1], other_nodes)
    if is_first_repeat_due or (is_repeat_interrupted and not is_gated):
        return BaselineCheckResult(None, digest, tuple(other_nodes))
    if items[-1].status in OPEN_WORK and not is_repeat_interrupted:
        return BaselineCheckResult(None)
    # No other node has repeated the games. A gating match is then the better judge.
    return BaselineCheckResult("" if is_gated else problem)


def _has_repeat_lost_its_nodes(state: State, item: Work, suitable_nodes: set[str]) -> bool:
    if item.status is WorkStatus.EXPIRED:
        return True
    if item.status is WorkStatus.PENDING:
        allowed_nodes = state.resource_needs(item.spec).peers
        return bool(allowed_nodes) and suitable_nodes.isdisjoint(allowed_nodes)
    return item.status in OPEN_WORK and is_on_unreachable_node(state, item)


def _list_valid_matches(state: State, items: list[Work]) -> list[Match]:
    jobs = [state.jobs[item.job] for item in items if item.status is WorkStatus.COMPLETED]
    matches = (state.matches.get(match_id_of_job(job)) for job in jobs)
    return [match for match in matches if match is not None and not match.voided]


def _has_scored_half(match: Match, player: str) -> bool:
    won, _, lost = wins_draws_losses(match.result.tally)
    return won >= lost if match.result.a == player else lost >= won


def _describe_crashes(matches: list[Match], player: str) -> str:
    """Describe a model's crashes and time losses if they ended at least half of the games of every match."""
    total_faults = total_game_count = 0
    for match in matches:
        faults = match.faults or Faults()
        if match.result.a != player:
            faults = swap_fault_sides(faults)
        fault_count, games = faults.crashes_a + faults.time_losses_a, total_games(match.result.tally)
        if 2 * fault_count < games:
            return ""
        total_faults += fault_count
        total_game_count += games
    if not matches:
        return ""
    return f"the model cannot play: it crashed or lost on time in {total_faults} of {total_game_count} games"


def _describe_loss_to_baseline(state: State, key: str, config: GameConfig, half_points: int, games: int) -> str:
    """Describe a candidate's loss to the baseline, but only if the champion scored at least 75 % against it.

    Early models are no better than random play, so a loss alone proves nothing.
    """
    champion = queries.champion_digest(state, key)
    if not champion or config.gate.promote == "always" or half_points >= games:
        return ""
    baseline = config.gate.baselines[0]
    champion_half_points, champion_games = get_head_to_head_score(
        state, key, rated_player_name(champion, config), baseline
    )
    if not champion_games or 2 * champion_half_points < 3 * champion_games:
        return ""
    return (
        f"the model scored {half_points / 2:g}/{games} against {baseline}; "
        f"the champion scored {champion_half_points / 2:g}/{champion_games}"
    )


def _determine_if_candidate_caused_failures(
    state: State, key: str, digest: str, failed: list[Work], champion: str
) -> BaselineCheckResult:
    """Determine whether a candidate caused its own failures, using the champion's matches since the first failure."""
    items, _ = list_validation_items_and_next_name(state, key, champion)
    first_failure_ms = failed[0].finished_at_ms
    later_items = [item for item in items if item.status in OPEN_WORK or item.finished_at_ms >= first_failure_ms]
    completed_items = [item for item in later_items if item.status is WorkStatus.COMPLETED]
    if completed_items:
        has_failed_again = failed[-1].finished_at_ms > completed_items[0].finished_at_ms
        if has_failed_again:
            return BaselineCheckResult(f"the model cannot play: {failed[-1].reason[:MAX_REASON]}")
        return BaselineCheckResult(None, digest)
    unfinished_items = [item for item in later_items if item.status in OPEN_WORK]
    if unfinished_items:
        if is_on_unreachable_node(state, unfinished_items[-1]):
            return BaselineCheckResult(None, champion)
        return BaselineCheckResult(None)
    if later_items or not is_available(state, champion):
        return BaselineCheckResult("")
    return BaselineCheckResult(None, champion)
