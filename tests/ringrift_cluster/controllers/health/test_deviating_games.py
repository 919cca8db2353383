"""A node whose games deviate grossly leaves self-play, and a healthy node never does."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.health.deviating_games import MAX_COMPARED_NODES, exclude_deviating_nodes
from statemachine.commands.peers import DrainPeer
from statemachine.commands.selfplay_nodes import ReadmitToSelfplay
from statemachine.feature_levels import DEVIATING_GAMES
from statemachine.types import Gpu, PeerFacts
from statemachine.work.window import select_training_window
from tests.support.playing_nodes import OUTCOMES, GameDrawer, PlayingCluster, draw_normal_game, draw_one_move_game
from tests.support.state_machine import CONFIG, build_peer_facts, define_template

HEALTHY = ("h1", "h2", "h3")


def draw_endless_game(rng: random.Random) -> tuple[int, str]:
    return 200, draw_normal_game(rng)[1]


def draw_drawn_game(rng: random.Random) -> tuple[int, str]:
    return draw_normal_game(rng)[0], "draws"


def build_gpu_facts(name: str, jobs: int = 1) -> PeerFacts:
    return replace(build_peer_facts(slots=jobs), cpu_cores=8, gpus=(Gpu("gpu0", name, 24 * 2**30),))


def start_cluster(*names: str, **fields: object) -> PlayingCluster:
    cluster = PlayingCluster()
    cluster.add_players(*names or HEALTHY, **fields)
    cluster.run(60)
    return cluster


def list_window_nodes(cluster: PlayingCluster) -> set[str]:
    return {file.node for file in select_training_window(cluster.state, CONFIG, 10**9)}


@pytest.mark.parametrize(
    "defect",
    [
        {"draw_game": draw_one_move_game},
        {"draw_game": draw_one_move_game, "game_s": 40},
        {"draw_game": draw_endless_game, "game_s": 0.2},
        {"draw_game": draw_drawn_game},
        {"game_s": 0.02},
        {"game_s": 0.02, "job_games": (2, 8, 32, 128, 512)},
    ],
    ids=["one move", "one slow move", "endless", "all drawn", "nonsense", "nonsense in growing jobs"],
)
@pytest.mark.parametrize("model_s", [0, 15])
def test_deviating_node_is_excluded_with_all_of_its_games(defect: dict[str, object], model_s: int) -> None:
    cluster = start_cluster()
    cluster.add_players("bad", **defect)
    cluster.run(150, model_s=model_s)
    assert cluster.excluded_nodes == ["bad"]
    assert list_window_nodes(cluster) == set(HEALTHY)


@pytest.mark.parametrize("defect", [{"draw_game": draw_one_move_game}, {"game_s": 0.02}])
def test_node_that_breaks_later_keeps_its_earlier_games(defect: dict[str, object]) -> None:
    cluster = start_cluster(*HEALTHY, "bad")
    cluster.run(60)
    broken_at_ms = cluster.now_ms
    vars(cluster.players["bad"]).update(defect)
    cluster.run(60)
    assert cluster.excluded_nodes == ["bad"]
    files = [file for file in cluster.state.artifacts.values() if file.node == "bad"]
    assert not any(file.is_excluded for file in files if file.created_at_ms <= broken_at_ms)
    # The job that was running at that time is sound too.
    assert [file.is_excluded for file in files if file.created_at_ms > broken_at_ms].count(False) == 1


def test_short_jobs_that_overtake_the_last_sound_jobs_are_excluded_too() -> None:
    cluster = start_cluster()
    cluster.add_players("bad", facts=build_peer_facts(slots=4), is_playing=False)
    sound_jobs = [cluster.start_selfplay("bad") for _ in range(3)]
    cluster.advance_time(1_000)
    spoiled_files = [cluster.play("bad", 20, moves=20)]
    cluster.advance_time(1_000)
    for work in sound_jobs:
        cluster.finish_selfplay(work, 20, moves=800)
    spoiled_files += [cluster.play("bad", 20, moves=20) for _ in range(3)]
    cluster.apply_steps(*exclude_deviating_nodes(cluster.state))
    assert [cluster.state.artifacts[digest].is_excluded for digest in spoiled_files] == [True] * 4


@pytest.mark.parametrize("defect", [{"draw_game": draw_one_move_game}, {"game_s": 0.02}])
@pytest.mark.parametrize(("games", "excluded_nodes"), [(99, []), (100, ["bad"])])
def test_one_fast_job_suffices_if_it_is_oversized(
    defect: dict[str, object], games: int, excluded_nodes: list[str]
) -> None:
    cluster = start_cluster()
    cluster.add_players("bad", job_games=(games,), **defect)
    cluster.run(1)
    cluster.players["bad"].is_playing = False
    cluster.run(200)
    assert cluster.excluded_nodes == excluded_nodes
    assert list_window_nodes(cluster) == {*HEALTHY, "bad"} - {*excluded_nodes}


def test_two_nodes_with_short_games_do_not_shield_each_other() -> None:
    cluster = start_cluster()
    cluster.add_players("bad1", "bad2", draw_game=draw_one_move_game)
    cluster.run(30)
    assert cluster.excluded_nodes == ["bad1", "bad2"]


@pytest.mark.parametrize("change", [{"game_s": 0.02}, {"draw_game": draw_endless_game, "game_s": 0.2}])
def test_change_that_reaches_the_nodes_one_by_one_leaves_half_of_them_playing(change: dict[str, object]) -> None:
    names = [f"h{number}" for number in range(6)]
    cluster = start_cluster(*names)
    for name in names:
        vars(cluster.players[name]).update(change)
        cluster.run(90)
    assert cluster.excluded_nodes == names[:3]


def test_excluded_nodes_that_are_out_of_service_shield_no_other_node() -> None:
    cluster = start_cluster("good")
    for name in ("bad1", "bad2"):
        cluster.add_players(name, draw_game=draw_one_move_game)
        cluster.run(10)
        cluster.apply_steps(DrainPeer(name, True))
    assert cluster.excluded_nodes == ["bad1", "bad2"]


def test_nodes_that_are_gone_do_not_exclude_the_last_node() -> None:
    cluster = start_cluster()
    for name in HEALTHY:
        cluster.players[name].is_playing = False
        cluster.apply_steps(DrainPeer(name, True))
    cluster.add_players("new", game_s=0.02)
    cluster.run(20)
    assert cluster.excluded_nodes == []


def test_jobs_without_a_run_time_have_no_speed() -> None:
    cluster = start_cluster()
    cluster.add_players("unknown", is_playing=False)
    for _ in range(5):
        cluster.finish_selfplay(cluster.start_selfplay("unknown"), games=1_000)
    assert exclude_deviating_nodes(cluster.state) == []


def test_node_is_found_in_a_fleet_that_is_larger_than_the_comparison() -> None:
    cluster = start_cluster(*(f"h{number}" for number in range(2 * MAX_COMPARED_NODES)))
    cluster.add_players("bad", game_s=0.02)
    cluster.run(20)
    assert cluster.excluded_nodes == ["bad"]


@pytest.mark.parametrize(
    ("newcomer", "excluded_nodes"),
    [
        ({"draw_game": draw_one_move_game}, ["new"]),
        ({"game_s": 0.02, "job_games": (100,)}, ["new"]),
        ({"game_s": 30, "job_games": (1,)}, []),
        ({"draw_game": draw_endless_game, "game_s": 0.2}, []),
        ({"draw_game": draw_drawn_game}, []),
    ],
    ids=["one move", "nonsense", "slow", "endless", "all drawn"],
)
def test_one_other_node_suffices_only_if_it_is_clear_which_is_wrong(
    newcomer: dict[str, object], excluded_nodes: list[str]
) -> None:
    cluster = start_cluster("old")
    cluster.add_players("new", **newcomer)
    cluster.run(150)
    assert cluster.excluded_nodes == excluded_nodes


@pytest.mark.parametrize(
    ("others", "fast_node"),
    [
        ({"facts": build_gpu_facts("T4")}, {"facts": build_gpu_facts("H100"), "game_s": 0.02}),
        ({}, {"facts": build_gpu_facts("H100"), "game_s": 0.02}),
        ({}, {"facts": build_peer_facts(slots=1, platform="linux-aarch64"), "game_s": 0.02}),
        ({}, {"facts": replace(build_peer_facts(slots=1), cpu_cores=64), "game_s": 0.02}),
        ({}, {"game_s": 0.1}),
        ({}, {"game_s": 0.02, "params": {"simulations": "8"}}),
        ({"facts": build_gpu_facts("T4", 8)}, {"facts": build_gpu_facts("T4"), "game_s": 0.06}),
        (
            {"start_s": 20, "game_s": 0.01, "job_games": (2,)},
            {"start_s": 20, "game_s": 0.01, "job_games": (2, 1_000)},
        ),
        (
            {"start_s": 30, "game_s": 0.05, "job_games": (2, 8, 32, 128)},
            {"start_s": 0, "game_s": 0.05, "job_games": (128,)},
        ),
    ],
    ids=[
        *("other GPU", "GPU and CPUs", "other architecture", "more cores", "tenfold", "other depth", "unshared GPU"),
        *("larger jobs", "faster start-up"),
    ],
)
def test_fast_healthy_node_is_not_excluded(others: dict[str, object], fast_node: dict[str, object]) -> None:
    cluster = start_cluster(**others)
    cluster.add_players("fast", **fast_node)
    cluster.run(100)
    assert cluster.excluded_nodes == []


def test_two_equally_fast_nodes_vouch_for_each_other() -> None:
    cluster = PlayingCluster()
    cluster.add_players(*(f"slow{number}" for number in range(8)))
    cluster.add_players("fast1", "fast2", game_s=0.02)
    cluster.run(70)
    assert cluster.excluded_nodes == []


def test_overloaded_majority_does_not_blame_the_remaining_node() -> None:
    cluster = start_cluster(*HEALTHY, "good", game_s=0.1)
    for name in HEALTHY:
        vars(cluster.players[name]).update(game_s=4, job_games=(1,))
    cluster.run(300, model_s=20)
    assert cluster.excluded_nodes == []


def test_late_first_results_do_not_make_the_other_nodes_look_slow() -> None:
    cluster = PlayingCluster()
    cluster.add_players(*HEALTHY, "good", game_s=0.1, facts=build_peer_facts(slots=2))
    cluster.run(1)
    for is_connected, seconds in ((False, 60), (True, 10)):
        for name in HEALTHY:
            cluster.players[name].is_connected = is_connected
        cluster.run(seconds)
    assert cluster.excluded_nodes == []


def test_jobs_that_ran_during_an_outage_of_the_voters_are_not_fast() -> None:
    cluster = start_cluster(facts=replace(build_peer_facts(slots=1), cpu_cores=4))
    cluster.add_players("good", facts=build_peer_facts(slots=4), job_games=(100,))
    cluster.run(1)
    for name in HEALTHY:
        cluster.players[name].is_connected = False
    cluster.advance_programs(600)  # The results can arrive before the leader has recorded the outage.
    cluster.run(3)
    assert len(cluster.state.selfplay_samples[f"{CONFIG} good"].samples) == 4
    assert cluster.excluded_nodes == []


@pytest.mark.parametrize("change", ["model", "template"])
def test_first_node_to_play_a_changed_model_or_program_is_not_excluded(change: str) -> None:
    cluster = start_cluster(*HEALTHY, "first")
    for name in HEALTHY:
        cluster.players[name].is_playing = False
    if change == "model":
        cluster.switch_model()
    else:
        cluster.apply_steps(define_template(nice=3))
    cluster.players["first"].draw_game = draw_one_move_game
    cluster.run(60)
    assert cluster.excluded_nodes == []


def draw_drawish_game(rng: random.Random) -> tuple[int, str]:
    """55 % of the games end differently than normal games."""
    return rng.randint(20, 60), rng.choices(OUTCOMES, (20, 15, 65))[0]


@pytest.mark.parametrize(
    ("gpu", "draw_game", "is_excluded"),
    [
        ("T4", draw_drawish_game, True),
        ("H100", draw_drawish_game, False),
        ("H100", draw_drawn_game, True),
    ],
)
def test_outcomes_may_differ_more_on_another_kind_of_device(gpu: str, draw_game: GameDrawer, is_excluded: bool) -> None:
    cluster = start_cluster(facts=build_gpu_facts("T4"), job_games=(400,), game_s=0.02)
    cluster.add_players("other", facts=build_gpu_facts(gpu), job_games=(400,), game_s=0.02, draw_game=draw_game)
    cluster.run(60)
    assert cluster.excluded_nodes == ["other"] * is_excluded


def draw_bimodal_game(rng: random.Random) -> tuple[int, str]:
    return rng.choice((2, 200)), rng.choice(OUTCOMES)


def draw_rarely_endless_game(rng: random.Random) -> tuple[int, str]:
    return (2_000, "draws") if rng.random() < 0.02 else (rng.randint(5, 15), rng.choice(OUTCOMES[:2]))


@pytest.mark.parametrize("draw_game", [draw_bimodal_game, draw_rarely_endless_game])
@pytest.mark.parametrize("job_games", [(1,), (2, 8, 32)])
def test_chance_excludes_no_node(draw_game: GameDrawer, job_games: tuple[int, ...]) -> None:
    cluster = start_cluster(draw_game=draw_game, job_games=job_games, game_s=0.2)
    cluster.run(100, model_s=30)
    assert cluster.excluded_nodes == []


def test_oversized_jobs_of_a_better_machine_may_differ_by_chance() -> None:
    cluster = PlayingCluster(seed=0)
    cluster.add_players("h1", "h2", repeats_games=True, job_games=(50,), game_s=0.04)
    cluster.add_players("better", repeats_games=True, job_games=(500,), game_s=0.004)
    cluster.run(200, model_s=20)
    assert cluster.excluded_nodes == []


def test_games_that_repeat_within_a_job_count_for_less() -> None:
    cluster = start_cluster(repeats_games=True, job_games=(50,), game_s=0.04)
    cluster.run(300, model_s=20)
    assert cluster.excluded_nodes == []


@pytest.mark.system
@pytest.mark.parametrize("draw_game", [draw_normal_game, draw_bimodal_game])
@pytest.mark.parametrize("model_s", [1, 2])
@pytest.mark.parametrize("seed", [1, 5])
def test_repeated_games_are_noticed_although_few_jobs_share_a_model(
    draw_game: GameDrawer, model_s: int, seed: int
) -> None:
    cluster = PlayingCluster(seed=seed)
    cluster.add_players(*HEALTHY, draw_game=draw_game, repeats_games=True, job_games=(50,), game_s=0.001)
    cluster.run(40, model_s=model_s)
    assert cluster.excluded_nodes == []


@pytest.mark.parametrize("draw_game", [draw_one_move_game, draw_endless_game, draw_drawn_game])
def test_deviating_node_is_excluded_although_each_job_has_a_new_model(draw_game: GameDrawer) -> None:
    cluster = PlayingCluster()
    cluster.add_players(*HEALTHY, job_games=(50,), game_s=0.001)
    cluster.add_players("bad", draw_game=draw_game, job_games=(50,), game_s=0.001)
    cluster.run(10, model_s=1)
    assert cluster.excluded_nodes == ["bad"]


@pytest.mark.parametrize(("trust", "excluded_nodes"), [(False, ["fast"]), (True, [])])
def test_readmitted_node_is_compared_again_unless_it_is_trusted(trust: bool, excluded_nodes: list[str]) -> None:
    cluster = start_cluster()
    cluster.add_players("fast", game_s=0.02)
    cluster.run(10)
    cluster.apply_steps(ReadmitToSelfplay("fast", trust))
    cluster.run(10)
    assert cluster.excluded_nodes == excluded_nodes
    assert ("fast" in list_window_nodes(cluster)) == trust
    assert exclude_deviating_nodes(cluster.state) == []


def test_cluster_below_the_level_compares_no_nodes() -> None:
    cluster = PlayingCluster(level=DEVIATING_GAMES - 1)
    cluster.add_players(*HEALTHY)
    cluster.add_players("bad", draw_game=draw_one_move_game)
    cluster.run(50)
    assert not cluster.state.selfplay_samples
    assert list_window_nodes(cluster) == {""}
