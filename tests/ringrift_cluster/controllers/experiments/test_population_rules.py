"""Population-based training: property tests for ranges, and member replacement in simulated, rated rounds."""

from __future__ import annotations

import re
from collections import Counter
from itertools import pairwise
from random import Random

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from ringrift_cluster.controllers.experiments.population_rules import (
    choose_member_replacement,
    compute_significant_rating_gap,
    count_round_games_per_member,
    draw_initial_setting_values,
    mutate_setting_value,
    parse_setting_range,
)
from statemachine.evaluation.elo import compute_rankings, expected_score
from statemachine.schema.matches import PairStanding
from statemachine.tallies import ConfigResults
from statemachine.types import Tally

ENDS = st.floats(1e-12, 1e12) | st.integers(1, 10**9)


def round_of(strengths: list[float], rng: Random) -> dict[str, tuple[float, float]]:
    """Simulate a round robin between members of the given strengths, and return their ratings."""
    games = count_round_games_per_member(len(strengths)) // (len(strengths) - 1)
    rows = []
    for a, strong in enumerate(strengths):
        for b in range(a):
            won = sum(rng.random() < expected_score(strong - strengths[b]) for _ in range(games))
            rows.append(PairStanding("", f"m{a}", f"m{b}", (Tally(1, 1, won, games - won, 0),)))
    return {row.participant: (row.elo, row.stderr) for row in compute_rankings(ConfigResults("", tuple(rows), {}))}


def test_more_members_play_more_games() -> None:
    assert [count_round_games_per_member(members) for members in (4, 8, 16)] == [90, 150, 200]
    assert [round(compute_significant_rating_gap(members), 2) for members in (2, 4, 8, 16)] == [1.96, 2.57, 3.03, 3.43]


@pytest.mark.system
@pytest.mark.parametrize("members", [2, 4, 8])
def test_equally_strong_members_are_replaced_in_at_most_one_round_of_twenty(members: int) -> None:
    rng = Random(1)
    replaced = [choose_member_replacement(round_of([0.0] * members, rng)) is not None for _ in range(400)]
    assert 0.005 <= sum(replaced) / 400 <= 0.065


def test_a_member_that_has_fallen_behind_is_replaced_by_the_strongest() -> None:
    rng = Random(1)
    found = [choose_member_replacement(round_of([0, 0, 100, -200], rng)) for _ in range(50)]
    assert found.count(("m3", "m2")) >= 45


def test_the_weakest_is_replaced_in_every_round_only_on_request() -> None:
    close = {"a": (10.0, 30.0), "b": (12.0, 30.0), "c": (11.0, 30.0)}
    assert choose_member_replacement(close) is None
    assert choose_member_replacement(close, always=True) == ("a", "b")
    assert choose_member_replacement({"a": (1.0, 2.0)}, always=True) is None
    assert choose_member_replacement(dict.fromkeys("ab", (5.0, 0.0)), always=True) is None


@pytest.mark.system
@given(ENDS, ENDS, st.booleans(), st.integers(1, 12), st.integers(0, 99))
def test_no_value_leaves_its_range_and_whole_numbers_stay_whole(
    low: float, high: float, log: bool, members: int, seed: int
) -> None:
    whole = isinstance(low, int) and isinstance(high, int)
    assume(high > low * 1.001 and (high - low > 1 or not whole))
    rng = Random(seed)
    one = parse_setting_range("x", f"{low!r}..{high!r}{',log' * log}")
    values = list(draw_initial_setting_values(one, members, rng))
    assert len(values) == members
    for _ in range(6):
        values.append(mutate_setting_value(one, values[-1], rng))
        assert values[-1] != values[-2]
    assert all(low <= float(value) <= high for value in values)
    assert not whole or all(value.isdecimal() for value in values)


@pytest.mark.parametrize(
    ("text", "ends"),
    [
        ("1e-4..1e-2,log", [1e-4, 10**-3.5, 1e-3, 10**-2.5, 1e-2]),
        ("0.0..2.0", [0, 0.5, 1, 1.5, 2]),
        ("1..4", [1, 2, 3, 4, 4]),
    ],
)
def test_initial_values_cover_every_part_of_a_range(text: str, ends: list[float]) -> None:
    for seed in range(20):
        values = sorted(map(float, draw_initial_setting_values(parse_setting_range("x", text), 4, Random(seed))))
        assert all(
            low <= value * 1.005 and value <= high * 1.005
            for value, (low, high) in zip(values, pairwise(ends), strict=True)
        )


def test_each_choice_is_taken_before_one_is_taken_again() -> None:
    one = parse_setting_range("net", "small|wide|deep")
    for seed in range(20):
        assert sorted(Counter(draw_initial_setting_values(one, 5, Random(seed))).values()) == [1, 2, 2]
        assert len(set(draw_initial_setting_values(one, 2, Random(seed)))) == 2
    assert {mutate_setting_value(one, "wide", Random(seed)) for seed in range(20)} == {"small", "deep"}


@pytest.mark.parametrize(
    ("text", "value", "varied"),
    [
        ("1e-4..1e-2,log", "3e-4", {"6e-4", "1.5e-4"}),
        ("1e-4..1e-2,log", "1e-4", {"2e-4"}),
        ("1e-4..1e-2,log", "0.3", {"0.005"}),
        ("16..256,log", "64", {"32", "128"}),
        ("2..8", "5", {"4", "6"}),
        ("2..8", "8", {"7"}),
        ("0.0..1.0", "0.5", {"0.35", "0.65"}),
        ("1..2,integer", "1", {"2"}),
    ],
)
def test_a_copied_value_is_perturbed_by_one_step(text: str, value: str, varied: set[str]) -> None:
    assert {mutate_setting_value(parse_setting_range("x", text), value, Random(seed)) for seed in range(20)} == varied


def test_a_non_numeric_value_is_resampled() -> None:
    one = parse_setting_range("x", "2..8")
    assert {mutate_setting_value(one, "auto", Random(seed)) for seed in range(60)} == set("2345678")


#: Pairs of an invalid range and a valid range that differ only in the mistake.
INVALID_RANGES = {
    "1e-4": "1e-4..1e-2",
    "x..3": "1..3",
    "5..2": "2..5",
    "0.0..1.0,log": "0.1..1.0,log",
    "0,1..0,5": "0.1..0.5",
    "1..9,lg": "1..9,log",
    "1..9,start=3": "1..9",
    "0..1": "0.0..1.0",
    "a|a": "a|b",
    "1..1e300": "1..1e14",
    "1.0..1.0000000001,log": "1.0..1.001,log",
}


@pytest.mark.parametrize(("text", "corrected"), INVALID_RANGES.items())
def test_an_invalid_range_is_rejected_with_its_name_and_text(text: str, corrected: str) -> None:
    with pytest.raises(ValueError, match=re.escape(text)) as error:
        parse_setting_range("lr", text)
    assert "lr" in str(error.value)
    assert parse_setting_range("lr", corrected).name == "lr"
