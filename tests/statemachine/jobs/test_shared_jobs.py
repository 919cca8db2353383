"""Short lines of a sweep share a job, and each line keeps an outcome of its own."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from statemachine import queries
from statemachine.commands.jobs import ReleaseJob, ReportOutputUpload, RevokeJob, StartOutputUpload, StopJob
from statemachine.commands.peers import LeavePeer
from statemachine.commands.sweeps import PlaceLines, ReportLines
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.jobs.shared_jobs import SHARING_WINDOW_MS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.work import WorkStatus
from statemachine.settings import Retention
from statemachine.settings.machines import RENTED_NAME_PREFIX
from statemachine.types import Output, VoterInfo
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    StateMachineCluster,
    Step,
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    digest_of,
    fail_job,
    given,
    join_node,
    rows_digest,
    start_job,
)
from tests.support.sweep_steps import SWEEP, add_lines, end_line, fail_line, name_lines, place_lines, report_lines

ARCHIVE = Output("lines", digest_of("lines"), 90, SWEEP_RESULTS)


@pytest.fixture
def cluster() -> Iterator[StateMachineCluster]:
    cluster = given(join_node("a"), join_node("b"), add_lines(1, 2, 3, 4))
    yield cluster
    assert cluster.machine.internal_errors == 0, cluster.machine.last_internal_error
    check_rows(cluster.state)
    check_indexes(cluster.state)


@pytest.fixture
def shared(cluster: StateMachineCluster) -> str:
    """Start a job with all four lines, let it run for a second, and return the ID of its item."""
    cluster.apply_steps(place_lines(1, 2, 3, 4))
    name = cluster.job("grid-1").work
    cluster.apply_steps(start_job(name))
    cluster.advance_time(1_000, "ab")
    return name


def list_statuses(cluster: StateMachineCluster) -> list[str]:
    return [cluster.status(name) for name in name_lines(1, 2, 3, 4)]


# --- Placement --------------------------------------------------------------------------------------


def test_one_job_claims_the_lines_and_tells_its_node_their_order(cluster):
    cluster.apply_steps(place_lines(3, 1))
    (assignment,) = queries.node_job_assignments(cluster.state, "a")
    assert list(assignment.lines.items()) == [("grid-3", "echo 3"), ("grid-1", "echo 1")]
    assert assignment.job.timeout_ms == cluster.state.work["grid-1"].spec.timeout_ms + SHARING_WINDOW_MS
    assert list_statuses(cluster) == ["claimed", "pending", "claimed", "pending"]
    assert cluster.state.index.work_by_type_and_status[SWEEP, WorkStatus.CLAIMED] == 2


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param([add_lines(5, priority=9)], id="other options"),
        pytest.param([add_lines(5), CancelWork("grid-5")], id="cancelled"),
        pytest.param([add_lines(5), assign_work("grid-5", "b")], id="claimed"),
        pytest.param([add_lines(5), assign_work("grid-5", "b"), fail_job("grid-5", "lost")], id="repeated"),
        pytest.param([add_work("grid-5", SWEEP, "")], id="not a line"),
    ],
)
def test_one_unsuitable_line_refuses_the_placement(cluster, steps: list[Step]):
    cluster.apply_steps(*steps)
    cluster.assert_refused(place_lines(1, 5), Code.INELIGIBLE, "grid-5")


def test_an_invalid_placement_is_refused(cluster):
    cluster.assert_refused(place_lines(1, 2, 1), Code.INELIGIBLE, "grid-1")
    cluster.assert_refused(place_lines(1, 9), Code.NOT_FOUND, "grid-9")
    cluster.assert_refused(PlaceLines(name_lines(1, 2), "a", 2), Code.STALE_INCARNATION)


def test_lines_share_a_job_only_if_their_time_limit_outlasts_the_window(cluster):
    cluster.apply_steps(
        add_lines(5, 6, timeout_ms=SHARING_WINDOW_MS), add_lines(7, 8, timeout_ms=SHARING_WINDOW_MS + 1)
    )
    cluster.assert_refused(place_lines(5, 6), Code.INELIGIBLE, "grid-5")
    cluster.apply_steps(place_lines(7, 8))


def test_the_item_of_a_shared_job_avoids_the_id_of_another_item(cluster):
    seq = cluster.state.work["grid-4"].seq + 2
    taken_name = f"grid@{seq}"
    cluster.apply_steps(add_claimable_work(taken_name), place_lines(1, 2))
    assert cluster.job("grid-1").work == f"grid@{seq + 1}"
    assert cluster.status(taken_name) == "pending"


# --- Reports ----------------------------------------------------------------------------------------


def test_each_line_gets_its_own_outcome_and_time(cluster, shared):
    job = cluster.job(shared)
    cluster.apply_steps(report_lines(shared, end_line(1, 100), fail_line(2)), report_lines(shared, end_line(3), last=4))
    assert list_statuses(cluster) == ["completed", "failed", "completed", "running"]
    cluster.apply_steps(complete_job(shared, counts={}))
    assert list_statuses(cluster) == ["completed", "failed", "completed", "completed"]
    runs = [cluster.state.jobs[f"{name}.1"] for name in name_lines(1, 2, 3, 4)]
    assert [(run.exit_code, run.error) for run in runs] == [(0, ""), (3, "it broke"), (0, ""), (0, "")]
    assert [run.measure_run_ms(cluster.now_ms) for run in runs] == [100, 10, 10, 880]
    assert [(run.shared.job, run.shared.has_own_logs) for run in runs] == [*[(job.job, True)] * 3, (job.job, False)]
    assert [cluster.state.work[run.work].attempts for run in runs] == [1, 1, 1, 1]


def test_a_long_line_hands_the_later_lines_back(cluster, shared):
    cluster.apply_steps(report_lines(shared, end_line(1), last=2))
    assert list_statuses(cluster) == ["completed", "running", "pending", "pending"]
    cluster.apply_steps(place_lines(3, 4, peer="b"))
    cluster.apply_steps(report_lines(shared, end_line(3), last=4), complete_job(shared, counts={}))
    assert list_statuses(cluster) == ["completed", "completed", "claimed", "claimed"]


def test_a_repeated_or_late_report_changes_nothing(cluster, shared):
    report = report_lines(shared, end_line(1, has_results=True), fail_line(2), last=3, archive=ARCHIVE)
    for step in (report, complete_job(shared, counts={})):
        cluster.apply_steps(step)
        digest = rows_digest(cluster.state)
        cluster.apply_steps(report, step)
        assert rows_digest(cluster.state) == digest


def test_a_last_line_that_another_report_hands_back_has_used_no_attempt(cluster, shared):
    cluster.apply_steps(report_lines(shared, last=2), report_lines(shared, last=1))
    assert (cluster.status("grid-2"), cluster.state.work["grid-2"].attempts) == ("pending", 0)


def test_a_report_starts_a_job_whose_node_was_restarting(cluster):
    cluster.apply_steps(place_lines(1, 2), report_lines("grid-1", end_line(1, run_ms=2**62), last=2))
    assert cluster.job("grid-2").actual == "running"
    assert 0 < cluster.job("grid-1").started_at_ms <= cluster.job("grid-1").finished_at_ms <= cluster.now_ms


def test_an_invalid_report_is_refused(cluster, shared):
    job = cluster.job(shared)
    cluster.assert_refused(ReportLines(job.job, job.fence + 1, (end_line(1),)), Code.STALE_FENCE)
    cluster.assert_refused(complete_job(shared, counts={}), Code.INVALID, job.job)
    cluster.apply_steps(add_lines(5), assign_work("grid-5", "b"))
    cluster.assert_refused(report_lines("grid-5", end_line(5)), Code.INVALID, "grid-5.1")


def test_a_line_releases_or_cancels_the_items_that_depend_on_it(cluster, shared):
    cluster.apply_steps(*(add_work(f"after-{name}", depends_on=(name,)) for name in name_lines(1, 2)))
    cluster.apply_steps(report_lines(shared, end_line(1), fail_line(2)), assign_work("after-grid-1", "b"))
    assert cluster.status("after-grid-2") == "cancelled"


# --- Results ----------------------------------------------------------------------------------------


def start_upload(cluster: StateMachineCluster, work: str) -> StartOutputUpload:
    return StartOutputUpload(cluster.job(work).job, cluster.job(work).fence, ARCHIVE.digest, 90, "b")


def test_only_lines_with_results_refer_to_an_archive(cluster, shared):
    own_archive = replace(ARCHIVE, digest=digest_of("last"))
    cluster.apply_steps(report_lines(shared, end_line(1, has_results=True), end_line(2), last=3, archive=ARCHIVE))
    cluster.apply_steps(complete_job(shared, counts={}, outputs=(own_archive,)))
    assert [cluster.job(name).outputs for name in name_lines(1, 2, 3)] == [(ARCHIVE,), (), (own_archive,)]
    assert {digest: file.holders for digest, file in cluster.state.artifacts.items()} == {
        ARCHIVE.digest: ("a",),
        own_archive.digest: ("a",),
    }


def test_the_uploaded_copy_of_an_archive_is_registered(cluster, shared):
    stored = ReportOutputUpload("a", cluster.job(shared).job, ARCHIVE.digest, "b", is_stored=True)
    cluster.apply_steps(start_upload(cluster, shared), stored, report_lines(shared, end_line(1), archive=ARCHIVE))
    assert not cluster.state.artifacts
    cluster.apply_steps(report_lines(shared, end_line(2, has_results=True), last=3, archive=ARCHIVE))
    assert cluster.state.artifacts[ARCHIVE.digest].holders == ("a", "b")
    assert not any(job.output_upload for job in cluster.state.jobs.values())


def test_a_failed_upload_repeats_its_lines_while_the_last_line_runs_on(cluster, shared):
    cluster.apply_steps(start_upload(cluster, shared))
    cluster.apply_steps(report_lines(shared, end_line(1, error_class="infrastructure", error="no room"), last=2))
    assert list_statuses(cluster) == ["pending", "running", "pending", "pending"]
    assert not cluster.job(shared).output_upload


# --- Failures ---------------------------------------------------------------------------------------


def test_only_the_last_line_fails_with_its_job(cluster, shared):
    cluster.apply_steps(report_lines(shared, end_line(1), last=2), fail_job(shared, exit_code=7))
    assert list_statuses(cluster) == ["completed", "failed", "pending", "pending"]
    assert cluster.state.jobs["grid-2.1"].exit_code == 7
    assert [name for _, name in cluster.state.index.open_failures[SWEEP, ""]] == ["grid-2"]
    assert count_recorded_failures(cluster.state.peers["a"]) == 0
    cluster.assert_refused(RetryWork(shared), Code.INVALID, f"jobs retry --type {SWEEP}")
    cluster.apply_steps(RetryWork("grid-2"), place_lines(2, 3))


def test_the_success_of_a_shared_job_clears_no_failure(cluster):
    cluster.apply_steps(assign_work("grid-1", "a"), fail_job("grid-1"))
    cluster.advance_time(1_000, "ab").apply_steps(add_lines(5), place_lines(5, 2))
    cluster.apply_steps(report_lines("grid-2", end_line(5), last=2), complete_job("grid-2", counts={}))
    assert not cluster.state.work["grid-1"].cleared


@pytest.mark.parametrize("loss", [join_node("a", incarnation=2, boot="boot2"), LeavePeer("a", 1)])
def test_after_a_loss_the_unreported_lines_return_and_run_alone(cluster, shared, loss: Step):
    cluster.apply_steps(report_lines(shared, end_line(1)))
    cluster.advance_time(cluster.state.timing.suspect_after_ms + 2_000, "b").apply_steps(loss)
    assert list_statuses(cluster) == ["completed", "pending", "pending", "pending"]
    assert cluster.state.work["grid-2"].attempts == 0
    cluster.assert_refused(place_lines(2, 3, peer="b"), Code.INELIGIBLE, "grid-2")
    cluster.assert_refused(place_lines(3, 4, peer="b"), Code.INELIGIBLE, "grid-3")
    cluster.apply_steps(assign_work("grid-2", "b"))


@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_job_that_never_starts_returns_all_lines(cluster, is_revoked: bool):
    cluster.apply_steps(place_lines(1, 2, 3, 4))
    job = cluster.job("grid-1")
    if is_revoked:
        cluster.advance_time(cluster.state.timing.suspect_after_ms + 2_000, "b")
    cluster.apply_steps(RevokeJob(job.job, job.fence) if is_revoked else ReleaseJob(job.job, job.fence, "no room"))
    assert list_statuses(cluster) == ["pending"] * 4
    assert not cluster.state.jobs["grid-1.1"].started_at_ms


def test_a_restored_cluster_keeps_the_job_and_accepts_its_report(cluster, shared):
    restored = cluster.copy_via_snapshot()
    restored.machine.begin_new_cluster("n" * 24, VoterInfo("a", "h:1"), "a test")
    restored.elect_new_leader().apply_steps(report_lines(shared, end_line(1), last=2))
    assert list_statuses(restored) == ["completed", "running", "pending", "pending"]


# --- Stops and cancellations ------------------------------------------------------------------------


def test_a_stop_keeps_the_ended_lines_and_costs_no_attempt(cluster, shared):
    cluster.apply_steps(StopJob(cluster.job(shared).job, cluster.job(shared).fence, "make room"))
    cluster.apply_steps(report_lines(shared, end_line(1), last=2), fail_job(shared, "stopped"))
    assert list_statuses(cluster) == ["completed", "pending", "pending", "pending"]
    assert (cluster.job("grid-1").reason, cluster.state.work["grid-2"].attempts) == ("", 0)


def test_a_cancelled_line_stops_its_job_and_gets_no_outcome(cluster, shared):
    cluster.apply_steps(CancelWork("grid-2"))
    assert cluster.job(shared).desired == "stop"
    cluster.assert_refused(RetryWork("grid-2"), Code.CONFLICT, cluster.job(shared).job)
    cluster.apply_steps(report_lines(shared, end_line(1), end_line(2), last=3), fail_job(shared, "stopped"))
    assert list_statuses(cluster) == ["completed", "cancelled", "pending", "pending"]
    cluster.apply_steps(RetryWork("grid-2"), place_lines(2, 4))


def test_no_other_line_gets_the_outcome_of_a_cancelled_last_line(cluster, shared):
    cluster.apply_steps(CancelWork("grid-1"), report_lines(shared, last=1), complete_job(shared, counts={}))
    assert list_statuses(cluster) == ["cancelled", "pending", "pending", "pending"]


def test_cancelling_a_shared_job_cancels_its_unfinished_lines(cluster, shared):
    cluster.apply_steps(
        add_work("after", depends_on=("grid-4",)), report_lines(shared, end_line(1)), CancelWork(shared)
    )
    cluster.apply_steps(report_lines(shared, end_line(2, has_results=True), last=3, archive=ARCHIVE))
    cluster.apply_steps(fail_job(shared, "stopped"))
    assert list_statuses(cluster) == ["completed", "cancelled", "cancelled", "cancelled"]
    assert (cluster.status("after"), list(cluster.state.artifacts)) == ("cancelled", [ARCHIVE.digest])


# --- Accounting and retention -----------------------------------------------------------------------


@pytest.mark.parametrize("succeeds", [True, False])
def test_only_the_shared_job_counts_as_a_use_of_its_machine(cluster, succeeds: bool):
    node = f"{RENTED_NAME_PREFIX}1"
    cluster.apply_steps(join_node(node), place_lines(1, 2, 3, peer=node))
    job = cluster.job("grid-1")
    cluster.advance_time(1_000).apply_steps(report_lines(job.work, end_line(1, 300), fail_line(2), last=3))
    cluster.apply_steps(complete_job(job.work, counts={}) if succeeds else fail_job(job.work))
    index = cluster.state.index
    assert [row.total_ms for row in cluster.state.usage.values()] == [1_000]
    assert [name for _, name in index.finished_jobs] == [job.job]
    assert [name for jobs in (index.useful_jobs, index.wasted_jobs) for _, name in jobs.get(node, ())] == [job.job]


def test_the_ended_lines_keep_their_positions_for_as_long_as_the_last_line_runs(cluster, shared):
    """The agent finds the last line by the length of the job's journal."""
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000)))
    cluster.apply_steps(report_lines(shared, end_line(1), end_line(2), last=3), CancelWork("grid-4"))
    cluster.advance_time(62_000, "ab")
    (assignment,) = queries.node_job_assignments(cluster.state, "a")
    assert tuple(assignment.lines) == name_lines(1, 2, 3)
    cluster.apply_steps(complete_job(shared, counts={}))
    cluster.advance_time(62_000, "ab")
    assert tuple(cluster.state.work) == name_lines(1, 2, 3, 4)
    assert all(job.shared for job in cluster.state.jobs.values())


def test_a_line_that_was_cancelled_in_a_shared_job_can_be_retried_after_that_job_has_expired(cluster, shared):
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000)))
    cluster.apply_steps(CancelWork("grid-2"), fail_job(shared, "stopped"))
    cluster.advance_time(62_000, "ab")
    assert shared not in cluster.state.work
    cluster.apply_steps(RetryWork("grid-2"), place_lines(2, 3))
