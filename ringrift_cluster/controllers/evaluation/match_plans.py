"""Queues the evaluations for match plans, such as tournaments and A/B tests, and ends each plan once it is decided.

Plans are started by users and by the `heuristics` and `populations` controllers. This controller keeps no state of its
own, so a new leader continues from the cluster state.

If the evaluations of a tournament's match fail on every node, the player at fault forfeits the match. That is the
player that the evaluation program blames or whose model file is lost, or otherwise the only one of the two that has not
yet played a game in the plan. If the fault cannot be attributed, neither player gets a point. `player_tests` drives
an A/B test, which has no forfeits.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation import concurrency
from ringrift_cluster.controllers.evaluation.failed_evaluations import (
    LOST_FILE_REASON,
    count_tolerated_failures,
    find_blamed_side,
    is_file_of_player_lost,
    list_failed_items,
    select_failures_of_match,
)
from ringrift_cluster.controllers.evaluation.pairings import (
    add_missing_match_template,
    build_plan_pairing,
    build_test_items,
    count_unfinished_game_groups,
    iter_leftover_items_of_ended_matches,
    list_active_evaluations,
    list_evaluations_of_match,
)
from ringrift_cluster.controllers.evaluation.player_tests import advance_test, recheck_verdict
from ringrift_cluster.controllers.work_items import is_available
from statemachine import generated_ids
from statemachine.commands import Command
from statemachine.commands.plans import AbandonPlan, EndPlan, ForfeitMatch
from statemachine.commands.work import CancelWork
from statemachine.evaluation.conditions import apply_conditions_of_test
from statemachine.evaluation.meetings import MatchState, Results
from statemachine.evaluation.progress import compute_plan_state, get_plan_results, list_playable_matches
from statemachine.reasons import add_reason_code
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.types import AB_TEST_FORMATS, ReasonCode
from statemachine.work.pinned_templates import find_unlisted_pinned_version

#: A plan without any results is abandoned after this many matches could not be played.
MAX_UNPLAYED = 8
#: Maximum length, in characters, of the reason for a forfeit.
MAX_REASON = 200


def advance_match_plans(state: State) -> list[Command]:
    """Advance each running tournament and A/B test, and cancel the unfinished evaluations of those that have ended."""
    commands: list[Command] = []
    for match_plan in state.plans.values():
        if match_plan.review and match_plan.review.needs_recheck:
            commands.append(recheck_verdict(state, match_plan))
        if match_plan.status is not PlanStatus.RUNNING:
            continue
        reason = _explain_if_plan_settings_are_gone(state, match_plan)
        if reason:
            commands.append(EndPlan(match_plan.spec.plan, PlanStatus.ABANDONED, reason[:MAX_REASON]))
        elif match_plan.spec.format not in AB_TEST_FORMATS:
            commands += _advance_tournament(state, match_plan)
        elif match_plan.forfeits:
            # The leader of an earlier release has recorded a forfeit, after which no games count.
            commands.append(AbandonPlan(match_plan.spec.plan, match_plan.forfeits[-1].reason))
        else:
            commands += advance_test(state, state.configs()[match_plan.spec.config], match_plan)
    for item, ended_plan in iter_leftover_items_of_ended_matches(state, state.plans):
        cancellation = CancelWork(item.work, f"the match plan has ended: {ended_plan.status}")
        commands.append(add_reason_code(cancellation, ReasonCode.TEST_ENDED))
    return commands


def _explain_if_plan_settings_are_gone(state: State, plan: Plan) -> str:
    """Explain why the settings with which a plan started no longer exist, or return "" if they do."""
    key = plan.spec.config
    branch = state.branches.get(key)
    if state.config(key) is None:
        if branch is None:
            return f"config {key} does not exist"
        return f"branch {key} has ended ({branch.status})"
    if branch is not None and (branch.since > plan.seq or branch.started_at_ms > plan.started_at_ms):
        return f"branch {key} was restarted"
    # A version can be removed while a test is completed, and voiding games can then make the test run again.
    if plan.conditions and (version := find_unlisted_pinned_version(state, plan.conditions.template)):
        return f"the test's code version {version[:12]} is no longer listed in its project; start a new test"
    pinned = state.pinned_templates.get(plan.conditions.template) if plan.conditions else None
    if pinned is not None and pinned.version in state.artifacts and not is_available(state, pinned.version):
        return f"the test's code version {pinned.version[:12]} is no longer available on any node; start a new test"
    return ""


def _advance_tournament(state: State, plan: Plan) -> list[Command]:
    name = plan.spec.plan
    config = apply_conditions_of_test(state, state.configs()[plan.spec.config], name)
    results = get_plan_results(state, name)
    unplayed = [forfeit.reason for forfeit in plan.forfeits if not forfeit.player]
    if not results and len(unplayed) >= MAX_UNPLAYED:
        return [EndPlan(plan=name, status=PlanStatus.ABANDONED, reason=unplayed[-1])]
    meetings = list_playable_matches(plan, results)
    if not meetings:
        return _complete_plan(plan, results)
    free_slots = concurrency.count_free_pending_job_slots(list_active_evaluations(state, name))
    games_to_spread = len(meetings) * plan.spec.games // concurrency.JOBS_PER_SLOT
    player = plan.spec.players[0]
    groups = concurrency.choose_game_groups_per_job(state, plan.spec.config, player, config, games_to_spread)
    commands: list[Command] = []
    for meeting in meetings:
        match_commands = _advance_match(state, config, plan, meeting, results, free_slots, groups)
        commands += match_commands
        free_slots -= len(match_commands)
        if free_slots <= 0:
            break
    return commands


def _complete_plan(plan: Plan, results: Results) -> list[Command]:
    summary = compute_plan_state(plan, results)
    games = sum(total_games(standing.tally) for standing in results.values())
    if not games:
        reason = plan.forfeits[-1].reason if plan.forfeits else "no games were played"
        return [EndPlan(plan=plan.spec.plan, status=PlanStatus.ABANDONED, reason=reason)]
    note = ""
    if not summary.winner:
        tied_count = sum(line.place == 1 for line in summary.table)
        note = summary.meetings[-1].note or f"{tied_count} players are tied for first place"
    return [EndPlan(plan=plan.spec.plan, status=PlanStatus.COMPLETED, reason=note, winner=summary.winner, games=games)]


def _advance_match(
    state: State, config: GameConfig, plan: Plan, meeting: MatchState, results: Results, free_slots: int, groups: int
) -> Sequence[Command]:
    """Queue the evaluations that a match still needs, or forfeit the match if it cannot be played."""
    name = plan.spec.plan
    a, b = meeting.a or "", meeting.b or ""
    for player in (a, b):
        if is_file_of_player_lost(state, player):
            return [ForfeitMatch(name, meeting.name, LOST_FILE_REASON, player)]

    stem = generated_ids.build_meeting_stem(name, meeting.name)
    items = list_evaluations_of_match(state, stem)
    if failed := select_failures_of_match(state, list_failed_items(items)):
        is_progressing = meeting.games or count_unfinished_game_groups(items)
        tolerated_count = count_tolerated_failures(items) if is_progressing else 0
        if forfeit := _find_forfeiting_player(failed, a, b, results, tolerated_count):
            player, reason = forfeit
            return [ForfeitMatch(name, meeting.name, reason[:MAX_REASON], player)]
    pairing = replace(build_plan_pairing(config, plan, meeting.name, a, b, meeting.missing), groups=groups)
    return add_missing_match_template(state, build_test_items(state, pairing, stem, free_slots, items))


def _find_forfeiting_player(
    failed: list[Work], a: str, b: str, results: Results, tolerated: int
) -> tuple[str, str] | None:
    """Return the player that forfeits a match ("" if the fault cannot be attributed) and the reason.

    Return None if other evaluations may still complete the match.
    """
    last_failure = failed[-1]
    if (blame := find_blamed_side(last_failure.reason)) is not None:
        side, error = blame
        first_line, _, _ = error.partition("\n")
        return a if side == "a" else b, first_line
    if len(failed) <= tolerated:
        return None
    players_with_games: set[str] = set()
    for _, *players in results:
        players_with_games.update(players)
    players_without_games = [player for player in (a, b) if player not in players_with_games]
    reason = f"{last_failure.work}: {last_failure.reason}"
    if last_failure.status is WorkStatus.CANCELLED or len(players_without_games) != 1:
        return "", reason
    return players_without_games[0], reason
