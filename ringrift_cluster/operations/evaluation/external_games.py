"""Records games of a tournament or an A/B test that were played outside the cluster."""

from __future__ import annotations

from executors.text.suggestions import find_similar_names
from ringrift_cluster.operations.evaluation.match_plans import (
    MatchPlanDisplayData,
    read_plan_for_display,
)
from ringrift_cluster.operations.planning import Planner
from ringrift_cluster.protocol.abtests import AbTestGames
from ringrift_cluster.protocol.match_plans import ExternalGameResults
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.tournaments import MatchGames
from statemachine.commands.plans import RecordPlanGames
from statemachine.errors import Code
from statemachine.evaluation.meetings import MatchState
from statemachine.evaluation.progress import list_playable_matches
from statemachine.schema.plans import PlanStatus
from statemachine.state import State
from statemachine.types import MatchResult, Tally


@Planner
def record_abtest_games(request: AbTestGames, state: State) -> RecordPlanGames:
    plan_rows = read_plan_for_display(state, request.test_id, tests=True)
    a, b = plan_rows.plan.spec.players
    result = MatchResult(a, b, (_build_game_tally(request, ("model_a", "model_b"), (a, b)),))
    meeting = _find_open_match(plan_rows, {a, b}, "", is_retry=request.game_id in state.matches)
    return RecordPlanGames(request.game_id, request.test_id, meeting, result, request.worker_id)


def build_tournament_games_command(
    request: MatchGames, plan_rows: MatchPlanDisplayData, is_retry: bool
) -> RecordPlanGames:
    """Assign the games to the open match of their players. This is too slow for the state machine's thread."""
    names = request.a, request.b
    a, b = (_resolve_player(plan_rows.names, name) for name in names)
    result = MatchResult(a, b, (_build_game_tally(request, names, (a, b)),))
    meeting = _find_open_match(plan_rows, {a, b}, request.match, is_retry=is_retry)
    return RecordPlanGames(request.game_id, request.tournament_id, meeting, result, request.worker_id)


def _find_open_match(plan_rows: MatchPlanDisplayData, players: set[str], name: str, *, is_retry: bool) -> str:
    if is_retry or plan_rows.plan.status is not PlanStatus.RUNNING:
        return name or "ended"  # The state machine deduplicates or refuses these games.
    open_matches = list_playable_matches(plan_rows.plan, plan_rows.results)
    for match in open_matches:
        if {match.a, match.b} == players and name in ("", match.name):
            return match.name
    wanted = f"open match {name}".rstrip()
    hint = _describe_open_matches(open_matches, plan_rows.names)
    raise Problem(Code.CONFLICT, f"{plan_rows.plan.spec.plan!r} has no {wanted} between these two players{hint}")


def _resolve_player(names: dict[str, str], word: str) -> str:
    """Resolve `word` to a player of the plan. It may be a full name, a short name or a unique prefix of a full name."""
    if word in names:
        return word
    matches = [player for player, short in names.items() if short == word]
    matches = matches or [player for player in names if word and player.startswith(word)]
    if len(matches) != 1:
        suggestions = find_similar_names(word, names.values(), least=0.3) or list(names.values())[:4]
        raise Problem(
            Code.NOT_FOUND, f"unknown or ambiguous player {word!r}; closest matches: {', '.join(suggestions)}"
        )
    return matches[0]


def _describe_open_matches(meetings: list[MatchState], names: dict[str, str]) -> str:
    summary = ", ".join(
        f"{meeting.name}: {names[meeting.a or '']} {names[meeting.b or '']}" for meeting in meetings[:4]
    )
    return f"; open matches: {summary}" if summary else ""


def _build_game_tally(body: ExternalGameResults, words: tuple[str, str], players: tuple[str, str]) -> Tally:
    wins, losses, draws = body.wins_a, body.wins_b, body.draws
    if body.winner:
        if wins or losses or draws:
            raise Problem(
                Code.INVALID, "`winner` reports a single game and cannot be combined with wins_a, wins_b or draws"
            )
        sides = [body.winner in pair for pair in zip(words, players, strict=True)]
        if not any(sides) and body.winner != "draw":
            raise Problem(Code.INVALID, f"invalid winner {body.winner!r}; expected {words[0]}, {words[1]} or draw")
        wins, losses, draws = int(sides[0]), int(sides[1]), int(not any(sides))
    return Tally(1, 1, wins, losses, draws)
