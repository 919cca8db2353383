"""The alert for idle GPUs follows the heartbeats of their nodes."""

from __future__ import annotations

from ringrift_cluster.monitoring.alerts.gpus import find_idle_gpus
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine.commands.peers import RecordHeartbeats
from statemachine.types import Beat, Needs
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    complete_job,
    define_template,
    given,
    join_node,
    send_heartbeats,
    start_job,
)


def report(*gpus: str) -> RecordHeartbeats:
    return RecordHeartbeats((Beat("a", 1, idle_gpus=gpus),))


def running() -> StateMachineCluster:
    cluster = given(define_template(), join_node("a", gpus=2))
    return cluster.when(add_work("w", needs=Needs(gpus=1)), assign_work("w", "a", ("gpu0",)), start_job("w"))


def counts(cluster: StateMachineCluster) -> list[int]:
    return [alarm.count for alarm in group_into_alerts(find_idle_gpus(cluster.state))]


def test_the_alert_names_an_assigned_idle_gpu_until_it_is_used_or_released() -> None:
    cluster = running().when(report("gpu0", "gpu1"), send_heartbeats("a"))
    (alarm,) = group_into_alerts(find_idle_gpus(cluster.copy_via_snapshot().state))
    assert (alarm.kind, alarm.count) == ("idle_gpus", 1)
    assert all(name in alarm.sentence for name in ("gpu0", "w.1"))
    assert counts(cluster.when(report())) == []
    assert counts(cluster.when(report("gpu0"), complete_job("w"))) == []


def test_a_report_ends_when_its_node_restarts_or_is_silent() -> None:
    assert counts(running().when(report("gpu0"), join_node("a", gpus=2, incarnation=2))) == []
    assert counts(running().when(report("gpu0")).advance_time(60_000)) == []
