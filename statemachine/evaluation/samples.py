"""Statistical samples of one side's scores and of the seats that it played from.

Against an equally strong opponent, a side with k of N seats is expected to score k/N of the points. This also holds
with draws, because a draw is scored as the side's fraction of the seats. With two seats, that is the usual half point.

If the seat assignment is unknown, the opponent first plays against itself. One side's score in those games is then used
as the expected score at equal strength.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from statemachine.evaluation.elo import expected_score
from statemachine.tallies import total_games
from statemachine.types import Tally

CLEAR_LOSS_STANDARD_ERRORS = 3


class ScoreSample(Struct, frozen=True):
    """One side's results, per game group (one opening with all seat rotations) or per game."""

    #: (score, frequency) pairs in ascending order. Scores are fractions of the points, from 0 to 1 inclusive.
    scores: tuple[tuple[float, int], ...] = ((0.0, 0), (1.0, 0))
    #: (fraction of the seats, number of games played with that fraction) pairs.
    seats: tuple[tuple[float, int], ...] = ((0.5, 1),)
    #: Variance of the expected score at equal strength, if that score was measured.
    doubt: float = 0.0
    #: Number of games per score.
    group_games: int = 1

    @property
    def count(self) -> int:
        return sum(count for _, count in self.scores)

    @property
    def mean(self) -> float:
        """The mean score, or 0.5 if the sample is empty."""
        return sum(share * count for share, count in self.scores) / self.count if self.count else 0.5

    def is_clearly_below(self, elo: float) -> bool:
        """Return whether the mean score is three standard errors below that of a side that is `elo` points stronger."""
        if not self.count:
            return False
        expected = self.expected_score(elo)
        # The variance is taken around the expected score, because a side that loses every game has no variance.
        variance = sum(count * (share - expected) ** 2 for share, count in self.scores) / self.count
        return bool(expected - self.mean > CLEAR_LOSS_STANDARD_ERRORS * (variance / self.count + self.doubt) ** 0.5)

    def flip_to_opponent_perspective(self) -> ScoreSample:
        """Return the same results from the opponent's perspective."""
        scores = tuple((1 - share, count) for share, count in reversed(self.scores))
        return replace(self, scores=scores, seats=tuple((1 - part, games) for part, games in self.seats))

    def calibrate_for_seat_bias(self, equal: ScoreSample) -> ScoreSample:
        """Return this sample calibrated against `equal`, the results of an equally strong side."""
        mean = equal.mean
        variance = sum(count * (share - mean) ** 2 for share, count in equal.scores) / max(equal.count, 1)
        return replace(self, seats=((mean, 1),), doubt=variance / max(equal.count, 1))

    def expected_score(self, elo: float) -> float:
        """Return the expected score from these seats for a side that is `elo` points stronger."""
        total_score = sum(expected_score(elo, seat_fraction) * games for seat_fraction, games in self.seats)
        game_count = sum(games for _, games in self.seats)
        return total_score / game_count


def build_sample(tally: Sequence[Tally], histogram: Sequence[int]) -> ScoreSample:
    """Build a sample of game groups if the histogram covers all games, or of individual games otherwise."""
    if not tally:
        return ScoreSample()
    max_half_points = len(histogram) - 1
    if sum(histogram) * max_half_points == 2 * total_games(tally):
        # Within a group, each side plays the single seat as often as it plays all the remaining seats.
        seat_fraction = 1 / (tally[0].seats_a + tally[0].seats_b)
        groups = tuple((half_points / max_half_points, count) for half_points, count in enumerate(histogram))
        return ScoreSample(groups, ((seat_fraction, 1), (1 - seat_fraction, 1)), group_games=max_half_points // 2)
    seats = Counter[float]()
    scores = Counter({0.0: 0, 1.0: 0})
    for t in tally:
        part = t.seats_a / (t.seats_a + t.seats_b)
        seats[part] += t.games
        scores.update({0.0: t.wins_b, 1.0: t.wins_a})
        scores[part] += t.draws
    return ScoreSample(tuple(sorted(scores.items())), tuple(sorted(seats.items())))
