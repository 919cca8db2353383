"""The views show a replaced job as replaced, and follow the job with which its item continues."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.health.replacement import is_replacement_expected
from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from ringrift_cluster.diagnostics.waits import explain_stalled_queue, is_item_blocked
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.extensions.learner.game_module_settings import build_game_module_templates
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.lease_waits import find_lease_waits
from ringrift_cluster.operations.nodes.stale_jobs import find_stale_jobs
from ringrift_cluster.operations.work.item_views import get_work_item
from ringrift_cluster.protocol.base import View
from statemachine.commands.jobs import ReinstateJob, ReplaceJob
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import AddWork
from tests.support.messages import mentions
from tests.support.replacements import START_ON_A, TRAINING, add_pipeline_origin, create_cluster, silence_nodes
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    define_game_config,
    send_heartbeats,
    start_job,
)


@pytest.fixture
def cluster() -> StateMachineCluster:
    """A cluster in which the job `w.1` on node `a` has just been replaced."""
    cluster = create_cluster(define_game_config(), TRAINING, *START_ON_A)
    silence_nodes(cluster, "a")
    cluster.apply_steps(ReplaceJob("w.1", 1))
    return cluster


def test_a_replaced_job_holds_no_item(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(assign_work("w", "b"), start_job("w"))
    state = cluster.state
    assert mentions(SchedulingExplainer(state).explain_item(state.work["w"]).sentence, "w.1", "w.2")
    assert [item.job for item in PipelineInspector(state).iter_live_items(CONFIG, "training")] == ["w.2"]
    assert not find_stale_jobs(state, 0)
    assert not group_into_alerts(find_lease_waits(state))


def test_a_replaced_job_does_not_hide_a_stalled_queue(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(DrainPeer("b", True), DrainPeer("c", True))
    assert explain_stalled_queue(cluster.state) is not None


def test_an_item_whose_job_has_returned_is_not_blocked(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(send_heartbeats("a"))
    explainer, item = SchedulingExplainer(cluster.state), cluster.state.work["w"]
    assert [reason.code for reason in explainer.explain_item(item).reasons] == ["job_returned"]
    assert not is_item_blocked(explainer, item)


def test_a_reinstated_job_is_the_first_job_of_its_item(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(assign_work("w", "b"), start_job("w"), send_heartbeats("a"), ReinstateJob("w.1", 1))
    assert [job.job for job in get_work_item(cluster.state, "w", View()).jobs] == ["w.1", "w.2"]


@pytest.mark.parametrize(
    ("item", "setting", "alert_count"),
    [
        (TRAINING, None, 1),
        (TRAINING, True, 0),
        (add_work("w", "training"), None, 0),
        (add_pipeline_origin(add_work("w"), Purpose.SELFPLAY), None, 0),
    ],
)
def test_only_a_pipeline_that_waits_for_a_lease_has_the_alert(
    item: AddWork, setting: bool | None, alert_count: int
) -> None:
    cluster = create_cluster(define_game_config(), item, *START_ON_A)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(cluster.state.config(CONFIG), replace_jobs=setting)))
    assert not group_into_alerts(find_lease_waits(cluster.state))
    silence_nodes(cluster, "a")
    names_setting = ["replace_jobs" in alert.sentence for alert in group_into_alerts(find_lease_waits(cluster.state))]
    assert names_setting == [True] * alert_count


def test_the_builtin_learner_is_also_replaced_for_a_python_game() -> None:
    template = next(iter(build_game_module_templates("game").values()))
    state = create_cluster(TRAINING, change_setting(f"template/{TEMPLATE}", template)).state
    assert is_replacement_expected(state, state.work["w"])
