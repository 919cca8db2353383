"""SPRT: the sequential probability ratio test that decides a gauntlet.

Groups (an opening with all seat rotations) are the unit where there are any, since games of one opening depend on each
other; for two players their histogram is the pentanomial one. The log-likelihood ratio of "elo1 stronger" against
"elo0 stronger" is the generalised one in its normal approximation:

    LLR = (s1 - s0) (2 m - s0 - s1) / (2 (v / N + d))

with N groups or games, mean m and variance v of their scores and s0, s1 the expected scores, whose variance is d where
they were measured; bounds by Wald,
log(beta / (1 - alpha)) and log((1 - beta) / alpha). Reference: M. Van den Bergh, "A practical introduction to the
GSPRT" (2018).
"""

from __future__ import annotations

import math

from msgspec import Struct

from statemachine.commands.gauntlets import StartGauntlet
from statemachine.evaluation.samples import Sample, sample_of
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.tallies import games_of
from statemachine.types import Evidence

#: weight given to every bin, so that a run of equal groups has a variance
PRIOR = 1e-3
#: variance below which a mean is not trusted to be that certain (one half point in a hundred groups)
MIN_VARIANCE = 1e-3


class SprtReading(Struct, frozen=True):
    """Where a test stands: `verdict` is empty while it goes on."""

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


def llr(sample: Sample, elo0: float, elo1: float) -> float:
    """Log-likelihood ratio of the results of one side."""
    if not sample.count:
        return 0.0
    weights = [(share, count + PRIOR) for share, count in sample.scores]
    total = sum(w for _, w in weights)
    mean = sum(w * share for share, w in weights) / total
    variance = max(sum(w * (share - mean) ** 2 for share, w in weights) / total, MIN_VARIANCE)
    s0, s1 = sample.expected(elo0), sample.expected(elo1)
    return (s1 - s0) * (2 * mean - s0 - s1) / (2 * (variance / sample.count + sample.doubt))


def bounds(spec: StartGauntlet) -> tuple[float, float]:
    """Wald's bounds for the gauntlet's error rates."""
    alpha, beta = spec.alpha_milli / 1000, spec.beta_milli / 1000
    return math.log(beta / (1 - alpha)), math.log((1 - beta) / alpha)


def evaluate(gauntlet: Gauntlet, equal: Sample | None = None) -> SprtReading:
    """Where a gauntlet's test stands; below the games floor it is always open.

    `equal` is what the opponent took from itself, where the seats are not known.
    """
    spec = gauntlet.spec
    games = games_of(gauntlet.tally)
    sample = sample_of(gauntlet.tally, gauntlet.histogram)
    if equal is not None:
        sample = sample.against(equal)
    ratio = llr(sample, spec.elo0, spec.elo1)
    lower, upper = bounds(spec)
    verdict = ""
    if games >= spec.floor_games:
        if ratio >= upper:
            verdict = str(GauntletStatus.ACCEPTED)
        elif ratio <= lower:
            verdict = str(GauntletStatus.REJECTED)
        elif games >= spec.cap_games:
            verdict = str(GauntletStatus.INCONCLUSIVE)
    return SprtReading(verdict, games, sum(gauntlet.histogram), sample.mean, ratio, lower, upper)
