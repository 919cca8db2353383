"""One match of a plan, and the table that the matches make.

A match is played until it has its games. Where one must win and both have as many points, up to as many games again are
played, two at a time; after that the player goes on who is named first in the plan. So every match ends.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from statemachine.schema.matches import PairStanding
from statemachine.schema.plans import Plan
from statemachine.tallies import games_of, score_of
from statemachine.types import Format

#: the sums of a plan's counted matches, by (name of the match, players in the order of their names)
Results = Mapping[tuple[str, str, str], PairStanding]

#: the formats in which each match has a winner
BRACKETS = frozenset({Format.SINGLE_ELIMINATION, Format.DOUBLE_ELIMINATION})
#: a side that stays empty: the other one goes on without a game
NOBODY = ""
#: games at a time while two have as many points
TIE_GAMES = 2
NOT_PLAYED = "not played"


class Meeting(Struct, frozen=True):
    """A match as it stands. A side is None while it follows from matches that are not over."""

    name: str
    round: int
    a: str | None
    b: str | None
    #: half points: two for a game that was won, one for a draw
    points_a: int = 0
    points_b: int = 0
    games: int = 0
    #: games that are to be played still
    missing: int = 0
    #: whether it is known how it ended; a draw has no winner
    over: bool = False
    winner: str = ""
    #: why it ended without its games, or not by them alone
    note: str = ""

    @property
    def loser(self) -> str:
        """Of a match that has a winner; nobody when that one had no opponent."""
        return (self.b if self.winner == self.a else self.a) or NOBODY


class Line(Struct, frozen=True):
    """A player in the table. Points are half points, so that a draw is one."""

    player: str
    place: int
    #: matches
    won: int
    drawn: int
    lost: int
    points: int
    #: points of those that were met: what counts between players with as many of their own
    opponents: int
    #: games, as half points, and their number
    game_points: int
    games: int
    #: why the player is out of the plan
    note: str = ""


class PlanReading(Struct, frozen=True):
    """What a plan has come to. There is no winner while it is not over, nor when several share the first place."""

    meetings: tuple[Meeting, ...]
    table: tuple[Line, ...]
    over: bool
    winner: str = ""


def only_first(table: Iterable[Line]) -> str:
    """Who has the first place alone; empty when several share it."""
    first = [line.player for line in table if line.place == 1]
    return first[0] if len(first) == 1 else ""


class Record:
    """The matches of a plan, by what was counted and who forfeited."""

    def __init__(self, plan: Plan, results: Results) -> None:
        self.spec = plan.spec
        self.results = results
        self.seeds = {player: seed for seed, player in enumerate(plan.spec.players)}
        #: players who play no more, and why
        self.out = {row.player: row.reason or NOT_PLAYED for row in plan.forfeits if row.player}
        self._unplayed = {row.meeting: row.reason or NOT_PLAYED for row in plan.forfeits if not row.player}

    def meeting(self, name: str, number: int, a: str | None, b: str | None) -> Meeting:
        """A match of a round. In a bracket it has a winner."""
        if a is None or b is None:
            return Meeting(name, number, a, b)
        if NOBODY in (a, b):
            return Meeting(name, number, a, b, over=True, winner=a or b, note="no opponent")
        won, drawn, lost = self.score(name, a, b)
        points_a, points_b, games = 2 * won + drawn, 2 * lost + drawn, won + lost + drawn
        wanted, decisive = self.spec.games, self.spec.format in BRACKETS

        def ended(winner: str, note: str = "") -> Meeting:
            return Meeting(name, number, a, b, points_a, points_b, games, 0, True, winner, note)

        def first() -> str:
            return min(a, b, key=self.seeds.__getitem__) if decisive else ""

        if games >= wanted:
            if points_a != points_b:
                return ended(a if points_a > points_b else b)
            if not decisive:
                return ended("")
            if games >= 2 * wanted:
                return ended(first(), "as many points each; the one named first goes on")
            wanted = games + TIE_GAMES
        gone = [player for player in (a, b) if player in self.out]
        if len(gone) == 1:
            return ended(b if gone[0] == a else a, self.out[gone[0]])
        if gone or name in self._unplayed:
            return ended(first(), self.out[a] if gone else self._unplayed[name])
        return Meeting(name, number, a, b, points_a, points_b, games, wanted - games)

    def sums(self, name: str, a: str, b: str) -> PairStanding | None:
        """What two players came to in one match."""
        return self.results.get((name, a, b) if a < b else (name, b, a))

    def has_games(self, name: str, a: str, b: str) -> bool:
        """Whether a match has all of its games; quicker than to read it."""
        row = self.sums(name, a, b)
        return row is not None and games_of(row.tally) >= self.spec.games

    def score(self, name: str, a: str, b: str) -> tuple[int, int, int]:
        """Games of one match that a won, that were drawn, and that b won."""
        row = self.sums(name, a, b)
        if row is None:
            return 0, 0, 0
        score = score_of(row.tally)
        return score if a == row.a else score[::-1]

    def table(self, meetings: Iterable[Meeting], reached: Mapping[str, int] | None = None) -> tuple[Line, ...]:
        """The players, best first. `reached` is how far each came in a bracket, which then decides the places."""
        counts = {player: [0, 0, 0, 0, 0] for player in self.spec.players}
        met: dict[str, list[str]] = {player: [] for player in counts}
        for row in meetings:
            if reached is not None and NOBODY in (row.a, row.b):
                continue
            for player, other, mine in ((row.a, row.b, row.points_a), (row.b, row.a, row.points_b)):
                if not player:
                    continue
                count = counts[player]
                count[3] += mine
                count[4] += row.games
                if row.over:
                    # A match that was not played, and that nobody won, is lost by both.
                    in_vain = bool(row.winner or row.note)
                    count[0 if row.winner == player else 2 if in_vain else 1] += 1
                    met[player] += [other] if other else []
        points = {player: 2 * count[0] + count[1] for player, count in counts.items()}
        opponents = {player: sum(points[other] for other in others) for player, others in met.items()}

        def rank(player: str) -> tuple[int, ...]:
            if reached is not None:
                return (reached[player],)
            return points[player], opponents[player], counts[player][3]

        order = sorted(counts, key=lambda player: (rank(player), -self.seeds[player]), reverse=True)
        lines = []
        place = 0
        for number, player in enumerate(order, 1):
            if number == 1 or rank(player) != rank(order[number - 2]):
                place = number
            won, drawn, lost, game_points, games = counts[player]
            note = self.out.get(player, "")
            own = points[player]
            lines.append(Line(player, place, won, drawn, lost, own, opponents[player], game_points, games, note))
        return tuple(lines)
