"""Estimates how much better an experiment branch trains than its parent config, with a confidence interval.

A single run per side shows which champion is stronger, but not which settings are better, because runs with identical
settings also differ. With several runs per side, each run is reduced to one score. Checkpoints of one run do not count
as separate runs.

Differences are in whole Elo points, and a positive difference favours the first side. Interval bounds are rounded
outwards, and a side is reported as better or worse only if the interval excludes zero, so a summary never contradicts
its numbers.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import pairwise
from statistics import fmean
from typing import Literal

from msgspec import Struct

from statemachine.evaluation.abtests import critical_z_value
from statemachine.tallies import MAX_ELO_DIFFERENCE

#: The significance level: the maximum probability of reporting a difference between equal sides.
SIGNIFICANCE_LEVEL = 0.05
#: The statistical power: the probability of detecting a difference that is reported as detectable.
POWER = 0.8
#: The final fraction of a run over which the Elo of its champions is averaged to give the run's score.
SCORED_FRACTION = 0.25
#: Runs with a smaller Elo standard deviation share one champion, so they give no estimate of run-to-run variance.
MIN_SPREAD = 1.0
#: The weights of Simpson's rule for 16 steps.
SIMPSON = (1, *(4, 2) * 7, 4, 1)

SINGLE_RUN_CAVEAT = "This compares two champions; `--runs 3` compares the settings."

#: Pairs of machine time or cost and the value from that point on, in ascending order.
type Timeline[T] = Sequence[tuple[float, T]]
#: The scores of runs with identical settings.
Runs = Sequence[float]
#: How the first side compares with the second.
Side = Literal["better", "worse", "undecided"]


class EloComparisonResult(Struct, frozen=True):
    """The result of comparing two sides, with a human-readable summary."""

    difference: int
    #: The bounds of the confidence interval, or -2,000 and 2,000 if it cannot be estimated.
    low: int
    high: int
    #: The number of runs on the first side and on the second side.
    runs: tuple[int, int]
    about: Literal["champions", "settings"]
    verdict: Side
    #: The complete summary.
    sentence: str
    confidence: float = 1 - SIGNIFICANCE_LEVEL


class RunToRunEloDeviation(Struct, frozen=True):
    """The variation between runs with identical settings: a standard deviation in Elo and its degrees of freedom."""

    elo: float = 0.0
    freedom: int = 0


def get_timeline_value_at[T](timeline: Timeline[T], spent: float) -> T | None:
    """Return the value of a timeline at the given machine time or cost, or None before its first entry."""
    current = None
    for since, value in timeline:
        if since > spent:
            break
        current = value
    return current


def average_elo_over_end_of_run(timeline: Timeline[float], start: float, end: float) -> float | None:
    """Return the mean Elo of a run's champions over the last quarter of the run, or None if it had no champion then.

    `timeline` holds the machine time of each promotion and the new champion's Elo. The run lasted from `start` to
    `end`.
    """
    scored_from = end - SCORED_FRACTION * (end - start)
    steps = [(usage, elo) for usage, elo in timeline if scored_from < usage < end]
    initial_elo = get_timeline_value_at(timeline, scored_from)
    if initial_elo is not None:
        steps.insert(0, (scored_from, initial_elo))
    boundaries = [usage for usage, _ in steps] + [end]
    durations = [step_end - step_start for step_start, step_end in pairwise(boundaries)]
    if not sum(durations):
        return get_timeline_value_at(timeline, end)
    return fmean([elo for _, elo in steps], durations)


def compare_champions(champion: str, other: str, elo: float, stderr: float) -> EloComparisonResult:
    """Compare two single runs by testing whether the branch's champion is stronger than the other champion.

    `elo` is the rating difference and `stderr` is its standard error. Both come from the entry for `champion` when
    `compute_rankings` in `evaluation/elo.py` anchors the other champion at 0. Do not derive `stderr` from the errors
    of two separate ratings, which largely reflect their shared distance from the baseline.
    """
    half_width = critical_z_value(SIGNIFICANCE_LEVEL) * stderr
    low, high = math.floor(elo - half_width), math.ceil(elo + half_width)
    difference = round(elo)
    if low > 0:
        summary = f"{champion} is stronger than {other}: {difference:+d} Elo ({low} to {high}). {SINGLE_RUN_CAVEAT}"
    elif high < 0:
        summary = f"{other} is stronger than {champion}: {-difference:+d} Elo ({-high} to {-low}). {SINGLE_RUN_CAVEAT}"
    elif champion == other:
        summary = f"Both runs have the same champion, {champion}."
    else:
        summary = f"No significant difference between {champion} and {other}: {difference:+d} Elo ({low} to {high})."
    return EloComparisonResult(
        difference, low, high, (1, 1), "champions", _derive_verdict_from_interval(low, high), summary
    )


def compare_mean_elo_of_runs(
    branch: str, runs: Runs, others: Runs, *, spent: str = "", earlier: Iterable[Runs] = ()
) -> EloComparisonResult:
    """Test whether a branch's settings train better than its parent's, using several runs per side.

    Each run is represented by one score (see `average_elo_over_end_of_run`). `spent` describes the usage of each run,
    such as "40 machine hours".

    Without `earlier`, the result is Welch's interval. `earlier` holds one group of scores for each earlier experiment.
    The variance is then pooled over all groups, but is at least that of the compared runs, and two runs per side can be
    enough. However, if the compared runs have twice the standard deviation of the earlier runs, the false positive rate
    is 12 % with two runs per side and 9 % with three.

    The significance level applies to a single test of a single branch. Testing after every new run, up to five per
    side, raises the false positive rate to 10 %. Comparing four branches with one parent raises it to between 12 %
    and 14 %.
    """
    counts = len(runs), len(others)
    mean_difference = fmean(runs) - fmean(others)
    difference = round(mean_difference)
    groups = list(earlier)
    earlier_spread = compute_pooled_standard_deviation(groups)
    pooled_spread = compute_pooled_standard_deviation([runs, others, *groups])
    run_counts_text = _format_run_counts(*counts)
    if min(counts) < 2 or not pooled_spread.elo:
        low, high = -MAX_ELO_DIFFERENCE, MAX_ELO_DIFFERENCE
        reason = " One run is not enough to compare the settings." if min(counts) < 2 else ""
        summary = f"Inconclusive: {difference:+d} Elo ({run_counts_text}).{reason}"
    else:
        error, freedom = _compute_welch_standard_error(runs, others)
        if earlier_spread.freedom:
            error = max(error, pooled_spread.elo * math.sqrt(1 / counts[0] + 1 / counts[1]))
            freedom = pooled_spread.freedom
        half_width = t_quantile(SIGNIFICANCE_LEVEL, freedom) * error
        low, high = math.floor(mean_difference - half_width), math.ceil(mean_difference + half_width)
        if low <= 0 <= high:
            summary = f"Inconclusive: {difference:+d} Elo ({low} to {high}; {run_counts_text})."
        else:
            direction = "better" if low > 0 else "worse"
            usage_text = f" after {spent}" if spent else ""
            details = f"{difference:+d} Elo{usage_text} ({low} to {high}; {run_counts_text})"
            summary = f'"{branch}" learns {direction} than its parent: {details}.'
    verdict = _derive_verdict_from_interval(low, high)
    if verdict == "undecided" and pooled_spread.elo:
        suggested_runs = _suggest_larger_run_count(min(counts))
        spread = RunToRunEloDeviation(pooled_spread.elo, earlier_spread.freedom)
        detectable_elo = round_up_to_ten(estimate_detectable_elo_difference(suggested_runs, spread))
        summary += f" {suggested_runs} runs per side would detect a difference of {detectable_elo} Elo."
    return EloComparisonResult(difference, low, high, counts, "settings", verdict, summary)


def compute_pooled_standard_deviation(groups: Iterable[Runs]) -> RunToRunEloDeviation:
    """Return the pooled standard deviation of run scores, given groups of runs with identical settings."""
    repeated_groups = [group for group in groups if len(group) > 1]
    freedom = sum(len(group) - 1 for group in repeated_groups)
    if not freedom:
        return RunToRunEloDeviation()
    spread = math.sqrt(sum(map(_sum_squared_deviations, repeated_groups)) / freedom)
    if spread >= MIN_SPREAD:
        return RunToRunEloDeviation(spread, freedom)
    return RunToRunEloDeviation()


def estimate_detectable_elo_difference(runs: int, spread: RunToRunEloDeviation) -> float:
    """Return the Elo difference that `runs` runs per side (at least 2) detect with 80 % power.

    `spread.freedom` is the degrees of freedom that earlier experiments contribute. If it is 0, Welch's interval is
    assumed.
    """
    # Both corrections were fitted to simulations. Welch's test has fewer degrees of freedom than the pooled test, and a
    # standard deviation that is bounded below by that of the compared runs exceeds the pooled value on average.
    if spread.freedom:
        freedom, factor = 2.0 * (runs - 1) + spread.freedom, 1 + 0.24 / runs
    else:
        freedom, factor = max(2 * runs - 3.2, 1.17), 1.0
    quantiles = t_quantile(SIGNIFICANCE_LEVEL, freedom) + t_quantile(2 - 2 * POWER, freedom)
    return factor * quantiles * spread.elo * math.sqrt(2 / runs)


@lru_cache(1024)
def t_quantile(error: float, freedom: float) -> float:
    """Return the two-sided critical value of Student's t distribution. `freedom` must be at least 1."""
    # Substituting t = sqrt(freedom) tan(angle) turns the density into a power of the cosine. The density is decreasing,
    # so Newton's method never overshoots the target angle.
    scale = 2 * math.exp(math.lgamma((freedom + 1) / 2) - math.lgamma(freedom / 2)) / math.sqrt(math.pi)

    def density(angle: float) -> float:
        return scale * math.pow(math.cos(angle), freedom - 1)

    angle = 0.0
    remaining_mass = 1 - error
    while remaining_mass > 1e-9:
        step = remaining_mass / density(angle)
        weighted_density = sum(weight * density(angle + step * index / 16) for index, weight in enumerate(SIMPSON))
        remaining_mass -= step / 48 * weighted_density
        angle += step
    return math.sqrt(freedom) * math.tan(angle)


def _compute_welch_standard_error(a: Runs, b: Runs) -> tuple[float, float]:
    """Return the standard error of the difference between two means, and its Welch degrees of freedom."""
    freedom_a = len(a) - 1
    freedom_b = len(b) - 1
    variance_a = _sum_squared_deviations(a) / freedom_a / len(a)
    variance_b = _sum_squared_deviations(b) / freedom_b / len(b)
    variance = variance_a + variance_b
    if not variance:
        # Both variances are zero if only the earlier runs differ from each other.
        return 0.0, 1.0
    freedom = variance**2 / (variance_a * variance_a / freedom_a + variance_b * variance_b / freedom_b)
    return math.sqrt(variance), freedom


def _sum_squared_deviations(runs: Runs) -> float:
    mean = fmean(runs)
    return sum((number - mean) ** 2 for number in runs)


def _derive_verdict_from_interval(low: int, high: int) -> Side:
    if low > 0:
        return "better"
    if high < 0:
        return "worse"
    return "undecided"


def _format_run_counts(first_count: int, second_count: int) -> str:
    if first_count != second_count:
        return f"{first_count} against {second_count} runs"
    noun = "runs" if first_count > 1 else "run"
    return f"{first_count} {noun} per side"


def _suggest_larger_run_count(runs: int) -> int:
    """Return the next larger number of runs per side to recommend."""
    if runs < 3:
        return 3
    if runs < 5:
        return 5
    return 2 * runs


def round_up_to_ten(elo: float) -> int:
    return 10 * math.ceil(elo / 10)
