"""Choosing the number of jobs per GPU from measured speeds."""

from __future__ import annotations

import pytest

from ringrift_cluster.config import settings_profiles
from ringrift_cluster.scheduler.gpu_sharing import (
    MEASUREMENT_TTL_MS,
    build_max_jobs_per_gpu_function,
    compute_selfplay_job_targets_by_node,
    fit_relative_gpu_speeds,
)
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.figures import Speed, speed_key
from statemachine.types import Needs
from tests.support.state_machine import StateMachineCluster, change_setting, given, join_node

GIB = 1 << 30
CARD = "NVIDIA GeForce RTX 4090"


def measured(*speeds: int, work_type: str = "selfplay") -> StateMachineCluster:
    """Build a cluster in which each of four configs ran at these speeds with 1, 2, 3, ... jobs on the GPU."""
    cluster = given()
    for sharers, speed in enumerate(speeds, 1):
        for scale, config in enumerate("abcd", 1):
            row = Speed(work_type, config, CARD, sharers, (speed * scale,), cluster.now_ms)
            cluster.state.speeds[speed_key(work_type, config, CARD, sharers)] = row
    return cluster


@pytest.mark.parametrize(
    ("speeds", "most"),
    [
        ((), 1),
        ((100,), 2),
        ((100, 50), 1),
        ((100, 54), 1),
        ((100, 56), 3),
        ((100, 80, 55), 2),
        ((100, 80, 65, 20), 3),
        ((100, 30), 1),
    ],
)
def test_another_job_is_added_while_total_throughput_increases(speeds: tuple[int, ...], most: int) -> None:
    assert build_max_jobs_per_gpu_function(measured(*speeds).state)(CARD) == most


def test_old_speeds_are_measured_again_and_short_jobs_are_ignored() -> None:
    cluster = measured(100, 30)
    cluster.state.cluster = type(cluster.state.cluster)(
        clock_ms=cluster.now_ms + MEASUREMENT_TTL_MS, feature_level=SUPPORTED_FEATURE_LEVEL
    )
    assert build_max_jobs_per_gpu_function(cluster.state)(CARD) == 1
    assert build_max_jobs_per_gpu_function(measured(100, 90, work_type="evaluation").state)(CARD) == 1


def test_speeds_of_gpus_are_compared_although_each_config_ran_on_few_of_them() -> None:
    units = {"a": 1, "b": 10, "c": 100, "d": 7, "e": 3, "f": 30}
    rates = {("NVIDIA H100", 1): 50, ("NVIDIA H100", 2): 40, (CARD, 1): 9}
    known = tuple(
        (config, gpu, unit * rate)
        for n, (config, unit) in enumerate(units.items())
        for k, (gpu, rate) in enumerate(rates.items())
        if (n + k) % 3
    )
    found = fit_relative_gpu_speeds(known)
    assert found["NVIDIA H100", 2] / found["NVIDIA H100", 1] == pytest.approx(0.8, rel=0.05)
    assert found[CARD, 1] / found["NVIDIA H100", 1] == pytest.approx(0.18, rel=0.05)


def test_a_node_has_as_many_jobs_as_its_gpus_hold_and_gain_from() -> None:
    cluster = measured(100, 80, 30)
    cluster.apply_steps(join_node("cpu", slots=6), join_node("a", gpus=2))
    assert compute_selfplay_job_targets_by_node(cluster.state, Needs(cpu_slots=2)) == {"cpu": 3, "a": 2}
    assert compute_selfplay_job_targets_by_node(cluster.state, Needs(gpus=1, vram_bytes=4 * GIB)) == {"a": 2}
    cluster.state.speeds.update({key.replace(CARD, "L4"): r for key, r in cluster.state.speeds.items()})
    assert compute_selfplay_job_targets_by_node(cluster.state, Needs(gpus=1)) == {"a": 2}
    assert compute_selfplay_job_targets_by_node(cluster.state, Needs(gpus=1, vram_bytes=GIB, ram_bytes=64 * GIB)) == {
        "a": 1
    }


@pytest.mark.parametrize(
    ("configs", "played", "jobs", "most"), [(1, 1, 1, 2), (3, 3, 1, 2), (3, 2, 4, 1), (3, 2, 5, 2), (12, 3, 1, 1)]
)
def test_a_second_job_is_tried_once_the_configs_that_exist_were_measured(
    configs: int, played: int, jobs: int, most: int
) -> None:
    cluster = given()
    config = settings_profiles.fleet_profile()["config/hex8_2p"]
    for number in range(configs):
        cluster.apply_steps(change_setting(f"config/c{number}", config))
    for number in range(played):
        row = Speed("selfplay", f"c{number}", CARD, 1, (100,) * jobs, cluster.now_ms)
        cluster.state.speeds[speed_key("selfplay", row.config, CARD, 1)] = row
    assert build_max_jobs_per_gpu_function(cluster.state)(CARD) == most
