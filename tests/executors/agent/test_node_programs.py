"""Which programs a node reports in its heartbeat, and when it retries a code version."""

from __future__ import annotations

import pytest

from executors.agent.node_programs import MAX_CHARS, ProgramFailureTracker, limit_program_status
from statemachine import queries
from statemachine.commands import encode_command, explain_invalid_command
from statemachine.commands.artifacts import AddHolder, DropHolder, RegisterArtifact
from statemachine.commands.peers import RecordHeartbeats
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Beat
from tests.support.state_machine import TEMPLATE, define_project, define_template, digest_of, given, join_node

LOST, BROKEN = digest_of("lost"), digest_of("broken")


def test_a_new_holder_ends_the_pause_after_a_failed_fetch_but_not_after_a_failed_build() -> None:
    cluster = given(join_node("a"), *(RegisterArtifact(digest, 1, "project", "", "a") for digest in (LOST, BROKEN)))
    programs = ProgramFailureTracker()
    programs.record_fetch_failure(queries.resolve_input(cluster.state, "project", LOST))
    for digest in (LOST, BROKEN):
        programs.record_failure(digest, "failure", 0.0)

    def paused() -> set[str]:
        programs.allow_refetch_from_new_sources(cluster.state)
        return set(programs.list_current_failures(1.0))

    assert paused() == {LOST, BROKEN}
    cluster.apply_steps(DropHolder(LOST, "a"), DropHolder(BROKEN, "a"))
    assert paused() == {LOST, BROKEN}
    cluster.apply_steps(AddHolder(LOST, "a"), AddHolder(BROKEN, "a"))
    assert paused() == {BROKEN}


@pytest.mark.parametrize("old_status", ["", "x" * MAX_CHARS], ids=["built", "failed"])
def test_a_year_of_code_versions_fits_into_a_heartbeat_with_the_current_programs(old_status: str) -> None:
    versions = [ProjectVersion(digest_of(str(number))) for number in range(12 * 365)]
    selected, *listed = versions[-20:]
    archive = RegisterArtifact(selected.digest, 1, "project", "", "a")
    cluster = given(join_node("a"), archive, define_template(), define_project(selected, *listed))
    current = {TEMPLATE: "no such file", selected.digest: "", **{version.digest: "" for version in listed}}
    status = {version.digest: old_status for version in versions} | current

    reported = limit_program_status(status, cluster.state)

    assert current.items() <= reported.items()
    assert explain_invalid_command(encode_command(RecordHeartbeats((Beat("a", 1, programs=reported),)))) == ""
