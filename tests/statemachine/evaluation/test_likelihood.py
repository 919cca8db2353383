"""The exact SPRT: its log-likelihood ratio, its decisions, and the method that each test stores."""

from __future__ import annotations

import math
from random import Random

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.plans import OneSidedSprt, RecordPlanGames, StartPlan, StartPlan2
from statemachine.errors import Code
from statemachine.evaluation.abtests import build_sprt_for_plan
from statemachine.evaluation.likelihood import logistic_llr, normalized_llr
from statemachine.evaluation.progress import compute_plan_state, get_plan_results
from statemachine.evaluation.samples import ScoreSample
from statemachine.evaluation.sprt import Sprt, evaluate_sprt
from statemachine.feature_levels import EXACT_LLR, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Format, Tally
from tests.support.state_machine import CONFIG, build_pair_result, digest_of, given, train_candidate

ONE_SIDED = StartPlan2("t", CONFIG, Format.SEQUENTIAL, ("new", "base"), 4_000, sprt=OneSidedSprt(-1_750, 30_250))


def sample_of(counts: tuple[int, ...]) -> ScoreSample:
    scores = tuple((points / (len(counts) - 1), count) for points, count in enumerate(counts))
    return ScoreSample(scores, group_games=len(counts) // 2)


# The expected values were computed with fishtest's LLR_logistic and LLR_normalized.
@pytest.mark.parametrize(
    ("counts", "elo0", "elo1", "logistic", "normalized"),
    [
        ((1187, 7410, 13475, 7378, 1164), -3, 1, 2.86153, 0.60027),
        ((39, 2226, 31451, 2412, 40), 0.2, 0.9, 2.16254, 1.21660),
        ((10, 20, 40, 22, 8), 0, 35, -2.11416, -1.27591),
        ((0, 0, 17, 8, 0), 0, 35, 2.39017, 1.20844),
        ((0, 0, 25, 0, 0), 0, 35, -2.63699, -0.49599),
        ((0, 1, 3, 1, 0), -1.75, 0.25, 0.00062, 0.00012),
        ((1, 0, 199), 0, 70, 35.86037, 35.64826),
        ((0, 0, 0, 0, 0), 0, 2, 0, 0),
    ],
)
def test_the_llr_agrees_with_fishtest(counts, elo0, elo1, logistic, normalized):
    assert logistic_llr(sample_of(counts), elo0, elo1) == pytest.approx(logistic, abs=1e-5)
    assert normalized_llr(sample_of(counts), elo0, elo1) == pytest.approx(normalized, abs=1e-5)


@pytest.mark.system
def test_the_llr_is_finite_and_symmetric_for_any_counts_and_bounds():
    rng = Random(1)
    for _ in range(40):
        bins = range(rng.choice((3, 5, 13)))
        sample = sample_of(tuple(rng.choice((0, rng.randrange(10), rng.randrange(10**5))) for _ in bins))
        elo0, elo1 = sorted((rng.uniform(-200, 200), rng.uniform(-200, 200)))
        for llr, scale in ((logistic_llr, 20), (normalized_llr, 1)):
            ratio = llr(sample, scale * elo0, scale * elo1)
            assert math.isfinite(ratio)
            mirrored = llr(sample.flip_to_opponent_perspective(), -scale * elo1, -scale * elo0)
            assert mirrored == pytest.approx(-ratio, rel=1e-3, abs=1e-3)


def test_the_uncertainty_of_a_calibration_reduces_the_llr():
    sample = sample_of((80, 0, 120))
    calibrated = sample.calibrate_for_seat_bias(sample_of((100, 0, 100)))
    assert logistic_llr(calibrated, 0, 70) == pytest.approx(logistic_llr(sample, 0, 70) / 2, rel=0.03)
    assert logistic_llr(sample.calibrate_for_seat_bias(sample_of((0, 0, 200))), 0, 70) == 0


def test_the_expected_length_depends_on_the_bounds_and_for_logistic_elo_on_the_draws():
    logistic, normalized = Sprt(0, 5, 0.05, 0.05, exact=True), Sprt(0, 5, 0.05, 0.05, exact=True, normalized=True)
    assert logistic.estimate_remaining_games(ScoreSample()) == pytest.approx(41_860, rel=0.001)
    drawish = sample_of((0, 100, 300, 100, 0))
    assert normalized.estimate_remaining_games(drawish) == pytest.approx(41_860, rel=0.01)
    assert logistic.estimate_remaining_games(drawish) == pytest.approx(41_860 * 0.21, rel=0.05)
    assert logistic.estimate_remaining_games(sample_of((0, 0, 0, 0, 999))) == 0


@pytest.mark.parametrize(
    ("level", "exact", "gauntlet_llr"), [(EXACT_LLR - 1, False, 1777), (SUPPORTED_FEATURE_LEVEL, True, 35.86)]
)
def test_a_test_keeps_the_method_of_the_level_at_which_it_started(level, exact, gauntlet_llr):
    cluster = given(*train_candidate("new"), level=level)
    cluster.apply_steps(
        StartGauntlet("g", CONFIG, digest_of("new"), "random"),
        StartPlan("t", CONFIG, Format.SEQUENTIAL, ("a", "b"), 100),
        RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL),
    )
    state = cluster.copy_via_snapshot().state
    gauntlet = replace(state.gauntlets["g"], tally=(Tally(1, 1, 199, 1, 0),), histogram=(1, 0, 199))
    assert evaluate_sprt(gauntlet).llr == pytest.approx(gauntlet_llr, rel=0.001)
    assert build_sprt_for_plan(state.plans["t"]) == Sprt(0, 35, 0.025, 0.05, exact=exact, two_sided=True)


@pytest.mark.parametrize(
    ("wins", "losses", "over", "winner"),
    [(70, 20, True, "new"), (20, 70, True, "base"), (46, 44, False, ""), (1_041, 959, True, "")],
)
def test_a_one_sided_test_names_the_player_to_keep(wins, losses, over, winner):
    cluster = given(ONE_SIDED)
    cluster.apply_steps(RecordPlanGames("m", "t", "test", build_pair_result("new", "base", wins, losses)))
    outcome = compute_plan_state(cluster.state.plans["t"], get_plan_results(cluster.state, "t"))
    assert (outcome.over, outcome.winner) == (over, winner)


def test_invalid_hypotheses_are_refused_and_a_repeat_must_have_the_same_hypotheses():
    cluster = given()
    cluster.assert_refused(replace(ONE_SIDED, format=Format.FIXED), Code.INVALID, "fixed")
    cluster.assert_refused(replace(ONE_SIDED, sprt=OneSidedSprt(5, 5)), Code.INVALID, "elo1")
    cluster.assert_refused(replace(ONE_SIDED, sprt=OneSidedSprt(0, 200_001, normalized=True)), Code.INVALID, 200)
    cluster.apply_steps(ONE_SIDED)
    assert cluster.apply_steps(ONE_SIDED)["repeat"]
    cluster.assert_refused(replace(ONE_SIDED, sprt=OneSidedSprt(0, 2_000)), Code.CONFLICT)
    cluster.assert_refused(replace(ONE_SIDED, sprt=None), Code.CONFLICT)
    cluster.apply_steps(replace(ONE_SIDED, plan="two-sided", sprt=None))
    assert cluster.state.plans["two-sided"].sprt is UNSET


def test_a_plan_stores_the_options_of_its_players() -> None:
    cluster, start = given(), replace(ONE_SIDED, options={"new": {"Skill Level": "3"}})
    cluster.assert_refused(replace(start, options={"other": {"Hash": "1"}}), Code.INVALID, "other")
    cluster.apply_steps(start, start)
    assert cluster.copy_via_snapshot().state.plans["t"].options == start.options
    cluster.assert_refused(replace(start, options={"new": {"Skill Level": "4"}}), Code.CONFLICT)
