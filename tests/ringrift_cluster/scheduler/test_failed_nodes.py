"""The scheduler moves an item away from a node on which its program has failed because of the machine."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.jobs import FailJob
from statemachine.commands.peers import DrainPeer
from statemachine.work.shared_memory import SHARED_MEMORY
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, latest_members, start_gang
from tests.support.messages import mentions
from tests.support.state_machine import StateMachineCluster, add_work, assign_work, fail_job, given, start_job


def fail_on_a(error_class: str, work_type: str = "selfplay") -> StateMachineCluster:
    """Return a cluster in which the item `w` has failed on the node `a`, which the scheduler otherwise prefers."""
    nodes = join_gang_node("a", slots=64), join_gang_node("b", slots=1)
    cluster = given(*nodes, add_work("w", work_type), assign_work("w", "a"), start_job("w"))
    cluster.apply_steps(fail_job("w", error_class))
    return cluster.advance_time(20_000, beating="ab")


def schedule(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(*place_work(cluster.state))


def explain(cluster: StateMachineCluster) -> str:
    return SchedulingExplainer(cluster.state).explain_item(cluster.state.work["w"]).sentence


@pytest.mark.parametrize("error_class", [SHARED_MEMORY, "infrastructure"])
@pytest.mark.parametrize("work_type", ["selfplay", "training", "evaluation"])
def test_item_moves_to_another_node(error_class: str, work_type: str) -> None:
    cluster = fail_on_a(error_class, work_type)
    schedule(cluster)
    assert cluster.job("w").peer == "b"


def test_item_returns_to_its_only_node_after_a_fault_that_may_pass() -> None:
    cluster = fail_on_a("infrastructure")
    cluster.apply_steps(DrainPeer("b", True))
    schedule(cluster)
    assert cluster.job("w").peer == "a"


@pytest.mark.parametrize("work_type", ["selfplay", "training", "evaluation"])
def test_item_waits_for_a_restart_with_more_shared_memory(work_type: str) -> None:
    cluster = fail_on_a(SHARED_MEMORY, work_type)
    cluster.apply_steps(DrainPeer("b", True), add_work("other", work_type, config="other"))
    schedule(cluster)
    assert (cluster.status("w"), cluster.job("other").peer) == ("pending", "a")
    assert mentions(explain(cluster), "--shm-size")
    cluster.apply_steps(join_gang_node("a", slots=64, incarnation=2))
    schedule(cluster)
    assert cluster.job("w").peer == "a"


@pytest.mark.parametrize("is_spare_drained", [False, True])
def test_gang_replaces_the_member_without_shared_memory(is_spare_drained: bool) -> None:
    cluster = given(*map(join_gang_node, "abc"), add_gang_work("w"), assign_gang("w", "a", "b"))
    first, second = start_gang(cluster, "w")
    cluster.apply_steps(
        FailJob(first.job, first.fence, SHARED_MEMORY, "no shared memory", 1),
        FailJob(second.job, second.fence, "stopped", "stopped", 143),
    )
    cluster.advance_time(20_000, beating="abc")
    if is_spare_drained:
        cluster.apply_steps(DrainPeer("c", True))
        assert place_work(cluster.state) == []
        assert mentions(explain(cluster), "--shm-size")
    else:
        schedule(cluster)
        assert {member.peer for member in latest_members(cluster, "w")} == {"b", "c"}
