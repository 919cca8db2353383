"""The facts that a branch stores for its comparison: the start of the machine time, and the final test."""

from __future__ import annotations

import pytest
from msgspec import UNSET

from statemachine.accounting import spending
from statemachine.commands.branches import CompareBranch, EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.plans import StartPlan
from statemachine.deletion.config_rows import collect_config_rows
from statemachine.deletion.configs import plan_config_deletion
from statemachine.errors import Code
from statemachine.feature_levels import BRANCH_VERDICTS, SUPPORTED_FEATURE_LEVEL
from statemachine.generated_ids import build_branch_test_id
from statemachine.settings.templates import Template
from statemachine.types import Format
from tests.statemachine.experiments.test_branches import RATE, SLOW, config, promoted, spec
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    fail_job,
    given,
    join_node,
    participant,
    start_job,
)

END = EndBranch(SLOW, "cancelled", "enough")
TEST = StartPlan(
    build_branch_test_id(SLOW, 1), CONFIG, Format.SEQUENTIAL, (participant("own"), participant("first")), 100
)


def start_parent(level: int = SUPPORTED_FEATURE_LEVEL):
    template = change_setting(f"template/{TEMPLATE}", Template(("run",)))
    return given(
        join_node("a"), template, change_setting(f"config/{CONFIG}", config()), *promoted("first"), level=level
    )


def start_trained_branch():
    cluster = start_parent()
    cluster.apply_steps(StartBranches((spec(),)), *promoted("own", "first", SLOW))
    return cluster


def plan_deletion(cluster):
    return plan_config_deletion(cluster.state, collect_config_rows(cluster.state, CONFIG), stop=True, at_ms=0)


@pytest.mark.parametrize(("level", "is_charged"), [(BRANCH_VERDICTS - 1, True), (SUPPORTED_FEATURE_LEVEL, False)])
def test_the_parent_is_not_charged_for_the_time_that_its_jobs_ran_before_the_branch(level, is_charged):
    cluster = start_parent(level)
    cluster.apply_steps(add_work("long"), assign_work("long", "a"))
    cluster.advance_time(20_000, beating=["a"])
    cluster.apply_steps(StartBranches((spec(),)))
    parent_ms = spending.compute_spending_by_config(cluster.state, [CONFIG])[CONFIG].machine_ms
    assert (parent_ms - cluster.state.branches[SLOW].start.machine_ms >= 20_000) == is_charged


def start_job_of_branch():
    cluster = start_parent()
    cluster.apply_steps(
        StartBranches((spec(),)), add_work("own", config=SLOW), assign_work("own", "a"), start_job("own")
    )
    return cluster.advance_time(5_000, beating=["a"])


def measure_branch_ms(cluster) -> int:
    return spending.compute_spending_by_config(cluster.state, [SLOW])[SLOW].machine_ms


def test_a_branch_does_not_pay_for_a_silent_node():
    cluster = start_job_of_branch()
    cluster.advance_time(cluster.state.timing.suspect_after_ms + 5_000)
    assert cluster.job("own").actual == "running"
    assert 0 < measure_branch_ms(cluster) <= 5_000


def test_the_spending_of_a_finished_branch_stays_the_same_while_its_jobs_stop():
    cluster = start_job_of_branch()
    cluster.apply_steps(END)
    cluster.advance_time(5_000, beating=["a"])
    assert measure_branch_ms(cluster) == 5_000
    cluster.apply_steps(fail_job("own", "stopped"))
    assert measure_branch_ms(cluster) == 5_000


def test_a_branch_keeps_the_values_that_its_parent_had():
    cluster = start_parent()
    cluster.apply_steps(StartBranches((spec(),), {RATE: "0.001"}))
    assert cluster.copy_via_snapshot().state.branches[SLOW].parent_values == {RATE: "0.001"}


def test_a_finished_branch_is_compared_once_and_later_work_of_the_parent_does_not_count():
    cluster = start_trained_branch()
    cluster.assert_refused(CompareBranch(SLOW, TEST), Code.ILLEGAL_TRANSITION)
    cluster.apply_steps(END, CompareBranch(SLOW, TEST))
    spent = cluster.state.totals[CONFIG].spent
    cluster.apply_steps(add_work("later"), assign_work("later", "a"))
    cluster.advance_time(5_000, beating=["a"])
    cluster.apply_steps(complete_job("later"))
    cluster.assert_refused(CompareBranch(SLOW), Code.ILLEGAL_TRANSITION)
    comparison = cluster.copy_via_snapshot().state.branches[SLOW].comparison
    assert (comparison.parent_spent, cluster.state.plans[comparison.test].spec) == (spent, TEST)
    assert cluster.state.totals[CONFIG].spent != spent


def test_a_branch_that_resumes_is_compared_again():
    cluster = start_trained_branch()
    cluster.apply_steps(TakeOverBranch(SLOW, "good"), CompareBranch(SLOW), TakeBackBranch(SLOW, "bad"))
    assert cluster.state.branches[SLOW].comparison is UNSET
    cluster.apply_steps(END)
    assert cluster.state.branches[SLOW].is_comparison_due


def test_a_branch_that_ended_at_an_earlier_level_gets_no_test():
    cluster = start_parent(BRANCH_VERDICTS - 1)
    cluster.apply_steps(StartBranches((spec(),)), END)
    assert cluster.state.branches[SLOW].comparison is UNSET


def test_only_the_test_of_a_user_blocks_the_deletion_of_the_config():
    cluster = start_trained_branch()
    cluster.apply_steps(END)
    before = plan_deletion(cluster)
    cluster.apply_steps(CompareBranch(SLOW, TEST))
    after = plan_deletion(cluster)
    assert (after.obstacles, after.confirmation) == ((), before.confirmation)
    cluster.apply_steps(StartPlan("mine", CONFIG, TEST.format, TEST.players, 100))
    assert [row.name for row in plan_deletion(cluster).obstacles] == ["mine"]
