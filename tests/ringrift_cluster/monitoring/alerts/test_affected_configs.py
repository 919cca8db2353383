"""An alert that counts several configs names each of them, because each can need its own remedy."""

from __future__ import annotations

import pytest

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.monitoring.alerts.learning import WORSE_IN_A_ROW
from statemachine.commands.artifacts import DropHolder
from tests.support.messages import mentions
from tests.support.state_machine import assign_work, complete_job, define_game_config, model_file
from tests.support.training_lines import LineCluster

KEYS = [f"game{number:02}" for number in range(12)]


def lose_all_files(cluster: LineCluster) -> None:
    cluster.apply_steps(*(DropHolder(digest, "a") for digest in cluster.state.artifacts))


def overfit(cluster: LineCluster) -> None:
    metrics = {"constant_value_loss": "0.69", "validation_value_loss": "0.9"}
    for key in KEYS * WORSE_IN_A_ROW:
        work = cluster.queue_training(key)
        cluster.apply_steps(assign_work(work, "a"), complete_job(work, metrics=metrics, outputs=(model_file(work),)))


@pytest.mark.parametrize(
    ("kind", "cause_fault"),
    [
        ("unserved_champion", lose_all_files),
        ("training_state_unavailable", lose_all_files),
        ("worse_than_guessing", overfit),
    ],
)
def test_an_alert_names_all_twelve_configs(kind, cause_fault) -> None:
    cluster = LineCluster(keeps_state=kind == "training_state_unavailable")
    for key in KEYS:
        cluster.apply_steps(define_game_config(key))
        cluster.create_first_model(f"{key} g0", key)
        cluster.train(f"{key} g1", config=key)
    cause_fault(cluster)
    (alert,) = (alert for alert in find_state_alerts(cluster.state) if alert.kind == kind)
    assert mentions(alert.headline, *KEYS)
