"""One fit compares any two players, and its input can be collected on another thread."""

from __future__ import annotations

import pytest

from statemachine.commands.matches import RecordMatch
from statemachine.evaluation import chunked_sort, elo
from statemachine.schema.matches import PairStanding
from statemachine.tallies import ConfigResults
from statemachine.types import Tally
from tests.statemachine.champions.test_periods import promote, start_cluster
from tests.support.state_machine import CONFIG, build_pair_result, train_candidate


def test_differences_equal_those_of_a_fit_that_fixes_the_opponent():
    pairs = [("a", "random"), ("b", "random"), "ab", "bc", "cd", "ad", "de", "vw", "wx", "vx", "xy"]
    rows = tuple(PairStanding(CONFIG, a, b, (Tally(1, 1, 30 + 3 * k, 40, k),)) for k, (a, b) in enumerate(pairs))
    results = ConfigResults(CONFIG, rows, {})
    rankings, joint = elo.fit_all_players(results)
    players = [*(row.participant for row in rankings), "unknown", "z"]
    for opponent in players:
        expected = elo.compute_ratings_relative_to(results, opponent)
        for player in players * 2:
            row = expected.get(player)
            difference = pytest.approx((row.elo, row.stderr), abs=1e-3) if row else None
            assert joint.estimate_elo_difference(player, opponent) == difference
    for row in rankings:
        assert joint.get_anchored_elo(row.participant) == (pytest.approx(row.elo) if row.anchored else None)


def test_copied_rows_ignore_later_writes_and_the_version_shows_them():
    cluster = start_cluster()
    state = cluster.state
    cluster.apply_steps(*train_candidate("x", "other"))
    promote(cluster, "a", "gauntlet")
    results, version = elo.get_config_match_results(state, CONFIG), elo.get_results_version(state, CONFIG)
    collect_results = elo.copy_result_rows(state, CONFIG)
    cluster.apply_steps(RecordMatch("m", "other", build_pair_result("heuristic", "random", 5)))
    assert elo.get_results_version(state, CONFIG) is version
    promote(cluster, "b", "gauntlet")
    assert elo.get_results_version(state, CONFIG) is not version
    assert collect_results() == results
    assert elo.count_result_rows(state, CONFIG) == 4


@pytest.mark.parametrize("count", [0, 3, 4, 20])
def test_a_sort_in_chunks_is_stable(monkeypatch, count):
    monkeypatch.setattr(chunked_sort, "CHUNK_SIZE", 3)
    assert chunked_sort.sort_in_chunks(range(count), lambda k: -k % 4) == sorted(range(count), key=lambda k: -k % 4)
