"""A/B tests: the meaning of the confidence interval, and when a sequential test stops."""

from __future__ import annotations

from math import isclose
from random import Random

import pytest

from statemachine.evaluation.abtests import build_first_player_score_sample, estimate_elo_difference, score_to_elo
from statemachine.evaluation.elo import expected_score
from statemachine.evaluation.meetings import PlanScoreboard
from statemachine.evaluation.progress import compute_plan_state, list_playable_matches
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.schema.plans import ForfeitedMatch
from statemachine.types import Format, MatchResult, Tally
from tests.support.match_plans import add_result, build_match_result, build_plan
from tests.support.messages import mentions

SEQUENTIAL = build_plan(Format.SEQUENTIAL, 2, games=400, elo=100)


def groups(elo: float, number: int, rng: Random) -> ScoreSample:
    """Simulate pairs of games without draws between players that differ by `elo`."""
    bins = [0] * 5
    for _ in range(number):
        bins[sum(2 * (rng.random() < expected_score(elo)) for _ in range(2))] += 1
    won = bins[2] + 2 * bins[4]
    return build_sample((Tally(1, 1, won, 2 * number - won, 0),), bins)


def test_elo_and_score_convert_into_each_other():
    for seats in (((1 / 2, 1),), ((1 / 3, 5), (2 / 3, 5)), ((3 / 4, 1),)):
        sample = ScoreSample(seats=seats)
        for elo in (-400, -20, 0, 35, 700):
            assert isclose(score_to_elo(sample.expected_score(elo), sample), elo, abs_tol=0.01)
    assert score_to_elo(1.0, ScoreSample()) == pytest.approx(2_000)


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize(
    "elo",
    [pytest.param(0, marks=pytest.mark.long("test-fuzz")), pytest.param(100, marks=pytest.mark.long("test-fuzz")), 400],
)
def test_the_confidence_interval_has_its_stated_coverage(elo: int):
    rng = Random(elo)
    found = [estimate_elo_difference(groups(elo, 50, rng), 0.05) for _ in range(1_000)]
    assert sum(one.low <= elo <= one.high for one in found) / 1_000 > 0.93


def test_without_games_nothing_is_known():
    nothing = estimate_elo_difference(ScoreSample(), 0.05)
    assert (round(nothing.elo), nothing.score) == (0, 0.5)
    assert nothing.high - nothing.low > 700


def test_results_count_from_the_side_of_the_first_player_with_and_without_groups():
    sums = {}

    def counts(*players: str) -> list[int]:
        sample = build_first_player_score_sample(PlanScoreboard(build_plan(Format.FIXED, players), sums), "test")
        return [number for _, number in sample.scores]

    assert counts("z", "a") == [0, 0]
    add_result(sums, "test", MatchResult("a", "z", (Tally(1, 1, 3, 1, 0),), (0, 0, 1, 0, 1)))
    assert counts("z", "a") == [1, 0, 1, 0, 0]
    add_result(sums, "test", build_match_result("a", "z", 1, 0, 1))
    assert counts("z", "a") == [4, 1, 1], "games one by one, since not all came in groups"
    assert counts("a", "z") == [1, 1, 4]


def test_a_fixed_test_plays_its_games_and_names_a_winner_when_the_interval_allows():
    row = build_plan(Format.FIXED, 2, games=100)
    sums = {}
    add_result(sums, "test", build_match_result("p000", "p001", 20, 30))
    assert [m.missing for m in list_playable_matches(row, sums)] == [50]
    assert not compute_plan_state(row, sums).over
    add_result(sums, "test", build_match_result("p000", "p001", 10, 40))
    assert (compute_plan_state(row, sums).over, compute_plan_state(row, sums).winner) == (True, "p001")
    assert list_playable_matches(row, sums) == []
    even, even_sums = build_plan(Format.FIXED, 2, games=100), {}
    add_result(even_sums, "test", build_match_result("p000", "p001", 52, 48))
    assert (compute_plan_state(even, even_sums).over, compute_plan_state(even, even_sums).winner) == (True, "")
    assert compute_plan_state(even, even_sums).meetings[0].note
    add_result(even_sums, "test", build_match_result("p000", "p001", 80, 10))
    assert compute_plan_state(even, even_sums).winner == "p000"


@pytest.mark.parametrize(
    ("won", "lost", "over", "winner", "figures"),
    [
        (20, 0, False, "", [40]),
        (40, 10, True, "p000", []),
        (10, 40, True, "p001", []),
        (26, 24, False, "", [50, 400]),
        (150, 150, True, "", [100]),
        (226, 174, True, "", [400]),
    ],
)
def test_a_sequential_test_ends_when_it_knows(won: int, lost: int, over: bool, winner: str, figures: list[int]):
    sums = {}
    add_result(sums, "test", build_match_result("p000", "p001", won, lost))
    reading = compute_plan_state(SEQUENTIAL, sums)
    assert (reading.over, reading.winner) == (over, winner)
    assert mentions(reading.meetings[0].note, *figures)
    assert bool(list_playable_matches(SEQUENTIAL, sums)) is not over


@pytest.mark.many_cases
def test_equal_players_are_seldom_told_apart():
    rng = Random(5)
    wrong = 0
    for _ in range(200):
        sums = {}
        while not (reading := compute_plan_state(SEQUENTIAL, sums)).over:
            won = sum(rng.random() < 0.5 for _ in range(20))
            add_result(sums, "test", build_match_result("p000", "p001", won, 20 - won))
        wrong += bool(reading.winner)
    assert wrong <= 20, "the allowed error is one in twenty"


def test_a_test_of_somebody_who_cannot_play_is_over_with_the_reason():
    row = build_plan(Format.FIXED, 2, ForfeitedMatch("test", "p001", "its file is broken"), games=10)
    reading = compute_plan_state(row, {})
    assert (reading.over, reading.winner, reading.meetings[0].note) == (True, "p000", "its file is broken")
