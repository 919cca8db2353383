"""An item that runs out of shared memory waits for another node without using an attempt, or fails at once."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.gangs import MemberPlacement, PlaceGang
from statemachine.commands.jobs import FailJob
from statemachine.commands.peers import DrainPeer, JoinPeer
from statemachine.commands.work import RetryWork
from statemachine.feature_levels import SHARED_MEMORY_FAILURES, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Gpu
from statemachine.work.shared_memory import SHARED_MEMORY, find_nodes_short_of_shared_memory
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, start_gang
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    fail_job,
    given,
    join_node,
    start_job,
)


def create_cluster(*nodes: str, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    return given(*map(join_node, nodes), add_work("w", max_attempts=1), level=level)


def fail_on(cluster: StateMachineCluster, node: str) -> tuple[str, int]:
    """Let the item run out of shared memory on a node, and return its status and its used attempts."""
    cluster.apply_steps(assign_work("w", node), start_job("w"), fail_job("w", SHARED_MEMORY))
    return cluster.status("w"), cluster.state.work["w"].attempts


def find_short_nodes(cluster: StateMachineCluster) -> set[str]:
    return find_nodes_short_of_shared_memory(cluster.state, cluster.state.work["w"])


def test_item_fails_only_after_the_last_node_and_a_retry_starts_over() -> None:
    cluster = create_cluster("a", "b")
    assert find_short_nodes(cluster) == set()
    assert fail_on(cluster, "a") == ("pending", 0)
    cluster.advance_time(20_000, beating="ab")
    assert fail_on(cluster, "b") == ("failed", 0)
    assert (find_short_nodes(cluster), cluster.state.work["w"].error_class) == ({"a", "b"}, SHARED_MEMORY)
    cluster.apply_steps(RetryWork("w"))
    assert (cluster.status("w"), find_short_nodes(cluster)) == ("pending", set())


def test_restarted_node_is_tried_again() -> None:
    cluster = create_cluster("a", "b")
    fail_on(cluster, "a")
    cluster.apply_steps(join_node("a", incarnation=2))
    assert find_short_nodes(cluster) == set()


@pytest.mark.parametrize(("condition", "status"), [("suspect", "pending"), ("dead", "failed"), ("drained", "failed")])
def test_item_waits_only_for_a_node_that_will_probably_return(condition: str, status: str) -> None:
    cluster = create_cluster("a", "b")
    timing = cluster.state.timing
    if condition == "drained":
        cluster.apply_steps(DrainPeer("b", True))
    else:
        cluster.advance_time(timing.dead_after_ms if condition == "dead" else timing.suspect_after_ms, beating="a")
        assert cluster.state.peers["b"].status == condition
    assert fail_on(cluster, "a") == (status, 0)


def test_failure_consumes_an_attempt_below_level_5() -> None:
    cluster = create_cluster("a", "b", level=SHARED_MEMORY_FAILURES - 1)
    assert (fail_on(cluster, "a"), find_short_nodes(cluster)) == (("failed", 1), set())


@pytest.mark.parametrize(("nodes", "status"), [("ab", "failed"), ("abc", "pending")])
def test_gang_blames_the_member_without_shared_memory(nodes: str, status: str) -> None:
    cluster = given(*map(join_gang_node, nodes), add_gang_work("w"), assign_gang("w", "a", "b"))
    first, second = start_gang(cluster, "w")
    cluster.apply_steps(
        FailJob(first.job, first.fence, "user", "Connection closed by peer", 1),
        FailJob(second.job, second.fence, SHARED_MEMORY, "no shared memory", 1),
    )
    assert (cluster.status("w"), cluster.state.work["w"].attempts, find_short_nodes(cluster)) == (status, 0, {"b"})


@pytest.mark.parametrize(
    ("network", "gpu_models", "status"),
    [
        ("east", ("L4",), "pending"),
        ("east", ("T4", "L4"), "pending"),
        ("west", ("L4",), "failed"),
        ("", ("L4",), "failed"),
        ("east", ("T4",), "failed"),
        ("east", (), "failed"),
    ],
)
def test_gang_waits_only_for_a_node_that_can_join_it(network: str, gpu_models: tuple[str, ...], status: str) -> None:
    def join_with_gpus(name: str, network: str, models: tuple[str, ...]) -> JoinPeer:
        command = join_gang_node(name, network)
        gpus = tuple(Gpu(f"{name}-{model}", model, 16 << 30) for model in models)
        return replace(command, facts=replace(command.facts, gpus=gpus))

    nodes = [join_with_gpus(name, "east", ("L4",)) for name in "ab"] + [join_with_gpus("c", network, gpu_models)]
    cluster = given(*nodes, add_gang_work("w", gpus=1))
    cluster.apply_steps(PlaceGang("w", tuple(MemberPlacement(name, 1, (f"{name}-L4",)) for name in "ab")))
    first, second = start_gang(cluster, "w")
    cluster.apply_steps(
        FailJob(second.job, second.fence, SHARED_MEMORY, "no shared memory", 1),
        FailJob(first.job, first.fence, "user", "Connection closed by peer", 1),
    )
    assert cluster.status("w") == status
