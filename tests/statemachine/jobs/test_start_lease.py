"""`start_within_ms` applies to jobs with a longer lease, but never while a job may be running."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import ReleaseJob, RenewJobs, StopJob
from statemachine.feature_levels import START_LEASES, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Timing
from statemachine.types import JobProgress
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, latest_members, start_gang
from tests.support.state_machine import (
    StateMachineCluster,
    Step,
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    given,
    start_job,
)

WINDOW_MS, LEASE_MS = 10_000, 60_000
TIMING = Timing(heartbeat_ms=2_000, grace_ms=1_000, start_within_ms=WINDOW_MS, lease_ms={"default": LEASE_MS})
RENEWAL = RenewJobs((JobProgress("w.1", 1),))


def cluster_with(*steps: Step, level: int = SUPPORTED_FEATURE_LEVEL, timing: Timing = TIMING) -> StateMachineCluster:
    nodes = (join_gang_node(name) for name in "ab")
    return given(change_setting("timing", timing), *nodes, *steps, level=level)


def assert_requeued_after(cluster: StateMachineCluster, wait_ms: int) -> None:
    assert cluster.advance_time(wait_ms - 1).status("w") != "pending"
    assert cluster.advance_time(1).status("w") == "pending"


@pytest.mark.parametrize(("level", "wait_ms"), [(START_LEASES - 1, LEASE_MS), (SUPPORTED_FEATURE_LEVEL, WINDOW_MS)])
def test_the_item_of_a_dead_node_is_requeued_when_the_start_lease_expires(level: int, wait_ms: int) -> None:
    cluster = cluster_with(add_work("w"), assign_work("w", "a"), level=level)
    assert cluster.job("w").lease_ms == wait_ms
    assert_requeued_after(cluster, wait_ms)
    assert cluster.state.work["w"].attempts == 0


@pytest.mark.parametrize(
    ("work_type", "has_started", "minutes"), [("training", False, 5), ("training", True, 15), ("selfplay", True, 5)]
)
def test_the_default_time_until_the_item_of_a_dead_node_is_requeued(
    work_type: str, has_started: bool, minutes: int
) -> None:
    cluster = given(join_gang_node("a"), add_work("w", work_type), assign_work("w", "a"))
    if has_started:
        cluster.apply_steps(RENEWAL, start_job("w"))
    assert_requeued_after(cluster, minutes * 60_000)
    assert cluster.state.work["w"].attempts == 0


@pytest.mark.parametrize("report", [RENEWAL, start_job("w")], ids=["renewed", "running"])
def test_a_job_that_may_be_running_keeps_its_item_for_the_full_lease(report: Step) -> None:
    cluster = cluster_with(add_work("w"), assign_work("w", "a"), report, report)
    assert cluster.copy_via_snapshot().state.jobs == cluster.state.jobs
    assert_requeued_after(cluster, LEASE_MS)


@pytest.mark.parametrize(("reports", "wait_ms"), [((), WINDOW_MS), ((RENEWAL,), LEASE_MS)])
def test_a_live_node_is_asked_to_release_a_late_job(reports: tuple[Step, ...], wait_ms: int) -> None:
    cluster = cluster_with(add_work("w"), assign_work("w", "a"), *reports)
    assert cluster.advance_time(wait_ms - 1, beating="a").job("w").desired == "run"
    assert cluster.advance_time(1, beating="a").job("w").desired == "stop"
    assert cluster.apply_steps(ReleaseJob("w.1", 1, "asked")) == "pending"


def test_a_job_that_must_stop_does_not_get_the_full_lease() -> None:
    cluster = cluster_with(add_work("w"), assign_work("w", "a"), StopJob("w.1", 1, "asked"))
    assert cluster.apply_steps(RENEWAL) == {"over": [], "stop": ["w.1"]}
    assert_requeued_after(cluster, WINDOW_MS)


def test_a_start_lease_lasts_at_least_three_heartbeats() -> None:
    cluster = cluster_with(add_work("w"), assign_work("w", "a"), timing=replace(TIMING, start_within_ms=1))
    assert cluster.job("w").lease_ms == 3 * TIMING.heartbeat_ms


def test_an_external_worker_gets_the_full_lease_with_its_claim() -> None:
    assert_requeued_after(cluster_with(add_claimable_work("w"), claim_work("claim")), LEASE_MS)


def test_every_member_of_a_gang_has_a_start_lease() -> None:
    cluster = cluster_with(add_gang_work("w"), assign_gang("w", "a", "b"))
    assert [member.lease_ms for member in latest_members(cluster, "w")] == [WINDOW_MS, WINDOW_MS]
    assert [member.lease_ms for member in start_gang(cluster, "w")] == [LEASE_MS, LEASE_MS]


def test_raising_the_level_does_not_shorten_the_lease_of_an_assigned_job() -> None:
    cluster = cluster_with(
        add_work("w"), assign_work("w", "a"), RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), level=START_LEASES - 1
    )
    twin = cluster.copy_via_snapshot()
    assert_requeued_after(cluster, LEASE_MS)
    assert_requeued_after(twin, LEASE_MS)
    assert twin.machine.chain == cluster.machine.chain
