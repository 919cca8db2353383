"""A user's completed item can be retried if, and only if, one of its output files is lost."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands import AttributedCommand, Command
from statemachine.commands.artifacts import DropHolder, ForgetArtifact
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.work import RetryWork
from statemachine.errors import Code
from statemachine.feature_levels import LOST_RESULT_RETRIES, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Output
from statemachine.work.lost_results import has_lost_result
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    complete_job,
    define_template,
    digest_of,
    given,
    join_node,
    start_job,
)
from tests.support.sweep_steps import add_lines

ITEM, RESULT = "grid-1", Output("out", digest_of("result"), 9, "output")
BY_USER = RowOrigin(Creator.ADMIN, Purpose.REQUEST)
LINE = AttributedCommand(BY_USER, add_lines(1))
RUN_STEPS = (assign_work(ITEM, "a"), start_job(ITEM), complete_job(ITEM, outputs=(RESULT,)))
LOSS = DropHolder(RESULT.digest, "a")


def given_completed_item(request: Command, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    return given(join_node("a"), define_template(), request, *RUN_STEPS, level=level)


@pytest.mark.parametrize("loss", [LOSS, ForgetArtifact(RESULT.digest)], ids=["no copy", "no row"])
@pytest.mark.parametrize("request_", [LINE, AttributedCommand(BY_USER, add_work(ITEM, "report"))], ids=["line", "item"])
def test_a_retry_produces_a_lost_result_again(request_: Command, loss: Command):
    cluster = given_completed_item(request_)
    cluster.assert_refused(RetryWork(ITEM), Code.ILLEGAL_TRANSITION)
    cluster.apply_steps(loss, RetryWork(ITEM), *RUN_STEPS)
    assert cluster.state.work[ITEM].job == f"{ITEM}.2"
    assert not has_lost_result(cluster.state, cluster.state.work[ITEM])


@pytest.mark.parametrize(
    ("request_", "level"),
    [
        (LINE, LOST_RESULT_RETRIES - 1),
        (
            AttributedCommand(RowOrigin(Creator.PIPELINE, Purpose.TRAINING), add_work(ITEM, "export")),
            SUPPORTED_FEATURE_LEVEL,
        ),
        (AttributedCommand(BY_USER, add_work(ITEM, "selfplay")), SUPPORTED_FEATURE_LEVEL),
    ],
    ids=["earlier level", "pipeline", "counted result"],
)
def test_other_completed_items_are_final(request_: Command, level: int):
    cluster = given_completed_item(request_, level)
    cluster.apply_steps(LOSS)
    cluster.assert_refused(RetryWork(ITEM), Code.ILLEGAL_TRANSITION)


def test_an_item_that_no_longer_lists_all_its_inputs_does_not_run_with_the_rest():
    cluster = given_completed_item(LINE)
    cluster.apply_steps(LOSS)
    cluster.state.work[ITEM] = replace(cluster.state.work[ITEM], expired_inputs=1)
    cluster.assert_refused(RetryWork(ITEM), Code.CONFLICT)
