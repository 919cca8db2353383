"""Gauntlets: test a model, and what tests have come to."""

from __future__ import annotations

from fastapi import APIRouter
from msgspec.structs import replace

from ringrift_cluster.api.admission.match_plans import page_of_tests
from ringrift_cluster.api.admission.players import Roster, short_names
from ringrift_cluster.api.dependencies import READ, SUBMIT, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.reads import check_status, read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit, id_of, record_act
from ringrift_cluster.controllers.evaluation import calibration
from ringrift_cluster.controllers.evaluation.gauntlets import new_test
from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.gauntlets import GauntletFilter, GauntletList, GauntletRun, Statistic, Thoroughness
from ringrift_cluster.protocol.problems import Problem
from statemachine import queries
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.errors import Code
from statemachine.evaluation import sprt
from statemachine.evaluation.abtests import difference
from statemachine.evaluation.samples import sample_of
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.state import State

router = APIRouter(tags=["gauntlets"], route_class=ApiRoute)


def statistic(state: State, row: Gauntlet) -> Statistic:
    config = state.config(row.spec.config)
    found = calibration.read(state, config, row) if config else None
    sample = sample_of(row.tally, row.histogram)
    reading = sprt.evaluate(row, found.equal if found else None)
    shown = difference(sample.against(found.equal) if found else sample, INTERVAL_ERROR)
    figures = (reading.llr, reading.lower, reading.upper)
    return Statistic(*(round(x, 3) for x in figures), *(round(x, 1) for x in (shown.elo, shown.low, shown.high)))


CAP_GAMES = {Thoroughness.QUICK: 20, Thoroughness.STANDARD: 50, Thoroughness.THOROUGH: 100}


def to_command(state: State, body: GauntletRun, name: str) -> StartGauntlet:
    """The test that `body` asks for, completed from the settings, or what is missing."""
    roster = Roster(state, body.config)
    gate = roster.config().gate
    waiting = queries.candidates(state, body.config)
    model = roster.model(body.model) if body.model else waiting[-1] if waiting else None
    if model is None:
        text = f"config {body.config} has no candidate that waits for a verdict; name a model, such as champion or g12"
        raise Problem(Code.NOT_FOUND, text)
    champion = queries.champion(state, body.config)
    opponent = roster.find(body.opponent) if body.opponent else f"{champion}@{gate.harness}" if champion else ""
    if not opponent:
        raise Problem(Code.CONFLICT, f"config {body.config} has no champion; name an opponent")
    cap = body.cap_games or CAP_GAMES[body.mode]
    if state.cluster.feature_level < 2:
        # There the verdict of a shorter test would count for more than the config allows.
        cap = max(cap, gate.floor_games)
    test = new_test(gate, name, body.config, model, opponent, cap)
    return replace(test, baselines=gate.baselines, baseline_games=min(gate.baseline_games, cap))


@router.post("/gauntlet/run", dependencies=[SUBMIT])
async def run(call: CurrentCall, body: Body[GauntletRun]) -> Outcome:
    """Test a candidate.

    `quick` plays 20 games, `standard` 50, `thorough` 100; what is left of the last opening is played to its end.

    With the default bounds a candidate is accepted with 16 points of 20, 35 of 50, 62 of 100, and rejected with 4, 20,
    47; between them the test is `inconclusive`. One with fewer games than `gate.floor_games`, or against another
    opponent than the champion, promotes and rejects nobody: the candidate's own test follows. Below feature level 2
    each mode plays at least `gate.floor_games`.
    """
    name = id_of(call, body.gauntlet_id, "gauntlet")
    done = await commit(call, await read_state(call, lambda state: to_command(state, body, name)))
    if body.reason and "repeat" not in done.result:
        await record_act(call, "gauntlet.start", f"{name}: {body.reason}", unnamed="somebody")
    return done


@router.get("/gauntlet/results", dependencies=[READ])
def results(state: CurrentState, query: Query[GauntletFilter]) -> GauntletList:
    """Gauntlets, newest first."""
    check_status(query.status, GauntletStatus)
    rows, after = page_of_tests(state.gauntlets, query)
    models = {player.partition("@")[0] for row in rows for player in (row.spec.candidate, row.spec.opponent)}
    readings = {row.spec.gauntlet: statistic(state, row) for row in rows}
    return GauntletList(rows, after, readings, short_names(state, models, None))
