"""Routes that start gating matches (gauntlets) and list their results."""

from __future__ import annotations

from fastapi import APIRouter
from msgspec.structs import replace

from ringrift_cluster.api.admission.match_plans import page_of_tests
from ringrift_cluster.api.admission.players import PlayerNameResolver, short_names
from ringrift_cluster.api.dependencies import READ, SUBMIT, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.reads import read_state, validate_status_filter
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit_command, new_resource_id, record_audit_event
from ringrift_cluster.controllers.evaluation import calibration
from ringrift_cluster.controllers.evaluation.gauntlets import build_gating_match_command
from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.gauntlets import GauntletFilter, GauntletList, GauntletRun, Statistic, Thoroughness
from ringrift_cluster.protocol.problems import Problem
from statemachine import queries
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.errors import Code
from statemachine.evaluation import sprt
from statemachine.evaluation.abtests import estimate_elo_difference
from statemachine.evaluation.samples import build_sample
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.state import State

router = APIRouter(tags=["gauntlets"], route_class=ApiRoute)


def sprt_statistic(state: State, gauntlet: Gauntlet) -> Statistic:
    config = state.config(gauntlet.spec.config)
    calibrated = calibration.read(state, config, gauntlet) if config else None
    sample = build_sample(gauntlet.tally, gauntlet.histogram)
    reading = sprt.evaluate_sprt(gauntlet, calibrated.equal if calibrated else None)
    elo_difference = estimate_elo_difference(
        sample.calibrated_against(calibrated.equal) if calibrated else sample, INTERVAL_ERROR
    )
    sprt_values = (reading.llr, reading.lower, reading.upper)
    return Statistic(
        *(round(x, 3) for x in sprt_values),
        *(round(x, 1) for x in (elo_difference.elo, elo_difference.low, elo_difference.high)),
    )


CAP_GAMES = {Thoroughness.QUICK: 20, Thoroughness.STANDARD: 50, Thoroughness.THOROUGH: 100}


def build_start_gauntlet_command(state: State, body: GauntletRun, name: str) -> StartGauntlet:
    """Build the command that starts the requested gating match, with defaults from the config's settings.

    Raises Problem if there is no model to evaluate or no opponent.
    """
    roster = PlayerNameResolver(state, body.config)
    gate = roster.config().gate
    candidates = queries.candidate_digests(state, body.config)
    model = roster.model(body.model) if body.model else candidates[-1] if candidates else None
    if model is None:
        message = f"config {body.config} has no candidate awaiting evaluation; specify a model, such as champion or g12"
        raise Problem(Code.NOT_FOUND, message)
    champion = queries.champion_digest(state, body.config)
    opponent = roster.find(body.opponent) if body.opponent else f"{champion}@{gate.harness}" if champion else ""
    if not opponent:
        raise Problem(Code.CONFLICT, f"config {body.config} has no champion; specify an opponent")
    max_games = body.cap_games or CAP_GAMES[body.mode]
    if state.cluster.feature_level < 2:
        # Below feature level 2, even a match shorter than the config's minimum would promote or reject the model.
        max_games = max(max_games, gate.floor_games)
    test = build_gating_match_command(gate, name, body.config, model, opponent, max_games)
    return replace(test, baselines=gate.baselines, baseline_games=min(gate.baseline_games, max_games))


@router.post("/gauntlet/run", dependencies=[SUBMIT])
async def run(call: CurrentCall, body: Body[GauntletRun]) -> Outcome:
    """Start a gating match for a candidate model.

    Mode `quick` plays 20 games, `standard` 50, and `thorough` 100, plus the remaining games of the last opening.

    With the default bounds, a candidate is accepted if it scores at least 16 points of 20, 35 of 50, or 62 of 100. It
    is rejected if it scores at most 4, 20 or 47 points, respectively. Any score in between is `inconclusive`.

    A match with fewer games than `gate.floor_games`, or against an opponent other than the champion, neither promotes
    nor rejects the candidate, which still plays its regular gating match. Below feature level 2, every mode plays at
    least `gate.floor_games` games.
    """
    name = new_resource_id(call, body.gauntlet_id, "gauntlet")
    outcome = await commit_command(
        call, await read_state(call, lambda state: build_start_gauntlet_command(state, body, name))
    )
    if body.reason and "repeat" not in outcome.result:
        await record_audit_event(call, "gauntlet.start", f"{name}: {body.reason}", unnamed="somebody")
    return outcome


@router.get("/gauntlet/results", dependencies=[READ])
def results(state: CurrentState, query: Query[GauntletFilter]) -> GauntletList:
    """List gating matches, newest first."""
    validate_status_filter(query.status, GauntletStatus)
    gauntlets, after = page_of_tests(state.gauntlets, query)
    models = {
        player.partition("@")[0]
        for gauntlet in gauntlets
        for player in (gauntlet.spec.candidate, gauntlet.spec.opponent)
    }
    readings = {gauntlet.spec.gauntlet: sprt_statistic(state, gauntlet) for gauntlet in gauntlets}
    return GauntletList(gauntlets, after, readings, short_names(state, models, None))
