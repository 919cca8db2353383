"""Queues evaluation jobs for a gating match (gauntlet) until its SPRT reaches a decision.

A failed evaluation job contributes no games, so it can neither pass nor reject a candidate model. The gating match is
abandoned after too many failures.
"""

from __future__ import annotations

from ringrift_cluster.controllers.evaluation import calibration
from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    active_evaluations,
    games_per_group,
    next_evaluations,
    rated_player_name,
    rating_game_priority,
)
from ringrift_cluster.controllers.work_items import is_artifact_lost, is_available, numbered_items
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.evaluation import sprt
from statemachine.models.registry import failed_tests_of, participant_model_digest
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig, Gate
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.types import Evidence

#: Number of concurrent evaluation work items per gating match. More are queued if the match needs them to reach its
#: minimum number of games.
IN_FLIGHT = 2
#: Number of permanently failed evaluation work items that a gating match tolerates before it is abandoned. No failures
#: are tolerated if an earlier gating match of the same candidate failed.
MAX_FAILED_EVALUATIONS = 3
#: The cancellation reason for evaluations whose gating match has finished. `_has_cancelled_evaluation` matches on this
#: text.
GAUNTLET_FINISHED_REASON = "its test is over"
#: Maximum length, in characters, of the job error that is quoted when a gating match is abandoned.
MAX_REASON = 500


def advance_gauntlet(state: State, config: GameConfig, test: Gauntlet, *, urgent: bool = True) -> list[Command]:
    """Queue the next evaluations of a running gating match, or conclude the match.

    If `urgent` is false, the evaluations run one at a time at the priority of rating games.
    """
    seat_calibration = calibration.read(state, config, test)
    sprt_result = sprt.evaluate_sprt(test, seat_calibration.equal if seat_calibration else None)
    if seat_calibration and seat_calibration.missing:
        if len(seat_calibration.failures) > MAX_FAILED_EVALUATIONS:
            note = f"the opponent failed to play against itself: {seat_calibration.failures[-1][:MAX_REASON]}"
            return [conclude_without_verdict(test, GauntletStatus.ABANDONED, note)]
        return [*calibration.next_calibration_evaluations(state, test, seat_calibration)]
    if sprt_result.verdict:
        name = test.spec.gauntlet
        return [ConcludeGauntlet(gauntlet=name, verdict=sprt_result.verdict, evidence=sprt_result.evidence(name))]
    return _queue_evaluations(state, config, test, urgent=urgent)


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


def _queue_evaluations(state: State, config: GameConfig, test: Gauntlet, *, urgent: bool) -> list[Command]:
    spec, gate = test.spec, config.gate
    opponent = participant_model_digest(spec.opponent)
    active_items = active_evaluations(state, spec.gauntlet)
    in_flight = max(IN_FLIGHT, -(-spec.floor_games // (gate.groups_per_job * games_per_group(config)))) if urgent else 1
    items, names = numbered_items(state, spec.gauntlet, in_flight - len(active_items))
    failed = [item for item in items if item.status is WorkStatus.FAILED or _has_cancelled_evaluation(item)]
    note = ""
    if is_artifact_lost(state, spec.candidate):
        note = "the candidate's model file is no longer available on any node"
    elif opponent not in ("", queries.champion_digest(state, spec.config)) and not is_available(state, opponent):
        note = "the opponent's model file is no longer available on any node"
    elif len(failed) > (0 if failed_tests_of(state.models[spec.candidate]) else MAX_FAILED_EVALUATIONS):
        note = f"evaluations failed: {len(failed)}; last failure in {failed[-1].work}: {failed[-1].reason[:MAX_REASON]}"
    if note:
        return [conclude_without_verdict(test, GauntletStatus.ABANDONED, note)]
    games = spec.cap_games - total_games(test.tally)
    priority = None if urgent else rating_game_priority(config)
    pairing = Pairing(
        spec.config, rated_player_name(spec.candidate, config), spec.opponent, games, spec.gauntlet, priority
    )
    return [*next_evaluations(state, pairing, names, active_items)]


def _has_cancelled_evaluation(item: Work) -> bool:
    """Return whether an evaluation was cancelled before its gating match finished."""
    return item.status is WorkStatus.CANCELLED and not item.reason.startswith(GAUNTLET_FINISHED_REASON)
