"""Single-elimination and double-elimination tournaments.

Players are seeded in the order in which they are listed, so the top two seeds cannot meet before the final. If the
number of players is not a power of two, the top seeds get a bye in the first round.
"""

from __future__ import annotations

from statemachine.evaluation.meetings import NOBODY, MatchState, PlanScoreboard, PlanState

Side = str | None


def bracket_order(players: tuple[str, ...]) -> list[str]:
    """Return the players in bracket order, padded with byes to a power of two."""
    order = [0]
    while len(order) < len(players):
        last = 2 * len(order) - 1
        order = [seed for upper in order for seed in (upper, last - upper)]
    return [players[seed] if seed < len(players) else NOBODY for seed in order]


class _Bracket:
    """The matches of a bracket, in dependency order."""

    def __init__(self, record: PlanScoreboard) -> None:
        self.record = record
        self.meetings: list[MatchState] = []
        #: The round in which each eliminated player was knocked out.
        self.out: dict[str, int] = {}
        self.rounds = 0

    def play(self, part: str, sides: list[Side], *, last: bool) -> tuple[list[Side], list[Side]]:
        """Pair adjacent players and return the round's winners and losers, with None for undecided matches.

        If `last` is true, the losers are eliminated.
        """
        self.rounds += 1
        winners: list[Side] = []
        losers: list[Side] = []
        for table, (a, b) in enumerate(zip(sides[::2], sides[1::2], strict=True), 1):
            name = f"{part}.{table}" if len(sides) > 2 else part
            meeting = self.record.meeting(name, self.rounds, a, b)
            if a != NOBODY or b != NOBODY:
                self.meetings.append(meeting)
            winners.append(meeting.winner if meeting.over else None)
            losers.append(meeting.loser if meeting.over else None)
            if last and losers[-1]:
                self.out[losers[-1]] = self.rounds
        return winners, losers

    def reading(self, winner: Side) -> PlanState:
        reached = {player: self.out.get(player, self.rounds + 1) for player in self.record.spec.players}
        table = self.record.table(self.meetings, reached)
        return PlanState(tuple(self.meetings), table, winner is not None, winner or "")


def read_single_elimination(record: PlanScoreboard) -> PlanState:
    bracket = _Bracket(record)
    sides: list[Side] = [*bracket_order(record.spec.players)]
    while len(sides) > 1:
        sides, _ = bracket.play(str(bracket.rounds + 1), sides, last=True)
    return bracket.reading(sides[0])


def read_double_elimination(record: PlanScoreboard) -> PlanState:
    """Compute the bracket. Upper-bracket losers drop to the lower bracket, whose winner must win the final twice."""
    bracket = _Bracket(record)
    upper, upper_losers = bracket.play("upper-1", [*bracket_order(record.spec.players)], last=False)
    lower, upper_rounds, lower_rounds = upper_losers, 1, 0
    while len(upper) > 1:
        lower_rounds += 1
        lower, _ = bracket.play(f"lower-{lower_rounds}", lower, last=True)
        upper_rounds += 1
        upper, upper_losers = bracket.play(f"upper-{upper_rounds}", upper, last=False)
        # Reverse the order in alternate rounds to avoid immediate rematches.
        upper_losers = upper_losers[::-1] if upper_rounds % 2 else upper_losers
        lower_rounds += 1
        sides = [side for pair in zip(lower, upper_losers, strict=True) for side in pair]
        lower, _ = bracket.play(f"lower-{lower_rounds}", sides, last=True)
    (first,), (second,) = upper, lower
    (winner,), (loser,) = bracket.play("final-1", [first, second], last=False)
    if winner is not None and winner == second:
        (winner,), (loser,) = bracket.play("final-2", [first, second], last=False)
    if loser:
        bracket.out[loser] = bracket.rounds
    return bracket.reading(winner)
