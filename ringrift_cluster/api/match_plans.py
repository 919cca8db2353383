"""Starts, reads and cancels tournaments and A/B tests."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence

from msgspec import structs

from executors.engines.version_players import extract_build_digest_prefix
from executors.text.suggestions import find_similar_names
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.writes import choose_resource_id, commit_command, commit_with_audit_event
from ringrift_cluster.operations.evaluation.conditions import build_condition_overrides
from ringrift_cluster.operations.evaluation.match_plans import (
    MAX_PLAYERS,
    MatchPlanDisplayData,
    copy_plans_for_display,
    find_tournament_or_abtest,
)
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.match_plans import ExternalGameResults, NewPlan
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.plans import EndPlan, OneSidedSprt, RecordPlanGames, StartPlan, StartPlan2, StartPlan3
from statemachine.errors import Code
from statemachine.evaluation.meetings import MatchState
from statemachine.evaluation.progress import list_playable_matches
from statemachine.schema.plans import PlanStatus
from statemachine.state import State
from statemachine.types import Format, MatchResult, Tally


async def start_tournament_or_abtest(
    call: RequestContext,
    body: NewPlan,
    name: str | None,
    words: Sequence[str],
    form: Format,
    games: int,
    sprt: OneSidedSprt | None = None,
    **extra_fields: int,
) -> tuple[StartPlan, Outcome]:
    """Start a match plan for the players named in `words`, and return its command and outcome.

    `extra_fields` are passed on to StartPlan.
    """
    plan = choose_resource_id(call, name, "plan")
    if len(words) > MAX_PLAYERS:
        raise Problem(Code.INVALID, f"expected 2 to {MAX_PLAYERS} players, got {len(words)}")

    def build_start_command(state: State) -> StartPlan:
        roster = PlayerNameResolver(state, body.key)
        players = roster.resolve_player_names(words)
        if not 2 <= len(players) <= MAX_PLAYERS:
            raise Problem(Code.INVALID, f"expected 2 to {MAX_PLAYERS} players, got {len(players)}")
        if duplicates := [player for player, count in Counter(players).items() if count > 1]:
            name = roster.build_display_names(duplicates)[duplicates[0]]
            text = "to enter a model twice, give it different search settings, such as g12@gumbel-mcts:64"
            if extract_build_digest_prefix(duplicates[0]):
                text = "both players have the same files and options; commit your changes, or give one an option"
            raise Problem(Code.INVALID, f"duplicate player {name!r}; {text}")
        participants, note = tuple(players), body.description
        spec = StartPlan(plan, body.key, form, participants, games, priority=body.priority, note=note, **extra_fields)
        if body.params or body.referee:
            config = roster.require_config()
            overrides = build_condition_overrides(state, config, participants, body)
            return StartPlan3(**structs.asdict(spec), sprt=sprt, options=roster.options, overrides=overrides)
        if sprt or roster.options:
            return StartPlan2(**structs.asdict(spec), sprt=sprt, options=roster.options)
        return spec

    command = await read_state(call, build_start_command)
    return command, await commit_command(call, command)


async def read_tournament_or_abtest(
    call: RequestContext, name: str, view: View = View(), *, tests: bool
) -> MatchPlanDisplayData:
    """Read the tournament or A/B test with ID `name`, or the newest one if `name` is empty."""
    (plan_rows,) = await read_state(
        call, lambda state: copy_plans_for_display(state, [find_tournament_or_abtest(state, name, tests=tests)]), view
    )
    return plan_rows


async def record_external_games(
    call: RequestContext, body: ExternalGameResults, name: str, words: tuple[str, str], *, tests: bool, match: str = ""
) -> Outcome:
    """Record externally played games for the open match of two players. `words` holds their names in the request."""

    def read_plan_and_players(state: State) -> tuple[MatchPlanDisplayData, str, str, bool]:
        (plan_rows,) = copy_plans_for_display(state, [find_tournament_or_abtest(state, name, tests=tests)])
        names = dict(zip(plan_rows.plan.spec.players, words, strict=True)) if tests else plan_rows.names
        a, b = (_resolve_player(names, word) for word in words)
        return plan_rows, a, b, body.game_id in state.matches

    plan_rows, a, b, is_retry = await read_state(call, read_plan_and_players)
    result = MatchResult(a, b, (_build_game_tally(body, words, (a, b)),))
    meeting = match
    if not is_retry and plan_rows.plan.status is PlanStatus.RUNNING:
        # The state machine validates the result, so this code only has to identify the match.
        open_matches = await asyncio.to_thread(list_playable_matches, plan_rows.plan, plan_rows.results)
        matching_names = (
            open_match.name
            for open_match in open_matches
            if {open_match.a, open_match.b} == {a, b} and match in ("", open_match.name)
        )
        meeting = next(matching_names, "")
        if not meeting:
            wanted = f"open match {match}".rstrip()
            raise Problem(
                Code.CONFLICT,
                f"{name!r} has no {wanted} between these two "
                f"players{_describe_open_matches(open_matches, plan_rows.names)}",
            )
    return await commit_command(call, RecordPlanGames(body.game_id, name, meeting or "ended", result, body.worker_id))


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


async def cancel_tournament_or_abtest(call: RequestContext, name: str, reason: str, *, tests: bool) -> Outcome:
    """Cancel a match plan and its queued work items. The event records the name of the caller's token, if any."""
    await read_state(call, lambda state: find_tournament_or_abtest(state, name, tests=tests))
    return await commit_with_audit_event(call, EndPlan(name, PlanStatus.CANCELLED, reason or "cancelled"))
