"""When the pipeline replaces a failed item."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers.work_items import ItemSeries, add_upstream_inputs, choose_next_item_name
from statemachine.commands.work import CancelWork
from statemachine.conditions import Wait
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Take
from tests.support.state_machine import (
    add_work,
    assign_work,
    complete_job,
    define_game_config,
    define_project,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
)


@pytest.mark.parametrize("failed_item", ["t-0", "shuffle"])
@pytest.mark.parametrize(
    ("change", "next_name"),
    [
        (define_project(ProjectVersion(digest_of("fix"))), "t-1"),
        (define_template(project="othello", nice=1), "t-1"),
        (define_game_config(), "t-1"),
        (define_template("unrelated"), None),
    ],
)
def test_a_change_that_may_fix_a_failure_skips_the_delay(failed_item, change, next_name):
    project = define_project(ProjectVersion(digest_of("bug")))
    cluster = given(project, define_template(project="othello"), join_node("a"))
    cluster.apply_steps(add_work(failed_item, "report", max_attempts=1))
    if failed_item != "t-0":
        cluster.apply_steps(add_work("t-0", "training", depends_on=(failed_item,)))
    cluster.apply_steps(assign_work(failed_item, "a"), fail_job(failed_item))
    cluster.advance_time(1)
    obstacle = choose_next_item_name(cluster.state, ItemSeries("t"))
    assert (obstacle.code, obstacle.work) == (Wait.RETRY, failed_item)
    cluster.apply_steps(change)
    assert choose_next_item_name(cluster.state, ItemSeries("t")) == (next_name or obstacle)


@pytest.mark.parametrize("cancelled_item", ["t-0", "prepare"])
def test_a_cancellation_causes_no_delay(cancelled_item):
    cluster = given(add_work("prepare", "report"), add_work("t-0", "training", depends_on=("prepare",)))
    cluster.apply_steps(CancelWork(cancelled_item))
    assert choose_next_item_name(cluster.state, ItemSeries("t")) == "t-1"


def test_a_cancellation_for_a_missing_output_is_delayed_like_a_failure():
    training = add_upstream_inputs(add_work("t-0", "training"), Take("data", "prepare"))
    cluster = given(join_node("a"), add_work("prepare", "report"), training)
    cluster.apply_steps(assign_work("prepare", "a"), complete_job("prepare"))
    assert cluster.status("t-0") == "cancelled"
    assert choose_next_item_name(cluster.state, ItemSeries("t")).code is Wait.RETRY
