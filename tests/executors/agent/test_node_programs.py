"""A node retries a version of a project as soon as its packed code is available again."""

from __future__ import annotations

from executors.agent.node_programs import ProgramFailureTracker
from statemachine import queries
from statemachine.commands.artifacts import AddHolder, DropHolder, RegisterArtifact
from tests.support.state_machine import digest_of, given, join_node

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
