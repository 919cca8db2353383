"""Computes the verdict of a gating match or A/B test from any part of its games, such as all but one node's."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.evaluation import sprt
from statemachine.evaluation.abtests import decide_ab_test
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.plans import Plan
from statemachine.tallies import NodeResults, total_games

#: The verdict of an A/B test that is over and has no winner. No player can have this name.
NO_WINNER = "(none)"


def compute_ab_test_verdict(plan: Plan, results: NodeResults) -> str:
    """Return the winner that these results would give an A/B test, `NO_WINNER`, or "" if the test would continue."""
    sample = build_sample(results.tally, results.histogram)
    verdict = decide_ab_test(plan, sample, total_games(results.tally))
    if not verdict.over:
        return ""
    return verdict.winner or NO_WINNER


def compute_gauntlet_verdict(gauntlet: Gauntlet, calibration: ScoreSample | None, results: NodeResults) -> str:
    """Return the status that these results would give a gating match, or "" if the match would continue."""
    return sprt.evaluate_sprt(replace(gauntlet, tally=results.tally, histogram=results.histogram), calibration).verdict
