"""Controllers read the periods as champion, so a rollback changes neither the past nor a config's measured gain."""

from __future__ import annotations

from ringrift_cluster.controllers.evaluation.ratings import _find_champion_at_time
from ringrift_cluster.scheduler.curriculum import estimate_learning_progress
from tests.statemachine.champions.test_periods import NAMES, promote, roll_back, spend_machine_time, start_cluster
from tests.support.state_machine import CONFIG


def test_the_champion_of_an_earlier_time_is_found_after_it_was_restored():
    cluster = start_cluster(5)
    times = [promote(cluster, "a"), promote(cluster, "b"), roll_back(cluster, "a")]
    champions = [NAMES[_find_champion_at_time(cluster.state, CONFIG, at_ms)] for at_ms in (0, *times)]
    assert champions == ["none", "a", "b", "a"]


def test_an_undone_promotion_is_no_learning_progress():
    cluster = start_cluster(5)
    promote(cluster, "a")
    for name in "bcd":
        spend_machine_time(cluster)
        promote(cluster, name, "gauntlet")
    gain = estimate_learning_progress(cluster.state, CONFIG).elo
    roll_back(cluster, "b")
    assert round(3 * estimate_learning_progress(cluster.state, CONFIG).elo) == round(gain) > 0
