"""A full store holds back only the lines of sweeps, rents no machine for them, and says how to make room."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers.garbage_collection import expire_artifacts
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.extensions.autoscaler.demand import group_pending_items_into_demands
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.work import CancelWork, RunCommand
from statemachine.schema.artifacts import SWEEP_RESULTS
from tests.support.command_archives import build_archive, complete_with_archive
from tests.support.deletions import delete
from tests.support.state_machine import StateMachineCluster, add_work, digest_of, given, join_node
from tests.support.sweep_steps import add_lines


@pytest.fixture
def cluster() -> StateMachineCluster:
    """The results of the sweep `old` fill the store, and a line of the sweep `grid` is pending."""
    return given(
        join_node("a", labels=("storage",), store_bytes=1_000),
        add_lines(1, 2, work_type="old"),
        *complete_with_archive("old-1", build_archive("large", 750)),
        CancelWork("old-2"),
        add_lines(1, 2),
        *complete_with_archive("grid-1", build_archive("small", 10)),
    )


def list_placed_items(cluster: StateMachineCluster) -> set[str]:
    return {command.work for command in place_work(cluster.state)}


def test_lines_wait_with_a_reason_and_an_alert_until_the_largest_sweep_is_deleted(cluster):
    cluster.apply_steps(add_work("play"), RunCommand("run-1", ("true",), 1_000))
    assert list_placed_items(cluster) == {"play", "run-1"}
    (alert,) = find_state_alerts(cluster.state)
    assert (alert.kind, alert.work_type) == ("store_full", "grid")
    why = SchedulingExplainer(cluster.state).explain_item(cluster.state.work["grid-2"])
    assert all("work delete --type old" in sentence for sentence in (alert.sentence, why.sentence))
    cluster.apply_steps(delete("sweep/old"))
    assert "grid-2" in list_placed_items(cluster)
    assert not find_state_alerts(cluster.state)


def test_the_autoscaler_sees_no_demand_in_lines_that_are_held_back(cluster):
    assert not group_pending_items_into_demands(cluster.state)
    cluster.apply_steps(delete("sweep/old"))
    assert group_pending_items_into_demands(cluster.state)


def test_a_full_store_raises_no_alert_while_no_line_waits(cluster):
    cluster.apply_steps(CancelWork("grid-2"))
    assert not find_state_alerts(cluster.state)


def test_the_alert_points_to_the_archives_if_most_results_belong_to_no_sweep(cluster):
    cluster.apply_steps(RegisterArtifact(digest_of("unnamed"), 800, SWEEP_RESULTS, "", "a"))
    (alert,) = find_state_alerts(cluster.state)
    assert f"artifacts list --kind {SWEEP_RESULTS}" in alert.sentence


def test_the_leader_completes_an_interrupted_deletion(cluster, monkeypatch):
    monkeypatch.setattr("statemachine.deletion.sweeps.PURGE_BATCH_ITEMS", 1)
    cluster.apply_steps(delete("sweep/old"))
    cluster.apply_steps(*expire_artifacts(cluster.state))
    assert set(cluster.state.work) == {"grid-1", "grid-2"}
    assert expire_artifacts(cluster.state) == []
