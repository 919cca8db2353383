"""Code versions of a project: the version that a job runs, the version recorded on its files, and invalid input."""

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from statemachine import queries
from statemachine.artifacts import replication
from statemachine.commands.artifacts import AddHolder, ForgetArtifact, RegisterArtifact, ReleaseHolder
from statemachine.commands.peers import RecordHeartbeats
from statemachine.errors import Code
from statemachine.feature_levels import CODE_VERSIONS
from statemachine.settings import Artifacts
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Beat
from statemachine.work.project_versions import (
    MAX_LISTED_VERSIONS,
    PROJECT,
    add_and_select_version,
    add_version_without_selecting,
    list_unchecked_versions,
    versions_in_use,
)
from tests.support.messages import words_in
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_game_config,
    games_file,
    given,
    join_node,
)

OLD, NEW = (ProjectVersion(digit * 64, commit=digit * 40) for digit in "ab")
BOTH = ProjectVersions((OLD, NEW), selected=OLD.digest)
PROGRAM = Template(("play",), project="othello")


def test_a_job_keeps_the_version_that_was_selected_when_it_was_granted_and_its_files_name_it():
    cluster = given(join_node("a", slots=2), change_setting("project/othello", BOTH))
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", PROGRAM), add_work("w1"), assign_work("w1", "a"))
    cluster.apply_steps(
        change_setting("project/othello", replace(BOTH, selected=NEW.digest)), add_work("w2"), assign_work("w2", "a")
    )
    first, second = queries.node_job_assignments(cluster.state, "a")
    assert (first.version, second.version) == (OLD, NEW)
    assert first.packed is not None
    assert first.packed.digest == OLD.digest
    file = games_file("g", 10)
    cluster.apply_steps(complete_job("w1", outputs=(file,)))
    assert cluster.state.artifacts[file.digest].version == OLD.digest


def test_a_node_that_cannot_build_a_version_gets_jobs_of_the_next_one():
    cluster = given(join_node("a", slots=2), change_setting("project/othello", BOTH))
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", PROGRAM), add_work("w1"))
    cluster.apply_steps(
        RecordHeartbeats((Beat("a", 1, programs={OLD.digest: "its build failed", "other": "no tree"}),))
    )
    cluster.assert_placement_refused(assign_work("w1", "a"), "program", "its build failed")
    cluster.apply_steps(join_node("b"), add_work("w2"), assign_work("w2", "b"))
    cluster.apply_steps(change_setting("project/othello", replace(BOTH, selected=NEW.digest)), assign_work("w1", "a"))
    assert cluster.job("w1").version == NEW.digest


@pytest.mark.parametrize("template", [Template(("play",)), PROGRAM])
def test_a_job_without_a_known_project_has_no_version(template):
    cluster = given(join_node("a"), change_setting(f"template/{TEMPLATE}", template), add_work("w1"))
    cluster.apply_steps(assign_work("w1", "a"))
    [found] = queries.node_job_assignments(cluster.state, "a")
    assert found.job.version is UNSET
    assert found.version is found.packed is None


@pytest.mark.parametrize(
    ("name", "value", "why"),
    [
        ("project/othello", replace(BOTH, selected="c" * 64), "c" * 12),
        ("template/play", replace(PROGRAM, tree="/opt/othello"), r"tree.*project|project.*tree"),
    ],
)
def test_inconsistent_versions_are_rejected(name, value, why):
    with pytest.raises(ValueError, match=why):
        settings_codec.decode_setting_json(name, settings_codec.encode(value))


def test_versions_wait_for_their_feature_level():
    cluster = given(level=CODE_VERSIONS - 1)
    for one in (change_setting("project/othello", BOTH), change_setting("template/play", PROGRAM)):
        cluster.assert_refused(one, Code.INVALID)


def test_a_version_is_called_by_its_digest_and_commit():
    assert words_in(OLD.title) >= {"a" * 12, "a" * 10}
    assert replace(OLD, clean=False).title == f"{OLD.title}-dirty"
    assert replace(OLD, commit="", clean=False).title == "a" * 12


def test_the_oldest_versions_leave_the_list_but_none_that_is_used():
    project, used = ProjectVersions((OLD,), selected=OLD.digest), {OLD.digest}
    made = [ProjectVersion(f"{number:064x}") for number in range(MAX_LISTED_VERSIONS + 2)]
    for one in made:
        project = add_and_select_version(project, one, used)
        assert project.selected == one.digest
    assert project.versions == (OLD, *made[3:])
    again = add_and_select_version(project, replace(made[5], commit="c"), set(project.versions))
    assert [one.digest for one in again.versions[-2:]] == [made[-1].digest, made[5].digest]
    assert len(again.versions) == MAX_LISTED_VERSIONS
    back = add_and_select_version(replace(project, selected=made[3].digest), NEW, used)
    assert back.versions[:3] == (OLD, made[3], made[5])


def test_versions_of_jobs_that_are_not_over_are_used():
    cluster = given(join_node("a", slots=2), change_setting("project/othello", BOTH))
    cluster.apply_steps(add_work("w0"), assign_work("w0", "a"))
    assert versions_in_use(cluster.state) == set()
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", PROGRAM), add_work("w1"), assign_work("w1", "a"))
    assert versions_in_use(cluster.state) == {OLD.digest}
    cluster.apply_steps(complete_job("w1"))
    assert versions_in_use(cluster.state) == set()


def test_a_listed_version_is_not_forgotten_and_has_as_many_copies_as_a_model():
    cluster = given(*(join_node(name, labels=("storage",)) for name in "abc"))
    cluster.apply_steps(RegisterArtifact(OLD.digest, 500, PROJECT, "", "a"), change_setting("project/othello", BOTH))
    cluster.assert_refused(ForgetArtifact(OLD.digest), Code.CONFLICT, OLD.digest, "project")
    assert len(replication.plan_copies(cluster.state).copies) == 1
    cluster.apply_steps(AddHolder(OLD.digest, "b"))
    cluster.assert_refused(ReleaseHolder(OLD.digest, "a"), Code.CONFLICT, 2)
    cluster.apply_steps(change_setting("artifacts", Artifacts(copies={PROJECT: 1})), ReleaseHolder(OLD.digest, "a"))
    cluster.apply_steps(
        change_setting("project/othello", ProjectVersions((NEW,), NEW.digest)), ForgetArtifact(OLD.digest)
    )


def test_versions_for_tests_never_displace_the_selected_previous_or_newest_version() -> None:
    previous, selected, newest, *patches = (ProjectVersion(f"{n:064x}") for n in range(2 * MAX_LISTED_VERSIONS))
    project = ProjectVersions((previous, selected, newest), selected.digest, before=previous.digest)
    for patch in patches:
        project = add_version_without_selecting(project, patch, ())
    assert (project.selected, project.before) == (selected.digest, previous.digest)
    assert project.versions == (previous, selected, *patches[3 - MAX_LISTED_VERSIONS :], newest)


@pytest.mark.parametrize(("has_varied_games", "expected"), [(False, [OLD.digest]), (True, []), (UNSET, [])])
def test_only_a_referee_that_is_known_to_lack_the_check_for_repeated_games_is_listed(has_varied_games, expected):
    versions = replace(OLD, has_varied_games=has_varied_games), replace(NEW, has_varied_games=False)
    cluster = given(change_setting("project/othello", replace(BOTH, versions=versions)))
    assert list_unchecked_versions(cluster.state, "unknown") == []
    cluster.apply_steps(define_game_config())
    assert list_unchecked_versions(cluster.state, CONFIG) == []
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", PROGRAM))
    assert list_unchecked_versions(cluster.state, CONFIG) == expected
