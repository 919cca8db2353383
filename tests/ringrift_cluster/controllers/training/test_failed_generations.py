"""Training slows down after refused models, but only until the champion changes."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers.training.failed_generations import (
    MAX_REFUSED_MODELS,
    find_delay_after_refused_models,
    find_training_failure,
)
from statemachine.commands.models import RefuseModel
from tests.support.state_machine import CONFIG, digest_of
from tests.support.training_lines import LineCluster


def refuse_models(cluster: LineCluster, prefix: str, count: int) -> None:
    for name in (f"{prefix}{number}" for number in range(count)):
        cluster.advance_time(1_000)
        cluster.train(name)
        cluster.apply_steps(RefuseModel(CONFIG, digest_of(name), "it cannot play"))
    cluster.advance_time(1_000)


def count_obstacles(cluster: LineCluster) -> int:
    arguments = cluster.state, CONFIG, cluster.state.configs()[CONFIG]
    return sum(find(*arguments) is not None for find in (find_training_failure, find_delay_after_refused_models))


@pytest.mark.parametrize("change", ["import", "rollback"])
def test_refused_models_stop_counting_when_the_champion_changes(change: str) -> None:
    cluster = LineCluster(keeps_state=False, pacing="independent")
    cluster.train("g1")
    cluster.promote("g1")
    refuse_models(cluster, "old", MAX_REFUSED_MODELS)
    assert count_obstacles(cluster) == 2

    if change == "import":
        cluster.import_model("imported")
        cluster.promote("imported")
    else:
        cluster.roll_back("g0")

    assert count_obstacles(cluster) == 0
    refuse_models(cluster, "new", MAX_REFUSED_MODELS - 1)
    assert count_obstacles(cluster) == 0
    refuse_models(cluster, "last", 1)
    assert count_obstacles(cluster) == 2
