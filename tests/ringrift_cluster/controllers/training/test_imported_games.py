"""Training reads every queued import, in generations of the usual size, before self-play gradually replaces them."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.garbage_collection import expire_artifacts, find_expired_artifacts
from ringrift_cluster.controllers.training.imported_games import MAX_CHECK_WAIT_MS
from ringrift_cluster.controllers.training.selfplay import queue_selfplay
from ringrift_cluster.controllers.training.train import queue_training
from ringrift_cluster.controllers.training.validation import advance_candidate_baseline_checks
from statemachine.commands.artifacts import AddGames, AddHolder, QueueGames, RemoveArtifacts
from statemachine.commands.work import AddWork
from statemachine.types import Input
from statemachine.work.window_size import BUCKET_CAPACITY
from tests.support.champions import play, playing
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    digest_of,
    join_node,
    model_file,
)

GAMES_BETWEEN = 20
MAX_GENERATION = BUCKET_CAPACITY * GAMES_BETWEEN


def build_cluster(baselines: tuple[str, ...] = ()) -> StateMachineCluster:
    """Return a config that has never played, and that takes one step for each new game."""
    cluster = playing(games_between=GAMES_BETWEEN, steps_per_thousand_games=1_000, max_candidates=16)
    cluster.apply_steps(AddHolder(digest_of("m0"), "a"))
    config = cluster.state.configs()[CONFIG]
    selfplay = replace(config.selfplay, ahead_games=2 * GAMES_BETWEEN)
    training = replace(config.training, params_by_games={0: {"rate": "high"}, 150: {"rate": "low"}})
    config = replace(config, selfplay=selfplay, training=training, gate=replace(config.gate, baselines=baselines))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    return cluster


def queue_files(cluster: StateMachineCluster, sizes: list[int], node: str = "a") -> list[str]:
    digests = [digest_of(f"import {cluster.state.cluster.seq} {number}") for number in range(len(sizes))]
    cluster.apply_steps(
        *(QueueGames(digest, 9, CONFIG, node, games) for digest, games in zip(digests, sizes, strict=True))
    )
    return digests


def train(cluster: StateMachineCluster) -> AddWork | None:
    """Run the next training item, if one is due."""
    for item in queue_training(cluster.state):
        assert isinstance(item, AddWork)
        completion = complete_job(item.work, counts={}, outputs=(model_file(item.work),))
        cluster.apply_steps(item, assign_work(item.work, "a"), completion)
        return item
    return None


def list_files(item: AddWork | None) -> list[str]:
    assert item is not None
    return [file.digest for file in item.inputs if file.name != "init"]


def list_waiting_files(cluster: StateMachineCluster) -> list[str]:
    return [digest for digest, file in cluster.state.artifacts.items() if file.awaits_training]


@pytest.mark.parametrize("seed", range(10))
def test_training_takes_its_steps_for_every_game_of_a_large_import(seed: int) -> None:
    generator, cluster = random.Random(seed), build_cluster()
    sizes = [generator.randint(GAMES_BETWEEN, MAX_GENERATION) for _ in range(generator.randint(3, 12))]
    digests = queue_files(cluster, sizes)
    assert not queue_selfplay(cluster.state)
    items = list(iter(lambda: train(cluster), None))
    assert sum(int(item.params["steps"]) for item in items) == sum(sizes)
    assert list(dict.fromkeys(digest for item in items for digest in list_files(item))) == digests
    assert all(sum(sizes[digests.index(digest)] for digest in list_files(item)) <= MAX_GENERATION for item in items)
    assert not list_waiting_files(cluster)
    assert queue_selfplay(cluster.state)


def test_the_schedule_follows_the_games_that_training_has_reached() -> None:
    cluster = build_cluster()
    queue_files(cluster, [MAX_GENERATION] * 3)
    assert [item.params["rate"] for item in iter(lambda: train(cluster), None)] == ["high", "low", "low"]


def test_only_a_config_without_self_play_trains_on_fewer_games_than_a_generation() -> None:
    cluster = build_cluster()
    digests = queue_files(cluster, [1])
    assert list_files(train(cluster)) == digests
    play(cluster, "g0")
    queue_files(cluster, [1])
    assert train(cluster) is None


def test_a_file_on_an_unreachable_node_is_read_when_the_node_returns() -> None:
    cluster = build_cluster()
    cluster.apply_steps(join_node("b"))
    (away,) = queue_files(cluster, [GAMES_BETWEEN], "b")
    present = queue_files(cluster, [GAMES_BETWEEN])
    cluster.advance_time(200_000, beating=("a",))
    assert list_files(train(cluster)) == present
    assert train(cluster) is None
    assert away not in dict(find_expired_artifacts(cluster.state))
    cluster.apply_steps(join_node("b", incarnation=2))
    play(cluster, "g0", "g1")
    assert away in list_files(train(cluster))


def test_a_file_leaves_the_queue_only_when_the_pipeline_has_trained_on_it() -> None:
    cluster = build_cluster()
    digests = queue_files(cluster, [GAMES_BETWEEN])
    own_item = add_work("mine", "training", inputs=(Input("games", digests[0]),))
    cluster.apply_steps(own_item, assign_work("mine", "a"), complete_job("mine", counts={}, outputs=(model_file("x"),)))
    assert list_waiting_files(cluster) == digests
    train(cluster)
    cluster.apply_steps(QueueGames(digests[0], 9, CONFIG, "a", GAMES_BETWEEN))
    assert (list_waiting_files(cluster), cluster.state.totals[CONFIG].games) == ([], GAMES_BETWEEN)


@pytest.mark.parametrize("has_node_for_check", [True, False])
def test_the_next_generation_briefly_lets_the_check_of_a_model_go_first(has_node_for_check: bool) -> None:
    cluster = build_cluster(baselines=("random",))
    queue_files(cluster, [MAX_GENERATION] * 2)
    model = digest_of(train(cluster).work)
    assert train(cluster) is None
    if has_node_for_check:
        (check,) = (item for item in advance_candidate_baseline_checks(cluster.state) if isinstance(item, AddWork))
        assert model in [file.digest for file in check.inputs]
        cluster.apply_steps(check, assign_work(check.work, "a"))
    else:
        cluster.advance_time(MAX_CHECK_WAIT_MS, beating=("a",))
    assert queue_training(cluster.state)


def test_a_removed_file_leaves_the_queue() -> None:
    cluster = build_cluster()
    first, second = queue_files(cluster, [MAX_GENERATION] * 2)
    cluster.apply_steps(RemoveArtifacts("wrong games", (first,)))
    assert [list_files(item) for item in iter(lambda: train(cluster), None)] == [[second]]


@pytest.mark.parametrize("has_retention", [False, True])
def test_self_play_replaces_the_imported_games_over_several_generations(*, has_retention: bool) -> None:
    cluster = build_cluster()
    digests = queue_files(cluster, [2] * 20)
    train(cluster)
    imported_counts = []
    for generation in range(4):
        play(cluster, f"first{generation}", f"second{generation}")
        if has_retention:
            cluster.apply(*expire_artifacts(cluster.state))
        imported_counts.append(len(set(list_files(train(cluster))) & set(digests)))
    assert imported_counts == [7, 4, 0, 0]
    assert cluster.state.artifacts.keys() >= set(digests)
    assert (digest_of("first0") not in cluster.state.artifacts) is has_retention


def test_games_for_another_trainer_are_treated_as_newly_played() -> None:
    cluster = build_cluster()
    cluster.apply_steps(*(AddGames(digest_of(name), 9, CONFIG, "a", MAX_GENERATION) for name in ("older", "newer")))
    assert [list_files(item) for item in iter(lambda: train(cluster), None)] == [[digest_of("newer")]]
