"""The spending of each config."""

from __future__ import annotations

import pytest

from statemachine.feature_levels import SPENDING_REQUIRES_CONFIG, SUPPORTED_FEATURE_LEVEL
from tests.support.state_machine import CONFIG, add_work, assign_work, complete_job, given, join_node, start_job


@pytest.mark.parametrize(
    ("level", "config", "is_counted"),
    [
        (SPENDING_REQUIRES_CONFIG - 1, "", True),
        (SUPPORTED_FEATURE_LEVEL, "", False),
        (SUPPORTED_FEATURE_LEVEL, CONFIG, True),
    ],
)
def test_from_level_4_only_jobs_of_a_config_count_as_spending(level, config, is_counted):
    cluster = given(join_node("a"), add_work("w", "export", config), assign_work("w", "a"), start_job("w"), level=level)
    cluster.advance_time(10_000, beating=("a",)).apply_steps(complete_job("w"))
    totals = cluster.state.totals.get(config)
    spent_ms = totals.spent.machine_ms if totals and totals.spent else 0
    assert (spent_ms > 0) == is_counted
