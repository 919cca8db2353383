"""The pipeline's training stays on the node that has its files, unless another node is clearly better."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from executors.agent.artifacts.prefetch import predict_training_node
from ringrift_cluster.scheduler.critical_path import NEXT_STEP_MS
from ringrift_cluster.scheduler.placement import plan_scheduling_pass
from ringrift_cluster.scheduler.preemption import preempt_selfplay
from statemachine.commands.peers import DrainPeer
from statemachine.settings.game_configs import Step
from tests.support.state_machine import CONFIG, change_setting, complete_job, fail_job
from tests.support.timed_jobs import TimedPipeline

LARGE_WINDOW_BYTES = 3 * 10**9


def train_once(gpu: str = "H100", other_gpu: str = "H100", window_bytes: int = LARGE_WINDOW_BYTES) -> TimedPipeline:
    pipeline = TimedPipeline({"previous": gpu, "other": other_gpu})
    pipeline.play("previous", 20, window_bytes)
    pipeline.train("previous")
    pipeline.wait(2 * NEXT_STEP_MS)
    return pipeline


def find_planned_node(pipeline: TimedPipeline, work: str) -> str:
    return plan_scheduling_pass(pipeline.state).allocations[work].peer.peer


@pytest.mark.parametrize("gpu", ["", "H100"])
@pytest.mark.parametrize("running_type", ["selfplay", "evaluation", "audit"])
def test_training_awaits_the_prefetching_node_while_the_other_node_plays(gpu: str, running_type: str) -> None:
    pipeline = train_once(gpu, gpu, window_bytes=100)
    pipeline.start(running_type, "previous")
    training, selfplay = pipeline.queue("training"), pipeline.queue("selfplay")
    assert find_planned_node(pipeline, training) == "previous"
    assert predict_training_node(pipeline.state, CONFIG, pipeline.config) == "previous"
    assert find_planned_node(pipeline, selfplay) == "other"
    assert preempt_selfplay(pipeline.state) == []


@pytest.mark.parametrize(
    ("other_gpu", "window_bytes", "node"),
    [("H100", 100, "other"), ("H100", LARGE_WINDOW_BYTES, "previous"), ("T4", 100, "previous")],
)
def test_an_idle_node_gets_training_if_that_is_quicker(other_gpu: str, window_bytes: int, node: str) -> None:
    pipeline = train_once("H100", other_gpu, window_bytes)
    pipeline.start("evaluation", "previous")
    pipeline.wait(10_000)
    assert find_planned_node(pipeline, pipeline.queue("training")) == node


@pytest.mark.parametrize(("other_gpu", "node"), [("H200", "previous"), ("B200", "other")])
def test_only_a_much_stronger_gpu_takes_over(other_gpu: str, node: str) -> None:
    pipeline = train_once("H100", other_gpu)
    assert find_planned_node(pipeline, pipeline.queue("training")) == node


@pytest.mark.parametrize(("other_game_ms", "node"), [(12, "previous"), (2, "other")])
def test_only_a_much_faster_cpu_takes_over(other_game_ms: int, node: str) -> None:
    pipeline = train_once("", "")
    pipeline.measure_nodes(previous=20, other=other_game_ms)
    pipeline.start("selfplay", "other")
    assert find_planned_node(pipeline, pipeline.queue("training")) == node


@pytest.mark.parametrize("cause", ["interrupted", "overdue", "draining", "unreachable"])
def test_training_does_not_wait_if_it_is_urgent_or_its_node_is_leaving(cause: str) -> None:
    pipeline = train_once("H100", "T4")
    pipeline.start("selfplay", "previous")
    training, timing = pipeline.queue("training", attempt=int(cause == "interrupted"), inputs=()), pipeline.state.timing
    if cause == "overdue":
        pipeline.wait(timing.yield_after_ms)
    elif cause == "draining":
        pipeline.cluster.apply_steps(DrainPeer("previous", True))
    elif cause == "unreachable":
        pipeline.cluster.advance_time(timing.suspect_after_ms + 2_000, beating=("other",))
    assert find_planned_node(pipeline, training) == "other"


def test_a_retry_leaves_the_node_on_which_training_has_failed() -> None:
    pipeline = train_once()
    training = pipeline.start("training", "previous")
    pipeline.cluster.apply_steps(fail_job(training, "oom"))
    pipeline.wait(60_000)
    assert find_planned_node(pipeline, training) == "other"


def test_the_step_that_reads_the_games_awaits_its_own_node() -> None:
    pipeline = train_once()
    config = replace(pipeline.config, steps=(Step("shuffle", pipeline.config.training.stage),))
    pipeline.cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    step = pipeline.start("shuffle", "other", name=f"{pipeline.train('previous')}-shuffle")
    pipeline.cluster.apply_steps(complete_job(step, counts={}))
    pipeline.start("selfplay", "other")
    pipeline.queue("selfplay")
    assert find_planned_node(pipeline, pipeline.queue("shuffle")) == "other"
    assert predict_training_node(pipeline.state, CONFIG, config) == "other"
