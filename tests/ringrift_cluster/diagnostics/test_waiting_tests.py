"""A running test reports that jobs are playing only while they can be, and names a pause that holds it."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.waiting_tests import describe_test_pause, describe_test_progress
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from statemachine.commands import AttributedCommand
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.origins import Purpose
from statemachine.origins import build_pipeline_origin
from tests.statemachine.two_player_tests import (
    AB_TEST,
    GATE,
    OLD,
    TESTS,
    conclude_test,
    get_test,
    start_evaluation,
    start_tests,
)
from tests.support.messages import mentions
from tests.support.state_machine import CONFIG, StateMachineCluster, define_game_config, digest_of


def describe_progress(cluster: StateMachineCluster, test: str) -> str:
    explain_item = SchedulingExplainer(cluster.state).explain_item
    return describe_test_progress(cluster.state, get_test(cluster, test), explain_item)


@pytest.mark.parametrize("test", TESTS)
def test_a_job_on_a_silent_node_does_not_count_as_playing(test: str) -> None:
    cluster = start_tests()
    work = start_evaluation(cluster, test, "node1")
    with_one_job = describe_progress(cluster, test)
    cluster.advance_time(cluster.state.timing.suspect_after_ms + 1, beating=["node2"])
    assert cluster.status(work) == "running"
    assert all(mentions(describe_progress(cluster, test), value) for value in ("node1", "suspect"))
    start_evaluation(cluster, test, "node2")
    assert describe_progress(cluster, test) == with_one_job


def test_a_pause_of_a_config_holds_only_the_tests_of_its_pipeline() -> None:
    cluster = start_tests()
    conclude_test(cluster, GATE, "abandoned")
    gating_test = StartGauntlet("routine", CONFIG, digest_of("new"), OLD, floor_games=4)
    origin = build_pipeline_origin(Purpose.GATING)
    cluster.apply_steps(define_game_config(), AttributedCommand(origin, gating_test))

    def list_paused_tests() -> list[str]:
        names = (GATE, "routine", AB_TEST)
        return [name for name in names if describe_test_pause(cluster.state, get_test(cluster, name))]

    cluster.apply_steps(PauseConfig(CONFIG))
    assert list_paused_tests() == ["routine"]
    assert f"ringrift-node resume {CONFIG}" in describe_progress(cluster, "routine")
    cluster.apply_steps(ResumeConfig(CONFIG))
    assert not list_paused_tests()
    cluster.apply_steps(PauseCluster(True))
    assert list_paused_tests() == ["routine", AB_TEST]
