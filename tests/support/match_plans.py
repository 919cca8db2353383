"""Match plans without a cluster. Synthetic results are counted in the same way as in the state machine."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from statemachine.commands.plans import StartPlan
from statemachine.evaluation.meetings import MatchState, PlanState
from statemachine.evaluation.progress import compute_plan_state, list_playable_matches
from statemachine.schema.matches import PairStanding
from statemachine.schema.plans import ForfeitedMatch, Plan, PlanStatus
from statemachine.tallies import add_match_to_standing
from statemachine.types import Format, MatchResult, Tally
from tests.support.state_machine import CONFIG

Sums = dict[tuple[str, str, str], PairStanding]


def list_player_names(count: int) -> tuple[str, ...]:
    return tuple(f"p{n:03}" for n in range(count))


def build_plan(
    form: Format, players: int | tuple[str, ...], *forfeits: ForfeitedMatch, games: int = 2, **more: int
) -> Plan:
    """Build a running plan with the given players."""
    who = list_player_names(players) if isinstance(players, int) else players
    spec = StartPlan("cup", CONFIG, form, who, games, **more)
    return Plan(spec, PlanStatus.RUNNING, 1, 0, forfeits)


def build_match_result(a: str, b: str, wins_a: int, wins_b: int, draws: int = 0) -> MatchResult:
    return MatchResult(a, b, (Tally(1, 1, wins_a, wins_b, draws),))


def add_result(sums: Sums, meeting: str, found: MatchResult) -> None:
    """Add a result to the totals of its match."""
    key = (meeting, *sorted((found.a, found.b)))
    sums[key] = add_match_to_standing(sums.get(key) or PairStanding(CONFIG, *key[1:]), found, 1)


def make_random_player(rng: Random) -> Callable[[MatchState], MatchResult]:
    """Return a function that generates random results, including results with many draws."""

    def play(meeting: MatchState) -> MatchResult:
        won = rng.randint(0, meeting.missing)
        drawn = rng.randint(0, meeting.missing - won)
        sides = [meeting.a, meeting.b]
        rng.shuffle(sides)
        return build_match_result(sides[0], sides[1], won, meeting.missing - won - drawn, drawn)

    return play


def decide_by_seeding(meeting: MatchState) -> MatchResult:
    """Return a result in which the player listed first in the plan wins every game."""
    a, b = sorted((meeting.a, meeting.b))
    return build_match_result(a, b, meeting.missing, 0)


def play_all_matches(
    row: Plan, play: Callable[[MatchState], MatchResult], sums: Sums | None = None
) -> tuple[PlanState, Sums]:
    """Play all matches of a plan, and check that no player is in two matches at once."""
    sums = {} if sums is None else sums
    while found := list_playable_matches(row, sums):
        players = [player for meeting in found for player in (meeting.a, meeting.b)]
        assert len(set(players)) == len(players), "somebody plays twice at a time"
        for meeting in found:
            add_result(sums, meeting.name, play(meeting))
    return compute_plan_state(row, sums), sums
