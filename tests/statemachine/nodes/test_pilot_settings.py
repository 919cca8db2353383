"""The settings for pilots and `fill_budget` exist from feature level 4."""

from __future__ import annotations

import pytest

from statemachine.feature_levels import FILL_BUDGET, PILOTS, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Rental, Rentals, codec


@pytest.mark.parametrize(
    ("value", "level"),
    [
        ('{"fill_budget": true}', SUPPORTED_FEATURE_LEVEL),
        ('{"fill_budget": true, "day_budget_cents": 5}', FILL_BUDGET - 1),
    ],
)
def test_fill_budget_requires_a_period_budget_and_level_4(value, level):
    with pytest.raises(ValueError, match="fill_budget"):
        codec.decode_setting_json("autoscaling", value, level)


@pytest.mark.parametrize("budget", ["day_budget_cents", "month_budget_cents"])
def test_a_budget_of_zero_is_enough_for_free_machines(budget):
    assert codec.decode_setting_json(
        "autoscaling", f'{{"fill_budget": true, "{budget}": 0}}', SUPPORTED_FEATURE_LEVEL
    ).fill_budget


@pytest.mark.parametrize(
    ("queued_ms", "started_ms", "is_queued", "required_level"),
    [(0, 0, False, PILOTS - 1), (1, 0, True, PILOTS), (1, 2, False, PILOTS)],
)
def test_only_the_records_of_pilots_need_level_4(queued_ms, started_ms, is_queued, required_level):
    rentals = Rentals({"r": Rental("t", 5, 1, queued_ms=queued_ms, started_ms=started_ms)})
    assert rentals.machines["r"].is_queued is is_queued
    assert codec.required_feature_level("rentals", rentals) == required_level
    assert codec.decode_setting_json("rentals", codec.encode(rentals), required_level) == rentals
