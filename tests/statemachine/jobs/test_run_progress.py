"""Retry limits and the backoff count the runs since an item's last new checkpoint."""

from __future__ import annotations

import pytest

from statemachine.commands.work import RetryWork
from statemachine.feature_levels import DEFAULT_TIME_LIMITS, RETRIES_WITHOUT_PROGRESS, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs.checkpoint_fallback import LOADING_MS
from statemachine.jobs.retries import GRANTS_PER_ATTEMPT
from statemachine.jobs.run_progress import MAX_FREE_TIMEOUTS
from statemachine.settings import Limits, Timing
from tests.statemachine.jobs.checkpointed_items import Item
from tests.support.state_machine import change_setting

RUNS = GRANTS_PER_ATTEMPT + 5


def count_runs_until_failure(item: Item, name_checkpoint, error_class: str, **start) -> int | None:
    item.cluster.apply_steps(change_setting("timing", Timing(backoff_ms=100, backoff_cap_ms=100)))
    item.cluster.apply_steps(change_setting("limits", Limits(failures_before_hold=2 * RUNS)))
    for number in range(1, RUNS):
        item.start(**start)
        item.fail(name_checkpoint(number), error_class)
        if item.row.status == "failed":
            return number
    return None


@pytest.mark.parametrize("error_class", ["preempted", "stopped", "infrastructure"])
@pytest.mark.parametrize("checkpoint", ["step{}", "weights+step{}"])
def test_an_item_that_advances_survives_any_number_of_interruptions_without_a_growing_delay(error_class, checkpoint):
    item = Item(max_attempts=1)
    for number in range(RUNS):
        item.start()
        item.fail(checkpoint.format(number), error_class)
        assert item.row.status == "pending"
        assert item.row.ready_at_ms - item.cluster.now_ms < 2 * item.cluster.state.timing.backoff_ms


@pytest.mark.parametrize(
    ("name_checkpoint", "runs_with_progress"),
    [
        (lambda _: "", 0),
        (lambda _: "same", 1),
        (lambda number: f"same/log{number}", 1),
        (lambda number: f"save{min(number, 2)}+options{number}", 2),
    ],
)
def test_runs_without_a_new_checkpoint_use_up_the_assignments(name_checkpoint, runs_with_progress):
    count = count_runs_until_failure(Item(max_attempts=1), name_checkpoint, "preempted")
    assert count == GRANTS_PER_ATTEMPT + runs_with_progress


def test_starting_over_after_a_lost_checkpoint_is_no_progress():
    assert count_runs_until_failure(Item(max_attempts=1), "step{}".format, "preempted", restores="")


@pytest.mark.parametrize("level", [RETRIES_WITHOUT_PROGRESS - 1, SUPPORTED_FEATURE_LEVEL])
def test_earlier_levels_count_every_assignment(level):
    count = count_runs_until_failure(Item(max_attempts=1, level=level), "step{}".format, "preempted")
    assert count == (GRANTS_PER_ATTEMPT if level < RETRIES_WITHOUT_PROGRESS else None)


@pytest.mark.parametrize(
    ("error_class", "run_ms", "checkpoint", "status"),
    [
        ("cuda", LOADING_MS, "step{}", "pending"),
        ("user", LOADING_MS, "step{}", "pending"),
        ("user", 1_000, "step{}", "failed"),
        ("cuda", LOADING_MS, "weights+options{}", "failed"),
    ],
)
def test_a_crash_after_real_progress_is_the_first_attempt_again(error_class, run_ms, checkpoint, status):
    item = Item(max_attempts=3)
    for number, node in enumerate("abc"):
        item.start(node)
        item.wait(run_ms)
        item.fail(checkpoint.format(number), error_class)
    assert item.row.status == status
    assert item.row.attempts == (1 if status == "pending" else 3)


def test_a_manual_retry_starts_all_counts_again():
    item = Item(max_attempts=1)
    for error_class in ("preempted", "preempted", "user"):
        item.start()
        item.fail(f"step{item.row.grants}", error_class)
    item.cluster.apply_steps(RetryWork("w"))
    assert count_runs_until_failure(item, lambda _: "", "preempted") == GRANTS_PER_ATTEMPT


@pytest.mark.parametrize(
    ("options", "checkpoint", "free_runs"),
    [
        ({}, "step{}", MAX_FREE_TIMEOUTS),
        ({}, "same", 1),
        ({}, "", 0),
        ({"timeout_ms": 3_600_000}, "step{}", 0),
        ({"level": DEFAULT_TIME_LIMITS - 1}, "step{}", 0),
    ],
)
def test_only_a_run_that_advances_uses_no_attempt_at_a_default_time_limit(options, checkpoint, free_runs):
    assert count_runs_until_failure(Item(max_attempts=2, **options), checkpoint.format, "timeout") == free_runs + 2


def test_interruptions_do_not_renew_the_free_timeouts():
    item = Item(max_attempts=1)
    item.cluster.apply_steps(change_setting("limits", Limits(failures_before_hold=4 * RUNS)))
    for number in range(2 * MAX_FREE_TIMEOUTS + 1):
        assert item.row.status == "pending"
        item.start()
        item.fail(f"step{number}", "preempted" if number % 2 else "timeout")
    assert item.row.status == "failed"
