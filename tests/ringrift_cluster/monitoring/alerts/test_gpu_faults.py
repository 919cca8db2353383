"""The alert for faulty GPUs."""

from __future__ import annotations

import pytest

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.commands import Command
from statemachine.commands.peers import DrainGpu, DrainPeer, LeavePeer, RecordHeartbeats
from statemachine.types import Beat, Gpu, PeerFacts
from tests.support.messages import mentions
from tests.support.state_machine import given, join_node


def report_gpus(*faults: str) -> RecordHeartbeats:
    gpus = tuple(Gpu(f"gpu{number}", fault=fault) for number, fault in enumerate(faults))
    return RecordHeartbeats((Beat("a", 1, PeerFacts(gpus=gpus)),))


def test_the_alert_counts_the_faulty_gpus_and_names_the_first() -> None:
    cluster = given(join_node("a"), report_gpus("", "lost: gone", "temperature: hot"))
    (alarm,) = find_state_alerts(cluster.copy_via_snapshot().state)
    assert (alarm.kind, alarm.count) == ("gpu_faults", 2)
    assert mentions(alarm.sentence, "gpu1", "gone")


@pytest.mark.parametrize(
    "remedy", [report_gpus(""), DrainGpu("a", "gpu0", True), DrainPeer("a", True), LeavePeer("a", 1)]
)
def test_the_alert_ends_when_the_gpu_recovers_or_is_no_longer_expected_to_work(remedy: Command) -> None:
    cluster = given(join_node("a"), report_gpus("lost: gone"))
    assert find_state_alerts(cluster.state)
    assert not find_state_alerts(cluster.when(remedy).state)


def drain_automatically(minutes: int) -> DrainGpu:
    return DrainGpu("a", "gpu0", True, "cuda: jobs fail", minutes * 60_000, is_automatic=True)


@pytest.mark.parametrize(("minutes", "alert_count"), [(2, 0), (5, 0), (6, 1), (0, 1)])
def test_a_long_automatic_drain_raises_the_alert_until_an_operator_drains_the_gpu(minutes: int, alert_count: int):
    cluster = given(join_node("a"), report_gpus(""), drain_automatically(minutes))
    assert [mentions(alert.sentence, "jobs fail") for alert in find_state_alerts(cluster.state)] == [True] * alert_count
    assert not find_state_alerts(cluster.when(DrainGpu("a", "gpu0", True)).state)


def test_a_brief_automatic_drain_raises_the_alert_if_it_recurs() -> None:
    cluster = given(join_node("a"), report_gpus(""), drain_automatically(2)).advance_time(150_000, beating=["a"])
    assert not find_state_alerts(cluster.state)
    assert [alert.kind for alert in find_state_alerts(cluster.when(drain_automatically(4)).state)] == ["gpu_faults"]
