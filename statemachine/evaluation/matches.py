"""Match results. A match counts once by its ID and is summed per pair of participants (`PairStanding`).

A participant is a baseline ("random") or a model with its search settings ("<sha256>@policy-only"). Voiding a match
subtracts exactly what it added.
"""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from statemachine.commands.matches import RecordMatch
from statemachine.errors import Code, Refused
from statemachine.models.registry import model_of
from statemachine.schema.artifacts import HEURISTIC, Artifact
from statemachine.schema.matches import InPlan, Match, PairStanding, pair_key
from statemachine.state import Txn
from statemachine.tallies import added, games_of, score_of
from statemachine.types import MatchResult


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
) -> dict[str, object]:
    """Count a match once; a repeat with the same content is answered, other content is refused."""
    old = txn.matches.get(match)
    if old is not None:
        if old.result == result and old.config == txn.state.index.game_of(config):
            return {"match": match, "repeat": True}
        raise Refused(Code.CONFLICT, f"match {match!r} was recorded with other results; void it first")
    check_match(txn, config, result)
    game = txn.state.index.game_of(config)
    txn.matches.put(match, Match(match, game, result, txn.now_ms, peer, gauntlet, counted=counted))
    _add_to_standing(txn, game, result, 1)
    return {"match": match}


def check_match(txn: Txn, config: str, result: MatchResult) -> None:
    """Refuse a result that cannot be true: no games, oneself, groups that are not the games, another config's model."""
    games = games_of(result.tally)
    if games == 0:
        raise Refused(Code.INVALID, f"{result.a[:20]} against {result.b[:20]}: no game was played, that is no result")
    if result.a == result.b:
        raise Refused(Code.INVALID, f"{result.a[:20]} cannot play against itself for a rating")
    won, drawn, _ = score_of(result.tally)
    points = 2 * won + drawn
    groups = sum(result.histogram)
    half_points = sum(h * n for h, n in enumerate(result.histogram))
    if result.histogram and (half_points != points or groups * (len(result.histogram) - 1) != 2 * games):
        raise Refused(
            Code.INVALID,
            f"{result.a[:20]} against {result.b[:20]}: the histogram holds {half_points} half points "
            f"in {groups} groups, the tally {points} in {games} games",
        )
    for participant in (result.a, result.b):
        check_participant(txn, config, participant)


def check_participant(txn: Txn, config: str, participant: str) -> None:
    """Refuse a participant whose model is unknown, or of another config."""
    digest = model_of(participant)
    model = txn.models.get(digest) or _weights(txn, digest) if digest else None
    if digest and model is None:
        raise Refused(Code.NOT_FOUND, f"participant {participant[:20]} names a model nobody registered")
    game_of = txn.state.index.game_of
    if model is not None and game_of(model.config) != game_of(config):
        raise Refused(Code.INVALID, f"participant {participant[:20]} plays {model.config}, the match is of {config}")


def _weights(txn: Txn, digest: str) -> Artifact | None:
    """The file of a player that is a heuristic with weights of its own."""
    row = txn.artifacts.get(digest) if txn.cluster.feature_level >= 3 else None
    return row if row is not None and row.kind == HEURISTIC else None


def subtract_match(txn: Txn, row: Match, reason: str) -> None:
    """Take a match that is not void out of the sums of its pair."""
    _add_to_standing(txn, row.config, row.result, -1)
    txn.matches.change(row.match, voided=reason or "void")
    txn.emit("MatchVoided", row.match, config=row.config, reason=reason)


def _add_to_standing(txn: Txn, config: str, result: MatchResult, sign: int) -> None:
    key = pair_key(config, result.a, result.b)
    a, b = sorted((result.a, result.b))
    row = txn.standings.get(key) or txn.standings.put(key, PairStanding(config, a, b))
    if row.matches + sign == 0:
        txn.standings.delete(key)
        return
    row = added(row, result, sign)
    txn.standings.change(key, tally=row.tally, histogram=row.histogram, matches=row.matches)
