"""One command deletes a sweep with its results, and nothing that another item needs."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from statemachine.commands.artifacts import RegisterArtifact, RemoveArtifacts
from statemachine.commands.deletions import DeleteResource, PurgeSweep
from statemachine.commands.jobs import FailJob
from statemachine.commands.work import CancelWork, RetryWork, RunCommand
from statemachine.deletion.plans import DeletedContents
from statemachine.deletion.resources import plan_deletion
from statemachine.deletion.sweeps import list_sweeps_being_purged
from statemachine.errors import Code
from statemachine.feature_levels import KEPT_RESULTS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.types import Input
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.command_archives import build_archive, complete_shared_job, complete_with_archive, fail_with_archive
from tests.support.deletions import confirm_deletion, delete, list_rows_that_mention
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    define_template,
    given,
    join_node,
    rows_digest,
    start_job,
)
from tests.support.sweep_steps import SWEEP, add_lines, place_lines

RESOURCE = f"sweep/{SWEEP}"
SHARED, LAST, FAILED = build_archive("shared", 100), build_archive("last", 20), build_archive("failed", 3)


@pytest.fixture
def cluster() -> Iterator[StateMachineCluster]:
    """A finished sweep: three lines have shared a job, and a fourth has failed."""
    cluster = given(
        join_node("a"),
        add_lines(1, 2, 3, 4),
        *complete_shared_job(1, 2, 3, archive=SHARED, last_archive=LAST),
        *fail_with_archive("grid-4", FAILED),
    )
    yield cluster
    assert cluster.machine.internal_errors == 0, cluster.machine.last_internal_error
    check_rows(cluster.state)
    check_indexes(cluster.state)


@pytest.fixture
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.deletion.sweeps.PURGE_BATCH_ITEMS", 2)


def list_obstacles(cluster: StateMachineCluster) -> list[str]:
    return [obstacle.name for obstacle in plan_deletion(cluster.state, RESOURCE).obstacles]


def test_the_lines_their_jobs_and_their_archives_are_deleted_and_the_name_is_free(cluster):
    assert plan_deletion(cluster.state, RESOURCE).contents == DeletedContents(work_items=4, files=3, size_bytes=123)
    assert not cluster.apply_steps(delete(RESOURCE))["is_purging"]
    state = cluster.state
    assert not any((state.work, state.jobs, state.artifacts, state.tombstones))
    cluster.assert_refused(DeleteResource(RESOURCE, "0-x"), Code.NOT_FOUND, SWEEP)
    assert cluster.apply_steps(add_lines(1, priority=7)) == 1


def test_other_sweeps_and_other_items_of_the_same_type_remain(cluster):
    other = build_archive("other")
    cluster.apply_steps(add_work("mine", SWEEP, ""), *complete_with_archive("mine", SHARED))
    cluster.apply_steps(add_lines(1, 2, work_type="grid-1"), *complete_with_archive("grid-1-1", other))
    cluster.apply_steps(assign_work("grid-1-2", "a"), delete(RESOURCE))
    assert set(cluster.state.work) == {"mine", "grid-1-1", "grid-1-2"}
    assert set(cluster.state.artifacts) == {SHARED.digest, other.digest}


@pytest.mark.parametrize(
    "steps", [(), (assign_work("grid-5", "a"),), (assign_work("grid-5", "a"), start_job("grid-5"))]
)
def test_an_unfinished_line_prevents_the_deletion(cluster, steps):
    cluster.apply_steps(add_lines(5), *steps)
    cluster.assert_refused(delete(RESOURCE), Code.CONFLICT, f"jobs cancel --type {SWEEP}")


@pytest.mark.parametrize("placement", [assign_work("grid-5", "a"), place_lines(5, 6)])
def test_a_job_that_is_still_stopping_prevents_the_deletion(cluster, placement):
    cluster.apply_steps(add_lines(5, 6), placement, start_job("grid-5"))
    job = cluster.job("grid-5")
    cluster.apply_steps(CancelWork("grid-5"), CancelWork("grid-6"))
    cluster.assert_refused(delete(RESOURCE), Code.CONFLICT, "a")
    cluster.apply_steps(FailJob(job.job, job.fence, "stopped", "cancelled"), delete(RESOURCE))
    assert not cluster.state.jobs


def test_unfinished_dependents_prevent_the_deletion(cluster):
    cluster.apply_steps(
        add_work("report", "report", "", depends_on=("grid-1",)),
        add_lines(1, 2, work_type="plots", depends_on=("grid-2",)),
        add_work("unrelated", "report", "", depends_on=("report",)),
    )
    assert list_obstacles(cluster) == ["plots", "report"]
    cluster.assert_refused(delete(RESOURCE), Code.CONFLICT, "jobs cancel report", "jobs cancel --type plots")
    cluster.apply_steps(CancelWork("report"), CancelWork("plots-1"), CancelWork("plots-2"), delete(RESOURCE))
    cluster.assert_refused(RetryWork("report"), Code.INVALID, "grid-1")


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param((add_work("report", "report", "", inputs=(Input("all", SHARED.digest),)),), id="input"),
        pytest.param((RunCommand("run-1", ("true",), 1_000), *complete_with_archive("run-1", SHARED)), id="command"),
        pytest.param((add_lines(1, work_type="b"), *fail_with_archive("b-1", SHARED)), id="sweep"),
        pytest.param(
            (RemoveArtifacts("test", (SHARED.digest,)), RegisterArtifact(SHARED.digest, 100, SWEEP_RESULTS, "", "a")),
            id="upload",
        ),
    ],
)
def test_an_archive_that_something_else_refers_to_is_kept(cluster, steps):
    cluster.apply_steps(*steps)
    contents = cluster.apply_steps(delete(RESOURCE))["contents"]
    assert (contents["files"], contents["size_bytes"], contents["kept_files"]) == (2, 23, 1)
    assert set(cluster.state.artifacts) == {SHARED.digest}


@pytest.mark.parametrize("steps", [(add_lines(5), CancelWork("grid-5")), (RetryWork("grid-4"), CancelWork("grid-4"))])
def test_a_confirmation_does_not_cover_later_lines_or_runs(cluster, steps):
    command = confirm_deletion(cluster.state, RESOURCE)
    cluster.advance_time(1, "a").apply_steps(*steps)
    cluster.assert_refused(command, Code.CONFLICT)


def test_a_large_sweep_is_deleted_in_batches_and_each_line_keeps_its_archive_until_then(cluster, small_batches):
    assert cluster.apply_steps(delete(RESOURCE))["is_purging"]
    twin = cluster.copy_via_snapshot()
    for remaining_count in (3, 1):
        assert len(cluster.state.work) == remaining_count
        assert list_sweeps_being_purged(cluster.state) == [SWEEP]
        listed_digests = {output.digest for job in cluster.state.jobs.values() for output in job.outputs}
        assert listed_digests == set(cluster.state.artifacts)
        assert {replica.apply_steps(PurgeSweep(SWEEP)) for replica in (cluster, twin)} == {remaining_count > 1}
    assert rows_digest(twin.state) == rows_digest(cluster.state)
    assert not any((cluster.state.work, cluster.state.artifacts, list_sweeps_being_purged(cluster.state)))


def test_a_partly_deleted_sweep_cannot_come_into_use_again(cluster, small_batches):
    cluster.apply_steps(define_template(), delete(RESOURCE))
    for step in (add_lines(1), RetryWork("grid-4"), add_work("report", "report", "", depends_on=("grid-3",))):
        cluster.assert_refused(step, Code.CONFLICT, SWEEP)


def test_an_archive_that_comes_into_use_between_two_batches_is_kept(cluster, small_batches):
    cluster.apply_steps(delete(RESOURCE), add_work("report", "report", "", inputs=(Input("all", FAILED.digest),)))
    cluster.apply_steps(PurgeSweep(SWEEP), PurgeSweep(SWEEP))
    assert set(cluster.state.artifacts) == {FAILED.digest}


def test_a_late_purge_does_not_touch_a_sweep_that_nobody_has_deleted(cluster):
    before = rows_digest(cluster.state)
    assert not cluster.apply_steps(PurgeSweep(SWEEP))
    assert rows_digest(cluster.state) == before


def test_a_line_whose_lost_job_could_return_goes_with_the_first_batch(cluster, small_batches):
    cluster.apply_steps(add_lines(5), assign_work("grid-5", "a"), start_job("grid-5"))
    cluster.advance_time(cluster.job("grid-5").lease_ms + 2_000).apply_steps(CancelWork("grid-5"))
    assert cluster.state.index.awaited_jobs
    assert cluster.apply_steps(delete(RESOURCE))["is_purging"]
    assert list_rows_that_mention(cluster.state, "grid-5") == []


def test_an_earlier_level_refuses_the_deletion_as_an_earlier_release_does():
    cluster = given(add_lines(1), CancelWork("grid-1"), level=KEPT_RESULTS - 1)
    cluster.assert_refused(DeleteResource(RESOURCE, "0-x"), Code.INVALID, SWEEP)


def test_lines_beyond_the_limit_of_the_cluster_are_refused_until_a_sweep_is_deleted(cluster, monkeypatch):
    monkeypatch.setattr("statemachine.work.kept_lines.MAX_KEPT_LINES", 6)
    assert [cluster.apply_steps(add_lines(1, 2, work_type="b")) for _ in range(2)] == [2, 0]
    cluster.assert_refused(add_lines(3, work_type="b"), Code.LIMIT, f"work delete --type {SWEEP}")
    cluster.apply_steps(delete(RESOURCE), add_lines(3, work_type="b"))
