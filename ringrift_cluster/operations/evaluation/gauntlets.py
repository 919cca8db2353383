"""Starts, cancels and describes gating tests (gauntlets)."""

from __future__ import annotations

from msgspec.structs import replace

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.controllers.evaluation import calibration
from ringrift_cluster.controllers.evaluation.gauntlets import build_gating_match_command, conclude_without_verdict
from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.operations.evaluation.conditions import build_conditions_view
from ringrift_cluster.operations.evaluation.match_plans import paginate_gauntlets_or_plans
from ringrift_cluster.operations.evaluation.new_tests import CAP_GAMES
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver, build_model_display_names
from ringrift_cluster.operations.evaluation.review_views import build_verdict_review
from ringrift_cluster.operations.evaluation.sprt_views import (
    build_sprt_status,
    compute_llr_history,
    count_game_groups_by_score,
    list_recorded_matches,
)
from ringrift_cluster.operations.lookups import validate_status_filter
from ringrift_cluster.operations.planning import Planner, Sender
from ringrift_cluster.protocol.gauntlets import (
    GauntletCancel,
    GauntletFilter,
    GauntletList,
    GauntletRun,
    Statistic,
)
from ringrift_cluster.protocol.player_tests import CANCELLED_NOTE
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.sprt import SprtHistory
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.errors import Code
from statemachine.evaluation import sprt
from statemachine.evaluation.abtests import estimate_elo_difference
from statemachine.evaluation.samples import ScoreSample
from statemachine.reasons import add_reason_code
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.matches import Match
from statemachine.state import State
from statemachine.types import ReasonCode


def _read_seat_calibration_scores(state: State, gauntlet: Gauntlet) -> ScoreSample | None:
    config = state.config(gauntlet.spec.config)
    calibrated = calibration.compute_seat_calibration(state, config, gauntlet) if config else None
    return calibrated.self_play_sample if calibrated else None


def compute_sprt_statistic(state: State, gauntlet: Gauntlet) -> Statistic:
    test = sprt.build_gauntlet_sprt(gauntlet)
    sample = sprt.build_gauntlet_score_sample(gauntlet, _read_seat_calibration_scores(state, gauntlet))
    estimate = estimate_elo_difference(sample, INTERVAL_ERROR)
    llr, lower, upper = (round(x, 3) for x in (test.llr(sample), *test.bounds))
    elo, low, high = (round(x, 1) for x in (estimate.elo, estimate.low, estimate.high))
    return Statistic(llr, lower, upper, elo, low, high, count_game_groups_by_score(sample))


def build_start_gauntlet_command(state: State, body: GauntletRun, name: str) -> StartGauntlet:
    """Build the command that starts the requested gating test, with defaults from the config's settings.

    Raises Problem if there is no model to evaluate or no opponent.
    """
    roster = PlayerNameResolver(state, body.config)
    gate = roster.require_config().gate
    candidates = queries.candidate_digests(state, body.config)
    if body.model:
        model = roster.resolve_model_digest(body.model)
    elif candidates:
        model = candidates[-1]
    else:
        message = f"config {body.config} has no candidate awaiting evaluation; specify a model, such as champion or g12"
        raise Problem(Code.NOT_FOUND, message)
    champion = queries.champion_digest(state, body.config)
    if body.opponent:
        opponent = roster.resolve_gating_player(body.opponent)
    elif champion:
        opponent = f"{champion}@{gate.harness}"
    else:
        raise Problem(Code.CONFLICT, f"config {body.config} has no champion; specify an opponent")
    max_games = body.cap_games or CAP_GAMES[body.mode]
    test = build_gating_match_command(gate, name, body.config, model, opponent, max_games)
    return replace(test, baselines=gate.baselines, baseline_games=min(gate.baseline_games, max_games))


@Planner
def cancel_gauntlet(request: GauntletCancel, state: State, sender: Sender) -> Command:
    note = f"{CANCELLED_NOTE}: {request.reason}" if request.reason else CANCELLED_NOTE
    conclusion = conclude_without_verdict(_find_gauntlet(state, request.gauntlet_id), GauntletStatus.ABANDONED, note)
    return sender.sign(add_reason_code(conclusion, ReasonCode.CANCELLED))


def list_gauntlets(state: State, query: GauntletFilter) -> GauntletList:
    """List gating tests, newest first."""
    validate_status_filter(query.status, GauntletStatus)
    rows = {query.gauntlet_id: _find_gauntlet(state, query.gauntlet_id)} if query.gauntlet_id else state.gauntlets
    gauntlets, after = paginate_gauntlets_or_plans(rows, query)
    models = {
        player.partition("@")[0]
        for gauntlet in gauntlets
        for player in (gauntlet.spec.candidate, gauntlet.spec.opponent)
    }
    readings = {gauntlet.spec.gauntlet: compute_sprt_statistic(state, gauntlet) for gauntlet in gauntlets}
    conditions = {gauntlet.spec.gauntlet: build_conditions_view(state, gauntlet) for gauntlet in gauntlets}
    reviews = {
        gauntlet.spec.gauntlet: build_verdict_review(state, gauntlet, "the candidate", "the opponent")
        for gauntlet in gauntlets
    }
    return GauntletList(gauntlets, after, readings, build_model_display_names(state, models, None), conditions, reviews)


def _find_gauntlet(state: State, name: str) -> Gauntlet:
    """Return the gauntlet with ID `name`, or the newest if `name` is empty. Raises Problem if there is none."""
    gauntlet = state.gauntlets.get(name or next(reversed(state.gauntlets), ""))
    if gauntlet is None:
        unknown = f"unknown gauntlet {name!r}{similar_ids_hint(name, reversed(state.gauntlets))}"
        raise Problem(Code.NOT_FOUND, unknown if name else "no gauntlet has been started yet")
    return gauntlet


def read_gauntlet_games(state: State, name: str) -> tuple[Gauntlet, ScoreSample | None, list[Match]]:
    """Return the arguments of `build_gauntlet_history`."""
    gauntlet = _find_gauntlet(state, name)
    return (
        gauntlet,
        _read_seat_calibration_scores(state, gauntlet),
        list_recorded_matches(state, gauntlet.spec.gauntlet),
    )


def build_gauntlet_history(gauntlet: Gauntlet, equal: ScoreSample | None, matches: list[Match]) -> SprtHistory:
    """Replay the matches of a gating test. This is too slow for the state machine's thread."""
    test, sample = sprt.build_gauntlet_sprt(gauntlet), sprt.build_gauntlet_score_sample(gauntlet, equal)
    return SprtHistory(
        gauntlet.spec.gauntlet,
        build_sprt_status(test, sample),
        count_game_groups_by_score(sample),
        compute_llr_history(matches, gauntlet.spec.opponent, test, INTERVAL_ERROR, equal),
        has_expired=bool(gauntlet.matches_expired),
    )
