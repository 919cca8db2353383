"""A node records the periods in which the cluster has kept it, or one of its GPUs, out of service."""

from __future__ import annotations

import pytest

from statemachine.commands.peers import DrainGpu, DrainPeer
from statemachine.feature_levels import OUTAGE_RECORDS, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs.outages import HISTORY_MS, MAX_ENDED_OUTAGES, WHOLE_NODE, find_current_outage
from statemachine.settings import Limits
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
)


def drain_automatically(for_ms: int = 0, gpu: str = "gpu0") -> DrainGpu:
    return DrainGpu("a", gpu, True, "cuda: jobs fail", for_ms, is_automatic=True)


def is_out_of_service(cluster: StateMachineCluster, gpu: str = "gpu0") -> bool:
    return find_current_outage(cluster.state.peers["a"], gpu, cluster.now_ms) is not None


def test_a_longer_drain_extends_the_outage() -> None:
    cluster = given(join_node("a", gpus=2), drain_automatically(5_000), drain_automatically(gpu="gpu1"))
    first, _ = cluster.state.peers["a"].outages
    cluster.advance_time(1_000).apply_steps(drain_automatically(10_000))
    _, extended = cluster.state.peers["a"].outages
    assert (extended.started_at_ms, extended.until_ms) == (first.started_at_ms, cluster.now_ms + 10_000)
    cluster.advance_time(10_000, beating=["a"])
    assert (is_out_of_service(cluster), is_out_of_service(cluster, "gpu1")) == (False, True)


@pytest.mark.parametrize("is_drained", [False, True])
def test_an_operator_ends_the_outage(is_drained: bool) -> None:
    cluster = given(join_node("a", gpus=1), drain_automatically(), DrainGpu("a", "gpu0", is_drained))
    assert not is_out_of_service(cluster)
    assert bool(cluster.state.peers["a"].gpu_drains) == is_drained


def test_the_drain_of_an_operator_stays_theirs() -> None:
    assert not is_out_of_service(given(join_node("a", gpus=1), DrainGpu("a", "gpu0", True), drain_automatically(1_000)))


def test_the_history_is_bounded_by_count_and_age() -> None:
    cluster = given(join_node("a", gpus=1))
    for _ in range(MAX_ENDED_OUTAGES + 3):
        cluster.apply_steps(drain_automatically(), DrainGpu("a", "gpu0", False))
    assert len(cluster.state.peers["a"].outages) == MAX_ENDED_OUTAGES + 1
    cluster.advance_time(HISTORY_MS, beating=["a"]).apply_steps(drain_automatically())
    assert len(cluster.state.peers["a"].outages) == 1


@pytest.mark.parametrize("level", [OUTAGE_RECORDS - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_quarantine_is_an_outage(level: int) -> None:
    limits = change_setting("limits", Limits(failures_before_hold=1))
    failure = add_work("w"), assign_work("w", "a"), fail_job("w")
    success = add_work("x"), assign_work("x", "b"), complete_job("x")
    cluster = given(define_template(), limits, join_node("a"), join_node("b"), *failure, *success, level=level)
    assert cluster.state.peers["a"].held_until_ms
    assert is_out_of_service(cluster, WHOLE_NODE) == (level >= OUTAGE_RECORDS)
    assert not is_out_of_service(cluster.when(DrainPeer("a", False)), WHOLE_NODE)
