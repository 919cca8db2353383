"""A node's row stores the background tasks that keep failing."""

from __future__ import annotations

from msgspec import UNSET

from statemachine.commands import required_feature_level
from statemachine.commands.peers import ReportNodeProblems
from statemachine.feature_levels import FAILING_TASKS, NODE_PROBLEMS
from tests.support.state_machine import given, join_node

FAILING = ReportNodeProblems("a", (), (("training", "KeyError"),))
HEALTHY = ReportNodeProblems("a", ())


def test_each_report_replaces_the_failing_tasks() -> None:
    cluster = given(join_node("a"), FAILING)
    assert cluster.state.peers["a"].failing_tasks == {"training": "KeyError"}
    cluster.when(HEALTHY)
    assert not cluster.state.peers["a"].failing_tasks


def test_a_report_without_tasks_keeps_its_earlier_level_and_row() -> None:
    assert required_feature_level(FAILING) == FAILING_TASKS
    assert required_feature_level(HEALTHY) == NODE_PROBLEMS
    assert given(join_node("a"), HEALTHY).state.peers["a"].failing_tasks is UNSET
