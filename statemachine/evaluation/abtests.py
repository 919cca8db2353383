"""A/B tests: the Elo difference between two players, its confidence interval, and the stopping rule.

A one-sided test is a single SPRT of the first player's advantage, with hypotheses that the user chooses.

A two-sided test checks two hypotheses at once: that the first player is stronger by `elo`, and that the second player
is. Each hypothesis has its own SPRT against equal strength, with half of the allowed error probability. The test stops
when one hypothesis is accepted, both are rejected, or the game limit is reached.

The confidence interval is computed for the mean score per game group (one opening played from each seat), or per game
if there are no groups, and is then converted to Elo.
"""

from __future__ import annotations

import math
from statistics import NormalDist

from msgspec import Struct

from statemachine.evaluation.meetings import PlanScoreboard
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.evaluation.sprt import Sprt
from statemachine.schema.plans import Plan
from statemachine.tallies import MAX_ELO_DIFFERENCE
from statemachine.types import Format

#: Minimum number of games in a sequential test. With fewer games, the variance estimate is unreliable.
MIN_GAMES = 40


class EloDifference(Struct, frozen=True):
    """The first player's Elo advantage and the bounds of its confidence interval."""

    elo: float
    low: float
    high: float
    #: The first player's fraction of the points.
    score: float


class AbTestVerdict(Struct, frozen=True):
    """The current result of an A/B test. `winner` is empty unless one player has been shown to be stronger.

    The winner of a one-sided test is the player to keep: the first if H1 is accepted, and the second if H0 is.
    """

    over: bool
    winner: str
    #: Human-readable explanation.
    text: str


def build_first_player_score_sample(record: PlanScoreboard, name: str) -> ScoreSample:
    """Return the results of the named match from the perspective of the plan's first player."""
    a, b = record.spec.players
    standing = record.find_head_to_head_totals(name, a, b)
    if standing is None:
        return ScoreSample()
    sample = build_sample(standing.tally, standing.histogram)
    return sample if standing.a == a else sample.flip_to_opponent_perspective()


def critical_z_value(error: float) -> float:
    """Return the half-width, in standard errors, of an interval with confidence level 1 - `error`."""
    return NormalDist().inv_cdf(1 - error / 2)


def estimate_elo_difference(sample: ScoreSample, error: float) -> EloDifference:
    """Estimate the Elo difference, with an interval at confidence level 1 - `error`."""
    # Add half a win and half a loss, so that a perfect score still has a nonzero variance.
    weights = [*sample.scores, (0.0, 0.5), (1.0, 0.5)]
    total = sample.count + 1
    mean = sum(w * share for share, w in weights) / total
    variance = sum(w * (share - mean) ** 2 for share, w in weights) / total
    half_width = critical_z_value(error) * math.sqrt(variance / total + sample.doubt)
    score = sample.mean
    return EloDifference(
        score_to_elo(score, sample),
        score_to_elo(mean - half_width, sample),
        score_to_elo(mean + half_width, sample),
        score,
    )


def score_to_elo(score: float, sample: ScoreSample) -> float:
    """Return the Elo difference at which `score` is the expected score, given the sample's seat distribution."""
    low, high = -float(MAX_ELO_DIFFERENCE), float(MAX_ELO_DIFFERENCE)
    for _ in range(40):
        middle = (low + high) / 2
        if sample.expected_score(middle) < score:
            low = middle
        else:
            high = middle
    return (low + high) / 2


def build_sprt_for_plan(plan: Plan) -> Sprt | None:
    """Return the test that decides a plan, or None if the plan is not a sequential test."""
    if plan.spec.format is not Format.SEQUENTIAL:
        return None
    if hypotheses := plan.sprt:
        elo0, elo1 = hypotheses.elo0_milli / 1000, hypotheses.elo1_milli / 1000
        alpha, beta = hypotheses.alpha_milli / 1000, hypotheses.beta_milli / 1000
        return Sprt(elo0, elo1, alpha, beta, exact=True, normalized=hypotheses.normalized)
    error = plan.spec.error_milli / 1000
    return Sprt(0, plan.spec.elo, error / 2, error, exact=bool(plan.exact_llr), two_sided=True)


def decide_ab_test(plan: Plan, sample: ScoreSample, games: int) -> AbTestVerdict:
    """Decide whether the A/B test is finished and which player won."""
    spec, test = plan.spec, build_sprt_for_plan(plan)
    a, b = spec.players
    if test is None:
        if games < spec.games:
            return AbTestVerdict(False, "", f"{games} of {spec.games} games played")
        estimate = estimate_elo_difference(sample, spec.error_milli / 1000)
        if estimate.low > 0:
            return AbTestVerdict(True, a, "")
        if estimate.high < 0:
            return AbTestVerdict(True, b, "")
        return AbTestVerdict(True, "", "no significant difference was found")
    min_games = min(MIN_GAMES, spec.games)
    if games < min_games:
        return AbTestVerdict(False, "", f"{games} of at least {min_games} games played")
    ratio = test.llr(sample)
    lower, upper = test.bounds
    if ratio >= upper:
        winner = a if test.one_sided_llr(sample) >= upper else b
        return AbTestVerdict(True, winner, "")
    if ratio <= lower:
        if test.two_sided:
            return AbTestVerdict(True, "", f"neither player is stronger by {spec.elo} Elo")
        return AbTestVerdict(True, b, "")
    if games >= spec.games:
        return AbTestVerdict(True, "", f"inconclusive after {games} games")
    return AbTestVerdict(False, "", f"undecided after {games} of at most {spec.games} games")
