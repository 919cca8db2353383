"""A program's failures count against a node only if the same work succeeds on another node."""

from __future__ import annotations

import pytest

from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.work import PlaceWork
from statemachine.errors import Done
from statemachine.jobs.program_failures import MAX_RECORDS
from statemachine.settings import Limits
from statemachine.types import Input
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
)

NODES = ("a", "b", "c")
LIMIT = 3


def build_cluster(*nodes: str) -> StateMachineCluster:
    limits = change_setting("limits", Limits(failures_before_hold=LIMIT))
    return given(limits, define_template(), define_template("other"), *(join_node(name, 1) for name in nodes or NODES))


def run_item(cluster: StateMachineCluster, node: str, report=fail_job, **spec) -> str:
    work = f"w{cluster.index}"
    spec.setdefault("params", {"seed": work})
    cluster.apply_steps(add_work(work, "sweep", "", **spec), assign_work(work, node), report(work))
    return work


def fail_repeatedly(cluster: StateMachineCluster, node: str) -> None:
    for _ in range(LIMIT):
        run_item(cluster, node, max_attempts=1)


def occupy(cluster: StateMachineCluster, *nodes: str) -> None:
    for node in nodes:
        cluster.apply_steps(add_work(f"busy-{node}", template="other"), assign_work(f"busy-{node}", node))


def plan_placements(cluster: StateMachineCluster) -> dict[str, str]:
    return {command.work: command.peer for command in place_work(cluster.state) if isinstance(command, PlaceWork)}


def test_reports_that_share_a_log_entry_all_count():
    """Within an entry, the state still has the time of the previous entry."""
    limits = change_setting("limits", Limits(failures_before_hold=2))
    cluster = given(limits, define_template(), *(join_node(name, 2) for name in NODES))
    for work, node in zip("xyz", "aab", strict=True):
        cluster.apply_steps(add_work(work, "sweep", ""), assign_work(work, node))
    cluster.elapsed_ms += 1
    results = cluster.apply(*(report(cluster) for report in (fail_job("x"), fail_job("y"), complete_job("z"))))
    assert all(isinstance(result, Done) for result in results)
    assert cluster.state.peers["a"].held_until_ms


def test_failures_quarantine_a_node_once_the_same_work_succeeds_elsewhere():
    cluster = build_cluster()
    fail_repeatedly(cluster, "a")
    assert (cluster.events("PeerHeld"), cluster.state.peers["a"].failures) == ([], 0)
    run_item(cluster, "b", complete_job)
    assert (cluster.events("PeerHeld"), cluster.state.index.program_failures) == (["a"], {})


@pytest.mark.parametrize(
    "other_work",
    [{"template": "other"}, {"params": {"rate": "fixed"}}, {"inputs": (Input("model", digest_of("other")),)}],
)
def test_the_success_of_other_work_proves_nothing(other_work):
    cluster = build_cluster()
    run_item(cluster, "b", complete_job)
    fail_repeatedly(cluster, "a")
    run_item(cluster, "b", complete_job, **other_work)
    assert cluster.state.peers["a"].failures == 0


def test_a_success_after_a_repair_of_the_template_proves_nothing():
    cluster = build_cluster()
    fail_repeatedly(cluster, "a")
    cluster.apply_steps(define_template(nice=1))
    run_item(cluster, "b", complete_job)
    assert cluster.state.peers["a"].failures == 0


def test_the_retry_of_any_failed_item_of_a_sweep_is_the_comparison():
    cluster = build_cluster()
    first, *_ = [run_item(cluster, "a", params={"rate": str(number)}) for number in range(LIMIT)]
    cluster.advance_time(30_000, beating=NODES).apply_steps(assign_work(first, "b"), complete_job(first))
    assert cluster.events("PeerHeld") == ["a"]


def test_the_end_of_a_shared_outage_quarantines_no_node():
    cluster = build_cluster()
    for node in NODES:
        fail_repeatedly(cluster, node)
    for node in "bbca":
        run_item(cluster, node, complete_job)
    assert (cluster.events("PeerHeld"), cluster.state.index.program_failures) == ([], {})


def test_the_records_of_a_node_are_bounded_and_an_external_worker_has_none():
    cluster = build_cluster()
    for number in range(MAX_RECORDS + 1):
        cluster.apply_steps(define_template(grace_ms=number + 1000))
        run_item(cluster, "a", max_attempts=1)
    cluster.apply_steps(add_work("claimed"), claim_work("claim", "stranger"), fail_job("claimed"))
    assert len(cluster.state.index.program_failures) == MAX_RECORDS


def test_a_program_that_keeps_failing_on_a_node_waits_for_the_others_and_leaves_the_node_to_other_work():
    cluster = build_cluster()
    occupy(cluster, "b", "c")
    fail_repeatedly(cluster, "a")
    cluster.apply_steps(add_work("next", "sweep", "", priority=90))
    assert plan_placements(cluster) == {}
    assert plan_placements(cluster.copy_via_snapshot().when(add_work("healthy"))) == {"healthy": "a"}
    cluster.advance_time(2 * cluster.state.timing.dead_after_ms, beating=NODES)
    assert plan_placements(cluster) == {"next": "a"}


def test_a_program_that_fails_on_most_nodes_avoids_none():
    cluster = build_cluster()
    occupy(cluster, "c")
    for node in "ab":
        fail_repeatedly(cluster, node)
    assert plan_placements(cluster.when(add_work("next", "sweep", ""))).keys() == {"next"}


@pytest.mark.parametrize(("other_nodes", "last_node"), [(("b",), "b"), ((), "a")])
def test_the_last_attempt_waits_for_another_node_if_one_exists(other_nodes, last_node):
    cluster = build_cluster("a", *other_nodes)
    occupy(cluster, *other_nodes)
    work = run_item(cluster, "a")
    assert plan_placements(cluster.advance_time(30_000, beating=NODES)) == {work: "a"}
    cluster.apply_steps(assign_work(work, "a"), fail_job(work))
    cluster.advance_time(60_000, beating=NODES)
    for node in other_nodes:
        assert plan_placements(cluster) == {}
        cluster.apply_steps(complete_job(f"busy-{node}"))
    assert plan_placements(cluster) == {work: last_node}
