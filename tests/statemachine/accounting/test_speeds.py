"""Machine speeds measured from jobs, and the number of games assigned to an item on each machine."""

from __future__ import annotations

import pytest
from msgspec import UNSET

from statemachine.accounting import speeds
from statemachine.feature_levels import SPEED_MEASUREMENT
from statemachine.schema.figures import Speed, speed_key
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Needs
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    fail_job,
    given,
    join_node,
    start_job,
)

SHARED = Needs(gpus=1, vram_bytes=2**30)
MINUTE = 60_000


def rules(job_ms: int = 10 * MINUTE) -> Step:
    stage = Stage(template="run")
    selfplay = Selfplay(stage, games_per_job=80, job_ms=job_ms)
    training = Training(stage, games_between=1_000)
    return change_setting(f"config/{CONFIG}", GameConfig(stage, selfplay, training, Gate(stage)))


def learning(*steps: Step) -> StateMachineCluster:
    return given(rules(), join_node("a", slots=8, gpus=2), *steps)


def played(
    cluster: StateMachineCluster,
    work: str,
    games: int,
    minutes: int,
    gpus: tuple[str, ...] = ("gpu0",),
    ends: bool = True,
) -> int:
    """Run an item whose number of games depends on the machine, and return the number assigned."""
    cluster.apply_steps(
        add_work(work, params={"games": "auto"}, needs=SHARED if gpus else None), assign_work(work, "a", gpus)
    )
    given_games = cluster.job(work).games
    cluster.apply_steps(start_job(work))
    if ends:
        cluster.advance_time(minutes * MINUTE, beating=("a",)).apply_steps(complete_job(work, games))
    return given_games


def speed(cluster: StateMachineCluster, device: str = "L4", sharers: int = 1) -> int:
    return speeds.median_games_per_hour(cluster.state.speeds.get(speed_key("selfplay", CONFIG, device, sharers)))


def test_a_job_is_not_measured_if_another_job_joined_its_gpu():
    cluster = learning()
    played(cluster, "first", games=10, minutes=1, ends=False)
    played(cluster, "second", games=10, minutes=1, ends=False)
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(complete_job("first", 10))
    assert not cluster.state.speeds


def test_no_speed_is_recorded_at_level_1():
    stage = Stage(template="run")
    config = GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage))
    cluster = given(
        change_setting(f"config/{CONFIG}", config), join_node("a", slots=8, gpus=2), level=SPEED_MEASUREMENT - 1
    )
    played(cluster, "first", games=10, minutes=1)
    assert cluster.state.totals[CONFIG].games == 10
    assert not cluster.state.speeds


def test_the_first_job_is_short_and_the_next_ones_play_for_ten_minutes():
    cluster = learning()
    assert played(cluster, "first", games=10, minutes=1) == 10
    assert speed(cluster) == 600
    assert played(cluster, "second", games=100, minutes=10, gpus=("gpu1",)) == 100
    assert played(cluster, "slow", games=5, minutes=10, gpus=()) == 10, "the CPU's speed is another one"
    assert speed(cluster, "cpu") == 30
    assert played(cluster, "slower", games=5, minutes=10, gpus=()) == 5


def test_a_job_never_plays_more_than_a_training_waits_for_nor_less_than_one_game():
    cluster = learning()
    played(cluster, "fast", games=100_000, minutes=1)
    assert played(cluster, "next", games=1, minutes=1) == 1_000
    played(cluster, "slow", games=1, minutes=30, gpus=())
    assert played(cluster, "slower", games=1, minutes=1, gpus=()) == 1


def test_the_speed_is_the_median_of_the_last_jobs():
    cluster = learning()
    for n, games in enumerate((1, 10, 11, 12, 500, 13)):
        played(cluster, f"w{n}", games, minutes=1)
    assert cluster.state.speeds[speed_key("selfplay", CONFIG, "L4", 1)].games_per_hour == (600, 660, 720, 30_000, 780)
    assert speed(cluster) == 720


def test_a_speed_belongs_to_the_number_of_jobs_that_share_the_gpu():
    cluster = learning()
    played(cluster, "alone", games=60, minutes=10)
    played(cluster, "stays", games=0, minutes=0, ends=False)
    assert played(cluster, "second", games=40, minutes=10) == 30, "half of what one plays alone, until it was measured"
    assert speed(cluster, sharers=2) == 240
    played(cluster, "third", games=0, minutes=0, ends=False)
    cluster.apply_steps(complete_job("stays", 40))
    alone = cluster.state.speeds[speed_key("selfplay", CONFIG, "L4", 1)]
    assert alone.games_per_hour == (360,), "a job that began alone and ended beside another says nothing"


def test_a_worker_that_claims_items_gets_games_for_its_own_speed():
    cluster = learning(*(add_work(f"w{n}", params={"games": "auto", "seed": "7"}) for n in range(2)))
    (first,) = cluster.apply_steps(claim_work("c1", "theirs"))
    assert first["params"] == {"games": "10", "seed": "7"}
    cluster.apply_steps(start_job("w0"))
    cluster.advance_time(MINUTE).apply_steps(complete_job("w0", 2))
    (second,) = cluster.apply_steps(claim_work("c2", "theirs"))
    assert second["params"]["games"] == "20"


def test_a_retry_on_another_machine_gets_another_number_and_the_agent_is_told_it():
    cluster = learning()
    played(cluster, "known", games=60, minutes=1)
    cluster.apply_steps(add_work("w", params={"games": "auto"}, needs=SHARED), assign_work("w", "a", ("gpu0",)))
    row = cluster.state.work["w"]
    assert speeds.copy_item_with_job_params(row, cluster.job("w")).spec.params == {"games": "600"}
    cluster.apply_steps(fail_job("w", "infrastructure"))
    cluster.advance_time(MINUTE)
    cluster.apply_steps(claim_work("c", "theirs"))
    assert speeds.get_params_with_job_game_count(cluster.state.work["w"], cluster.job("w")) == {"games": "10"}


def test_an_item_that_names_its_games_plays_them():
    cluster = learning(add_work("w", params={"games": "64"}), assign_work("w", "a"))
    row = cluster.state.work["w"]
    assert cluster.job("w").games is UNSET
    assert speeds.copy_item_with_job_params(row, cluster.job("w")) is row


@pytest.mark.parametrize(("config", "games"), [("unheard", 50), (CONFIG, 80)])
def test_without_a_time_a_job_plays_what_its_config_says(config, games):
    cluster = learning(rules(job_ms=0), add_work("w", config=config, params={"games": "auto"}), assign_work("w", "a"))
    assert cluster.job("w").games == games


def test_below_feature_level_2_nothing_is_learnt():
    cluster = given(
        join_node("a", gpus=1),
        add_work("w", params={"games": "auto"}, needs=SHARED),
        assign_work("w", "a", ("gpu0",)),
        level=SPEED_MEASUREMENT - 1,
    )
    assert cluster.job("w").games is UNSET
    cluster.apply_steps(start_job("w"))
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(complete_job("w", 10))
    assert not cluster.state.speeds
    assert not cluster.state.usage


def test_jobs_without_games_or_without_a_start_or_of_an_unknown_config_say_nothing():
    cluster = learning(add_work("unstarted"), assign_work("unstarted", "a"))
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(complete_job("unstarted"))
    cluster.apply_steps(add_work("at-once"), assign_work("at-once", "a"), start_job("at-once"), complete_job("at-once"))
    cluster.apply_steps(add_work("other", config="unheard"), assign_work("other", "a"), start_job("other"))
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(complete_job("other"))
    cluster.apply_steps(add_work("export", "export"), assign_work("export", "a"), start_job("export"))
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(complete_job("export", counts={"files": 3}))
    assert not cluster.state.speeds


def test_a_full_table_evicts_the_least_recently_written_entry(monkeypatch):
    monkeypatch.setattr(speeds, "MAX_ROWS", 2)
    cluster = learning()
    for worker in ("x", "y", "x", "z"):
        cluster.apply_steps(add_work(f"w{cluster.index}"), claim_work(f"c{cluster.index}", worker))
        (name,) = (job.work for job in cluster.state.jobs.values() if job.actual == "pending")
        cluster.apply_steps(start_job(name))
        cluster.advance_time(MINUTE).apply_steps(complete_job(name))
    assert [row.device for row in cluster.state.speeds.values()] == ["worker x", "worker z"]


def test_an_unknown_device_is_a_gpu_without_a_name():
    cluster = learning()
    assert speeds.job_device_name(cluster.state, "a", ("gone",), "") == "gpu"
    assert speeds.median_games_per_hour(Speed("selfplay", CONFIG, "L4", 1, (3, 1, 2), 0)) == 2


def test_jobs_are_shorter_while_more_configs_wait_than_jobs_run():
    cluster = learning()
    played(cluster, "known", games=60, minutes=1)
    cluster.apply_steps(add_work("other0", config="other0_2p"))
    assert played(cluster, "of-two", games=300, minutes=5) == 300, "five minutes instead of ten"
    cluster.apply_steps(assign_work("other0", "a"), start_job("other0"))
    assert played(cluster, "beside-it", games=600, minutes=10) == 600, "each config has a machine"
    cluster.apply_steps(*(add_work(f"more{n}", config=f"more{n}_2p") for n in range(20)))
    assert played(cluster, "of-many", games=150, minutes=3) == 150, "a quarter at least, since each start takes time"
