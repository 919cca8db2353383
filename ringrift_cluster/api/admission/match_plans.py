"""What the routes of tournaments and of tests of two players share: start a plan, find it, add games, cancel it."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from msgspec import Struct

from executors.text.suggestions import nearest, similar
from ringrift_cluster.api.admission.players import Roster
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.reads import page_of, read_state
from ringrift_cluster.api.writes import commit, commit_signed, id_of
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.match_plans import Games, NewPlan, PlanFilter
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.plans import EndPlan, RecordMeeting, StartPlan
from statemachine.errors import Code
from statemachine.evaluation.meetings import Meeting, Results
from statemachine.evaluation.plans import TESTS
from statemachine.evaluation.progress import next_meetings, results_of
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.state import State
from statemachine.types import Format, MatchResult, Tally

T = TypeVar("T", Gauntlet, Plan)

MAX_PLAYERS = 256


class PlanRows(Struct, frozen=True):
    """What a plan is read from."""

    plan: Plan
    results: Results
    #: short names of its players
    names: dict[str, str]


async def start_plan(
    call: Call, body: NewPlan, name: str | None, words: Sequence[str], form: Format, games: int, **more: int
) -> tuple[StartPlan, Outcome]:
    """Start a plan of the players that the words mean. `more` are further fields of its command."""
    plan = id_of(call, name, "plan")
    if len(words) > MAX_PLAYERS:
        raise Problem(Code.INVALID, f"2 to {MAX_PLAYERS} players can meet, {len(words)} are named")

    def complete(state: State) -> StartPlan:
        roster = Roster(state, body.key)
        players = roster.find_all(words)
        if not 2 <= len(players) <= MAX_PLAYERS:
            raise Problem(Code.INVALID, f"2 to {MAX_PLAYERS} players can meet, {len(players)} are named")
        if twice := [player for player, count in Counter(players).items() if count > 1]:
            name = roster.short_names(twice)[twice[0]]
            text = "one model may play in several ways, such as g12@gumbel-mcts:64"
            raise Problem(Code.INVALID, f"{name!r} is named twice; {text}")
        who, note = tuple(players), body.description
        return StartPlan(plan, body.key, form, who, games, priority=body.priority, note=note, **more)

    command = await read_state(call, complete)
    return command, await commit(call, command)


def find_plan(state: State, name: str, *, tests: bool) -> Plan:
    """A tournament or a test by its id, or the newest one. Raises Problem with the nearest ids."""
    ours = (row for row in reversed(state.plans.values()) if is_test(row) is tests)
    row = state.plans.get(name) if name else next(ours, None)
    if row is not None and is_test(row) is tests:
        return row
    what = "test" if tests else "tournament"
    if not name:
        raise Problem(Code.NOT_FOUND, f"there is no {what} yet")
    if row is not None:
        raise Problem(Code.NOT_FOUND, f"{name!r} is a {'tournament' if tests else 'test'} and no {what}")
    raise Problem(Code.NOT_FOUND, f"no {what} {name!r} is known{nearest(name, (one.spec.plan for one in ours))}")


def is_test(row: Plan) -> bool:
    return row.spec.format in TESTS


def page_of_tests(
    rows: dict[str, T], query: PlanFilter, keep: Callable[[T], bool] = lambda row: True
) -> tuple[list[T], str]:
    """Gauntlets or plans of the config and status that are asked for, newest first, and the cursor of the next page."""

    def wanted(row: T) -> bool:
        return query.config in ("", row.spec.config) and query.status in ("", row.status) and keep(row)

    return page_of(rows, query, wanted)


def page_of_plans(state: State, query: PlanFilter, *, tests: bool) -> tuple[list[Plan], str]:
    """Tournaments or tests, newest first, and the cursor of the next page."""
    return page_of_tests(state.plans, query, lambda row: is_test(row) is tests)


async def read_plan(call: Call, name: str, view: View = View(), *, tests: bool) -> PlanRows:
    """A tournament or a test by its id, or the newest one."""
    (found,) = await read_state(call, lambda state: played(state, [find_plan(state, name, tests=tests)]), view)
    return found


def played(state: State, rows: Iterable[Plan]) -> list[PlanRows]:
    """Plans with copies of their results, to be read off the thread that applies entries."""
    rosters: dict[str, Roster] = {}
    found = []
    for row in rows:
        key = row.spec.config
        if key not in rosters:
            rosters[key] = Roster(state, key)
        names = rosters[key].short_names(row.spec.players)
        found.append(PlanRows(row, dict(results_of(state, row.spec.plan)), names))
    return found


async def record_games(
    call: Call, body: Games, name: str, words: tuple[str, str], *, tests: bool, match: str = ""
) -> Outcome:
    """Count games from outside for the match that two players have to play now. `words` is what the body calls both."""

    def ask(state: State) -> tuple[PlanRows, str, str, bool]:
        (found,) = played(state, [find_plan(state, name, tests=tests)])
        names = dict(zip(found.plan.spec.players, words, strict=True)) if tests else found.names
        a, b = (_player(names, word) for word in words)
        return found, a, b, body.game_id in state.matches

    found, a, b, repeat = await read_state(call, ask)
    result = MatchResult(a, b, (_tally(body, words, (a, b)),))
    meeting = match
    if not repeat and found.plan.status is PlanStatus.RUNNING:
        # The log refuses what does not fit; only which match it is has to be found here.
        open_ = await asyncio.to_thread(next_meetings, found.plan, found.results)
        fits = (one.name for one in open_ if {one.a, one.b} == {a, b} and match in ("", one.name))
        meeting = next(fits, "")
        if not meeting:
            wanted = f"open match {match}".rstrip()
            raise Problem(Code.CONFLICT, f"{name!r} has no {wanted} of these two{_open_now(open_, found.names)}")
    return await commit(call, RecordMeeting(body.game_id, name, meeting or "ended", result, body.worker_id))


def _player(names: dict[str, str], word: str) -> str:
    """The player of a plan whom a word means: its whole name, its short one, or the beginning of one alone."""
    if word in names:
        return word
    found = [player for player, short in names.items() if short == word]
    found = found or [player for player in names if word and player.startswith(word)]
    if len(found) != 1:
        near = similar(word, names.values(), least=0.3) or list(names.values())[:4]
        raise Problem(Code.NOT_FOUND, f"{word!r} is not one player of it; the nearest are {', '.join(near)}")
    return found[0]


def _open_now(meetings: list[Meeting], names: dict[str, str]) -> str:
    shown = ", ".join(f"{one.name}: {names[one.a or '']} {names[one.b or '']}" for one in meetings[:4])
    return f"; open are {shown}" if shown else ""


def _tally(body: Games, words: tuple[str, str], players: tuple[str, str]) -> Tally:
    wins, losses, draws = body.wins_a, body.wins_b, body.draws
    if body.winner:
        if wins or losses or draws:
            raise Problem(Code.INVALID, "`winner` is for one game; with it leave out wins_a, wins_b and draws")
        sides = [body.winner in pair for pair in zip(words, players, strict=True)]
        if not any(sides) and body.winner != "draw":
            raise Problem(Code.INVALID, f"the winner is {words[0]}, {words[1]} or draw, not {body.winner!r}")
        wins, losses, draws = int(sides[0]), int(sides[1]), int(not any(sides))
    return Tally(1, 1, wins, losses, draws)


async def cancel_plan(call: Call, name: str, reason: str, *, tests: bool) -> Outcome:
    """End a plan; what waits for it leaves the queue. With a token the event has its name."""
    await read_state(call, lambda state: find_plan(state, name, tests=tests))
    return await commit_signed(call, EndPlan(name, PlanStatus.CANCELLED, reason or "cancelled"))


def read_format(text: str) -> Format:
    """The format of a tournament, also as `Round_Robin` or `single`. Raises Problem."""
    plain = "".join(sign for sign in text.lower() if sign.isalpha())
    found = [one for one in Format if one not in TESTS and plain and one.replace("-", "").startswith(plain)]
    if len(found) != 1:
        known = ", ".join(one for one in Format if one not in TESTS)
        raise Problem(Code.INVALID, f"no tournament has the format {text!r}; they are {known}")
    return found[0]
