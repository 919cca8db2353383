"""Tests of two players: how much stronger one is, how sure that is, and when a sequential test is over.

A sequential test asks two questions at once: is the first player stronger by `elo`, and is the second? Each is a
sequential probability ratio test against "as strong as the other", with half of the allowed error. It ends when one
answer is yes, when both are no, or at its number of games.

The interval is that of the mean share of the points in a group of games (an opening from each seat), or in single games
where there are no groups, and is then turned into Elo.
"""

from __future__ import annotations

import math
from statistics import NormalDist

from msgspec import Struct

from statemachine.evaluation import sprt
from statemachine.evaluation.meetings import Record
from statemachine.evaluation.samples import Sample, sample_of
from statemachine.types import Format

#: a difference beyond it is not told from any larger one
MOST_ELO = 2_000.0
#: a sequential test is not over before: the variance of few games says too little
MIN_GAMES = 40


class Difference(Struct, frozen=True):
    """How much stronger the first player is, in Elo, with the bounds of its interval."""

    elo: float
    low: float
    high: float
    #: the share of the points
    score: float


class Verdict(Struct, frozen=True):
    """What a test has come to. `winner` is known to be stronger; without one neither is, or it is not known."""

    over: bool
    winner: str
    #: one sentence
    text: str


def sample_of_test(record: Record, name: str) -> Sample:
    """What a match came to for the plan's first player."""
    a, b = record.spec.players
    row = record.sums(name, a, b)
    if row is None:
        return Sample()
    found = sample_of(row.tally, row.histogram)
    return found if row.a == a else found.flipped()


def half_interval(error: float) -> float:
    """Half of the interval that the truth is outside of with probability `error`, in standard errors."""
    return NormalDist().inv_cdf(1 - error / 2)


def difference(sample: Sample, error: float) -> Difference:
    """The difference that results show. With probability `error` the true one is outside of its bounds."""
    # As if one more game had been won and lost by half: a clean sheet is no certainty.
    weights = [*sample.scores, (0.0, 0.5), (1.0, 0.5)]
    total = sample.count + 1
    mean = sum(w * share for share, w in weights) / total
    variance = sum(w * (share - mean) ** 2 for share, w in weights) / total
    half = half_interval(error) * math.sqrt(variance / total + sample.doubt)
    score = sample.mean
    return Difference(elo_of(score, sample), elo_of(mean - half, sample), elo_of(mean + half, sample), score)


def elo_of(score: float, sample: Sample) -> float:
    """The difference in Elo at which a side expects this share of the points from its seats."""
    low, high = -MOST_ELO, MOST_ELO
    for _ in range(40):
        middle = (low + high) / 2
        if sample.expected(middle) < score:
            low = middle
        else:
            high = middle
    return (low + high) / 2


def judge(record: Record, sample: Sample, games: int) -> Verdict:
    """Whether a test is over, and who won it."""
    spec = record.spec
    error = spec.error_milli / 1000
    found = difference(sample, error)
    a, b = spec.players
    if spec.format is Format.FIXED:
        if games < spec.games:
            return Verdict(False, "", f"{games} of {spec.games} games are played")
        winner = a if found.low > 0 else b if found.high < 0 else ""
        return Verdict(True, winner, "" if winner else "no difference is found in that many games")
    if games < min(MIN_GAMES, spec.games):
        return Verdict(False, "", f"{games} games are played, it is judged after {min(MIN_GAMES, spec.games)}")
    yes, no = math.log((1 - error) / (error / 2)), math.log(error / (1 - error / 2))
    ratios = [sprt.llr(side, 0, spec.elo) for side in (sample, sample.flipped())]
    for player, ratio in zip((a, b), ratios, strict=True):
        if ratio >= yes:
            return Verdict(True, player, "")
    if max(ratios) <= no:
        return Verdict(True, "", f"neither is stronger by {spec.elo} Elo")
    if games >= spec.games:
        return Verdict(True, "", f"nothing is decided after {games} games")
    return Verdict(False, "", f"open after {games} games, {spec.games} at most")
