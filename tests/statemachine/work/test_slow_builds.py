"""A job that waits for the build of its code version says so."""

import pytest

from statemachine.commands.jobs import ReportJob
from statemachine.commands.peers import RecordHeartbeats
from statemachine.feature_levels import REWORDED_TEXTS, SUPPORTED_FEATURE_LEVEL
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Beat
from statemachine.work.project_versions import describe_build_job_waits_for
from tests.support.state_machine import (
    TEMPLATE,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    given,
    join_node,
)

VERSION = ProjectVersion("b" * 64)


def building(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Return a cluster whose job for w1 is starting on a node that has not built its version."""
    cluster = given(join_node("a"), level=level)
    cluster.apply_steps(change_setting("project/othello", ProjectVersions((VERSION,), VERSION.digest)))
    cluster.apply_steps(
        change_setting(f"template/{TEMPLATE}", Template(("play",), project="othello")),
        add_work("w1"),
        assign_work("w1", "a"),
    )
    cluster.apply_steps(ReportJob("w1.1", cluster.job("w1").fence, "starting"))
    return cluster


def test_a_starting_job_waits_for_a_build_until_its_node_reports_the_version():
    cluster = building()
    assert VERSION.title in describe_build_job_waits_for(cluster.state, cluster.job("w1"))
    cluster.apply_steps(RecordHeartbeats((Beat("a", 1, programs={VERSION.digest: ""}),)))
    assert describe_build_job_waits_for(cluster.state, cluster.job("w1")) == ""


@pytest.mark.parametrize("level", [REWORDED_TEXTS - 1, SUPPORTED_FEATURE_LEVEL])
def test_the_start_timeout_names_the_build_from_level_4(level):
    cluster = building(level)
    for _ in range(1_000):
        if cluster.advance_time(5_000, beating=["a"]).job("w1").reason:
            break
    assert cluster.job("w1").reason
    assert (VERSION.title in cluster.job("w1").reason) == (level >= REWORDED_TEXTS)
