"""The fewest steps sample each position once, also while the timing still describes another batch size."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.trainer import compute_min_steps_percent
from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import Stage
from statemachine.types import Needs
from tests.support.state_machine import CONFIG, TEMPLATE
from tests.support.timed_jobs import TimedPipeline


@pytest.mark.parametrize(
    ("timed_gpus", "gpus", "timed_batch_size", "percent"),
    [
        (0, 0, "120", 50),
        (0, 0, "240", 25),
        (0, 0, "480", 25),
        (0, 0, "auto", 25),
        (1, 4, "120", 25),
        (0, 4, "120", 25),
        (1, 0, "120", 25),
    ],
)
def test_only_a_cpu_waits_for_the_timing_of_a_larger_batch(
    timed_gpus: int, gpus: int, timed_batch_size: str, percent: int
) -> None:
    pipeline = TimedPipeline({"a": "H100"}, steps_per_thousand_games=1_000)
    pipeline.needs = Needs(gpus=timed_gpus)
    work = pipeline.start("training", "a", params={"batch_size": timed_batch_size})
    pipeline.wait(10_000)
    pipeline.finish_training(work)
    training = replace(pipeline.config.training, stage=Stage(TEMPLATE, {"batch_size": "240"}, needs=Needs(gpus=gpus)))
    config = replace(pipeline.config, training=training)
    assert compute_min_steps_percent(pipeline.state, config, Totals(CONFIG, games=100, positions=6_000)) == percent
