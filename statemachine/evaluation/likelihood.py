"""The exact log-likelihood ratio (LLR) of the generalized SPRT.

A hypothesis fixes one property of the score distribution: its mean (logistic Elo), or its mean in units of its standard
deviation (normalized Elo). The LLR compares the most likely distribution under each of the two hypotheses.

Among the distributions for which values a[i] have the mean 0, the most likely distribution for the observed
frequencies f[i] is p[i] = f[i] / (1 + x a[i]). The Lagrange multiplier x is the root of sum(p[i] a[i]).

References: M. Van den Bergh, "The generalized likelihood ratio for the expectation value of a multinomial
distribution" and "Comments on normalized Elo".
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from statemachine.evaluation.samples import ScoreSample

#: The count of a score that has not occurred, so that a hypothesis can assign it a probability.
EMPTY_BIN_COUNT = 1e-3
#: Normalized Elo per unit of (mean score - score at equal strength) / (standard deviation per game).
NORMALIZED_ELO_SCALE = 800 / math.log(10)
#: Expected scores are kept this far from 0 and 1, where no distribution could explain mixed results.
SCORE_MARGIN = 1e-9
MAX_ITERATIONS = 100
#: An iteration stops when its relative change falls below this value.
TOLERANCE = 1e-11


def logistic_llr(sample: ScoreSample, elo0: float, elo1: float) -> float:
    """Return the LLR of "stronger by `elo1`" against "stronger by `elo0`", in logistic Elo."""
    if not sample.count:
        return 0.0
    scores, counts = _split_scores_and_counts(sample)
    means = [min(max(sample.expected_score(elo), SCORE_MARGIN), 1 - SCORE_MARGIN) for elo in (elo0, elo1)]
    null, alternative = (_fit_distribution_with_zero_mean([score - mean for score in scores], counts) for mean in means)
    ratio = _sum_log_likelihood_ratio(counts, null, alternative)
    if not sample.doubt:
        return ratio
    # The score at equal strength was measured, so its variance adds to that of the sample's mean.
    midpoint = sum(means) / 2
    variance = sum(n * (score - midpoint) ** 2 for score, n in zip(scores, counts, strict=True)) / sum(counts)
    return ratio * variance / (variance + sample.doubt * sample.count)


def normalized_llr(sample: ScoreSample, elo0: float, elo1: float) -> float:
    """Return the LLR of "stronger by `elo1`" against "stronger by `elo0`", in normalized Elo."""
    if not sample.count:
        return 0.0
    scores, counts = _split_scores_and_counts(sample)
    equal_score = sample.expected_score(0)
    advantages = [score - equal_score for score in scores]
    t_value_per_elo = math.sqrt(sample.group_games) / NORMALIZED_ELO_SCALE
    null, alternative = (
        _fit_distribution_with_t_value(advantages, counts, elo * t_value_per_elo) for elo in (elo0, elo1)
    )
    return _sum_log_likelihood_ratio(counts, null, alternative)


def _split_scores_and_counts(sample: ScoreSample) -> tuple[list[float], list[float]]:
    """Return the scores and their counts, in which 0 is replaced by `EMPTY_BIN_COUNT`."""
    scores = [score for score, _ in sample.scores]
    counts = [count or EMPTY_BIN_COUNT for _, count in sample.scores]
    return scores, counts


def _sum_log_likelihood_ratio(counts: Sequence[float], null: Sequence[float], alternative: Sequence[float]) -> float:
    return sum(n * math.log(p1 / p0) for n, p0, p1 in zip(counts, null, alternative, strict=True))


def _fit_distribution_with_zero_mean(values: Sequence[float], counts: Sequence[float]) -> list[float]:
    """Return the most likely distribution under which `values`, which must have both signs, have the mean 0."""
    low, high = -1 / max(values), -1 / min(values)
    multiplier = 0.0
    for _ in range(MAX_ITERATIONS):  # pragma: no branch
        terms = [value / (1 + multiplier * value) for value in values]
        slope = sum(n * term for n, term in zip(counts, terms, strict=True))
        step = slope / sum(n * term * term for n, term in zip(counts, terms, strict=True))
        if slope > 0:
            low = multiplier
        else:
            high = multiplier
        # Use Newton's step unless it leaves the interval that contains the root.
        estimate = multiplier + step
        if not low < estimate < high:
            estimate = (low + high) / 2
        if abs(step) * max(map(abs, terms)) < TOLERANCE or not low < estimate < high:
            break
        multiplier = estimate
    total = sum(counts)
    return [n / total / (1 + multiplier * value) for n, value in zip(counts, values, strict=True)]


def _fit_distribution_with_t_value(values: Sequence[float], counts: Sequence[float], t_value: float) -> list[float]:
    """Return the most likely distribution under which the mean of `values` is `t_value` standard deviations.

    The constraint is not linear, so each iteration solves its linearization at the previous distribution.
    """
    fitted = [1 / len(values)] * len(values)
    for _ in range(MAX_ITERATIONS):
        previous = fitted
        mean = sum(p * value for p, value in zip(previous, values, strict=True))
        variance = sum(p * (value - mean) ** 2 for p, value in zip(previous, values, strict=True))
        scale = t_value / (2 * math.sqrt(variance))
        residuals = [value - scale * (variance + (value - mean) ** 2) for value in values]
        if min(residuals) < 0 < max(residuals):
            fitted = _fit_distribution_with_zero_mean(residuals, counts)
        else:
            # The linearization has no solution this far from the constraint, so move toward the extreme score.
            extreme = max(values) if t_value > 0 else min(values)
            fitted = [(p + (value == extreme)) / 2 for p, value in zip(previous, values, strict=True)]
        if max(abs(new - old) for new, old in zip(fitted, previous, strict=True)) < TOLERANCE:
            break
    return fitted
