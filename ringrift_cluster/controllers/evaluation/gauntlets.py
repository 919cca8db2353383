"""Queues evaluation jobs for a gating match (gauntlet) until its SPRT reaches a decision.

A failed evaluation job contributes no games, so it can neither pass nor reject a candidate model. The gating match is
abandoned after too many failures that are not confined to particular nodes. `verdict_checks` can postpone a verdict.

Each running evaluation has a successor: a pending evaluation that depends on it. The successor becomes ready in the
same log entry that frees the slot, so self-play cannot take the slot before this controller runs again.
"""

from __future__ import annotations

import math
from functools import partial

from msgspec.structs import asdict, replace

from ringrift_cluster.controllers.evaluation import calibration, concurrency, openings
from ringrift_cluster.controllers.evaluation.failed_evaluations import (
    get_full_error,
    select_failures_of_test,
    was_cancelled_as_unneeded,
)
from ringrift_cluster.controllers.evaluation.large_losses import MAX_CONFIRMATION_GAMES, LossSize, judge_loss_size
from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    build_test_items,
    games_per_group,
    get_rating_game_priority,
    is_on_unreachable_node,
    list_active_evaluations,
    list_evaluations_of_match,
    rated_player_name,
)
from ringrift_cluster.controllers.evaluation.verdict_checks import (
    MAX_GAME_LIMIT_FACTOR,
    VerdictCheck,
    check_nodes_of_test,
)
from ringrift_cluster.controllers.work_items import is_available
from ringrift_cluster.scheduler.critical_path import MIN_GATING_JOBS
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.gauntlets import ConcludeGauntlet, ConcludeGauntlet3, StartGauntlet
from statemachine.commands.origins import Purpose
from statemachine.commands.reviews import RecheckVerdict
from statemachine.commands.work import AddWork
from statemachine.evaluation import sprt
from statemachine.evaluation.conditions import apply_conditions_of_test
from statemachine.evaluation.equal_time import EQUAL_TIME, is_equal_time_test
from statemachine.evaluation.verdicts import compute_gauntlet_verdict
from statemachine.models.gate_role import uses_untested_models
from statemachine.models.registry import get_failed_gauntlets_of_candidate, participant_model_digest
from statemachine.origins import get_test_origin
from statemachine.reasons import add_reason_code
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig, Gate
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.types import Evidence, ReasonCode

#: Number of permanently failed evaluation work items that a short gating match tolerates before it is abandoned. No
#: failures are tolerated if an earlier gating match of the same candidate failed.
MAX_FAILED_EVALUATIONS = 3
#: Maximum length, in characters, of the job error that is quoted when a gating match is abandoned.
MAX_REASON = 1_024
LOST_CANDIDATE = "the candidate's model file is no longer available on any node"


def advance_gauntlet(state: State, config: GameConfig, test: Gauntlet, *, urgent: bool = True) -> list[Command]:
    """Queue the next evaluations of a running gating match, or conclude the match.

    If `urgent` is false, the evaluations run one at a time at the priority of rating games.
    """
    config = apply_conditions_of_test(state, config, test.spec.gauntlet)
    seat_calibration = calibration.compute_seat_calibration(state, config, test)
    calibration_sample = seat_calibration.self_play_sample if seat_calibration else None
    decide = partial(compute_gauntlet_verdict, test, calibration_sample)
    check = check_nodes_of_test(state, config, test, decide, test.spec.cap_games)
    if check.failure:
        return [conclude_without_verdict(test, GauntletStatus.ABANDONED, check.failure)]
    if not check.may_conclude and not check.may_queue and check.commands:
        return [*check.commands]
    return [*check.commands, *_conclude_or_continue(state, config, test, seat_calibration, check, urgent=urgent)]


def _conclude_or_continue(
    state: State,
    config: GameConfig,
    test: Gauntlet,
    seat_calibration: calibration.Calibration | None,
    check: VerdictCheck,
    *,
    urgent: bool,
) -> list[Command]:
    calibration_sample = seat_calibration.self_play_sample if seat_calibration else None
    sprt_result = sprt.evaluate_sprt(test, calibration_sample)
    is_calibrating = seat_calibration is not None and seat_calibration.missing_games > 0
    if is_calibrating or not sprt_result.verdict or not check.may_conclude:
        note = _describe_player_whose_file_is_lost(state, test)
        if note:
            return [conclude_without_verdict(test, GauntletStatus.ABANDONED, note)]
    if seat_calibration and is_calibrating:
        errors = seat_calibration.error_messages
        if len(errors) > MAX_FAILED_EVALUATIONS:
            note = f"the opponent failed to play against itself: {errors[-1][:MAX_REASON]}"
            conclusion = conclude_without_verdict(test, GauntletStatus.ABANDONED, note)
            return [add_reason_code(conclusion, ReasonCode.CALIBRATION_FAILED)]
        return [*calibration.build_calibration_evaluations(state, test, seat_calibration)]
    name = test.spec.gauntlet
    evidence = sprt_result.to_verdict_evidence(name)
    is_book_exhausted = is_book_of_gauntlet_exhausted(state, config, test)
    has_games_left = sprt_result.games < min(test.spec.cap_games, MAX_CONFIRMATION_GAMES)
    can_play_on = has_games_left and not is_book_exhausted and _can_reveal_collapse(state, config, test)
    loss = judge_loss_size(sprt.build_gauntlet_score_sample(test, calibration_sample), can_play_on=can_play_on)
    is_rejected = sprt_result.verdict == GauntletStatus.REJECTED
    needs_confirmation = is_rejected and loss is LossSize.UNCERTAIN and can_play_on
    if sprt_result.verdict and check.may_conclude and not needs_confirmation:
        code = ReasonCode.CLEAR_LOSS if is_rejected and loss is LossSize.LARGE else ReasonCode.OTHER
        return [_add_findings(ConcludeGauntlet(name, sprt_result.verdict, evidence), code, loss)]
    if check.unresolved_doubt:
        conclusion = ConcludeGauntlet(name, GauntletStatus.INCONCLUSIVE, replace(evidence, note=check.unresolved_doubt))
        return [_add_findings(conclusion, ReasonCode.OTHER, LossSize.UNCERTAIN)]
    if is_book_exhausted:
        note = openings.describe_exhausted_book(state, name, sprt_result.games)
        conclusion = ConcludeGauntlet(name, GauntletStatus.INCONCLUSIVE, replace(evidence, note=note))
        return [_add_findings(conclusion, ReasonCode.BOOK_EXHAUSTED, loss)]
    if not check.may_queue:
        return []
    cancellations = openings.cancel_items_beyond_end_of_book(state, name)
    return cancellations or _queue_evaluations(state, config, test, urgent=urgent, is_held=not check.may_conclude)


def _can_reveal_collapse(state: State, config: GameConfig, test: Gauntlet) -> bool:
    is_check_of_line = get_test_origin(test).purpose in (Purpose.GATING, Purpose.REGRESSION_CHECK)
    return is_check_of_line and uses_untested_models(config) and not _describe_player_whose_file_is_lost(state, test)


def _add_findings(conclusion: ConcludeGauntlet, code: ReasonCode, loss: LossSize) -> Command:
    """Return the version of a conclusion that has the reason code, and says whether the candidate is sound."""
    if loss is not LossSize.SMALL:
        return ConcludeGauntlet3(**asdict(conclusion), code=code, is_sound=False)
    return conclusion if code is ReasonCode.OTHER else add_reason_code(conclusion, code)


def is_book_of_gauntlet_exhausted(state: State, config: GameConfig, test: Gauntlet) -> bool:
    name = test.spec.gauntlet
    return openings.is_book_exhausted(state, name, name, config.gate.stage, games_per_group(config))


def recheck_gauntlets_with_voided_games(state: State) -> list[Command]:
    """Withdraw the verdicts that the remaining games of finished gating matches no longer support."""
    commands: list[Command] = []
    for name in sorted(state.index.gauntlets_to_recheck):
        test = state.gauntlets[name]
        config = state.config(test.spec.config)
        seat_calibration = calibration.compute_seat_calibration(state, config, test) if config is not None else None
        result = sprt.evaluate_sprt(test, seat_calibration.self_play_sample if seat_calibration else None)
        commands.append(RecheckVerdict(name, result.games, withdraw=result.verdict != test.status))
    return commands


def build_gating_match_command(
    gate: Gate, name: str, config: str, candidate: str, opponent: str, games: int
) -> StartGauntlet:
    """Build a command that starts a gating match of at most `games` games, using the SPRT bounds of `gate`."""
    return StartGauntlet(
        gauntlet=name,
        config=config,
        candidate=candidate,
        opponent=opponent,
        elo0=gate.elo0,
        elo1=gate.elo1,
        alpha_milli=gate.alpha_milli,
        beta_milli=gate.beta_milli,
        floor_games=min(gate.floor_games, games),
        cap_games=games,
        baseline_games=0,
    )


def conclude_without_verdict(test: Gauntlet, status: GauntletStatus, note: str) -> ConcludeGauntlet:
    """Build a command that ends a gating match without a decision on its candidate model."""
    return ConcludeGauntlet(test.spec.gauntlet, str(status), Evidence(kind="gauntlet", note=note))


def _describe_player_whose_file_is_lost(state: State, test: Gauntlet) -> str:
    """Name the player whose file is lost, or return "". A match waits for a lost champion, which raises an alert."""
    spec = test.spec
    opponent = participant_model_digest(spec.opponent)
    if not is_available(state, spec.candidate):
        return LOST_CANDIDATE
    champion = queries.champion_digest(state, spec.config)
    if opponent and opponent != champion and not is_available(state, opponent):
        return "the opponent's model file is no longer available on any node"
    return ""


def _queue_evaluations(
    state: State, config: GameConfig, test: Gauntlet, *, urgent: bool, is_held: bool
) -> list[Command]:
    spec = test.spec
    items = list_evaluations_of_match(state, spec.gauntlet)
    tolerated_count = concurrency.count_tolerated_failures(items, MAX_FAILED_EVALUATIONS)
    if get_failed_gauntlets_of_candidate(state.models[spec.candidate]):
        tolerated_count = 0
    failed = [item for item in items if item.status is WorkStatus.FAILED or _was_cancelled_before_match_ended(item)]
    failed = select_failures_of_test(state, config, test, failed)
    if len(failed) > tolerated_count:
        error = get_full_error(state, failed[-1])
        note = f"evaluations failed: {len(failed)}; last failure in {failed[-1].work}: {error[:MAX_REASON]}"
        return [conclude_without_verdict(test, GauntletStatus.ABANDONED, note)]
    games = spec.cap_games - total_games(test.tally)
    if games <= 0:
        # The verdict waits for other nodes. One job usually settles the doubt, but a long series of single jobs would
        # block training for hours, so the extra games double.
        remaining_games = MAX_GAME_LIMIT_FACTOR * spec.cap_games - total_games(test.tally)
        games = max(concurrency.count_games_in_full_size_job(config), min(-games, remaining_games))
    # At a low priority, a second opinion would starve if the only free node is the one that has already played.
    priority = None if urgent or is_held else get_rating_game_priority(config)
    player = rated_player_name(spec.candidate, config)
    if is_equal_time_test(state, test):
        player = f"{spec.candidate}@{EQUAL_TIME}"
    pairing = Pairing(spec.config, player, spec.opponent, games, spec.gauntlet, priority)
    if urgent:
        return [*_build_gating_evaluations(state, config, test, pairing)]
    active_items = list_active_evaluations(state, spec.gauntlet)
    return [*build_test_items(state, pairing, spec.gauntlet, 1 - len(active_items), active_items)]


def compute_gating_max_games_in_flight(config: GameConfig, test: Gauntlet) -> int:
    """Return how many games of a gating match may be queued or running."""
    job_games = concurrency.count_games_in_full_size_job(config)
    sprt_limit = concurrency.compute_sprt_max_games_in_flight(
        sprt.build_gauntlet_sprt(test), sprt.build_gauntlet_score_sample(test)
    )
    jobs_for_min_games = math.ceil(test.spec.floor_games / job_games)
    guaranteed_jobs = max(MIN_GATING_JOBS, jobs_for_min_games)
    return max(sprt_limit, guaranteed_jobs * job_games)


def _build_gating_evaluations(state: State, config: GameConfig, test: Gauntlet, pairing: Pairing) -> list[AddWork]:
    """Return the evaluations that bring a gating match up to its limit, and the missing successors."""
    spec = test.spec
    games_in_flight = compute_gating_max_games_in_flight(config, test)
    groups = concurrency.choose_game_groups_per_job(state, spec.config, config, min(games_in_flight, spec.cap_games))
    ready_items = []
    successors = {}
    for item in list_active_evaluations(state, spec.gauntlet):
        predecessor = state.work.get(item.spec.depends_on[0]) if item.spec.depends_on else None
        if predecessor is None or predecessor.status not in OPEN_WORK:
            ready_items.append(item)
        elif not is_on_unreachable_node(state, predecessor):
            successors[predecessor.work] = item

    # The number of jobs that can be added is negative if the limit has fallen.
    addable_jobs = concurrency.count_jobs_addable_within_limit(config, ready_items, games_in_flight, groups)
    independent_count = min(addable_jobs, concurrency.count_free_pending_job_slots(ready_items))
    dependencies: list[tuple[str, ...]] = [()] * independent_count
    running = [item.work for item in ready_items if item.status in LIVE_WORK and item.work not in successors]
    # If the limit has fallen, the excess evaluations get no successor. Successors leave half the queue to others.
    queue_places = state.limits.pending_per_class // 2 - len(successors)
    successor_count = max(min(len(running) + addable_jobs, queue_places), 0)
    dependencies += [(name,) for name in running[:successor_count]]

    existing_items = [*ready_items, *successors.values()]
    new_items = build_test_items(
        state, replace(pairing, groups=groups), spec.gauntlet, len(dependencies), existing_items
    )
    return [replace(item, depends_on=depends_on) for item, depends_on in zip(new_items, dependencies, strict=False)]


def _was_cancelled_before_match_ended(item: Work) -> bool:
    """Return whether an evaluation was cancelled before its gating match finished.

    A successor that never ran is not counted, because it is cancelled whenever its predecessor fails.
    """
    if item.spec.depends_on and not item.grants:
        return False
    return item.status is WorkStatus.CANCELLED and not was_cancelled_as_unneeded(item)
