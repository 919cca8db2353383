"""Tournaments in which losers go out: single and double elimination.

The order of the players is their seeding: the first two can meet in the last match at the earliest, and when their
number is no power of two, those in front have no opponent in the first round.
"""

from __future__ import annotations

from statemachine.evaluation.meetings import NOBODY, Meeting, PlanReading, Record

Side = str | None


def seeded(players: tuple[str, ...]) -> list[str]:
    """The players in the order of the bracket, filled up with nobody to a power of two."""
    order = [0]
    while len(order) < len(players):
        last = 2 * len(order) - 1
        order = [seed for upper in order for seed in (upper, last - upper)]
    return [players[seed] if seed < len(players) else NOBODY for seed in order]


class _Bracket:
    """The matches of a bracket in the order in which they follow from each other."""

    def __init__(self, record: Record) -> None:
        self.record = record
        self.meetings: list[Meeting] = []
        #: how many rounds were behind a player who went out
        self.out: dict[str, int] = {}
        self.rounds = 0

    def play(self, part: str, sides: list[Side], *, last: bool) -> tuple[list[Side], list[Side]]:
        """A round between neighbours: who won and who lost, None where that is open. `last`: losers are out."""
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

    def reading(self, winner: Side) -> PlanReading:
        reached = {player: self.out.get(player, self.rounds + 1) for player in self.record.spec.players}
        table = self.record.table(self.meetings, reached)
        return PlanReading(tuple(self.meetings), table, winner is not None, winner or "")


def read_single_elimination(record: Record) -> PlanReading:
    bracket = _Bracket(record)
    sides: list[Side] = [*seeded(record.spec.players)]
    while len(sides) > 1:
        sides, _ = bracket.play(str(bracket.rounds + 1), sides, last=True)
    return bracket.reading(sides[0])


def read_double_elimination(record: Record) -> PlanReading:
    """Who loses in the upper bracket goes on in the lower one. The winner of the lower has to win the final twice."""
    bracket = _Bracket(record)
    upper, fallen = bracket.play("upper-1", [*seeded(record.spec.players)], last=False)
    lower, upper_rounds, lower_rounds = fallen, 1, 0
    while len(upper) > 1:
        lower_rounds += 1
        lower, _ = bracket.play(f"lower-{lower_rounds}", lower, last=True)
        upper_rounds += 1
        upper, fallen = bracket.play(f"upper-{upper_rounds}", upper, last=False)
        # Every other time the other way round, so that the same two do not meet again at once.
        fallen = fallen[::-1] if upper_rounds % 2 else fallen
        lower_rounds += 1
        sides = [side for pair in zip(lower, fallen, strict=True) for side in pair]
        lower, _ = bracket.play(f"lower-{lower_rounds}", sides, last=True)
    (first,), (second,) = upper, lower
    (winner,), (loser,) = bracket.play("final-1", [first, second], last=False)
    if winner is not None and winner == second:
        (winner,), (loser,) = bracket.play("final-2", [first, second], last=False)
    if loser:
        bracket.out[loser] = bracket.rounds
    return bracket.reading(winner)
