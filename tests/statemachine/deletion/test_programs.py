"""The deletion of templates and projects."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.models import KeepModel
from statemachine.commands.plans import EndPlan, StartPlan
from statemachine.commands.searches import EndSearch, StartOptionSearch, StartSearch
from statemachine.commands.work import CancelWork, RetryWork, RunCommand
from statemachine.deletion.resources import plan_deletion
from statemachine.errors import Code
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Dimension, Format
from tests.support.deletions import delete
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    define_game_config,
    define_project,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    produce_models,
)

TEMPLATE, PROJECT = "template/run", "project/othello"
CODE, MODEL = digest_of("code"), digest_of("model")
SPACE = (Dimension("p0", "0", "1"),)


@pytest.fixture
def cluster() -> StateMachineCluster:
    return given(
        join_node("a"),
        RegisterArtifact(CODE, 5, "project", "", "a"),
        define_project(ProjectVersion(CODE)),
        define_template(project="othello"),
        define_template("other"),
    )


def list_obstacles(cluster: StateMachineCluster, resource: str) -> list[tuple[str, str]]:
    return [(obstacle.kind, obstacle.name) for obstacle in plan_deletion(cluster.state, resource).obstacles]


def test_a_project_is_deleted_with_its_templates_and_leaves_its_archives_to_retention(cluster):
    cluster.apply_steps(*produce_models(add_work("w", "training", template="other"), "model"), KeepModel(MODEL, True))
    cluster.apply_steps(delete(PROJECT))
    assert list(cluster.state.settings) == ["template/other"]
    assert (cluster.state.project("othello"), cluster.state.template("run")) == (None, None)
    assert CODE in cluster.state.artifacts


@pytest.mark.parametrize("resource", ["template/missing", "project/missing"])
def test_an_unknown_name_is_refused(cluster, resource):
    cluster.assert_refused(DeleteResource(resource, "1-a"), Code.NOT_FOUND, "missing")


@pytest.mark.parametrize("resource", [TEMPLATE, PROJECT])
@pytest.mark.parametrize(
    ("steps", "command", "remedy"),
    [
        (
            [define_game_config(), add_work(f"selfplay-{CONFIG}-1")],
            f"configs delete {CONFIG}",
            delete(f"config/{CONFIG}", stop=True),
        ),
        ([add_work("mine")], "jobs cancel mine", CancelWork("mine")),
        (
            [add_work("mine"), assign_work("mine", "a"), CancelWork("mine")],
            "logs --follow mine",
            fail_job("mine", "stopped"),
        ),
        (
            [StartSearch("tune", SPACE, add_work("w", "search"), "loss")],
            "search cancel tune",
            EndSearch("tune", "cancelled", "x"),
        ),
        (
            [*produce_models(add_work("w", "training"), "model"), KeepModel(MODEL, True)],
            f"models unpin {CONFIG} g1",
            KeepModel(MODEL, False),
        ),
    ],
)
def test_an_obstacle_prevents_the_deletion_until_it_is_removed(cluster, resource, steps, command, remedy):
    cluster.apply_steps(*steps)
    assert len(list_obstacles(cluster, resource)) == 1
    cluster.assert_refused(delete(resource), Code.CONFLICT, command)
    cluster.apply_steps(remedy, delete(resource))
    assert resource not in cluster.state.settings


def test_a_command_protects_its_project_and_is_not_retried_without_it(cluster):
    cluster.apply_steps(
        RunCommand("inside", ("true",), 1_000, project="othello"), RunCommand("outside", ("true",), 1_000)
    )
    assert list_obstacles(cluster, PROJECT) == [("item", "inside")]
    cluster.apply_steps(CancelWork("inside"), delete(PROJECT))
    cluster.assert_refused(RetryWork("inside"), Code.CONFLICT, PROJECT)


def test_a_template_that_only_a_branch_uses_is_protected(cluster):
    branch = BranchSpec(f"{CONFIG}.b", CONFIG, "b", {"training.stage.template": '"other"'}, anew=True)
    cluster.apply_steps(define_game_config(), StartBranches((branch,)))
    assert list_obstacles(cluster, "template/other") == [("branch", branch.branch)]
    cluster.apply_steps(EndBranch(branch.branch, "cancelled", "x"), delete("template/other"))


def test_running_tests_need_the_project_but_not_the_template(cluster):
    config = define_game_config()
    cluster.apply_steps(
        config,
        RegisterArtifact(MODEL, 5, "model", CONFIG, "a"),
        StartPlan("ab", CONFIG, Format.FIXED, ("heuristic", "random"), 100),
        StartPlan("over", CONFIG, Format.FIXED, ("heuristic", "random"), 100),
        EndPlan("over", "cancelled"),
        StartGauntlet("gate", CONFIG, MODEL, "random"),
        StartOptionSearch("tune", SPACE, add_work("w", "search"), "score", names=("Margin",)),
        replace(config, value=config.value.replace('"run"', '"other"')),
    )
    cluster.apply_steps(delete(TEMPLATE))
    assert list_obstacles(cluster, PROJECT) == [("test", "ab"), ("test", "gate"), ("search", "tune")]
    assert list_obstacles(cluster, "template/other") == [("config", CONFIG)]


@pytest.mark.parametrize(
    "change", [define_template("new", project="othello"), define_project(ProjectVersion(digest_of("new code")))]
)
def test_a_confirmation_does_not_cover_a_new_template_or_version(cluster, change):
    command = delete(PROJECT)(cluster)
    cluster.apply_steps(change)
    cluster.assert_refused(command, Code.CONFLICT)


def test_a_deleted_template_is_not_seeded_or_retried_until_a_user_creates_it(cluster):
    cluster.apply_steps(add_work("mine"), CancelWork("mine"), delete(TEMPLATE))
    cluster.assert_refused(RetryWork("mine"), Code.CONFLICT, TEMPLATE)
    cluster.assert_refused(replace(define_template(), by="bootstrap"), Code.CONFLICT, TEMPLATE)
    cluster.apply_steps(define_template(), RetryWork("mine"))
