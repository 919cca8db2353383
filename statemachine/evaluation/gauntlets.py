"""Gauntlets: gating matches that test a model against the champion or another opponent.

    running -> accepted | rejected | inconclusive | abandoned | superseded
    inconclusive -> running (the gauntlet resumes and keeps its games)

The leader decides the verdict. The state machine refuses a verdict whose game counts differ from the stored counts.

From feature level 2 on, a candidate model is rejected only if it loses a gauntlet against the champion after at least
the config's `gate.floor_games` games. Below that level, every verdict except accepted and superseded rejects it.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine import stored_texts
from statemachine.commands.gauntlets import (
    ConcludeGauntlet,
    ConcludeGauntlet2,
    ConcludeGauntlet3,
    ResumeGauntlet,
    StartGauntlet,
)
from statemachine.commands.origins import Creator, Purpose
from statemachine.errors import Code, Refused
from statemachine.evaluation.conditions import record_gauntlet_conditions
from statemachine.evaluation.equal_time import is_equal_time_test
from statemachine.feature_levels import (
    DISTINCT_TEST_IDS,
    EXACT_LLR,
    MATCH_CORRECTIONS,
    REPEATABLE_GATING,
    UNPLAYABLE_TESTS,
)
from statemachine.generated_ids import build_regression_check_id, skip_taken_id
from statemachine.models import collapses
from statemachine.models.registry import (
    find_gauntlet_that_promoted_model,
    participant_model_digest,
    record_gauntlet_that_failed_to_run,
)
from statemachine.models.rejections import reject_candidate
from statemachine.origins import get_test_origin
from statemachine.reasons import build_reason_code_field
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import Model
from statemachine.state import State
from statemachine.tallies import sum_histograms, sum_tallies, swap_player_sides, total_games, wins_draws_losses
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Evidence, MatchResult, ReasonCode

VERDICTS = frozenset(GauntletStatus) - {GauntletStatus.RUNNING}
#: Verdicts that are not based on game results.
UNDECIDED = frozenset({GauntletStatus.ABANDONED, GauntletStatus.SUPERSEDED})
#: Verdicts that do not reject the candidate model.
KEEPS_CANDIDATE = frozenset({GauntletStatus.ACCEPTED, GauntletStatus.SUPERSEDED})


@handles(StartGauntlet)
def start_gauntlet(txn: Txn, cmd: StartGauntlet) -> dict[str, object]:
    existing = txn.gauntlets.get(cmd.gauntlet)
    if existing is not None:
        if existing.spec == cmd:
            return {"gauntlet": cmd.gauntlet, "status": existing.status, "repeat": True}
        raise Refused(Code.CONFLICT, f"gauntlet {cmd.gauntlet!r} already exists with different parameters")
    if cmd.gauntlet in txn.plans.rows and txn.cluster.supports(DISTINCT_TEST_IDS):
        raise Refused(
            Code.CONFLICT, f"{cmd.gauntlet!r} is already the ID of a tournament or A/B test; choose another ID"
        )
    model = txn.models.require(cmd.candidate)
    if model.config != cmd.config:
        raise Refused(Code.INVALID, f"model {cmd.candidate[:12]} belongs to config {model.config}, not {cmd.config}")
    if participant_model_digest(cmd.opponent) == cmd.candidate:
        raise Refused(Code.INVALID, f"model {cmd.candidate[:12]} cannot be tested against itself")
    if cmd.elo1 <= cmd.elo0 or cmd.cap_games < cmd.floor_games:
        raise Refused(
            Code.INVALID,
            f"invalid gauntlet {cmd.gauntlet!r}: elo1 must be greater than elo0, "
            "and cap_games must be at least floor_games",
        )
    exact_llr = True if txn.cluster.supports(EXACT_LLR) else UNSET
    conditions = record_gauntlet_conditions(txn, cmd.config)
    gauntlet = Gauntlet(
        cmd,
        GauntletStatus.RUNNING,
        txn.next_seq(),
        txn.now_ms,
        exact_llr=exact_llr,
        conditions=conditions,
        origin=txn.origin,
    )
    txn.gauntlets.put(cmd.gauntlet, gauntlet)
    txn.emit("GauntletStarted", cmd.gauntlet, config=cmd.config, candidate=cmd.candidate)
    return {"gauntlet": cmd.gauntlet, "status": GauntletStatus.RUNNING}


def update_gauntlet_totals(txn: Txn, name: str, result: MatchResult, sign: int = 1) -> bool:
    """Add a match to its gauntlet, or subtract it if `sign` is -1. Return whether the gauntlet was updated.

    Games that finish after the verdict count only toward ratings. For voided games, see `withdrawals`.
    """
    gauntlet = txn.gauntlets.get(name)
    # Update finished gauntlets too, because ratings need to know how many valid games promoted a model.
    is_correction = sign < 0 and txn.cluster.supports(MATCH_CORRECTIONS)
    if gauntlet is None or not (gauntlet.status is GauntletStatus.RUNNING or is_correction):
        return False
    spec = gauntlet.spec
    candidate_result = result if participant_model_digest(result.a) == spec.candidate else swap_player_sides(result)
    if participant_model_digest(candidate_result.a) != spec.candidate:
        raise Refused(Code.INVALID, f"gauntlet {name!r} tests {spec.candidate[:12]}, which did not play in this match")
    if candidate_result.b == spec.opponent:
        tally = sum_tallies(gauntlet.tally, candidate_result.tally, sign)
        histogram = sum_histograms(gauntlet.histogram, candidate_result.histogram, sign)
        gauntlet = replace(gauntlet, tally=tally, histogram=histogram)
    else:
        games = gauntlet.baseline_games.get(candidate_result.b, 0) + sign * total_games(candidate_result.tally)
        gauntlet = replace(gauntlet, baseline_games={**gauntlet.baseline_games, candidate_result.b: games})
    txn.gauntlets.put(name, gauntlet)
    return True


@handles(ConcludeGauntlet)
@handles(ConcludeGauntlet2)
@handles(ConcludeGauntlet3)
def conclude_gauntlet(txn: Txn, cmd: ConcludeGauntlet) -> str:
    gauntlet = txn.gauntlets.require(cmd.gauntlet)
    if cmd.verdict not in VERDICTS:
        raise Refused(Code.INVALID, f"invalid verdict {cmd.verdict!r}; expected one of {', '.join(sorted(VERDICTS))}")
    verdict = GauntletStatus(cmd.verdict)
    if gauntlet.status is verdict:
        return verdict
    if gauntlet.status is not GauntletStatus.RUNNING:
        raise Refused(Code.ILLEGAL_TRANSITION, f"gauntlet {cmd.gauntlet!r} is already {gauntlet.status}")
    games = total_games(gauntlet.tally)
    if verdict not in UNDECIDED:
        if cmd.evidence.games != games or cmd.evidence.groups != sum(gauntlet.histogram):
            raise Refused(
                Code.EVIDENCE,
                f"the verdict does not match the results of gauntlet {cmd.gauntlet!r} "
                f"(games in the evidence: {cmd.evidence.games}, recorded: {games}); compute the verdict again",
            )
        # A match whose opening book is exhausted cannot reach its minimum.
        may_end_early = verdict is GauntletStatus.INCONCLUSIVE and txn.cluster.supports(UNPLAYABLE_TESTS)
        if games < gauntlet.spec.floor_games and not may_end_early:
            raise Refused(
                Code.EVIDENCE,
                f"too few games for a verdict: {games} played, at least {gauntlet.spec.floor_games} required",
            )
        has_reached_bound = 0 < cmd.evidence.upper_milli <= cmd.evidence.llr_milli
        if verdict is GauntletStatus.ACCEPTED and not has_reached_bound:
            raise Refused(
                Code.EVIDENCE,
                f"cannot accept the model: llr_milli ({cmd.evidence.llr_milli}) has not reached a positive upper bound",
            )
    code_field = build_reason_code_field(txn.cluster, cmd)
    txn.gauntlets.change(cmd.gauntlet, status=verdict, finished_at_ms=txn.now_ms, evidence=cmd.evidence, **code_field)
    if not txn.cluster.supports(REPEATABLE_GATING):
        if verdict not in KEEPS_CANDIDATE:
            reject_candidate(txn, gauntlet.spec.candidate, cmd.evidence)
    elif _is_played_against_champion(txn.state, gauntlet):
        _apply_verdict_to_candidate(txn, gauntlet, verdict, cmd.evidence)
        if verdict not in UNDECIDED and get_test_origin(gauntlet).purpose is Purpose.GATING:
            is_sound = not isinstance(cmd, ConcludeGauntlet3) or cmd.is_sound
            _start_or_end_collapse(txn, txn.gauntlets.require(cmd.gauntlet), is_sound=is_sound)
    txn.emit("GauntletConcluded", cmd.gauntlet, config=gauntlet.spec.config, verdict=verdict, games=str(games))
    return verdict


def _is_played_against_champion(state: State, gauntlet: Gauntlet) -> bool:
    """Return whether a verdict concerns the candidate. Only an administrator may give the champion another harness."""
    spec = gauntlet.spec
    champion, config = state.index.champions.get(spec.config), state.config(spec.config)
    if gauntlet.origin and gauntlet.origin.creator is Creator.USER and config is not None:
        return spec.opponent == f"{champion}@{config.gate.harness}"
    return participant_model_digest(spec.opponent) == champion


def _apply_verdict_to_candidate(txn: Txn, gauntlet: Gauntlet, verdict: GauntletStatus, evidence: Evidence) -> None:
    """Apply the verdict of a gauntlet against the champion to the candidate model."""
    spec, games = gauntlet.spec, total_games(gauntlet.tally)
    if verdict is GauntletStatus.ABANDONED:
        record_gauntlet_that_failed_to_run(txn, spec.candidate, evidence.note)
    elif verdict is GauntletStatus.REJECTED:
        config = txn.state.config(spec.config)
        if config is None or games >= config.gate.floor_games:
            won, drawn, lost = wins_draws_losses(gauntlet.tally)
            score = stored_texts.CANDIDATE_SCORE.render(
                txn, won=won, drawn=drawn, lost=lost, games=games, opponent=spec.opponent[:12]
            )
            reject_candidate(txn, spec.candidate, replace(evidence, note=score))


def _start_or_end_collapse(txn: Txn, gauntlet: Gauntlet, *, is_sound: bool) -> None:
    spec = gauntlet.spec
    if gauntlet.reason_code is not ReasonCode.CLEAR_LOSS:
        if is_sound:
            collapses.end_collapse_before(txn, spec.candidate)
            collapses.record_sound_model(txn, spec.config, spec.candidate)
        return
    won, drawn, lost = wins_draws_losses(gauntlet.tally)
    reason = f"the model won {won}, drew {drawn} and lost {lost} games against the champion"
    collapses.record_collapse(txn, spec.candidate, participant_model_digest(spec.opponent), reason, has_played=True)


@handles(ResumeGauntlet)
def resume_gauntlet(txn: Txn, cmd: ResumeGauntlet) -> bool:
    """Resume an inconclusive gauntlet. Return False if it is already running."""
    gauntlet = txn.gauntlets.require(cmd.gauntlet)
    if gauntlet.status is GauntletStatus.RUNNING:
        return False
    if gauntlet.status is not GauntletStatus.INCONCLUSIVE:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"gauntlet {cmd.gauntlet!r} is {gauntlet.status}; only an inconclusive gauntlet can be resumed",
        )
    if gauntlet.matches_expired:
        raise Refused(
            Code.CONFLICT, f"cannot resume gauntlet {cmd.gauntlet!r}: its matches have expired; start a new test"
        )
    games = total_games(gauntlet.tally)
    if cmd.cap_games <= games:
        raise Refused(
            Code.INVALID,
            f"cannot resume gauntlet {cmd.gauntlet!r}: cap_games must exceed the number of games played ({games})",
        )
    spec = replace(gauntlet.spec, cap_games=cmd.cap_games)
    txn.gauntlets.change(cmd.gauntlet, spec=spec, status=GauntletStatus.RUNNING, finished_at_ms=0, evidence=None)
    txn.emit("GauntletResumed", cmd.gauntlet, config=spec.config, candidate=spec.candidate, games=str(games))
    return True


def get_regression_check_name_and_opponent(state: State, champion: Model) -> tuple[str, str] | None:
    """Return the name of a champion's regression-check gauntlet and the previous champion's participant name.

    Return None if the champion was not promoted by a gauntlet, or has won at equal thinking time. The check would give
    a larger network as many simulations as its predecessor, so a rollback could only be a false alarm.
    """
    gauntlet = find_gauntlet_that_promoted_model(state, champion)
    if gauntlet is None or is_equal_time_test(state, gauntlet):
        return None
    previous = gauntlet.spec.opponent
    return skip_taken_id(build_regression_check_id(champion, previous), state.gauntlets, state.plans), previous
