"""A node records the lines that fail there in a row, and such lines can return to the queue."""

from __future__ import annotations

import pytest

from statemachine.commands import AttributedCommand
from statemachine.commands.failure_series import RepeatElsewhere
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.work import CancelWork, DismissFailures
from statemachine.errors import Code
from statemachine.feature_levels import FAILURE_SERIES
from statemachine.jobs.failure_series import CONCLUSIVE_SUCCESSES, MAX_SERIES
from statemachine.schema.peers import FailureSeries
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    complete_job,
    define_template,
    fail_job,
    given,
    join_node,
    start_job,
)
from tests.support.sweep_steps import add_lines, end_line, fail_line, name_lines, place_lines, report_lines


def build_cluster(**options: int) -> StateMachineCluster:
    return given(define_template(), join_node("a"), join_node("b"), add_lines(*range(1, 9)), **options)


def run_lines(cluster: StateMachineCluster, node: str, report, *numbers: int) -> None:
    for name in name_lines(*numbers):
        cluster.apply_steps(assign_work(name, node), start_job(name), report(name))


def list_series(cluster: StateMachineCluster, node: str = "a") -> list[FailureSeries]:
    return list(cluster.state.peers[node].failure_series or ())


def test_only_a_success_on_the_same_node_ends_a_series():
    cluster = build_cluster()
    run_lines(cluster, "a", fail_job, 1, 2)
    run_lines(cluster, "b", complete_job, 3)
    assert [(series.count, series.successes_elsewhere) for series in list_series(cluster)] == [(2, 0)]
    run_lines(cluster, "a", complete_job, 4)
    assert (list_series(cluster), cluster.state.index.with_failure_series) == ([], set())


def test_each_line_of_a_shared_job_counts_in_its_order():
    cluster = build_cluster()
    outcomes = fail_line(1), end_line(2), fail_line(3), fail_line(4)
    cluster.apply_steps(place_lines(1, 2, 3, 4, 5), report_lines("grid-1", *outcomes, last=5), fail_job("grid-5"))
    assert [(series.count, series.work) for series in list_series(cluster)] == [(3, "grid-5")]


def test_an_earlier_level_records_no_series():
    cluster = build_cluster(level=FAILURE_SERIES - 1)
    run_lines(cluster, "a", fail_job, 1)
    assert list_series(cluster) == []


def test_a_node_records_a_bounded_number_of_series():
    cluster = build_cluster()
    for number in range(MAX_SERIES + 1):
        line = f"s{number}-1"
        cluster.apply_steps(add_lines(1, work_type=f"s{number}"), assign_work(line, "a"), fail_job(line))
    assert [series.work_type for series in list_series(cluster)] == [f"s{n}" for n in range(1, MAX_SERIES + 1)]


def test_the_success_of_a_repeated_line_confirms_its_series():
    cluster = build_cluster()
    run_lines(cluster, "a", fail_job, 1, 2, 3, 4, 5)
    cluster.apply_steps(RepeatElsewhere("a", name_lines(5)))
    run_lines(cluster, "b", complete_job, 5)
    cluster.apply_steps(RepeatElsewhere("a", name_lines(1, 2, 3, 4)))
    run_lines(cluster, "b", complete_job, 1, 2, 3, 4)
    (series,) = list_series(cluster)
    assert (series.trials, series.count_at_trials, series.successes_elsewhere) == (("grid-5",), 5, CONCLUSIVE_SUCCESSES)


def test_a_line_that_has_failed_twice_on_a_node_is_not_repeated_again():
    cluster = build_cluster()
    run_lines(cluster, "a", fail_job, 1)
    cluster.apply_steps(RepeatElsewhere("a", name_lines(1)))
    run_lines(cluster, "a", fail_job, 1)
    cluster.assert_refused(RepeatElsewhere("a", name_lines(1)), Code.CONFLICT)


@pytest.mark.parametrize(("node", "number"), [("b", 1), ("a", 2), ("a", 3)], ids=["other node", "dismissed", "pending"])
def test_only_an_open_failure_on_the_node_is_repeated(node, number):
    cluster = build_cluster()
    run_lines(cluster, "a", fail_job, 1, 2)
    cluster.apply_steps(DismissFailures("grid-2"))
    cluster.assert_refused(RepeatElsewhere(node, name_lines(number)), Code.CONFLICT)


def test_a_line_is_not_repeated_after_its_node_has_succeeded():
    cluster = build_cluster()
    run_lines(cluster, "a", fail_job, 1)
    run_lines(cluster, "a", complete_job, 2)
    cluster.assert_refused(RepeatElsewhere("a", name_lines(1)), Code.CONFLICT)


def test_dependents_return_with_their_last_failed_dependency_unless_a_user_has_cancelled_them():
    cluster = build_cluster()
    dependencies = {"collect": name_lines(1, 2), "report": ("collect",), "unwanted": name_lines(1)}
    cluster.apply_steps(*(add_work(name, "sum", "", depends_on=names) for name, names in dependencies.items()))
    cluster.apply_steps(CancelWork("unwanted"))
    run_lines(cluster, "a", fail_job, 1, 2)
    cluster.apply_steps(RepeatElsewhere("a", name_lines(1)))
    assert list(map(cluster.status, dependencies)) == ["cancelled"] * 3
    cluster.apply_steps(RepeatElsewhere("a", name_lines(2)))
    assert list(map(cluster.status, dependencies)) == ["pending", "pending", "cancelled"]


def test_the_success_of_a_repeated_item_does_not_clear_the_earlier_failures_of_its_node():
    cluster = build_cluster()
    for name in ("early", "late"):
        request = AttributedCommand(RowOrigin(Creator.ADMIN, Purpose.REQUEST), add_work(name, "mine", max_attempts=1))
        cluster.apply_steps(request, assign_work(name, "a"), start_job(name), fail_job(name))
    cluster.apply_steps(RepeatElsewhere("a", ("late",)), assign_work("late", "b"), complete_job("late"))
    assert cluster.state.work["early"].suspected_node == "a"
