"""The sequential probability ratio test (SPRT) that decides a gauntlet.

Games with the same opening are correlated, so the sampling unit is the game group (one opening with all seat rotations)
where groups exist. For two players, the group histogram is the pentanomial distribution. The generalized log-likelihood
ratio of "stronger by elo1" against "stronger by elo0" is computed with the normal approximation:

    LLR = (s1 - s0) (2 m - s0 - s1) / (2 (v / N + d))

N is the number of groups or games, and m and v are the mean and variance of their scores. s0 and s1 are the expected
scores, and d is their variance if they were measured.

The stopping bounds are Wald's: log(beta / (1 - alpha)) and log((1 - beta) / alpha).

Reference: M. Van den Bergh, "A practical introduction to the GSPRT" (2018).
"""

from __future__ import annotations

import math

from msgspec import Struct

from statemachine.commands.gauntlets import StartGauntlet
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.tallies import total_games
from statemachine.types import Evidence

#: Prior weight added to every bin, so that identical results still have a nonzero variance.
PRIOR = 1e-3
#: Lower limit for the variance, so that nearly identical results do not make the test overconfident.
MIN_VARIANCE = 1e-3


class SprtState(Struct, frozen=True):
    """The current state of an SPRT. `verdict` is empty while the test is undecided."""

    verdict: str
    games: int
    groups: int
    score: float
    llr: float
    lower: float
    upper: float

    def evidence(self, gauntlet: str) -> Evidence:
        return Evidence(
            kind="gauntlet",
            gauntlet=gauntlet,
            games=self.games,
            groups=self.groups,
            llr_milli=math.floor(self.llr * 1000),
            lower_milli=math.floor(self.lower * 1000),
            upper_milli=math.floor(self.upper * 1000),
        )


def log_likelihood_ratio(sample: ScoreSample, elo0: float, elo1: float) -> float:
    """Return the log-likelihood ratio of one side's results."""
    if not sample.count:
        return 0.0
    weights = [(share, count + PRIOR) for share, count in sample.scores]
    total = sum(w for _, w in weights)
    mean = sum(w * share for share, w in weights) / total
    variance = max(sum(w * (share - mean) ** 2 for share, w in weights) / total, MIN_VARIANCE)
    s0, s1 = sample.expected_score(elo0), sample.expected_score(elo1)
    return (s1 - s0) * (2 * mean - s0 - s1) / (2 * (variance / sample.count + sample.doubt))


def wald_bounds(spec: StartGauntlet) -> tuple[float, float]:
    """Return Wald's lower and upper bounds for the gauntlet's error rates."""
    alpha, beta = spec.alpha_milli / 1000, spec.beta_milli / 1000
    return math.log(beta / (1 - alpha)), math.log((1 - beta) / alpha)


def evaluate_sprt(gauntlet: Gauntlet, equal: ScoreSample | None = None) -> SprtState:
    """Return the current state of a gauntlet's SPRT. There is no verdict before `floor_games` games.

    If the seat assignment is unknown, `equal` holds the opponent's results against itself.
    """
    spec = gauntlet.spec
    games = total_games(gauntlet.tally)
    sample = build_sample(gauntlet.tally, gauntlet.histogram)
    if equal is not None:
        sample = sample.calibrated_against(equal)
    ratio = log_likelihood_ratio(sample, spec.elo0, spec.elo1)
    lower, upper = wald_bounds(spec)
    verdict = ""
    if games >= spec.floor_games:
        if ratio >= upper:
            verdict = str(GauntletStatus.ACCEPTED)
        elif ratio <= lower:
            verdict = str(GauntletStatus.REJECTED)
        elif games >= spec.cap_games:
            verdict = str(GauntletStatus.INCONCLUSIVE)
    return SprtState(verdict, games, sum(gauntlet.histogram), sample.mean, ratio, lower, upper)
