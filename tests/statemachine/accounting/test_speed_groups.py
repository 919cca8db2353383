"""Nodes of one device type share a timing only while their speeds are similar."""

from __future__ import annotations

import pytest

from statemachine.commands.configs import ResizeConfig
from statemachine.commands.peers import RemovePeer
from statemachine.feature_levels import SPEED_GROUPS
from statemachine.types import Sizes
from tests.support.state_machine import CONFIG, complete_job
from tests.support.timed_jobs import JOB_MS, START_MS, TimedPipeline

CPU_NODES = dict.fromkeys("abc", "")


@pytest.mark.parametrize("gpu", ["", "H100"])
@pytest.mark.parametrize("game_ms", [{"a": 20, "b": 200, "c": 22}, {"a": 200, "b": 20, "c": 22}])
def test_jobs_last_equally_long_on_fast_and_slow_nodes(gpu: str, game_ms: dict[str, int]) -> None:
    pipeline = TimedPipeline(dict.fromkeys("abc", gpu))
    pipeline.measure_nodes(**game_ms)
    for node in "abc":
        # One of the jobs may be a probe.
        assert max(pipeline.play(node, game_ms[node]) for _ in range(2)) == pytest.approx(JOB_MS, rel=0.2)
    assert [timing.fixed_ms < 2 * START_MS for timing in pipeline.timings.selfplay.values()] == [True, True]
    assert pipeline.cluster.copy_via_snapshot().state.timings[CONFIG] == pipeline.timings


def test_the_first_job_of_a_slow_node_is_not_much_too_long() -> None:
    pipeline = TimedPipeline(CPU_NODES)
    pipeline.measure_nodes(a=20)
    assert pipeline.play("b", 200) < 1.5 * JOB_MS


@pytest.mark.parametrize(("usable_jobs", "measured_nodes"), [(0, "abc"), (2, "ab")])
def test_idle_nodes_are_measured_again_if_the_program_may_have_changed(usable_jobs: int, measured_nodes: str) -> None:
    pipeline = TimedPipeline(CPU_NODES)
    pipeline.measure_nodes(a=20, b=20, c=20)
    pipeline.cluster.apply_steps(ResizeConfig(CONFIG, Sizes(usable_jobs=usable_jobs)))
    pipeline.start("selfplay", "b")
    pipeline.play("a", 100)
    assert list(pipeline.timings.speed_groups["cpu"]) == list(measured_nodes)


def test_a_node_rejoins_its_group_after_a_slow_period() -> None:
    pipeline = TimedPipeline(CPU_NODES)
    pipeline.measure_nodes(a=20, b=20)
    pipeline.measure_nodes(b=100)
    assert len(pipeline.timings.selfplay) == 2
    pipeline.measure_nodes(b=20)
    assert list(pipeline.timings.selfplay) == ["cpu"]


@pytest.mark.parametrize("is_removed", [True, False], ids=["removed", "dead"])
def test_a_timing_is_deleted_with_its_last_node(is_removed: bool) -> None:
    pipeline = TimedPipeline(CPU_NODES)
    pipeline.measure_nodes(a=20)
    pipeline.train("a")
    pipeline.measure_nodes(b=200, c=200)
    for node, remaining_nodes, timing_count in (("c", ("a", "b"), 2), ("b", ("a",), 1)):
        work = pipeline.start("training", "a", inputs=())
        pipeline.cluster.advance_time(pipeline.state.timing.dead_after_ms + 4_000, beating=remaining_nodes)
        if is_removed:
            pipeline.cluster.apply_steps(RemovePeer(node, "the machine was returned"))
        pipeline.finish_training(work)
        assert len(pipeline.timings.selfplay) == timing_count


def test_an_earlier_level_keeps_one_timing_per_device_type() -> None:
    pipeline = TimedPipeline(CPU_NODES, level=SPEED_GROUPS - 1)
    pipeline.measure_nodes(a=20, b=100)
    assert list(pipeline.timings.selfplay) == ["cpu"]
    assert not pipeline.timings.speed_groups


def test_a_match_job_without_a_result_is_charged_but_not_timed() -> None:
    pipeline = TimedPipeline({"a": ""})
    work = pipeline.start("evaluation", "a")
    pipeline.wait(2_000)
    pipeline.cluster.apply_steps(complete_job(work))
    assert pipeline.timings.matches is None
    assert pipeline.timings.rating_time.machine_ms >= 2_000


@pytest.mark.parametrize("nodes", ["ab", "ba"], ids=["small job on the fast node", "small job on the slow node"])
def test_a_difference_in_speed_does_not_distort_the_start_up_of_matches(nodes: str) -> None:
    pipeline = TimedPipeline(CPU_NODES)
    game_ms = {"a": 20, "b": 200}
    pipeline.measure_nodes(**game_ms)
    for node, games in zip(nodes, (40, 400), strict=True):
        pipeline.play_match(node, games, START_MS + games * game_ms[node])
    assert pipeline.timings.matches.fixed_ms == pytest.approx(START_MS, rel=0.5)


def test_matches_on_equally_fast_device_types_have_their_own_start_up() -> None:
    pipeline = TimedPipeline({"a": "H100", "b": "GH200"})
    pipeline.measure_nodes(a=20, b=22)
    for node, games in (("a", 40), ("b", 400)):
        pipeline.play_match(node, games, 10 * START_MS + 20 * games)
    assert pipeline.timings.matches.fixed_ms == pytest.approx(10 * START_MS, rel=0.1)
