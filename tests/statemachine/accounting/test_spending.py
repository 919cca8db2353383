"""The spending of each config."""

from __future__ import annotations

import pytest

from statemachine.commands.cluster import RaiseFeatureLevel
from tests.support.state_machine import CONFIG, add_work, assign_work, complete_job, given, join_node, start_job


@pytest.mark.parametrize(("level", "config", "is_counted"), [(3, "", True), (4, "", False), (4, CONFIG, True)])
def test_from_level_4_only_jobs_of_a_config_count_as_spending(level, config, is_counted):
    cluster = given(
        RaiseFeatureLevel(level), join_node("a"), add_work("w", "export", config), assign_work("w", "a"), start_job("w")
    )
    cluster.advance_time(10_000, beating=("a",)).apply_steps(complete_job("w"))
    totals = cluster.state.totals.get(config)
    spent_ms = totals.spent.machine_ms if totals and totals.spent else 0
    assert (spent_ms > 0) == is_counted
