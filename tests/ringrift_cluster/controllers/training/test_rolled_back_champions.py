"""Controllers read the periods as champion, so a rollback does not count as a config's measured gain."""

from __future__ import annotations

from ringrift_cluster.scheduler.curriculum import estimate_learning_progress
from tests.statemachine.champions.test_periods import promote, roll_back, spend_machine_time, start_cluster
from tests.support.state_machine import CONFIG


def test_an_undone_promotion_is_no_learning_progress():
    cluster = start_cluster(5)
    promote(cluster, "a")
    for name in "bcd":
        spend_machine_time(cluster)
        promote(cluster, name, "gauntlet")
    gain = estimate_learning_progress(cluster.state, CONFIG).elo
    roll_back(cluster, "b")
    assert round(3 * estimate_learning_progress(cluster.state, CONFIG).elo) == round(gain) > 0
