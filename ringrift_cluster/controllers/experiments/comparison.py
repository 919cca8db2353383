"""Comparisons of two ways of learning: how much better a branch learns than its parent, and how sure that is.

One run of each tells which champion is stronger, and nothing about the settings, since runs of the same settings differ
too. Several runs are compared by one number each; checkpoints of one run are not several runs.

Differences are in whole Elo, and positive ones are in favour of the first side. Bounds are rounded outwards, and a side
is called better or worse only if its whole interval is, so that no sentence contradicts its numbers.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import pairwise
from statistics import fmean
from typing import Literal, TypeVar

from msgspec import Struct

from statemachine.evaluation.abtests import MOST_ELO, half_interval

#: equal sides are called different in at most this share of the comparisons
ERROR = 0.05
#: a difference that is said to be found is found in this share of the cases
POWER = 0.8
#: the part of a run, at its end, whose champions are its number
LAST_PART = 0.25
#: runs that differ by less have the same champion, which does not tell how much runs differ
MIN_SPREAD = 1.0
#: the weights of Simpson's rule for 16 steps
SIMPSON = (1, *(4, 2) * 7, 4, 1)

ONE_OF_EACH = "One run of each says nothing about the settings."

#: machine time or cost that was spent, and what there was from then on, in the order of the first
T = TypeVar("T")
Line = Sequence[tuple[float, T]]
#: the numbers of runs with the same settings
Runs = Sequence[float]


class Comparison(Struct, frozen=True):
    """What may be concluded about two sides, and in which words."""

    difference: int
    #: bounds of the 95 % interval; 2,000 either way where nothing is known
    low: int
    high: int
    #: of the first side and of the other
    runs: tuple[int, int]
    about: Literal["champions", "settings"]
    #: the first side
    verdict: Literal["better", "worse", "undecided"]
    #: all that is to be said, `settles` too where it is about the settings
    sentence: str
    #: what would find a smaller difference; empty when it is decided, or not known
    settles: str = ""


class Spread(Struct, frozen=True):
    """How much runs of the same settings differ: a standard deviation in Elo, and its degrees of freedom."""

    elo: float = 0.0
    freedom: int = 0


def value_at(line: Line[T], spent: float) -> T | None:
    """What a line of champions had come to at a machine time or cost; None before its first champion."""
    found = None
    for since, value in line:
        if since > spent:
            break
        found = value
    return found


def number_of_run(line: Line[float], start: float, end: float) -> float | None:
    """The mean Elo of a run's champions over the last quarter of its machine time; None if it had no champion then.

    `line` has the machine time of each promotion and the champion's Elo. The run went from `start` to `end`.
    """
    since = end - LAST_PART * (end - start)
    first = value_at(line, since)
    steps = [(since, first)] if first is not None else []
    steps += [(at, elo) for at, elo in line if since < at < end]
    spans = [until - at for (at, _), (until, _) in pairwise([*steps, (end, 0.0)])]
    if not sum(spans):
        return value_at(line, end)
    return fmean([elo for _, elo in steps], spans)


def compare_champions(champion: str, other: str, elo: float, stderr: float) -> Comparison:
    """One run of each: whether a branch's champion is stronger than the other one.

    `elo` is the difference of their ratings, and `stderr` the standard error of this difference. Both stand in the row
    of `champion` when `rankings` of `evaluation/elo.py` holds the other one at 0. The errors of two ratings do not add
    up to it: a great part of them is how far both are from the baseline.
    """
    half = half_interval(ERROR) * stderr
    low, high = math.floor(elo - half), math.ceil(elo + half)
    difference = round(elo)
    settles = ""
    if low > 0:
        sentence = f"{champion} is stronger than {other}: {difference:+d} Elo ({low} to {high}). {ONE_OF_EACH}"
    elif high < 0:
        sentence = f"{other} is stronger than {champion}: {-difference:+d} Elo ({-high} to {-low}). {ONE_OF_EACH}"
    elif champion == other:
        sentence = f"Both have the same champion, {champion}."
    else:
        sentence = f"No difference between {champion} and {other} is found: {difference:+d} Elo ({low} to {high})."
        finds = (half_interval(ERROR) + half_interval(2 - 2 * POWER)) * stderr / 2
        settles = f"4 times as many games would find {_tens(finds)} Elo."
    return Comparison(difference, low, high, (1, 1), "champions", _verdict(low, high), sentence, settles)


def compare_settings(
    branch: str, runs: Runs, others: Runs, *, spent: str = "", earlier: Iterable[Runs] = ()
) -> Comparison:
    """Several runs of each: whether the settings of a branch learn better than those of its parent.

    Each run has one number, see `number_of_run`. `spent` is what each has had, such as "40 GPU hours".

    Without `earlier` the interval is Welch's. With runs of earlier settings, a group for each, the spread is that of
    all groups, but no less than that of the compared runs. Then two runs of each can be enough. But where these spread
    twice as much as earlier ones, 12 % of equal settings are called different with two runs of each, 9 % with three.

    The error is that of one look at one branch. Whoever looks after each new run, until there are five of each, calls
    10 % of equal settings different; of four branches beside one parent, one is called different in 12 to 14 % of
    cases.
    """
    counts = len(runs), len(others)
    exact = fmean(runs) - fmean(others)
    difference = round(exact)
    groups = list(earlier)
    before, all_runs = spread_of(groups), spread_of([runs, others, *groups])
    after = _runs(*counts)
    if min(counts) < 2 or not all_runs.elo:
        low, high = -int(MOST_ELO), int(MOST_ELO)
        reason = " One run says nothing about the settings." if min(counts) < 2 else ""
        sentence = f"Not decided: {difference:+d} Elo ({after}).{reason}"
    else:
        error, freedom = _welch(runs, others)
        if before.freedom:
            error = max(error, all_runs.elo * math.sqrt(1 / counts[0] + 1 / counts[1]))
            freedom = all_runs.freedom
        half = t_quantile(ERROR, freedom) * error
        low, high = math.floor(exact - half), math.ceil(exact + half)
        if low <= 0 <= high:
            sentence = f"Not decided: {difference:+d} Elo ({low} to {high}; {after})."
        else:
            word, when = "better" if low > 0 else "worse", f" after {spent}" if spent else ""
            details = f"{difference:+d} Elo{when} ({low} to {high}; {after})"
            sentence = f'"{branch}" learns {word} than its parent: {details}.'
    verdict = _verdict(low, high)
    settles = ""
    if verdict == "undecided" and all_runs.elo:
        more = _more_runs(min(counts))
        spread = Spread(all_runs.elo, before.freedom)
        settles = f"{more} runs of each would find {_tens(found_by(more, spread))} Elo."
        sentence += f" {settles}"
    return Comparison(difference, low, high, counts, "settings", verdict, sentence, settles)


def spread_of(groups: Iterable[Runs]) -> Spread:
    """The spread of runs around the means of their settings, pooled over groups of runs with the same settings."""
    several = [group for group in groups if len(group) > 1]
    freedom = sum(len(group) - 1 for group in several)
    spread = math.sqrt(sum(map(_squares, several)) / freedom) if freedom else 0.0
    return Spread(spread, freedom) if spread >= MIN_SPREAD else Spread()


def found_by(runs: int, spread: Spread) -> float:
    """The difference in Elo that so many runs of each, at least two, find in 8 of 10 cases.

    The degrees of freedom are those of earlier settings, whose runs are then compared with; none is Welch's interval.
    """
    # Both corrections are fitted to simulated cases: Welch's degrees of freedom are fewer than those of all runs, and a
    # spread that is no less than that of the compared runs is on average more than the pooled one.
    if spread.freedom:
        freedom, factor = 2.0 * (runs - 1) + spread.freedom, 1 + 0.24 / runs
    else:
        freedom, factor = max(2 * runs - 3.2, 1.17), 1.0
    quantiles = t_quantile(ERROR, freedom) + t_quantile(2 - 2 * POWER, freedom)
    return factor * quantiles * spread.elo * math.sqrt(2 / runs)


@lru_cache(1024)
def t_quantile(error: float, freedom: float) -> float:
    """The size that Student's t exceeds with this probability, for one degree of freedom or more."""
    # With t = sqrt(freedom) tan(angle) the density is a power of the cosine. It falls, so that each of Newton's steps
    # ends before the angle that is looked for.
    scale = 2 * math.exp(math.lgamma((freedom + 1) / 2) - math.lgamma(freedom / 2)) / math.sqrt(math.pi)

    def density(angle: float) -> float:
        return scale * math.pow(math.cos(angle), freedom - 1)

    angle = 0.0
    left = 1 - error
    while left > 1e-9:
        step = left / density(angle)
        left -= step / 48 * sum(w * density(angle + step * k / 16) for k, w in enumerate(SIMPSON))
        angle += step
    return math.sqrt(freedom) * math.tan(angle)


def _welch(a: Runs, b: Runs) -> tuple[float, float]:
    """The standard error of the difference of two means, and its degrees of freedom."""
    n, m = len(a) - 1, len(b) - 1
    x, y = _squares(a) / n / len(a), _squares(b) / m / len(b)
    # Both are zero where only earlier runs differ.
    return math.sqrt(x + y), (x + y) ** 2 / (x * x / n + y * y / m) if x + y else 1.0


def _squares(runs: Runs) -> float:
    mean = fmean(runs)
    return sum((number - mean) ** 2 for number in runs)


def _verdict(low: int, high: int) -> Literal["better", "worse", "undecided"]:
    return "better" if low > 0 else "worse" if high < 0 else "undecided"


def _runs(ours: int, theirs: int) -> str:
    return f"{ours} run{'s' * (ours > 1)} of each" if ours == theirs else f"{ours} against {theirs} runs"


def _more_runs(runs: int) -> int:
    """The next number of runs that is worth its machine time."""
    return next((more for more in (3, 5) if more > runs), 2 * runs)


def _tens(elo: float) -> int:
    return 10 * math.ceil(elo / 10)
