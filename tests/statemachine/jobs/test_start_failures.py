"""A node records the jobs that did not start on it, and a job that starts clears the record."""

from __future__ import annotations

import pytest

from statemachine.commands.jobs import FailJob, ReleaseJob
from statemachine.commands.peers import DrainPeer, LeavePeer, RecordHeartbeats, RemovePeer
from statemachine.commands.work import CancelWork
from statemachine.feature_levels import START_FAILURE_RECORDS, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs import start_failures
from statemachine.schema.peers import ANY_WORK_TYPE
from statemachine.settings import Limits, Timing
from statemachine.settings.projects import ProjectVersion
from statemachine.types import Beat
from tests.statemachine.invariants import check_indexes
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, latest_members, report_member_ready
from tests.support.state_machine import (
    StateMachineCluster,
    Step,
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    define_project,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    start_job,
)

NODES = ("a", "b", "c")
WINDOW_MS = 10_000
TIMING = Timing(heartbeat_ms=2_000, grace_ms=1_000, start_within_ms=WINDOW_MS, lease_ms={"default": WINDOW_MS})


def cluster_with(*steps: Step, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    settings = change_setting("timing", TIMING), change_setting("limits", Limits(failures_before_hold=1_000))
    cluster = given(*settings, *map(join_gang_node, NODES), level=level).advance_time(1)
    cluster.apply_steps(*steps)
    return cluster


def counts(cluster: StateMachineCluster, name: str = "a") -> dict[str, int]:
    records = start_failures.list_active_start_failures(cluster.state.peers[name], cluster.now_ms)
    return {failures.work_type: failures.count for failures in records}


def not_started(work: str, work_type: str = "selfplay") -> tuple[Step, ...]:
    return add_work(work, work_type), assign_work(work, "a"), fail_job(work, "infrastructure")


def released(work: str) -> Step:
    return lambda cluster: ReleaseJob(f"{work}.1", cluster.state.jobs[f"{work}.1"].fence, "it cannot run here")


@pytest.mark.parametrize("level", [START_FAILURE_RECORDS - 1, SUPPORTED_FEATURE_LEVEL])
@pytest.mark.parametrize("fault", ["hangs", "fails", "releases"])
def test_a_job_that_does_not_start_counts_once_against_its_node(fault: str, level: int) -> None:
    cluster = cluster_with(add_work("w"), assign_work("w", "a"), level=level)
    if fault == "hangs":
        cluster.advance_time(2 * WINDOW_MS, beating=NODES)
    else:
        cluster.apply_steps(fail_job("w", "infrastructure") if fault == "fails" else released("w"))
    work = cluster.state.work["w"]
    assert (work.status, work.attempts, work.failed_on) == ("pending", 0, ())
    assert counts(cluster) == ({"selfplay": 1, ANY_WORK_TYPE: 1} if level >= START_FAILURE_RECORDS else {})
    assert cluster.copy_via_snapshot().state.peers == cluster.state.peers
    check_indexes(cluster.state)


@pytest.mark.parametrize(
    "steps",
    [
        (add_work("w"), assign_work("w", "a"), fail_job("w", "user")),
        (add_work("w"), assign_work("w", "a"), start_job("w"), fail_job("w", "infrastructure")),
        (add_work("w"), assign_work("w", "a"), CancelWork("w"), released("w")),
        (add_claimable_work("w"), claim_work("claim", "a"), released("w")),
    ],
    ids=["the item is invalid", "the job had started", "the item was cancelled", "an external worker"],
)
def test_other_failures_do_not_count(steps: tuple[Step, ...]) -> None:
    assert counts(cluster_with(*steps)) == {}


def test_a_node_without_heartbeats_is_not_charged() -> None:
    cluster = cluster_with(add_work("w"), assign_work("w", "a")).advance_time(WINDOW_MS)
    assert (cluster.status("w"), counts(cluster)) == ("pending", {})


def test_only_the_late_members_of_a_gang_are_charged() -> None:
    cluster = cluster_with(add_gang_work("w", nodes=3), assign_gang("w", *NODES))
    members = latest_members(cluster, "w")
    cluster.apply_steps(report_member_ready(members[1]))
    cluster.advance_time(WINDOW_MS, beating=NODES)
    cluster.apply_steps(*(ReleaseJob(job.job, job.fence, "asked") for job in members))
    assert [counts(cluster, name).get("training") for name in NODES] == [1, None, 1]


def test_members_that_stop_because_of_another_member_are_not_charged() -> None:
    cluster = cluster_with(add_gang_work("w"), assign_gang("w", "a", "b"))
    cluster.apply_steps(
        *(FailJob(job.job, job.fence, "infrastructure", "no port") for job in latest_members(cluster, "w"))
    )
    assert [counts(cluster, name).get("training") for name in "ab"] == [1, None]


def test_the_member_without_the_checkpoint_is_charged_even_if_it_has_rank_0() -> None:
    cluster = cluster_with(add_gang_work("w"), assign_gang("w", "a", "b"))
    first, second = latest_members(cluster, "w")
    cluster.apply_steps(report_member_ready(first), report_member_ready(second, digest_of("checkpoint")))
    assert [counts(cluster, name).get("training") for name in "ab"] == [1, None]


def test_simultaneous_failures_and_quick_retries_count_once() -> None:
    cluster = cluster_with(add_work("w1"), add_work("w2"), assign_work("w1", "a"), assign_work("w2", "a"))
    cluster.advance_time(WINDOW_MS, beating=NODES)
    assert counts(cluster)["selfplay"] == 1
    cluster.apply_steps(*not_started("w3"), *not_started("w4"))
    assert counts(cluster)["selfplay"] == 2
    cluster.advance_time(start_failures.MIN_SUSPENSION_MS, beating=NODES).apply_steps(*not_started("w5"))
    assert counts(cluster)["selfplay"] == 3


def test_a_job_that_starts_clears_only_the_records_that_it_disproves() -> None:
    cluster = cluster_with(*not_started("w", "training"))
    cluster.apply_steps(
        add_work("s1"), assign_work("s1", "a"), start_job("s1"), add_work("s2"), assign_work("s2", "a"), start_job("s2")
    )
    assert counts(cluster) == {"training": 1}
    cluster.apply_steps(add_work("t", "training", "other"), assign_work("t", "a"), start_job("t"))
    assert counts(cluster) == {}
    assert cluster.state.index.start_failures == {}


@pytest.mark.parametrize("reset", [(join_node("a", incarnation=2),), (DrainPeer("a", True), DrainPeer("a", False))])
def test_a_restart_or_a_drain_resets_the_count(reset: tuple[Step, ...]) -> None:
    cluster = cluster_with(*not_started("w1"), *not_started("w2"), *reset)
    assert counts(cluster) == {}
    cluster.advance_time(1).apply_steps(*not_started("w3"))
    assert counts(cluster)["selfplay"] == 1


def test_a_slow_build_counts_only_until_it_has_ended() -> None:
    version = ProjectVersion(digest_of("version"))
    cluster = cluster_with(
        define_project(version), define_template(project="othello"), add_work("w"), assign_work("w", "a")
    )
    cluster.advance_time(WINDOW_MS, beating=NODES)
    assert counts(cluster)["selfplay"] == 1
    cluster.apply_steps(RecordHeartbeats((Beat("a", 1, programs={version.digest: ""}),)))
    assert counts(cluster) == {}


def test_old_failures_lose_their_relevance_later_the_more_there_were() -> None:
    cluster = cluster_with(*not_started("w1", "export"), *not_started("w2"))
    later_ms = cluster.now_ms + start_failures.MIN_RELEVANCE_MS
    (failures,) = start_failures.list_active_start_failures(cluster.state.peers["a"], later_ms)
    assert (failures.work_type, failures.count) == (ANY_WORK_TYPE, 2)


def test_the_records_are_bounded_and_are_deleted_with_the_node() -> None:
    cluster = cluster_with(*(step for n in range(20) for step in not_started(f"w{n}", f"type{n}")))
    assert len(counts(cluster)) == start_failures.MAX_RECORDS
    cluster.apply_steps(LeavePeer("a", 1), RemovePeer("a"))
    assert cluster.state.index.start_failures == {}
