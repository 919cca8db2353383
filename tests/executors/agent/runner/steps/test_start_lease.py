"""An agent starts a job only with the full lease, and obtains that lease early while files are still arriving."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from executors.agent.runner.steps import start_lease
from executors.agent.runner.steps.step import JobStartError, PreparedJob
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled, JobStopRequests
from statemachine.commands.jobs import RenewJobs, ReportJob, StopJob
from statemachine.errors import Code, Rejected
from statemachine.queries import node_job_assignments
from statemachine.settings import Timing
from tests.executors.agents import UNTIL_GO, run_agent_node
from tests.support import state_machine
from tests.support.manual_clock import ManualClock
from tests.support.memory_cluster import QUICK
from tests.support.waiting import wait_until_async

WINDOW_MS, LEASE_MS = 100_000, 900_000


def preparing_runner() -> tuple[state_machine.StateMachineCluster, Any]:
    """Return a cluster and the part of a runner that the lease steps use, for a job with a start lease."""
    cluster = state_machine.given(
        state_machine.change_setting("timing", Timing(start_within_ms=WINDOW_MS, lease_ms={"default": LEASE_MS})),
        state_machine.join_node("a"),
        state_machine.add_work("w"),
        state_machine.assign_work("w", "a"),
    )
    (assignment,) = node_job_assignments(cluster.state, "a")
    stop_requests = JobStopRequests()

    async def report(command: RenewJobs) -> object:
        return cluster.apply(command)[0]

    def release(reason: str) -> None:
        stop_requests.release_reason = reason
        stop_requests.interrupt_current_step()

    transfers = SimpleNamespace(fetched_bytes=0, active_downloads={"file": SimpleNamespace(received_bytes=0)})
    job, resources = assignment.job, SimpleNamespace(store=SimpleNamespace(transfers=transfers), clock=ManualClock())
    fields = {
        "assignment": assignment,
        "resources": resources,
        "stop_requests": stop_requests,
        "report_to_cluster": report,
        "release_to_cluster": release,
    }
    return cluster, SimpleNamespace(job=job, key=(job.job, job.fence), **fields)


async def test_the_process_starts_with_the_full_lease_and_grace_period(tmp_path: Path) -> None:
    timing = replace(QUICK, start_within_ms=WINDOW_MS, lease_ms={"default": LEASE_MS})
    async with run_agent_node(tmp_path, timing) as one:
        job = await one.start_program(UNTIL_GO, grace_ms=2 * WINDOW_MS)
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual == "running")
        runner = one.agent.runners[job.job, job.fence]
        assert (job.lease_ms, runner.job.lease_ms, runner.assignment.job.lease_ms) == (WINDOW_MS, LEASE_MS, LEASE_MS)
        assert runner.grace_s == 2 * WINDOW_MS / 1000
        reports = [type(command) for command in one.cluster.commands if isinstance(command, RenewJobs | ReportJob)]
        assert reports == [RenewJobs, ReportJob]


@pytest.mark.parametrize("event", ["stop requested", "lease expired"])
async def test_a_job_that_the_cluster_has_given_up_does_not_start(event: str) -> None:
    cluster, runner = preparing_runner()
    if event == "stop requested":
        cluster.apply_steps(StopJob(*runner.key, "asked"))
    else:
        cluster.advance_time(WINDOW_MS)
    with pytest.raises(JobPreparationCancelled):
        await start_lease.acquire_full_job_lease(runner, PreparedJob())
    assert runner.job.lease_ms == WINDOW_MS


async def test_a_refused_renewal_fails_the_start() -> None:
    _, runner = preparing_runner()

    async def refuse(command: RenewJobs) -> Rejected:
        return Rejected(Code.INTERNAL, "refused")

    runner.report_to_cluster = refuse
    with pytest.raises(JobStartError):
        await start_lease.acquire_full_job_lease(runner, PreparedJob())


@pytest.mark.parametrize(("stalls_after_ms", "lease_ms"), [(WINDOW_MS // 2, WINDOW_MS), (WINDOW_MS, LEASE_MS)])
async def test_a_slow_download_extends_the_lease_and_a_stalled_one_does_not(
    stalls_after_ms: int, lease_ms: int
) -> None:
    cluster, runner = preparing_runner()
    download = runner.resources.store.transfers.active_downloads["file"]
    clock = runner.resources.clock
    other_tasks = asyncio.all_tasks()
    async with start_lease.extend_lease_during_downloads(runner):
        (observer,) = asyncio.all_tasks() - other_tasks
        for step_ms in (WINDOW_MS // 2, WINDOW_MS // 4):
            await wait_until_async(partial(clock.has_timer, step_ms / 1000))
            download.received_bytes = min(download.received_bytes + step_ms, stalls_after_ms)  # One byte per ms.
            clock.advance(step_ms / 1000)
        await observer
    assert (cluster.job("w").lease_ms, runner.job.lease_ms) == (lease_ms, lease_ms)
