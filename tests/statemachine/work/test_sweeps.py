"""The lines of a sweep are work items, which are queued at most once and have a derived template."""

from __future__ import annotations

from typing import Any

import pytest

from statemachine import queries
from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact
from statemachine.commands.searches import StartSearch
from statemachine.commands.sweeps import SweepLine
from statemachine.commands.work import AddWork, CancelWork, RetryWork
from statemachine.deletion.resources import plan_deletion
from statemachine.errors import Code
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL, SWEEPS
from statemachine.generated_ids import build_result_directory_name
from statemachine.schema.work import SHARED_ITEM_NAME, SWEEP_TEMPLATE_PREFIX
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Dimension, Input, Needs
from tests.support.deletions import delete
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    claim_work,
    complete_job,
    define_project,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    start_job,
)
from tests.support.sweep_steps import SWEEP, add_lines, name_lines, place_lines

CODE, PROJECT = digest_of("code"), "project/othello"


def given_project() -> StateMachineCluster:
    return given(join_node("a"), RegisterArtifact(CODE, 5, "project", "", "a"), define_project(ProjectVersion(CODE)))


def test_a_repeated_submission_queues_only_the_new_lines():
    cluster = given()
    events = cluster.events()
    assert cluster.apply_steps(add_lines(1, 2, at_ms=5)) == 2
    assert cluster.events() == events
    cluster.apply_steps(CancelWork("grid-1"))
    assert cluster.apply_steps(add_lines(1, 2, 4, at_ms=9)) == 1
    assert {name: (item.line, item.status) for name, item in cluster.state.work.items()} == {
        "grid-1": ("echo 1", "cancelled"),
        "grid-2": ("echo 2", "pending"),
        "grid-4": ("echo 4", "pending"),
    }


@pytest.mark.parametrize("change", [{"priority": 9}, {"lines": (SweepLine(1, "echo 1"), SweepLine(2, "false"))}])
def test_a_changed_line_refuses_the_whole_submission(change: dict[str, Any]):
    given(add_lines(2)).assert_refused(add_lines(1, 2, **change), Code.CONFLICT, "grid-2")


def test_a_line_does_not_replace_another_item_with_its_id():
    given(add_work("grid-2", SWEEP, "")).assert_refused(add_lines(1, 2), Code.CONFLICT, "grid-2")


@pytest.mark.parametrize(
    ("fields", "code", "value"),
    [
        ({"work_type": "training"}, Code.INVALID, "training"),
        ({"work_type": "command"}, Code.INVALID, "command"),
        ({"work_type": SHARED_ITEM_NAME}, Code.INVALID, SHARED_ITEM_NAME),
        ({"needs": Needs(nodes=2)}, Code.INVALID, "nodes"),
        ({"project": "unknown"}, Code.NOT_FOUND, "unknown"),
        ({"depends_on": ("missing",)}, Code.INVALID, "missing"),
    ],
)
def test_an_invalid_sweep_is_refused(fields: dict[str, Any], code: Code, value: str):
    given().assert_refused(add_lines(1, **fields), code, value)


def test_a_line_runs_in_the_code_and_with_the_interpreter_of_its_project():
    cluster = given_project()
    cluster.apply_steps(add_lines(1), add_lines(2, project="othello"))
    cluster.apply_steps(assign_work("grid-1", "a"), assign_work("grid-2", "a"))
    cluster.apply_steps(define_template(project="othello", defaults={"python": "/opt/python"}))
    outside, inside = queries.node_job_assignments(cluster.state, "a")
    assert outside.template
    assert inside.template
    assert (outside.lines, outside.template.project, outside.template.defaults) == ({"grid-1": "echo 1"}, "", {})
    assert (inside.job.version, inside.template.defaults) == (CODE, {"python": "/opt/python"})
    assert outside.is_result_optional


@pytest.mark.parametrize("level", [SWEEPS - 1, SUPPORTED_FEATURE_LEVEL])
def test_no_other_work_can_name_the_template_of_sweeps(level: int):
    """Earlier releases refuse these commands too, and may be replicas of the same log."""
    cluster = given(level=level)
    item = AddWork("w", "search", template=SWEEP_TEMPLATE_PREFIX)
    cluster.assert_refused(item, Code.INVALID)
    cluster.assert_refused(StartSearch("tune", (Dimension("x", "0", "1"),), item, "loss"), Code.INVALID)


def test_an_external_worker_gets_no_line():
    assert given(add_lines(1)).apply_steps(claim_work("claim")) == []


@pytest.mark.parametrize(("error_class", "status"), [("user", "failed"), ("preempted", "pending")])
def test_only_an_interrupted_line_is_repeated_and_no_line_blames_its_node(error_class: str, status: str):
    cluster = given(join_node("a"), add_lines(1), assign_work("grid-1", "a"), start_job("grid-1"))
    cluster.apply_steps(fail_job("grid-1", error_class))
    assert cluster.status("grid-1") == status
    assert count_recorded_failures(cluster.state.peers["a"]) == 0


def test_a_later_line_does_not_clear_the_failure_of_another():
    cluster = given(join_node("a"), add_lines(1), assign_work("grid-1", "a"), fail_job("grid-1")).advance_time(1_000)
    cluster.apply_steps(add_lines(2), assign_work("grid-2", "a"), complete_job("grid-2", counts={}))
    assert not cluster.state.work["grid-1"].cleared


def test_a_sweep_is_one_obstacle_to_the_deletion_of_its_project_and_is_not_retried_without_it():
    cluster = given_project()
    cluster.apply_steps(add_lines(1, 2, 3, project="othello"), add_lines(1, work_type="other"), place_lines(1, 2))
    shared_item = cluster.job("grid-1").work
    cluster.apply_steps(*map(CancelWork, name_lines(1, 2)))
    assert [obstacle.name for obstacle in plan_deletion(cluster.state, PROJECT).obstacles] == [SWEEP]
    cluster.apply_steps(CancelWork("grid-3"))
    cluster.assert_refused(delete(PROJECT), Code.CONFLICT, f"jobs cancel --type {SWEEP}")
    cluster.apply_steps(fail_job(shared_item, "stopped"), delete(PROJECT), CancelWork("other-1"), RetryWork("other-1"))
    cluster.assert_refused(RetryWork("grid-3"), Code.CONFLICT, PROJECT)


def test_each_item_gets_one_result_directory_of_its_own():
    names = {build_result_directory_name(work) for work in ("a/b-1", "a-b-1", "a_b-1", "a/../b-1")}
    assert len(names) == 4
    assert not any("/" in name for name in names)


def test_a_line_keeps_its_inputs_and_runs_alone():
    model = Input("model:othello/champion", digest_of("g1"))
    lines = tuple(SweepLine(number, "true", (model,)) for number in (1, 2))
    cluster = given(join_node("a"))
    cluster.assert_refused(add_lines(lines=lines), Code.INVALID)
    cluster.apply_steps(RegisterArtifact(model.digest, 5, "input", "", "a"), add_lines(lines=lines))
    assert cluster.apply_steps(add_lines(lines=(SweepLine(1, "true"),))) == 0
    cluster.assert_refused(ForgetArtifact(model.digest), Code.CONFLICT)
    cluster.assert_refused(place_lines(1, 2), Code.INELIGIBLE)
    cluster.apply_steps(assign_work("grid-1", "a"))
    assert [file.digest for file in queries.node_job_assignments(cluster.state, "a")[0].inputs] == [model.digest]
