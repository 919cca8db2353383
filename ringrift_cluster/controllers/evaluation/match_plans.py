"""Queues the evaluations for match plans, such as tournaments and A/B tests, and ends each plan once it is decided.

Plans are started by users and by the `heuristics` and `populations` controllers. This controller keeps no state of its
own, so a new leader continues from the cluster state.

If the evaluations of a tournament's match fail on every node, the player at fault forfeits the match. That is the
player that the evaluation program blames or whose model file is lost, or otherwise the only one of the two that has not
yet played a game in the plan. If the fault cannot be attributed, neither player gets a point. An A/B test has no
forfeits: if it cannot be played, it ends without a winner.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from executors.engines import version_players
from executors.engines.player_options import encode_options_as_json
from ringrift_cluster.controllers.evaluation import concurrency, openings
from ringrift_cluster.controllers.evaluation.failed_evaluations import (
    CANNOT_PLAY,
    find_blamed_side,
    get_full_error,
    select_failures_of_match,
    select_failures_of_test,
    was_cancelled_as_unneeded,
)
from ringrift_cluster.controllers.evaluation.pairings import (
    PRIORITY_REDUCTION,
    Pairing,
    build_test_items,
    count_unfinished_game_groups,
    games_per_group,
    iter_leftover_items_of_ended_matches,
    list_active_evaluations,
    list_evaluations_of_match,
)
from ringrift_cluster.controllers.evaluation.verdict_checks import check_nodes_of_test
from ringrift_cluster.controllers.work_items import is_available
from statemachine import generated_ids
from statemachine.commands import Command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.plans import AbandonPlan, EndPlan, ForfeitMatch
from statemachine.commands.reviews import RecheckVerdict
from statemachine.commands.work import CancelWork
from statemachine.evaluation.abtests import build_first_player_score_sample, build_sprt_for_plan
from statemachine.evaluation.conditions import apply_conditions_of_test
from statemachine.evaluation.meetings import MatchState, PlanScoreboard, Results
from statemachine.evaluation.plans import MEETING
from statemachine.evaluation.progress import TEST, compute_plan_state, get_plan_results, list_playable_matches
from statemachine.evaluation.verdicts import compute_ab_test_verdict
from statemachine.models.registry import participant_model_digest
from statemachine.reasons import add_reason_code
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.types import AB_TEST_FORMATS, Format, ReasonCode
from statemachine.work.pinned_templates import find_unlisted_pinned_version

#: The jobs of matches with a fixed length are sized so that each slot runs about this many. Few slots are then idle
#: while the last jobs finish.
JOBS_PER_SLOT = 4
#: Number of permanently failed evaluations that a short match tolerates while its other evaluations make progress.
MAX_FAILED_EVALUATIONS = 3
#: A plan without any results is abandoned after this many matches could not be played.
MAX_UNPLAYED = 8
#: Maximum length, in characters, of the reason for a forfeit.
MAX_REASON = 200
LOST_FILE_REASON = "the player's file is no longer available on any node"


def advance_match_plans(state: State) -> list[Command]:
    """Advance each running tournament and A/B test, and cancel the unfinished evaluations of those that have ended."""
    commands: list[Command] = []
    for match_plan in state.plans.values():
        if match_plan.review and match_plan.review.needs_recheck:
            commands.append(_recheck_verdict(state, match_plan))
        if match_plan.status is not PlanStatus.RUNNING:
            continue
        reason = _explain_if_plan_settings_are_gone(state, match_plan)
        if reason:
            commands.append(EndPlan(match_plan.spec.plan, PlanStatus.ABANDONED, reason[:MAX_REASON]))
        else:
            config = apply_conditions_of_test(state, state.configs()[match_plan.spec.config], match_plan.spec.plan)
            advance = _advance_ab_test if match_plan.spec.format in AB_TEST_FORMATS else _advance_tournament
            commands += advance(state, config, match_plan)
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


def _recheck_verdict(state: State, plan: Plan) -> RecheckVerdict:
    """Withdraw the verdict of a completed A/B test unless the games that were not voided support it."""
    summary = compute_plan_state(plan, get_plan_results(state, plan.spec.plan))
    is_supported = summary.over and summary.winner == plan.winner
    return RecheckVerdict(plan.spec.plan, summary.meetings[0].games, withdraw=not is_supported)


def _advance_ab_test(state: State, config: GameConfig, plan: Plan) -> list[Command]:
    name = plan.spec.plan
    stem = generated_ids.build_meeting_stem(name, TEST)
    if plan.forfeits:
        # The leader of an earlier release has recorded a forfeit.
        return [AbandonPlan(name, plan.forfeits[-1].reason)]
    results = get_plan_results(state, name)
    (meeting,) = compute_plan_state(plan, results).meetings
    rule = plan
    if plan.spec.format is Format.FIXED and meeting.over:
        # The games of the other nodes must show the same winner, although they are fewer than the test's length.
        rule = replace(plan, spec=replace(plan.spec, games=1))
    check = check_nodes_of_test(state, config, plan, partial(compute_ab_test_verdict, rule), plan.spec.games)
    if check.failure:
        return [AbandonPlan(name, check.failure)]
    if check.commands:
        return [*check.commands]
    if meeting.over and check.may_conclude:
        return _complete_plan(plan, results)
    if check.unresolved_doubt:
        return [EndPlan(name, PlanStatus.COMPLETED, check.unresolved_doubt, games=meeting.games)]
    if openings.is_book_exhausted(state, name, stem, config.gate.stage, games_per_group(config)):
        reason = openings.describe_exhausted_book(state, name, meeting.games)
        completion = EndPlan(name, PlanStatus.COMPLETED, reason, games=meeting.games)
        return [add_reason_code(completion, ReasonCode.BOOK_EXHAUSTED)]
    items = list_evaluations_of_match(state, stem)
    if error := _explain_if_ab_test_cannot_be_played(state, config, plan, meeting, items):
        return [AbandonPlan(name, error)]
    if not check.may_queue:
        return []
    if cancellations := openings.cancel_items_beyond_end_of_book(state, name):
        return cancellations
    # A verdict that waits for other nodes gets one more job at a time beyond the game limit.
    missing_games = plan.spec.games - meeting.games
    if missing_games <= 0:
        missing_games = concurrency.count_games_in_full_size_job(config)
    free_slots, groups = _compute_next_job_count_and_size(state, config, plan, results, 1)
    return _queue_evaluations(state, config, plan, replace(meeting, missing=missing_games), items, free_slots, groups)


def _explain_if_ab_test_cannot_be_played(
    state: State, config: GameConfig, plan: Plan, meeting: MatchState, items: list[Work]
) -> str:
    for side, player in zip("ab", plan.spec.players, strict=True):
        if _is_file_of_player_lost(state, player):
            return CANNOT_PLAY.format(side) + LOST_FILE_REASON
    failed = select_failures_of_test(state, config, plan, _list_failed_items(items))
    if not failed:
        return ""
    last_failure = failed[-1]
    reason = get_full_error(state, last_failure)
    blame = find_blamed_side(reason)
    has_never_played = blame is not None and not meeting.games
    if not has_never_played and len(failed) <= _count_tolerated_failures(meeting, items):
        return ""
    if blame is None:
        return f"{last_failure.work}: {reason}"
    side, error = blame
    return CANNOT_PLAY.format(side) + error


def _advance_tournament(state: State, config: GameConfig, plan: Plan) -> list[Command]:
    name = plan.spec.plan
    results = get_plan_results(state, name)
    unplayed = [forfeit.reason for forfeit in plan.forfeits if not forfeit.player]
    if not results and len(unplayed) >= MAX_UNPLAYED:
        return [EndPlan(plan=name, status=PlanStatus.ABANDONED, reason=unplayed[-1])]
    meetings = list_playable_matches(plan, results)
    if not meetings:
        return _complete_plan(plan, results)
    free_slots, groups = _compute_next_job_count_and_size(state, config, plan, results, len(meetings))
    commands: list[Command] = []
    for meeting in meetings:
        match_commands = _advance_match(state, config, plan, meeting, results, free_slots, groups)
        commands += match_commands
        free_slots -= len(match_commands)
        if free_slots <= 0:
            break
    return commands


def _compute_max_games_in_flight(config: GameConfig, plan: Plan, results: Results, match_count: int) -> int:
    test = build_sprt_for_plan(plan)
    if test is None:
        return match_count * plan.spec.games // JOBS_PER_SLOT
    sample = build_first_player_score_sample(PlanScoreboard(plan, results), TEST)
    min_games = concurrency.MIN_FULL_JOBS * concurrency.count_games_in_full_size_job(config)
    return max(concurrency.compute_sprt_max_games_in_flight(test, sample), min_games)


def get_in_flight_game_limit_if_reached(state: State, config: GameConfig, plan: Plan) -> int:
    """Return a sequential test's limit of games in flight if that keeps it from queuing a job, and otherwise 0."""
    if build_sprt_for_plan(plan) is None:
        return 0
    config = apply_conditions_of_test(state, config, plan.spec.plan)
    results = get_plan_results(state, plan.spec.plan)
    job_count, _ = _compute_next_job_count_and_size(state, config, plan, results, 1)
    if job_count > 0:
        return 0
    return _compute_max_games_in_flight(config, plan, results, 1)


def _compute_next_job_count_and_size(
    state: State, config: GameConfig, plan: Plan, results: Results, match_count: int
) -> tuple[int, int]:
    """Return how many evaluations a plan with `match_count` playable matches may queue now, and the groups of each."""
    spec = plan.spec
    items = list_active_evaluations(state, spec.plan)
    games_in_flight = _compute_max_games_in_flight(config, plan, results, match_count)
    if version_players.extract_version_digest_prefix(spec.players[0]):
        groups = version_players.GROUPS
    else:
        groups = concurrency.choose_game_groups_per_job(
            state, spec.config, config, min(games_in_flight, match_count * spec.games)
        )
    job_count = concurrency.count_free_pending_job_slots(items)
    if build_sprt_for_plan(plan) is not None:
        addable_jobs = concurrency.count_jobs_addable_within_limit(config, items, games_in_flight, groups)
        # A test without evaluations always gets one, even if a single job exceeds the limit.
        min_jobs = 0 if items else 1
        job_count = min(job_count, max(addable_jobs, min_jobs))
    return job_count, groups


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
        if _is_file_of_player_lost(state, player):
            return [ForfeitMatch(name, meeting.name, LOST_FILE_REASON, player)]

    items = list_evaluations_of_match(state, generated_ids.build_meeting_stem(name, meeting.name))
    failed = select_failures_of_match(state, _list_failed_items(items))
    if failed:
        forfeit = _find_forfeiting_player(failed, a, b, results, _count_tolerated_failures(meeting, items))
        if forfeit is not None:
            player, reason = forfeit
            return [ForfeitMatch(name, meeting.name, reason[:MAX_REASON], player)]
    return _queue_evaluations(state, config, plan, meeting, items, free_slots, groups)


def _is_file_of_player_lost(state: State, player: str) -> bool:
    digest = participant_model_digest(player)
    return bool(digest) and not is_available(state, digest)


def _list_failed_items(items: list[Work]) -> list[Work]:
    """Return the evaluations that ended without a result, except those that this controller has cancelled."""
    other_statuses = OPEN_WORK | {WorkStatus.COMPLETED}
    return [item for item in items if item.status not in other_statuses and not was_cancelled_as_unneeded(item)]


def _count_tolerated_failures(meeting: MatchState, items: list[Work]) -> int:
    is_progressing = meeting.games or count_unfinished_game_groups(items)
    return concurrency.count_tolerated_failures(items, MAX_FAILED_EVALUATIONS) if is_progressing else 0


def _queue_evaluations(
    state: State, config: GameConfig, plan: Plan, meeting: MatchState, items: list[Work], free_slots: int, groups: int
) -> list[Command]:
    """Queue at most `free_slots` evaluations for the missing games of a match that already has `items`."""
    name = plan.spec.plan
    a, b = meeting.a or "", meeting.b or ""
    priority = plan.spec.priority
    if priority is None:
        priority = max(config.gate.stage.priority - PRIORITY_REDUCTION, 0)
    params = {MEETING: meeting.name}
    for side, player in (("a", a), ("b", b)):
        if plan.options and player in plan.options:
            params[f"options_{side}"] = encode_options_as_json(plan.options[player])
    pairing = Pairing(plan.spec.config, a, b, meeting.missing, name, priority, groups, params)
    new_items = build_test_items(
        state, pairing, generated_ids.build_meeting_stem(name, meeting.name), free_slots, items
    )
    compares_versions = bool(version_players.extract_version_digest_prefix(a))
    if new_items and compares_versions and state.template(version_players.TEMPLATE) is None:
        return [_build_command_to_add_match_template(), *new_items]
    return [*new_items]


def _build_command_to_add_match_template() -> ChangeSetting:
    value = settings_codec.encode(version_players.build_version_match_job_template())
    return ChangeSetting(f"template/{version_players.TEMPLATE}", value, expected_version=0, by="match_plans")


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
