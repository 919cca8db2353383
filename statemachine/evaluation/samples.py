"""Samples: which shares of the points one side took, and from which seats.

A side that has k of N seats is expected to take k/N of the points from an equal one, also where games are drawn: a draw
counts as the side's part of the seats. With two seats that is the usual half.

Where nobody says which seats a side has, its opponent plays itself first, and what one side takes then is what an equal
one is expected to take.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec import Struct

from statemachine.evaluation.elo import expected_score
from statemachine.tallies import games_of
from statemachine.types import Tally


class Sample(Struct, frozen=True):
    """Results of one side: of groups of games (an opening with all seat rotations), or of games one by one."""

    #: a share of the points, and how often it was taken; the first is 0 and the last 1
    scores: tuple[tuple[float, int], ...] = ((0.0, 0), (1.0, 0))
    #: a part of the seats, and in how many games the side had it
    seats: tuple[tuple[float, int], ...] = ((0.5, 1),)
    #: the variance of what an equal side takes, where that was measured
    doubt: float = 0.0

    @property
    def count(self) -> int:
        return sum(count for _, count in self.scores)

    @property
    def mean(self) -> float:
        """The mean share; half of the points while there is none."""
        return sum(share * count for share, count in self.scores) / self.count if self.count else 0.5

    def flipped(self) -> Sample:
        """The same results from the other side."""
        scores = tuple((1 - share, count) for share, count in reversed(self.scores))
        return Sample(scores, tuple((1 - part, games) for part, games in self.seats), self.doubt)

    def against(self, equal: Sample) -> Sample:
        """The same results where an equal side has these."""
        mean = equal.mean
        variance = sum(count * (share - mean) ** 2 for share, count in equal.scores) / max(equal.count, 1)
        return Sample(self.scores, ((mean, 1),), variance / max(equal.count, 1))

    def expected(self, elo: float) -> float:
        """The share of the points that a side takes from these seats when it is `elo` stronger."""
        return sum(expected_score(elo, part) * n for part, n in self.seats) / sum(n for _, n in self.seats)


def sample_of(tally: Sequence[Tally], histogram: Sequence[int]) -> Sample:
    """The groups of some games where all of them are in groups, else the games one by one."""
    if not tally:
        return Sample()
    top = len(histogram) - 1
    if sum(histogram) * top == 2 * games_of(tally):
        # In each group both sides have one seat as often as all the others.
        one = 1 / (tally[0].seats_a + tally[0].seats_b)
        groups = tuple((half_points / top, count) for half_points, count in enumerate(histogram))
        return Sample(groups, ((one, 1), (1 - one, 1)))
    seats = Counter[float]()
    scores = Counter({0.0: 0, 1.0: 0})
    for t in tally:
        part = t.seats_a / (t.seats_a + t.seats_b)
        seats[part] += t.games
        scores.update({0.0: t.wins_b, 1.0: t.wins_a})
        scores[part] += t.draws
    return Sample(tuple(sorted(scores.items())), tuple(sorted(seats.items())))
