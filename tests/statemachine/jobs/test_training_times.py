"""Which part of a training job is start-up, and what the cluster expects after training has changed its node."""

from __future__ import annotations

import pytest

from statemachine.commands.peers import RecordHeartbeats
from statemachine.feature_levels import (
    SPEED_GROUPS,
    STEADY_START_UPS,
    SUPPORTED_FEATURE_LEVEL,
    TRAINING_OVERHEAD,
    TRAINING_SETUPS,
)
from statemachine.jobs.hung_jobs import MIN_GAP_SAMPLES, explain_if_hung
from statemachine.settings import Timing
from statemachine.types import Beat, JobProgress, Needs
from tests.support.state_machine import change_setting, define_template
from tests.support.timed_jobs import START_MS, TimedPipeline

NODES = dict.fromkeys("ab", "")


@pytest.mark.parametrize(
    ("level", "min_share", "max_share"), [(SUPPORTED_FEATURE_LEVEL, 0.01, 0.03), (TRAINING_OVERHEAD - 1, 0.4, 1)]
)
def test_the_fixed_time_of_a_trainer_without_a_step_schedule_is_work(
    level: int, min_share: float, max_share: float
) -> None:
    pipeline = TimedPipeline(NODES, level)
    for _ in range(2):
        pipeline.measure_nodes(a=20)
        pipeline.train("a", 60_000, load_seconds="30")
    account = pipeline.timings.training_time
    assert min_share < account.start_ms / account.machine_ms < max_share


@pytest.mark.parametrize(
    ("metric", "load_ms"), [("150", 150_000), ("150.4", 150_000), ("-1", 0), ("nan", 0), ("999", 0)]
)
def test_the_reported_loading_time_is_start_up(metric: str, load_ms: int) -> None:
    pipeline = TimedPipeline(NODES, steps_per_thousand_games=10)
    pipeline.measure_nodes(a=20)
    pipeline.train("a", 200_000, load_seconds=metric)
    account = pipeline.timings.training_time
    assert (account.machine_ms, account.start_ms) == pytest.approx((200_000, START_MS + load_ms), abs=500)


@pytest.mark.parametrize(
    ("level", "metric", "fixed_ms"),
    [
        (SUPPORTED_FEATURE_LEVEL, "50", 7_000),
        (SUPPORTED_FEATURE_LEVEL, "58", None),
        (SUPPORTED_FEATURE_LEVEL, "0", None),
        (SUPPORTED_FEATURE_LEVEL, "nan", None),
        (STEADY_START_UPS - 1, "50", None),
    ],
)
def test_the_reported_time_of_the_steps_gives_the_start_up(level: int, metric: str, fixed_ms: int | None) -> None:
    pipeline = TimedPipeline(NODES, level, steps_per_thousand_games=10)
    pipeline.train("a", 67_000, load_seconds="10", total_step_seconds=metric)
    assert pipeline.timings.training.fixed_ms == (fixed_ms and pytest.approx(fixed_ms, abs=500))


def test_a_reported_start_up_ignores_slower_steps_and_a_single_slow_start() -> None:
    pipeline = TimedPipeline(NODES, steps_per_thousand_games=10)
    for start_s, step_s in [(7, 50), (7, 120), (40, 30), (7, 20)]:
        pipeline.train("a", 1_000 * (start_s + step_s), total_step_seconds=str(step_s))
        assert pipeline.timings.training.fixed_ms == pytest.approx(7_000, abs=500)


def test_a_stopped_first_job_is_charged_without_start_up() -> None:
    pipeline = TimedPipeline(NODES)
    work = pipeline.start("training", "a")
    pipeline.wait(4_000)
    pipeline.finish_training(work, stopped=True)
    assert (pipeline.timings.training, pipeline.timings.training_time.start_ms) == (None, 0)


@pytest.mark.parametrize(
    ("level", "node", "duration_ms", "samples"),
    [
        (SUPPORTED_FEATURE_LEVEL, "b", 100_000, 1),
        (SUPPORTED_FEATURE_LEVEL, "b", 2_000, 1),
        (SUPPORTED_FEATURE_LEVEL, "b", 12_000, 2),
        (SUPPORTED_FEATURE_LEVEL, "a", 100_000, 2),
        (SPEED_GROUPS - 1, "b", 100_000, 2),
    ],
)
def test_training_is_measured_anew_on_a_node_of_another_speed(
    level: int, node: str, duration_ms: int, samples: int
) -> None:
    pipeline = TimedPipeline(NODES, level)
    pipeline.train("a", 10_000)
    pipeline.train(node, duration_ms)
    assert len(pipeline.timings.training.recent) == samples


@pytest.mark.parametrize(
    ("node", "steps", "has_progress", "limit_ms"),
    [("a", "100", False, 30_000), ("a", "400", False, 120_000), ("b", "", False, 200_000), ("b", "400", True, 30_000)],
)
def test_a_silent_trainer_gets_time_for_a_new_node_and_for_more_steps(
    node: str, steps: str, has_progress: bool, limit_ms: int
) -> None:
    pipeline = TimedPipeline(NODES, steps_per_thousand_games=10)
    cluster = pipeline.cluster
    cluster.apply_steps(change_setting("timing", Timing(hung_floor_ms=10_000)))
    for _ in range(MIN_GAP_SAMPLES):
        pipeline.train("a", 10_000)
    work = pipeline.start("training", node, params={"steps": steps})
    if has_progress:
        progress = JobProgress(cluster.job(work).job, cluster.job(work).fence, {"steps": 1})
        cluster.apply_steps(RecordHeartbeats((Beat(node, 1, progress=(progress,)),)))
    pipeline.wait(limit_ms - 4_000)
    assert not explain_if_hung(cluster.state, cluster.job(work))
    pipeline.wait(8_000)
    assert explain_if_hung(cluster.state, cluster.job(work))


@pytest.mark.parametrize(
    ("level", "expected_samples"),
    [(SUPPORTED_FEATURE_LEVEL, [1, 2, 1, 2, 1, 1, 1, 2]), (TRAINING_SETUPS - 1, [1, 2, 3, 4, 5, 6, 7, 8])],
)
def test_training_is_measured_anew_with_other_gpus_or_another_batch(level: int, expected_samples: list[int]) -> None:
    pipeline = TimedPipeline({"a": "H100"}, level)
    samples = []
    for gpus, batch_size in ((0, "8"), (0, "8"), (1, "8"), (1, "8"), (1, "32"), (0, "32"), (0, "64"), (0, "64")):
        pipeline.needs = Needs(gpus=gpus)
        work = pipeline.start("training", "a", params={"batch_size": batch_size})
        pipeline.wait(10_000)
        pipeline.finish_training(work)
        samples.append(len(pipeline.timings.training.recent))
    assert samples == expected_samples


@pytest.mark.parametrize(("batch_size", "samples"), [("64", 2), ("256", 1)])
def test_the_default_batch_of_a_template_is_timed_like_an_explicit_batch(batch_size: str, samples: int) -> None:
    pipeline = TimedPipeline(NODES)
    pipeline.cluster.apply_steps(define_template(defaults={"batch_size": "64"}))
    pipeline.train("a")
    assert pipeline.timings.training_setup.batch_size == "64"
    work = pipeline.start("training", "a", params={"batch_size": batch_size})
    pipeline.wait(2_000)
    pipeline.finish_training(work)
    assert len(pipeline.timings.training.recent) == samples
