"""Starts, cancels and describes gating tests (gauntlets)."""

from __future__ import annotations

from msgspec.structs import replace

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.controllers.evaluation.gauntlets import build_gating_match_command, conclude_without_verdict
from ringrift_cluster.operations.evaluation.match_plans import paginate_gauntlets_or_plans
from ringrift_cluster.operations.evaluation.new_tests import CAP_GAMES
from ringrift_cluster.operations.evaluation.player_test_views import (
    PlayerTestDisplayData,
    build_test_view,
    copy_tests_for_display,
    count_game_groups_by_score,
)
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver, build_model_display_names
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
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.errors import Code
from statemachine.reasons import add_reason_code
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.state import State
from statemachine.types import ReasonCode


def _build_statistic(data: PlayerTestDisplayData) -> Statistic:
    view = build_test_view(data)
    assert view.sprt is not None  # Every gating test is sequential.
    llr, lower, upper = (round(x, 3) for x in (view.sprt.llr, view.sprt.lower, view.sprt.upper))
    elo, low, high = (round(x, 1) for x in (view.elo, view.elo_low, view.elo_high))
    return Statistic(llr, lower, upper, elo, low, high, count_game_groups_by_score(data.test))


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
    conclusion = conclude_without_verdict(find_gauntlet(state, request.gauntlet_id), GauntletStatus.ABANDONED, note)
    return sender.sign(add_reason_code(conclusion, ReasonCode.CANCELLED))


def list_gauntlets(state: State, query: GauntletFilter) -> GauntletList:
    """List gating tests, newest first."""
    validate_status_filter(query.status, GauntletStatus)
    rows = {query.gauntlet_id: find_gauntlet(state, query.gauntlet_id)} if query.gauntlet_id else state.gauntlets
    gauntlets, after = paginate_gauntlets_or_plans(rows, query)
    models = {
        player.partition("@")[0]
        for gauntlet in gauntlets
        for player in (gauntlet.spec.candidate, gauntlet.spec.opponent)
    }
    copies = {data.test.name: data for data in copy_tests_for_display(state, gauntlets)}
    readings = {name: _build_statistic(data) for name, data in copies.items()}
    conditions = {name: data.conditions for name, data in copies.items()}
    reviews = {name: data.review for name, data in copies.items()}
    return GauntletList(gauntlets, after, readings, build_model_display_names(state, models, None), conditions, reviews)


def find_gauntlet(state: State, name: str) -> Gauntlet:
    """Return the gauntlet with ID `name`, or the newest if `name` is empty. Raises Problem if there is none."""
    gauntlet = state.gauntlets.get(name or next(reversed(state.gauntlets), ""))
    if gauntlet is None:
        unknown = f"unknown gauntlet {name!r}{similar_ids_hint(name, reversed(state.gauntlets))}"
        raise Problem(Code.NOT_FOUND, unknown if name else "no gauntlet has been started yet")
    return gauntlet
