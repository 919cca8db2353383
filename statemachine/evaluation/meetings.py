"""The matches of a tournament or A/B test, and the standings computed from them.

A match continues until its required games have been played. If a match that needs a winner is tied, tiebreak games are
played two at a time, up to twice the required number of games in total. If it is still tied, the player listed first in
the plan advances, so every match terminates.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from msgspec import Struct

from statemachine.schema.matches import PairStanding
from statemachine.schema.plans import Plan
from statemachine.tallies import total_games, wins_draws_losses
from statemachine.types import Format

#: The totals of a plan's recorded matches, keyed by the match name and the two player names in sorted order.
Results = Mapping[tuple[str, str, str], PairStanding]

#: Formats in which every match must have a winner.
BRACKETS = frozenset({Format.SINGLE_ELIMINATION, Format.DOUBLE_ELIMINATION})
#: Placeholder opponent for a bye: the other player advances without playing.
NOBODY = ""
#: Number of games added at a time to break a tie.
TIE_GAMES = 2
NOT_PLAYED = "not played"


class MatchState(Struct, frozen=True):
    """The current state of a match. A side is None while it depends on an unfinished match."""

    name: str
    round: int
    a: str | None
    b: str | None
    #: Scores in half points: 2 for a win and 1 for a draw.
    points_a: int = 0
    points_b: int = 0
    games: int = 0
    #: Number of games that remain to be played.
    missing: int = 0
    #: Whether the match is finished. A drawn match has no winner.
    over: bool = False
    winner: str = ""
    #: Explanation of an outcome that the games did not decide, such as a bye or a forfeit.
    note: str = ""

    @property
    def loser(self) -> str:
        """The loser of a match that has a winner, or `NOBODY` for a bye."""
        return (self.b if self.winner == self.a else self.a) or NOBODY


class StandingsRow(Struct, frozen=True):
    """One player's row in the standings. Points are in half points, so a draw is worth 1."""

    player: str
    place: int
    #: Numbers of matches won, drawn and lost.
    won: int
    drawn: int
    lost: int
    points: int
    #: Sum of the opponents' points, used to break ties.
    opponents: int
    #: Half points scored in individual games, and the number of games played.
    game_points: int
    games: int
    #: Reason that the player forfeited all remaining matches.
    note: str = ""


class PlanState(Struct, frozen=True):
    """The current state of a plan. `winner` is empty if the plan is unfinished or first place is shared."""

    meetings: tuple[MatchState, ...]
    table: tuple[StandingsRow, ...]
    over: bool
    winner: str = ""


def find_sole_leader(table: Iterable[StandingsRow]) -> str:
    """Return the sole player in first place, or "" if first place is shared."""
    leaders = [line.player for line in table if line.place == 1]
    return leaders[0] if len(leaders) == 1 else ""


@dataclass(slots=True)
class _PlayerMatchTotals:
    """One player's results, summed over the matches of a plan."""

    won: int = 0
    drawn: int = 0
    lost: int = 0
    game_points: int = 0
    games: int = 0
    #: The opponents in the finished matches.
    opponents: list[str] = field(default_factory=list)

    def add_match(self, match: MatchState, player: str, opponent: str | None, half_points: int) -> None:
        self.game_points += half_points
        self.games += match.games
        if not match.over:
            return
        if match.winner == player:
            self.won += 1
        elif match.winner or match.note:
            # An unplayed match without a winner counts as a loss for both players.
            self.lost += 1
        else:
            self.drawn += 1
        if opponent:
            self.opponents.append(opponent)


class PlanScoreboard:
    """Computes the state of a plan's matches from the recorded results and forfeits."""

    def __init__(self, plan: Plan, results: Results) -> None:
        self.plan = plan
        self.spec = plan.spec
        self.results = results
        self.seeds = {player: seed for seed, player in enumerate(plan.spec.players)}
        #: The forfeit reason of each player that has withdrawn.
        self._withdrawn = {row.player: row.reason or NOT_PLAYED for row in plan.forfeits if row.player}
        self._unplayed = {row.meeting: row.reason or NOT_PLAYED for row in plan.forfeits if not row.player}

    def compute_match_state(self, name: str, number: int, a: str | None, b: str | None) -> MatchState:
        """Return the state of a match in round `number`. In a bracket, a finished match always has a winner."""
        if a is None or b is None:
            return MatchState(name, number, a, b)
        if NOBODY in (a, b):
            return MatchState(name, number, a, b, over=True, winner=a or b, note="no opponent")
        won, drawn, lost = self.count_wins_draws_losses(name, a, b)
        points_a = 2 * won + drawn
        points_b = 2 * lost + drawn
        games = won + lost + drawn
        required_games = self.spec.games
        needs_winner = self.spec.format in BRACKETS

        def finish_match(winner: str, note: str = "") -> MatchState:
            return MatchState(name, number, a, b, points_a, points_b, games, 0, True, winner, note)

        def choose_default_winner() -> str:
            return min(a, b, key=self.seeds.__getitem__) if needs_winner else ""

        if games >= required_games:
            if points_a != points_b:
                return finish_match(a if points_a > points_b else b)
            if not needs_winner:
                return finish_match("")
            if games >= 2 * required_games:
                return finish_match(choose_default_winner(), "tied on points; the player listed first advances")
            required_games = games + TIE_GAMES
        if a in self._withdrawn:
            winner = choose_default_winner() if b in self._withdrawn else b
            return finish_match(winner, self._withdrawn[a])
        if b in self._withdrawn:
            return finish_match(a, self._withdrawn[b])
        if name in self._unplayed:
            return finish_match(choose_default_winner(), self._unplayed[name])
        return MatchState(name, number, a, b, points_a, points_b, games, required_games - games)

    def find_head_to_head_totals(self, name: str, a: str, b: str) -> PairStanding | None:
        """Return the recorded totals of two players in the named match, if any."""
        return self.results.get((name, a, b) if a < b else (name, b, a))

    def has_required_games(self, name: str, a: str, b: str) -> bool:
        """Return whether a match has all its required games. This is faster than calling `compute_match_state`."""
        standing = self.find_head_to_head_totals(name, a, b)
        return standing is not None and total_games(standing.tally) >= self.spec.games

    def count_wins_draws_losses(self, name: str, a: str, b: str) -> tuple[int, int, int]:
        """Return the numbers of wins for `a`, draws, and wins for `b` in the named match."""
        standing = self.find_head_to_head_totals(name, a, b)
        if standing is None:
            return 0, 0, 0
        score = wins_draws_losses(standing.tally)
        return score if a == standing.a else score[::-1]

    def compute_standings(
        self, meetings: Iterable[MatchState], reached: Mapping[str, int] | None = None
    ) -> tuple[StandingsRow, ...]:
        """Return the standings, best first. In a bracket, `reached` (each player's last round) sets the places."""
        totals = {player: _PlayerMatchTotals() for player in self.spec.players}
        for meeting in meetings:
            if reached is not None and NOBODY in (meeting.a, meeting.b):
                continue
            if meeting.a:
                totals[meeting.a].add_match(meeting, meeting.a, meeting.b, meeting.points_a)
            if meeting.b:
                totals[meeting.b].add_match(meeting, meeting.b, meeting.a, meeting.points_b)
        points = {player: 2 * total.won + total.drawn for player, total in totals.items()}

        opponent_points = {}
        ranks: dict[str, tuple[int, ...]] = {}
        for player, total in totals.items():
            opponent_points[player] = sum(points[opponent] for opponent in total.opponents)
            if reached is None:
                ranks[player] = points[player], opponent_points[player], total.game_points
            else:
                ranks[player] = (reached[player],)

        order = sorted(totals, key=lambda player: (ranks[player], -self.seeds[player]), reverse=True)
        rows = []
        place = 0
        previous_rank = None
        for position, player in enumerate(order, 1):
            if ranks[player] != previous_rank:
                place = position
            previous_rank = ranks[player]
            total = totals[player]
            rows.append(
                StandingsRow(
                    player=player,
                    place=place,
                    won=total.won,
                    drawn=total.drawn,
                    lost=total.lost,
                    points=points[player],
                    opponents=opponent_points[player],
                    game_points=total.game_points,
                    games=total.games,
                    note=self._withdrawn.get(player, ""),
                )
            )
        return tuple(rows)
