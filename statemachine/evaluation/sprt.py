"""The sequential probability ratio test (SPRT) that decides a gauntlet or an A/B test.

Games with the same opening are correlated, so the sampling unit is the game group (one opening with all seat rotations)
where groups exist. For two players, the group histogram is the pentanomial distribution.

The log-likelihood ratio (LLR) of "stronger by elo1" against "stronger by elo0" is exact (see `likelihood`). Tests that
were started below feature level 4 keep the normal approximation, which overstates the LLR of small or lopsided samples:

    LLR = (s1 - s0) (2 m - s0 - s1) / (2 (v / N + d))

N is the number of groups or games, and m and v are the mean and variance of their scores. s0 and s1 are the expected
scores, and d is their variance if they were measured.

The stopping bounds are Wald's: log(beta / (1 - alpha)) and log((1 - beta) / alpha).

Reference: M. Van den Bergh, "A practical introduction to the GSPRT" (2018).
"""

from __future__ import annotations

import math

from msgspec import Struct

from statemachine.evaluation import likelihood
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.tallies import total_games
from statemachine.types import Evidence

#: Prior weight added to every bin, so that identical results still have a nonzero variance.
PRIOR = 1e-3
#: Lower limit for the variance, so that nearly identical results do not make the test overconfident.
MIN_VARIANCE = 1e-3
#: The length of a test is estimated as if it had begun with this many games without a draw.
PRIOR_GAMES = 20


class Sprt(Struct, frozen=True):
    """The hypotheses, error rates and method of a test."""

    elo0: float
    elo1: float
    alpha: float
    beta: float
    exact: bool
    normalized: bool = False
    #: Whether the hypotheses are tested for each of the two players. The larger LLR then decides.
    two_sided: bool = False

    @property
    def bounds(self) -> tuple[float, float]:
        """Wald's lower and upper bounds for the LLR."""
        return math.log(self.beta / (1 - self.alpha)), math.log((1 - self.beta) / self.alpha)

    def one_sided_llr(self, sample: ScoreSample) -> float:
        """Return the LLR of the side whose results are `sample`."""
        if not self.exact:
            return log_likelihood_ratio(sample, self.elo0, self.elo1)
        ratio = likelihood.normalized_llr if self.normalized else likelihood.logistic_llr
        return ratio(sample, self.elo0, self.elo1)

    def llr(self, sample: ScoreSample) -> float:
        """Return the LLR that is compared with the bounds."""
        ratio = self.one_sided_llr(sample)
        if self.two_sided:
            ratio = max(ratio, self.one_sided_llr(sample.flip_to_opponent_perspective()))
        return ratio

    def estimate_remaining_games(self, sample: ScoreSample) -> int:
        """Estimate the games until a decision, if the true difference lies midway between the hypotheses.

        The LLR is then a random walk without drift, whose expected duration is the product of its distances from the
        bounds divided by its variance per game.
        """
        # Without draws, a game's score has the variance 1/4, and logistic Elo equals normalized Elo.
        llr_variance = ((self.elo1 - self.elo0) / likelihood.NORMALIZED_ELO_SCALE) ** 2
        if not self.normalized:
            mean, group_games = sample.mean, sample.group_games
            squares = group_games**2 * sum(count * (score - mean) ** 2 for score, count in sample.scores)
            llr_variance *= (sample.count * group_games + PRIOR_GAMES) / (4 * squares + PRIOR_GAMES)
        ratio = self.llr(sample)
        lower, upper = self.bounds
        return max(round((upper - ratio) * (ratio - lower) / llr_variance), 0)


class SprtState(Struct, frozen=True):
    """The current state of an SPRT. `verdict` is empty while the test is undecided."""

    verdict: str
    games: int
    groups: int
    score: float
    llr: float
    lower: float
    upper: float

    def to_verdict_evidence(self, gauntlet: str) -> Evidence:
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
    """Return the normal approximation of the log-likelihood ratio of one side's results."""
    if not sample.count:
        return 0.0
    weights = [(share, count + PRIOR) for share, count in sample.scores]
    total = sum(w for _, w in weights)
    mean = sum(w * share for share, w in weights) / total
    variance = max(sum(w * (share - mean) ** 2 for share, w in weights) / total, MIN_VARIANCE)
    s0, s1 = sample.expected_score(elo0), sample.expected_score(elo1)
    return (s1 - s0) * (2 * mean - s0 - s1) / (2 * (variance / sample.count + sample.doubt))


def build_gauntlet_sprt(gauntlet: Gauntlet) -> Sprt:
    """Return the test that decides a gauntlet."""
    spec = gauntlet.spec
    return Sprt(spec.elo0, spec.elo1, spec.alpha_milli / 1000, spec.beta_milli / 1000, bool(gauntlet.exact_llr))


def evaluate_sprt(gauntlet: Gauntlet, equal: ScoreSample | None = None) -> SprtState:
    """Return the current state of a gauntlet's SPRT. There is no verdict before `floor_games` games.

    If the seat assignment is unknown, `equal` holds the opponent's results against itself.
    """
    spec = gauntlet.spec
    games = total_games(gauntlet.tally)
    test = build_gauntlet_sprt(gauntlet)
    sample = build_sample(gauntlet.tally, gauntlet.histogram)
    if equal is not None:
        sample = sample.calibrate_for_seat_bias(equal)
    ratio = test.llr(sample)
    lower, upper = test.bounds
    verdict = ""
    if games >= spec.floor_games:
        if ratio >= upper:
            verdict = str(GauntletStatus.ACCEPTED)
        elif ratio <= lower:
            verdict = str(GauntletStatus.REJECTED)
        elif games >= spec.cap_games:
            verdict = str(GauntletStatus.INCONCLUSIVE)
    return SprtState(verdict, games, sum(gauntlet.histogram), sample.mean, ratio, lower, upper)
