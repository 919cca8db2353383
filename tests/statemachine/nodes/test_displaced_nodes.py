"""Tests of two machines that use one node ID."""

from __future__ import annotations

from statemachine.commands.peers import ReportDisplacement
from statemachine.errors import Code
from tests.support.extensions import collect_all_alerts
from tests.support.messages import mentions
from tests.support.outages import pass_outage
from tests.support.state_machine import StateMachineCluster, given, join_node

REPORT = ReportDisplacement("a", 1, "original-host", "http://original:1")


def list_headlines(cluster: StateMachineCluster) -> list[str]:
    return [alert.headline for alert in collect_all_alerts(cluster.state) if alert.kind == "node_displaced"]


def displace_node() -> StateMachineCluster:
    cluster = given(join_node("a")).advance_time(70_000)
    cluster.apply_steps(join_node("a", incarnation=2, boot="clone"))
    assert not list_headlines(cluster)
    cluster.apply_steps(REPORT)
    return cluster


def test_a_displaced_node_is_named_for_a_day() -> None:
    cluster = displace_node()
    (headline,) = list_headlines(cluster)
    assert mentions(headline, "original-host")
    pass_outage(cluster, 86_400_000)
    assert not list_headlines(cluster)


def test_a_restart_of_the_node_ends_the_alert() -> None:
    cluster = displace_node()
    cluster.apply_steps(join_node("a", incarnation=3, boot="clone"))
    assert not list_headlines(cluster)


def test_the_current_process_is_not_displaced() -> None:
    given(join_node("a")).assert_refused(REPORT, Code.CONFLICT, "'a'")


def test_two_machines_cannot_share_an_incarnation() -> None:
    cluster = given(join_node("a")).advance_time(70_000)
    cluster.assert_refused(join_node("a", boot="clone"), Code.STALE_INCARNATION, "'a'")
