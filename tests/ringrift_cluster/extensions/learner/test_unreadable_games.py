"""The alert about the files that the built-in trainer has omitted."""

from __future__ import annotations

import pytest

from executors.game_records.conversion import UNREADABLE_FILES_METRIC
from ringrift_cluster.controllers.training.train import queue_training
from ringrift_cluster.extensions.learner.unreadable_games import find_unreadable_games
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine.commands.artifacts import RemoveArtifacts
from tests.ringrift_cluster.controllers.training.test_imported_games import build_cluster, queue_files, train
from tests.support.champions import play
from tests.support.state_machine import assign_work, complete_job, model_file


@pytest.mark.parametrize("model", ["new", "m0"], ids=["trained", "unchanged"])
def test_the_alert_names_the_file_until_it_is_removed_and_training_continues(model: str) -> None:
    cluster = build_cluster()
    good_digest, bad_digest = queue_files(cluster, [10, 10])
    (item,) = queue_training(cluster.state)
    metrics = {UNREADABLE_FILES_METRIC: "games-0001.npz"}
    completion = complete_job(item.work, counts={}, metrics=metrics, outputs=(model_file(model),))
    cluster.apply_steps(item, assign_work(item.work, "a"), completion)
    (alert,) = group_into_alerts(find_unreadable_games(cluster.state))
    assert (bad_digest[:12] in alert.headline, good_digest[:12] in alert.headline) == (True, False)
    play(cluster, "g0", "g1")
    assert train(cluster) is not None
    assert [alert.count for alert in group_into_alerts(find_unreadable_games(cluster.state))] == [1]
    cluster.apply_steps(RemoveArtifacts("damaged", (bad_digest,)))
    assert not group_into_alerts(find_unreadable_games(cluster.state))
