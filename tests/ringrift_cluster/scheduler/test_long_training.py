"""Training goes first, unless the trainer alone exceeds its config's share while another config lacks its own."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.preemption import preempt_selfplay
from statemachine.commands.configs import PauseConfig
from statemachine.types import Needs
from tests.support.state_machine import add_work, assign_work, change_setting, complete_job, start_job
from tests.support.timed_jobs import TimedPipeline

MINUTE_MS, OTHER = 60_000, "other"


def train_beside_other_config(minutes: int, other_weight: int = 10, gpu: str = "H100") -> TimedPipeline:
    pipeline = TimedPipeline({"a": gpu})
    pipeline.cluster.apply_steps(change_setting(f"config/{OTHER}", replace(pipeline.config, weight=other_weight)))
    pipeline.play("a", 20)
    pipeline.train("a", minutes * MINUTE_MS)
    return pipeline


def queue_other_selfplay(pipeline: TimedPipeline, name: str = "play", needs: Needs | None = None) -> None:
    pipeline.cluster.apply_steps(add_work(name, "selfplay", OTHER, needs=needs or pipeline.needs))


def list_placed_types(pipeline: TimedPipeline) -> list[str]:
    return [pipeline.state.work[command.work].spec.work_type for command in place_work(pipeline.state)]


@pytest.mark.parametrize("gpu", ["H100", ""])
@pytest.mark.parametrize(
    ("training_minutes", "waited_minutes", "work_type"),
    [(6, 0, "selfplay"), (4, 0, "training"), (6, 9, "selfplay"), (6, 13, "training")],
)
def test_long_training_waits_at_most_until_its_share_has_paid_for_the_job(
    gpu: str, training_minutes: int, waited_minutes: int, work_type: str
) -> None:
    pipeline = train_beside_other_config(training_minutes, gpu=gpu)
    pipeline.queue("training")
    pipeline.wait(waited_minutes * MINUTE_MS)
    queue_other_selfplay(pipeline)
    assert list_placed_types(pipeline) == [work_type]


@pytest.mark.parametrize("cause", ["no work", "paused", "no suitable node", "has had its share"])
def test_long_training_leaves_no_machine_to_a_config_that_cannot_claim_it(cause: str) -> None:
    pipeline = train_beside_other_config(6)
    if cause == "has had its share":
        queue_other_selfplay(pipeline, "earlier")
        pipeline.cluster.apply_steps(assign_work("earlier", "a", ("gpu0",)), start_job("earlier"))
        pipeline.wait(7 * MINUTE_MS)
        pipeline.cluster.apply_steps(complete_job("earlier"))
    if cause != "no work":
        queue_other_selfplay(pipeline, needs=Needs(gpus=2) if cause == "no suitable node" else None)
    if cause == "paused":
        pipeline.cluster.apply_steps(PauseConfig(OTHER))
    pipeline.queue("training")
    assert list_placed_types(pipeline) == ["training"]


@pytest.mark.parametrize(("other_weight", "is_stopped"), [(10, True), (100, False)])
def test_long_training_stops_selfplay_only_beyond_the_share_of_its_config(other_weight: int, is_stopped: bool) -> None:
    pipeline = train_beside_other_config(6, other_weight)
    queue_other_selfplay(pipeline)
    pipeline.cluster.apply_steps(assign_work("play", "a", ("gpu0",)), start_job("play"))
    pipeline.queue("training")
    pipeline.wait(11 * MINUTE_MS)
    assert bool(preempt_selfplay(pipeline.state)) is is_stopped
