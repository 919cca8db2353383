"""Work moves away from a node that sends heartbeats but does not start jobs, and an alert names that node."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.jobs import FailJob, ReleaseJob, ReportJob
from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import CancelWork
from statemachine.jobs import start_failures
from statemachine.query_results import Alarm
from statemachine.schema.jobs import Job
from statemachine.settings import Limits, Timing
from statemachine.types import Input, Needs
from tests.support.extensions import collect_all_alerts
from tests.support.gangs import add_gang_work, join_gang_node, report_member_ready
from tests.support.messages import mentions
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_template,
    fail_job,
    given,
    join_node,
    model_file,
    start_job,
)

#: The first name in sort order, so that it wins every tie between nodes.
BAD = "bad"
WINDOW_MS = 10_000
TIMING = Timing(
    heartbeat_ms=2_000, grace_ms=1_000, start_within_ms=WINDOW_MS, lease_ms={"default": WINDOW_MS}, backoff_ms=1
)


def cluster_of(*names: str) -> StateMachineCluster:
    settings = change_setting("timing", TIMING), change_setting("limits", Limits(failures_before_hold=1_000))
    return given(*settings, *(join_gang_node(name, slots=1) for name in names)).advance_time(1)


def run_until(cluster: StateMachineCluster, condition: Callable[[], object], fault: str, limit_ms: int) -> None:
    """Run the scheduler and the agents until the condition holds."""
    end_ms = cluster.now_ms + limit_ms
    while not condition():
        assert cluster.now_ms < end_ms
        cluster.apply_steps(*place_work(cluster.state))
        for name in [name for names in cluster.state.index.live_jobs.values() for name in names]:
            advance_job(cluster, cluster.state.jobs[name], fault)
        cluster.advance_time(2_000, beating=cluster.state.peers)


def advance_job(cluster: StateMachineCluster, job: Job, fault: str) -> None:
    if job.peer == BAD and fault == "ignores stop requests":
        return
    if job.desired == "stop":
        stopped = FailJob(job.job, job.fence, "stopped", "asked")
        cluster.apply_steps(stopped if job.started_at_ms else ReleaseJob(job.job, job.fence, "asked"))
    elif job.peer == BAD and fault == "hangs while starting":
        cluster.apply_steps(*[ReportJob(job.job, job.fence, "starting")] * (job.actual == "pending"))
    elif job.peer == BAD:
        cluster.apply_steps(*[FailJob(job.job, job.fence, "infrastructure", "no port")] * (fault == "fails"))
    else:
        cluster.apply_steps(
            report_member_ready(job)
            if job.gang and not job.gang.may_start
            else ReportJob(job.job, job.fence, "running")
        )


def fail_starts(cluster: StateMachineCluster, name: str, work_type: str = "evaluation") -> None:
    """Make two consecutive jobs fail to start on a node, which suspends it."""
    for work in (f"{name}-1", f"{name}-2"):
        cluster.apply_steps(
            add_work(work, work_type), assign_work(work, name), fail_job(work, "infrastructure"), CancelWork(work)
        )


def occupy(cluster: StateMachineCluster, name: str) -> None:
    cluster.apply_steps(add_work(f"on-{name}", "export"), assign_work(f"on-{name}", name), start_job(f"on-{name}"))


def placements(cluster: StateMachineCluster) -> dict[str, set[str]]:
    cluster.apply_steps(*place_work(cluster.state))
    nodes_by_item: dict[str, set[str]] = {}
    for job in cluster.state.jobs.values():
        if job.actual == "pending":
            nodes_by_item.setdefault(job.work, set()).add(job.peer)
    return nodes_by_item


def alerts(cluster: StateMachineCluster) -> list[Alarm]:
    return [alarm for alarm in collect_all_alerts(cluster.state) if alarm.kind == "jobs_not_starting"]


@pytest.mark.parametrize("fault", ["hangs", "fails", "ignores stop requests"])
@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("work_type", ["training", "evaluation"])
def test_only_the_first_item_loses_time_to_a_node_that_starts_nothing(work_type: str, nodes: int, fault: str) -> None:
    cluster = cluster_of(BAD, "good1", "good2")
    grants = []
    for work in ("w1", "w2", "w3"):
        cluster.apply_steps(add_gang_work(work, nodes, work_type=work_type))
        run_until(cluster, lambda work=work: cluster.status(work) == "running", fault, 4 * WINDOW_MS)
        grants.append(cluster.state.work[work].grants)
        cluster.apply_steps(CancelWork(work))
        run_until(cluster, lambda: not cluster.state.index.total_live_jobs, fault, WINDOW_MS)
    assert grants == [2, 1, 1]


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("work_type", ["training", "evaluation"])
def test_an_item_waits_for_a_busy_node_rather_than_use_a_suspended_node(work_type: str, nodes: int) -> None:
    cluster = cluster_of(BAD, "good1", "good2")
    fail_starts(cluster, BAD, "selfplay")
    occupy(cluster, "good1")
    occupy(cluster, "good2")
    cluster.apply_steps(add_gang_work("w", nodes, work_type=work_type))
    assert placements(cluster) == {}
    explanation = SchedulingExplainer(cluster.state).explain_item(cluster.state.work["w"])
    assert "not_starting" in {reason.code for reason in explanation.reasons}
    cluster.apply_steps(complete_job("on-good1"), complete_job("on-good2"))
    assert placements(cluster)["w"] <= {"good1", "good2"}


def test_a_suspended_node_is_tried_again_later() -> None:
    cluster = cluster_of(BAD, "good")
    fail_starts(cluster, BAD)
    occupy(cluster, "good")
    cluster.apply_steps(add_work("w"))
    cluster.advance_time(start_failures.MIN_SUSPENSION_MS, beating=cluster.state.peers)
    assert placements(cluster) == {"w": {BAD}}


def test_a_node_keeps_the_work_types_that_start_on_it() -> None:
    cluster = cluster_of(BAD, "good")
    fail_starts(cluster, BAD)
    occupy(cluster, BAD)
    occupy(cluster, "good")
    cluster.apply_steps(
        complete_job(f"on-{BAD}"), add_work("urgent", "evaluation", priority=900), add_work("other", "report")
    )
    assert placements(cluster) == {"other": {BAD}}


def test_an_item_that_no_other_node_can_run_uses_a_suspended_node() -> None:
    cluster = cluster_of(BAD, "good")
    fail_starts(cluster, BAD)
    cluster.apply_steps(add_work("w", needs=Needs(peers=(BAD,))))
    assert placements(cluster) == {"w": {BAD}}


@pytest.mark.parametrize("nodes", [1, 2])
def test_item_leaves_a_node_that_hangs_although_another_node_may_be_to_blame(nodes: int) -> None:
    cluster = cluster_of("good1", "good2", "storage")
    file = model_file("init")
    cluster.apply_steps(add_work("first", "export"), assign_work("first", "storage"), start_job("first"))
    cluster.apply_steps(
        complete_job("first", outputs=(file,)), DrainPeer("storage", True), join_gang_node(BAD, slots=1)
    )
    cluster.apply_steps(add_gang_work("w", nodes, inputs=(Input("init", file.digest),)))
    run_until(cluster, lambda: cluster.status("w") == "running", "hangs while starting", 4 * WINDOW_MS)
    assert cluster.state.jobs["w.1"].peer == BAD
    assert not cluster.state.peers[BAD].start_failures


def test_a_gang_that_no_other_network_can_run_uses_a_suspended_node() -> None:
    cluster = cluster_of(BAD, "good")
    cluster.apply_steps(join_gang_node("remote", network="west"))
    fail_starts(cluster, BAD)
    cluster.apply_steps(add_gang_work("w"))
    assert placements(cluster) == {"w": {BAD, "good"}}


def test_no_node_is_suspended_if_jobs_fail_to_start_on_most_nodes() -> None:
    cluster = cluster_of("a", "b", "c")
    fail_starts(cluster, "a")
    fail_starts(cluster, "b")
    cluster.apply_steps(add_work("w1"), add_work("w2"), add_work("w3"))
    assert placements(cluster) == {"w1": {"c"}, "w2": {"a"}, "w3": {"b"}}


@pytest.mark.system
@pytest.mark.parametrize("nodes", [1, 2])
def test_an_alert_names_the_node_although_the_item_is_nearly_always_claimed(nodes: int) -> None:
    cluster = cluster_of(*(BAD, "good")[:nodes])
    cluster.apply_steps(add_gang_work("w", nodes, max_attempts=10))
    run_until(cluster, lambda: alerts(cluster), "hangs", start_failures.MIN_SUSPENSION_MS + 6 * WINDOW_MS)
    (alert,) = alerts(cluster)
    assert (alert.count, alert.work_type) == (1, "training")
    assert mentions(alert.headline, BAD)
    cluster.apply_steps(DrainPeer(BAD, True))
    assert alerts(cluster) == []


@pytest.mark.parametrize("error_class", ["infrastructure", "storage", "user"])
@pytest.mark.parametrize("has_started", [False, True])
def test_a_retry_avoids_the_node_of_any_failure(error_class: str, has_started: bool) -> None:
    """Without the failure, the node with more slots would be chosen. A failed upload has the exit code 0."""
    cluster = given(define_template(), join_node("large", 8), join_node("small", 1), add_work("w"))
    cluster.apply_steps(assign_work("w", "large"), *[start_job("w")] * has_started)
    cluster.apply_steps(FailJob("w.1", cluster.job("w").fence, error_class, "it failed", exit_code=0))
    cluster.advance_time(Timing().backoff_ms)
    assert [placement.peer for placement in place_work(cluster.state)] == ["small"]
