"""A user's work item runs the code version with which it was queued, whatever kind of item it is."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine import queries
from statemachine.commands import AttributedCommand, Command
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.plans import PinTemplate
from statemachine.commands.work import CancelWork, RetryWork, RunCommand
from statemachine.errors import Code
from statemachine.feature_levels import FIXED_CODE_VERSIONS, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.work import Reproduces
from statemachine.settings.projects import MAX_VERSIONS, ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Beat
from statemachine.work.project_versions import add_and_select_version, name_code_version, versions_in_use
from tests.support.state_machine import (
    TEMPLATE,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    define_project,
    digest_of,
    given,
    join_node,
)
from tests.support.sweep_steps import add_lines, place_lines

OLD, NEW = (ProjectVersion(digit * 64, commit=digit * 40) for digit in "ab")
ITEM = "grid-1"


def as_user(command: Command) -> Command:
    return AttributedCommand(RowOrigin(Creator.ADMIN, Purpose.REQUEST), command)


REQUESTS = {
    "run": as_user(RunCommand(ITEM, ("true",), 1_000, project="othello")),
    "line": as_user(add_lines(1, project="othello")),
    "template": as_user(add_work(ITEM)),
}
each_kind = pytest.mark.parametrize("request_", REQUESTS.values(), ids=REQUESTS)


def given_item_of_old_code(request: Command, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    template = change_setting(f"template/{TEMPLATE}", Template(("play",), project="othello"))
    return given(join_node("a"), define_project(OLD), template, request, define_project(NEW, OLD), level=level)


def assign_and_get_version(cluster: StateMachineCluster) -> ProjectVersion | None:
    cluster.apply_steps(assign_work(ITEM, "a"))
    return queries.node_job_assignments(cluster.state, "a")[0].version


@each_kind
def test_an_item_keeps_its_version_through_an_update_a_repeated_request_and_a_retry(request_: Command):
    cluster = given_item_of_old_code(request_)
    cluster.apply_steps(request_, CancelWork(ITEM), RetryWork(ITEM))
    assert assign_and_get_version(cluster) == OLD


@each_kind
def test_an_earlier_level_runs_the_selected_version(request_: Command):
    assert assign_and_get_version(given_item_of_old_code(request_, FIXED_CODE_VERSIONS - 1)) == NEW


@each_kind
@pytest.mark.parametrize("steps", [(), (CancelWork(ITEM),)], ids=["pending", "finished"])
def test_a_retry_can_ask_for_the_current_version(request_: Command, steps: tuple[Command, ...]):
    cluster = given_item_of_old_code(request_)
    cluster.apply_steps(*steps, RetryWork(ITEM, current_code=True))
    assert versions_in_use(cluster.state) == {NEW.digest}
    assert assign_and_get_version(cluster) == NEW


def test_an_item_of_the_pipeline_follows_the_selection():
    cluster = given_item_of_old_code(add_work(ITEM))
    cluster.apply_steps(RetryWork(ITEM, current_code=True))
    assert not cluster.state.work[ITEM].spec.version
    assert assign_and_get_version(cluster) == NEW


def test_the_items_of_tests_and_reproductions_refuse_other_code():
    cluster = given_item_of_old_code(REQUESTS["template"])
    cluster.apply_steps(as_user(add_work("match", template=cluster.apply_steps(PinTemplate(TEMPLATE, "go")))))
    cluster.state.work[ITEM] = replace(cluster.state.work[ITEM], reproduces=Reproduces("model", OLD.digest, False))
    for name in ("match", ITEM):
        cluster.assert_refused(RetryWork(name, current_code=True), Code.INVALID)


@each_kind
def test_a_version_stays_listed_while_an_item_may_run_it(request_: Command):
    cluster = given_item_of_old_code(request_)
    cluster.assert_refused(define_project(NEW), Code.CONFLICT)
    assert name_code_version(cluster.state, OLD.digest) == OLD.title
    cluster.apply_steps(CancelWork(ITEM), define_project(NEW))
    assert name_code_version(cluster.state, OLD.digest) == OLD.digest[:12]
    cluster.assert_refused(RetryWork(ITEM), Code.CONFLICT)
    cluster.apply_steps(RetryWork(ITEM, current_code=True))


def test_the_versions_of_finished_items_leave_only_a_full_list():
    versions = [ProjectVersion(digest_of(str(number))) for number in range(MAX_VERSIONS + 2)]
    digests = {version.digest for version in versions}
    project = ProjectVersions((versions[0],), versions[0].digest)
    for version in versions[1:]:
        project = add_and_select_version(project, version, {versions[0].digest}, digests)
    assert project.versions == (versions[0], *versions[3:])


@each_kind
@pytest.mark.parametrize("broken", [OLD, NEW], ids=["own", "selected"])
def test_only_a_failed_build_of_its_own_version_keeps_an_item_off_a_node(request_: Command, broken: ProjectVersion):
    cluster = given_item_of_old_code(request_)
    cluster.apply_steps(RecordHeartbeats((Beat("a", 1, programs={broken.digest: "the build failed"}),)))
    if broken == OLD:
        cluster.assert_refused(assign_work(ITEM, "a"), Code.INELIGIBLE)
    else:
        assert assign_and_get_version(cluster) == OLD


def test_lines_share_a_job_only_if_they_have_the_same_version():
    cluster = given_item_of_old_code(REQUESTS["line"])
    assert cluster.apply_steps(add_lines(1, 2, project="othello")) == {"queued": 1, "version": NEW.digest}
    cluster.assert_refused(add_lines(3, project="othello", version=digest_of("unknown")), Code.INVALID)
    cluster.apply_steps(add_lines(3, project="othello", version=OLD.digest))
    cluster.assert_refused(place_lines(1, 2), Code.INELIGIBLE)
    cluster.apply_steps(place_lines(1, 3))
    assert queries.node_job_assignments(cluster.state, "a")[0].version == OLD
    assert cluster.state.index.item_versions == {("grid", OLD.digest): 2, ("grid", NEW.digest): 1}
