"""Gauntlets: queue the evaluations of a test until its games decide it.

An evaluation that fails counts as no game, so it can neither pass nor reject a candidate; after too many failures the
test is abandoned.
"""

from __future__ import annotations

from ringrift_cluster.controllers.evaluation import calibration
from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    group_games,
    next_evaluations,
    participant,
    rating_priority,
    under_way,
)
from ringrift_cluster.controllers.work_items import is_available, is_lost, numbered
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.evaluation import sprt
from statemachine.models.registry import failed_tests_of, model_of
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig, Gate
from statemachine.state import State
from statemachine.tallies import games_of
from statemachine.types import Evidence

#: evaluation items of one gauntlet in the queue or running at a time; as many as its least number of games takes, if
#: that is more
IN_FLIGHT = 2
#: evaluation items of one gauntlet that may become dead letters before it is abandoned; none of a candidate whose test
#: failed before
MAX_DEAD = 3
#: why an evaluation is cancelled that cannot change the verdict any more
OVER = "its test is over"
#: characters of the error that a failed test names
MAX_REASON = 500


def play_on(state: State, config: GameConfig, test: Gauntlet, *, urgent: bool = True) -> list[Command]:
    """The next evaluations of a running test, or its end. One that is not urgent is played as ratings are."""
    found = calibration.read(state, config, test)
    reading = sprt.evaluate(test, found.equal if found else None)
    if found and found.missing:
        if len(found.failures) > MAX_DEAD:
            note = f"its opponent cannot play against itself: {found.failures[-1][:MAX_REASON]}"
            return [ended(test, GauntletStatus.ABANDONED, note)]
        return [*calibration.next_games(state, test, found)]
    if reading.verdict:
        name = test.spec.gauntlet
        return [ConcludeGauntlet(gauntlet=name, verdict=reading.verdict, evidence=reading.evidence(name))]
    return _queue_evaluations(state, config, test, urgent=urgent)


def new_test(gate: Gate, name: str, config: str, candidate: str, opponent: str, games: int) -> StartGauntlet:
    """A test of at most so many games, with the bounds of its config's gate."""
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


def ended(test: Gauntlet, status: GauntletStatus, note: str) -> ConcludeGauntlet:
    """The end of a test that says nothing about its candidate."""
    return ConcludeGauntlet(test.spec.gauntlet, str(status), Evidence(kind="gauntlet", note=note))


def _queue_evaluations(state: State, config: GameConfig, test: Gauntlet, *, urgent: bool) -> list[Command]:
    spec, gate = test.spec, config.gate
    opponent = model_of(spec.opponent)
    playing = under_way(state, spec.gauntlet)
    in_flight = max(IN_FLIGHT, -(-spec.floor_games // (gate.groups_per_job * group_games(config)))) if urgent else 1
    rows, names = numbered(state, spec.gauntlet, in_flight - len(playing))
    dead = [row for row in rows if row.status is WorkStatus.FAILED or _was_cancelled(row)]
    note = ""
    if is_lost(state, spec.candidate):
        note = "no node has the file of its candidate any more"
    elif opponent not in ("", queries.champion(state, spec.config)) and not is_available(state, opponent):
        note = "no node has the file of its opponent any more"
    elif len(dead) > (0 if failed_tests_of(state.models[spec.candidate]) else MAX_DEAD):
        note = f"{len(dead)} of its evaluations failed, the last one {dead[-1].work}: {dead[-1].reason[:MAX_REASON]}"
    if note:
        return [ended(test, GauntletStatus.ABANDONED, note)]
    games = spec.cap_games - games_of(test.tally)
    priority = None if urgent else rating_priority(config)
    pairing = Pairing(spec.config, participant(spec.candidate, config), spec.opponent, games, spec.gauntlet, priority)
    return [*next_evaluations(state, pairing, names, playing)]


def _was_cancelled(row: Work) -> bool:
    """Whether somebody cancelled an evaluation before its test was over."""
    return row.status is WorkStatus.CANCELLED and not row.reason.startswith(OVER)
