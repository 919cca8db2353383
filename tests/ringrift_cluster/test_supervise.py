"""A failing background task is counted and restarted without affecting other tasks."""

from __future__ import annotations

import asyncio
import contextlib
import logging

import pytest

from executors.backoff import Backoff
from ringrift_cluster import supervise as module
from ringrift_cluster.supervise import TaskReport, supervise


def test_a_task_that_raises_is_counted_logged_and_started_again(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(module, "BACKOFF", Backoff(0.0, 0.0))
    report = TaskReport("population")
    enough = asyncio.Event()

    async def run() -> None:
        if report.failures >= 2:
            enough.set()
            await asyncio.Event().wait()
        raise ValueError("no such config")

    async def story() -> None:
        task = asyncio.create_task(supervise(report, run, clock=lambda: 0.0, wall_s=lambda: 7.0))
        await asyncio.wait_for(enough.wait(), 5)
        assert report.running
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task

    with caplog.at_level(logging.ERROR):
        asyncio.run(story())
    assert report.failures == 2
    assert report.last_error == "ValueError: no such config"
    assert report.last_run_s == 7.0
    assert not report.running
    assert report.success_rate < 100
    assert [r.getMessage() for r in caplog.records] == [
        "event=task_failed task=population failures=1",
        "event=task_failed task=population failures=2",
    ]


async def test_an_error_is_forgotten_when_the_next_run_lasts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "BACKOFF", Backoff(0.0, 0.0))
    monkeypatch.setattr(module, "HEALTHY_RUN_S", 0.0)
    report = TaskReport("channel")
    forgotten = asyncio.Event()

    async def run() -> None:
        if not report.failures:
            raise ValueError("no voter answers")
        assert report.last_error
        while report.last_error:
            await asyncio.sleep(0)
        forgotten.set()
        await asyncio.Event().wait()

    task = asyncio.create_task(supervise(report, run, clock=lambda: 0.0, wall_s=lambda: 7.0))
    await asyncio.wait_for(forgotten.wait(), 5)
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task


def test_a_report_without_rounds_shows_full_success() -> None:
    assert TaskReport("x").success_rate == 100.0
    assert TaskReport("x", rounds=3, failed_rounds=1).success_rate == 75.0


def test_failure_clears_after_a_success_or_when_another_node_takes_over() -> None:
    report = TaskReport("x")
    report.record_failure(ValueError("the queue is full"))
    assert report.last_error == "ValueError: the queue is full"
    report.record_success(7.0)
    assert (report.running, report.last_error, report.last_run_s, report.success_rate) == (True, "", 7.0, 50.0)
    report.record_failure(ValueError("leadership moved"))
    report.mark_idle()
    assert (report.running, report.last_error) == (False, "")
