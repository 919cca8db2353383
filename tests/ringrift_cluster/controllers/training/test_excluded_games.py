"""The pipeline continues without an excluded node and its games."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers.training.train import find_unfinished_training_item, queue_training
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from tests.support.playing_nodes import PlayingCluster
from tests.support.state_machine import CONFIG, assign_work, define_game_config, start_job

EXCLUDE = ExcludeFromSelfplay(CONFIG, "bad", "its games are short")


def build_cluster(good_games: int, bad_games: int) -> PlayingCluster:
    cluster = PlayingCluster()
    cluster.apply_steps(define_game_config(games_between=100, window_games=10_000))
    cluster.add_players("bad")
    cluster.play("a", good_games)
    cluster.play("bad", bad_games)
    return cluster


def list_nodes_of_queued_games(cluster: PlayingCluster) -> set[str]:
    for _ in range(2):
        cluster.apply_steps(*queue_training(cluster.state))
    item = find_unfinished_training_item(cluster.state, CONFIG)
    files = [cluster.state.artifacts[digest] for digest in item.reads] if item else []
    return {file.node for file in files if file.kind == "games"}


@pytest.mark.parametrize(
    ("good_games", "bad_games", "has_started", "nodes"),
    [(100, 1, False, {"a"}), (100, 50, True, {"a"}), (100, 1, True, {"a", "bad"}), (50, 500, False, set())],
    ids=["queued", "running on many", "running on few", "no longer due"],
)
def test_training_item_is_replaced_at_once(good_games: int, bad_games: int, has_started: bool, nodes: set[str]) -> None:
    cluster = build_cluster(good_games, bad_games)
    assert list_nodes_of_queued_games(cluster) == {"a", "bad"}
    if has_started:
        work = find_unfinished_training_item(cluster.state, CONFIG).work
        cluster.apply_steps(assign_work(work, "a"), start_job(work))
    cluster.apply_steps(EXCLUDE)
    assert list_nodes_of_queued_games(cluster) == nodes
