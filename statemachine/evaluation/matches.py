"""Match results. Each match ID is counted once, and results are totaled per pair of participants (`PairStanding`).

A participant is a baseline ("random") or a model with its search settings ("<sha256>@policy-only"). Voiding a match
subtracts exactly the amounts that it added.
"""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from statemachine.commands.matches import RecordMatch
from statemachine.errors import Code, Refused
from statemachine.feature_levels import HEURISTIC_PLAYERS
from statemachine.models.registry import participant_model_digest
from statemachine.schema.artifacts import HEURISTIC, Artifact
from statemachine.schema.matches import Faults, InPlan, Match, Openings, PairStanding, pair_key
from statemachine.tallies import add_match_to_standing, total_games, wins_draws_losses
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import MatchResult


@handles(RecordMatch)
def record_match(txn: Txn, cmd: RecordMatch) -> dict[str, object]:
    return add_match(txn, cmd.match, cmd.config, cmd.result, peer=cmd.peer)


def add_match(
    txn: Txn,
    match: str,
    config: str,
    result: MatchResult,
    *,
    peer: str,
    gauntlet: str = "",
    counted: InPlan | UnsetType = UNSET,
    faults: Faults | UnsetType = UNSET,
    openings: Openings | UnsetType = UNSET,
    void_reason: str = "",
    is_routine: bool | UnsetType = UNSET,
) -> dict[str, object]:
    """Record a match. Repeating an identical result is idempotent; a different result for the same ID is refused.

    A match with a `void_reason` is void from the start.
    """
    existing = txn.matches.get(match)
    if existing is not None:
        if existing.result == result and existing.config == txn.state.index.root_config(config):
            return {"match": match, "repeat": True}
        raise Refused(Code.CONFLICT, f"match {match!r} is already recorded with different results; void it first")
    validate_match_result(txn, config, result)
    game = txn.state.index.root_config(config)
    row = Match(
        match, game, result, txn.now_ms, peer, gauntlet, void_reason, counted, faults, openings, is_routine=is_routine
    )
    txn.matches.put(match, row)
    if not void_reason:
        _update_head_to_head_totals(txn, game, result, 1)
    return {"match": match}


def validate_match_result(txn: Txn, config: str, result: MatchResult) -> None:
    """Refuse a result with no games, identical players, an inconsistent histogram, or a model of another config."""
    games = total_games(result.tally)
    if games == 0:
        raise Refused(Code.INVALID, f"invalid result for {result.a[:20]} against {result.b[:20]}: no games were played")
    if result.a == result.b:
        raise Refused(Code.INVALID, f"{result.a[:20]} cannot play a rated match against itself")
    won, drawn, _ = wins_draws_losses(result.tally)
    points = 2 * won + drawn
    groups = sum(result.histogram)
    half_points = sum(h * n for h, n in enumerate(result.histogram))
    if result.histogram and (half_points != points or groups * (len(result.histogram) - 1) != 2 * games):
        raise Refused(
            Code.INVALID,
            f"inconsistent result for {result.a[:20]} against {result.b[:20]}: the histogram (half points: "
            f"{half_points}, groups: {groups}) does not match the tally (half points: {points}, games: {games})",
        )
    for participant in (result.a, result.b):
        validate_participant_model(txn, config, participant)


def validate_participant_model(txn: Txn, config: str, participant: str) -> None:
    """Refuse a participant whose model is unknown or belongs to another config."""
    digest = participant_model_digest(participant)
    if not digest:
        return
    model = txn.models.get(digest) or _find_heuristic_weights(txn, digest)
    if model is None:
        raise Refused(Code.NOT_FOUND, f"participant {participant[:20]} refers to a model that is not registered")
    index = txn.state.index
    if index.root_config(model.config) != index.root_config(config):
        raise Refused(
            Code.INVALID,
            f"participant {participant[:20]} belongs to config {model.config}, but the match is for {config}",
        )


def _find_heuristic_weights(txn: Txn, digest: str) -> Artifact | None:
    """Return the artifact with this digest if it contains heuristic weights."""
    artifact = txn.artifacts.get(digest)
    if txn.cluster.supports(HEURISTIC_PLAYERS) and artifact is not None and artifact.kind == HEURISTIC:
        return artifact
    return None


def void_and_subtract_match_from_totals(txn: Txn, match: Match, reason: str) -> None:
    """Void a match and subtract it from its pair's totals. The match must not already be void."""
    _update_head_to_head_totals(txn, match.config, match.result, -1)
    txn.matches.change(match.match, voided=reason or "void")
    txn.emit("MatchVoided", match.match, config=match.config, reason=reason)


def _update_head_to_head_totals(txn: Txn, config: str, result: MatchResult, sign: int) -> None:
    key = pair_key(config, result.a, result.b)
    a, b = sorted((result.a, result.b))
    standing = txn.standings.get(key) or txn.standings.put(key, PairStanding(config, a, b))
    if standing.matches + sign == 0:
        txn.standings.delete(key)
        return
    standing = add_match_to_standing(standing, result, sign)
    txn.standings.change(key, tally=standing.tally, histogram=standing.histogram, matches=standing.matches)
