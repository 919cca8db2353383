"""Falling back from a torn checkpoint: when it happens, what it costs, and which checkpoints stay."""

from __future__ import annotations

import pytest

from statemachine import queries
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.checkpoints import ReportResume, SaveCheckpoint2
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import FailJob, RestartJob, SaveCheckpoint, StopJob
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.feature_levels import CHECKPOINT_FALLBACK, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs.checkpoint_fallback import FREE_RESUME_FAILURES, LOADING_MS, SMALL_LOSS_MS
from statemachine.schema.work import WorkStatus
from statemachine.work import checkpoints
from tests.statemachine.jobs.checkpointed_items import Item, contents_of
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, start_gang
from tests.support.state_machine import (
    complete_job,
    define_template,
    digest_of,
    given,
)


def killed_while_saving(*snapshots: str, max_attempts: int = 3) -> Item:
    item = Item(max_attempts)
    item.start()
    item.save(*snapshots)
    item.wait(30_000)
    item.kill("torn")
    return item


@pytest.mark.parametrize("max_attempts", [1, 3])
@pytest.mark.parametrize("leaves", ["torn", "torn/log", "torn+options"])
def test_a_job_that_fails_without_saving_makes_the_next_one_fall_back_for_free(max_attempts: int, leaves: str) -> None:
    item = killed_while_saving("1", "2", max_attempts=max_attempts)
    assert item.start() == "torn"
    item.fail(leaves)
    assert (item.row.attempts, item.row.failed_on, item.cluster.events("CheckpointFallback")) == (0, (), ["w"])
    assert item.start() == "2"
    reason = item.cluster.job("w").resumed.reason
    assert all(fact in reason for fact in (digest_of("2")[:12], "w.2"))
    item.cluster.apply_steps(complete_job("w"))
    assert not item.kept
    assert not item.row.checkpoints


def test_a_series_of_torn_checkpoints_does_not_displace_the_good_one() -> None:
    item = killed_while_saving("good", "torn snapshot", max_attempts=1)
    for number in range(4):
        assert item.start().startswith("torn")
        item.fail(f"torn+{number}", "stopped")
        item.cluster.apply_steps(AddHolder(digest_of(item.directory), "b"))
    for _ in range(2):
        assert item.start().startswith("torn")
        item.fail(item.directory + "+again")
    for number in range(2):
        assert item.start() == "good"
        item.kill(f"torn {number}")
        assert item.start() == f"torn {number}"
        item.fail()
    assert item.start() == "good"


def test_the_last_verified_checkpoint_outlasts_any_number_of_snapshots() -> None:
    item = Item()
    item.start()
    item.fail("base", "stopped")
    item.start()
    item.save(*"12345")
    assert item.kept == {"base", "4", "5"}


@pytest.mark.parametrize(
    ("error_class", "exit_code", "error"),
    [
        *((name, 1, "error") for name in ("lost", "oom", "cuda", "infrastructure", "preempted", "stopped", "timeout")),
        ("user", 137, "killed"),
        ("user", 1, "CUDA error: unspecified launch failure"),
    ],
)
def test_an_unrelated_failure_causes_no_fallback(error_class: str, exit_code: int, error: str) -> None:
    item = killed_while_saving("1")
    for _ in range(2):
        assert item.start() == "torn"
        item.fail("", error_class, exit_code, error)
    assert item.start() == "torn"


def test_an_error_after_a_stop_request_or_a_save_or_without_a_final_report_causes_no_fallback() -> None:
    item = killed_while_saving("1", max_attempts=9)
    item.start()
    item.cluster.apply_steps(StopJob(*item.key, "a test"))
    item.fail()
    item.start()
    item.cluster.apply_steps(FailJob(*item.key, "user", "the directory could not be packed", 1))
    item.start()
    item.fail("next")
    assert (item.start(), item.cluster.events("CheckpointFallback")) == ("next", [])


def test_a_program_that_saves_only_text_files_is_not_suspected_after_a_save() -> None:
    item = Item()
    for step in range(3):
        assert item.start() == (f"frozen+{step - 1}" if step else "")
        item.fail(f"frozen+{step}")
    assert item.row.status is WorkStatus.FAILED


def test_a_node_that_has_never_run_the_program_needs_a_second_failure() -> None:
    item = killed_while_saving("1", max_attempts=1)
    item.start("b")
    item.fail("torn/log")
    assert item.row.failed_on == ("b",)
    assert item.start("c") == "torn/log"
    item.fail()
    assert (item.start("b"), item.row.failed_on) == ("1", ())


def test_a_late_failure_needs_a_second_failure() -> None:
    item = killed_while_saving("1")
    item.start()
    item.wait(LOADING_MS + 1_000)
    item.fail()
    assert item.start() == "torn"


@pytest.mark.parametrize("snapshots", ["", "1"])
def test_one_transient_error_does_not_discard_much_work(snapshots: str) -> None:
    item = Item(max_attempts=1)
    item.start()
    item.save(*snapshots)
    item.cluster.apply_steps(FailJob(*item.key, "stopped", "a drain"))
    item.start()
    item.wait(SMALL_LOSS_MS + 1_000)
    item.fail("saved at the stop", "stopped")
    for _ in range(2):
        assert item.start() == "saved at the stop"
        item.fail()
    assert item.start() == snapshots


@pytest.mark.parametrize("leaves", ["torn", "torn/log"])
def test_an_item_whose_only_checkpoint_is_torn_starts_over(leaves: str) -> None:
    item = killed_while_saving(max_attempts=1)
    item.start()
    item.fail(leaves)
    assert item.start() == ""
    item.fail("1", "stopped")
    assert item.start() == "1"


def test_an_error_after_starting_over_and_saving_does_not_reinstate_the_torn_checkpoint() -> None:
    item = killed_while_saving()
    item.start()
    item.fail()
    assert item.start() == ""
    item.fail("1")
    assert (item.row.attempts, item.start()) == (1, "1")


@pytest.mark.parametrize("snapshots", ["", "1", "12345"])
@pytest.mark.parametrize("max_attempts", [1, 3, 7])
def test_a_broken_program_fails_its_item_and_a_retry_resumes_from_the_newest(snapshots: str, max_attempts: int) -> None:
    item = killed_while_saving(*snapshots, max_attempts=max_attempts)
    kept, offers = item.kept, []
    while item.row.status is WorkStatus.PENDING:
        offers.append(item.start())
        item.fail()
    assert len(offers) <= max_attempts + FREE_RESUME_FAILURES
    assert ("" in offers) == (len(snapshots) < 3), "an item with deleted checkpoints never starts over"
    assert item.kept == kept
    item.cluster.apply_steps(RetryWork("w"))
    assert item.start() == "torn"


def test_a_suspected_checkpoint_stays_until_the_fallback_has_overtaken_it() -> None:
    item = killed_while_saving("1")
    item.start()
    item.fail()
    item.start()
    item.save("2", "3", "4", "5")
    item.fail("", "stopped")
    item.cluster.apply_steps(CancelWork("w", "to fix the program"), RetryWork("w"))
    assert item.start() == "torn"
    assert "w.2" in item.cluster.job("w").resumed.reason
    item.fail()
    assert item.start() == "5"
    item.wait(60_000)
    item.save("6", "7")
    assert item.kept == {"5", "6", "7"}


def test_a_failure_with_a_verified_checkpoint_counts_and_reinstates_the_suspected_one() -> None:
    item = Item()
    item.start()
    item.fail("base", "stopped")
    item.start()
    item.kill("next")
    for expected in ("next", "base"):
        assert item.start() == expected
        item.fail()
    assert (item.row.attempts, item.start()) == (1, "next")


def test_a_suspected_checkpoint_is_the_last_resort_and_its_failures_count() -> None:
    item = killed_while_saving("1")
    item.start()
    item.fail()
    assert checkpoints.list_digests_to_restore(item.cluster.state, item.row) == [digest_of("1"), digest_of("torn")]
    item.start(restores="torn")
    item.fail()
    assert (item.row.attempts, item.start(restores="")) == (1, "1")
    assert digest_of("1")[:12] in item.cluster.job("w").resumed.reason


@pytest.mark.parametrize("snapshots", ["", "1"])
def test_torn_files_that_a_lost_job_left_on_its_node_do_not_discredit_the_checkpoint(snapshots: str) -> None:
    item = Item(max_attempts=1)
    item.start()
    item.save(*snapshots)
    item.fail("", "lost")
    item.start(finds="torn")
    item.fail()
    if not snapshots:  # The node has not saved a checkpoint before.
        item.start()
        item.fail()
    assert item.start() == snapshots


def test_a_restart_that_cannot_load_what_the_first_start_left_falls_back() -> None:
    item = Item(max_attempts=1)
    item.start()
    item.save("1")
    item.cluster.apply_steps(RestartJob(*item.key, 1, "infrastructure", "the disk is full"))
    item.cluster.apply_steps(ReportResume(*item.key, "", contents_of("torn")))
    item.fail("torn")
    item.start()
    item.fail()
    assert item.start() == "1"


def test_checkpoints_of_level_4_take_part_after_an_upgrade() -> None:
    item = Item(level=CHECKPOINT_FALLBACK - 1)
    item.start()
    for name in ("1", "torn"):
        item.names[digest_of(name)] = name
        item.cluster.apply_steps(SaveCheckpoint(*item.key, digest_of(name), 5))
    item.cluster.apply_steps(FailJob(*item.key, "lost", "a test"), RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert item.start() == "torn"
    item.fail("torn/packed again")
    assert item.start() == "1"
    item.names[digest_of("2")] = "2"
    item.cluster.apply_steps(SaveCheckpoint(*item.key, digest_of("2"), 5))
    item.cluster.apply_steps(FailJob(*item.key, "lost", "a test"))
    assert item.start() == "2"


@pytest.mark.parametrize("failing_rank", [0, 1])
def test_every_member_of_a_gang_falls_back_to_the_same_checkpoint(failing_rank: int) -> None:
    nodes = (join_gang_node(name) for name in "ab")
    cluster = given(define_template(), *nodes, add_gang_work("w", max_attempts=1))
    for resumes_from, saves, exit_code in (("", ("1", "torn"), 137), ("torn", ("torn",), 1)):
        cluster.apply_steps(assign_gang("w", "a", "b"))
        members = start_gang(cluster, "w")
        first, failing, other = members[0], members[failing_rank], members[1 - failing_rank]
        if resumes_from:
            cluster.apply_steps(
                ReportResume(first.job, first.fence, digest_of(resumes_from), contents_of(resumes_from))
            )
        for name in saves:
            cluster.apply_steps(
                SaveCheckpoint2(first.job, first.fence, digest_of(name), 5, contents_of(name), name == "torn")
            )
        cluster.apply_steps(
            FailJob(failing.job, failing.fence, "user", "error", exit_code),
            FailJob(other.job, other.fence, "stopped", "the gang was stopped"),
        )
        cluster.advance_time(cluster.state.work["w"].ready_at_ms - cluster.state.now_ms, beating=["a", "b"])
    cluster.apply_steps(assign_gang("w", "b", "a"))
    assignments = [one for node in "ab" for one in queries.node_job_assignments(cluster.state, node)]
    assert [one.checkpoint.digest for one in assignments] == [digest_of("1")] * 2


def test_an_ended_job_cannot_report_a_resumption() -> None:
    cluster = killed_while_saving().cluster
    report = ReportResume("w.1", cluster.state.jobs["w.1"].fence, "", contents_of(""))
    cluster.assert_refused(report, Code.ILLEGAL_TRANSITION)
