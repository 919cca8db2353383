"""The estimate of a config's self-play counts the slots of the present machines."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers.sizing.fleet import compute_mean_games_per_job, measure_selfplay_fleets
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.peers import DrainPeer
from statemachine.feature_levels import SPEED_GROUPS, SUPPORTED_FEATURE_LEVEL
from tests.support.state_machine import CONFIG
from tests.support.timed_jobs import JOB_MS, START_MS, TimedPipeline

SLOW_GAMES, FAST_GAMES = (JOB_MS - START_MS) / 200, (JOB_MS - START_MS) / 20


@pytest.mark.parametrize("level", [SPEED_GROUPS - 1, SUPPORTED_FEATURE_LEVEL])
def test_device_types_count_by_their_present_slots(level: int) -> None:
    pipeline = TimedPipeline({"a": "T4", "b": "T4", "unmeasured": "L4", "fast": "H100"}, level)
    pipeline.measure_nodes(a=200, fast=20)
    pipeline.cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    state = pipeline.state
    assert compute_mean_games_per_job(state)[CONFIG] == pytest.approx((3 * SLOW_GAMES + FAST_GAMES) / 4, rel=0.05)
    rate_beside_training = measure_selfplay_fleets(state)[CONFIG].estimate_games_per_ms(JOB_MS, training_slots=1)
    assert rate_beside_training == pytest.approx(3 * SLOW_GAMES / JOB_MS, rel=0.05)
    pipeline.cluster.apply_steps(DrainPeer("fast", True))
    assert compute_mean_games_per_job(state)[CONFIG] == pytest.approx(SLOW_GAMES, rel=0.05)
    pipeline.cluster.apply_steps(DrainPeer("a", True), DrainPeer("b", True))
    assert measure_selfplay_fleets(state) == {}
