"""Training goes first, unless the trainer alone exceeds its config's share while another config lacks its own."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.late_work import find_late_work_alerts
from ringrift_cluster.scheduler.critical_path import NEXT_STEP_MS
from ringrift_cluster.scheduler.placement import place_work, plan_scheduling_pass
from ringrift_cluster.scheduler.preemption import preempt_selfplay
from statemachine.commands.configs import PauseConfig, ResizeConfig
from statemachine.types import Needs, Sizes
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    join_node,
    start_job,
)
from tests.support.timed_jobs import TimedPipeline

MINUTE_MS, OTHER = 60_000, "other"


def train_beside_other_config(minutes: int, gpu: str = "H100") -> TimedPipeline:
    pipeline = TimedPipeline({"a": gpu})
    pipeline.cluster.apply_steps(change_setting(f"config/{OTHER}", pipeline.config))
    pipeline.play("a", 20)
    pipeline.train("a", minutes * MINUTE_MS)
    pipeline.wait(2 * NEXT_STEP_MS)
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
def test_long_training_waits_at_most_until_its_share_has_earned_the_time(
    gpu: str, training_minutes: int, waited_minutes: int, work_type: str
) -> None:
    pipeline = train_beside_other_config(training_minutes, gpu=gpu)
    pipeline.queue("training", unique=f"training/{CONFIG}")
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
    pipeline.queue("training", unique=f"training/{CONFIG}")
    assert list_placed_types(pipeline) == ["training"]


@pytest.mark.parametrize(("waited_minutes", "is_late"), [(55, False), (65, True)])
def test_postponed_training_stops_no_job_and_raises_no_alert(waited_minutes: int, is_late: bool) -> None:
    pipeline = train_beside_other_config(30)
    queue_other_selfplay(pipeline)
    pipeline.cluster.apply_steps(assign_work("play", "a", ("gpu0",)), start_job("play"))
    pipeline.queue("training", unique=f"training/{CONFIG}")
    pipeline.wait(waited_minutes * MINUTE_MS)
    assert bool(preempt_selfplay(pipeline.state)) is is_late
    assert any(alert.work_type == "training" for alert in find_late_work_alerts(pipeline.state)) is is_late


def test_urgent_work_precedes_the_selfplay_of_a_config_below_its_share() -> None:
    pipeline = train_beside_other_config(6)
    pipeline.queue("training", unique=f"training/{CONFIG}")
    queue_other_selfplay(pipeline)
    pipeline.cluster.apply_steps(add_work("match", "evaluation", OTHER, needs=pipeline.needs, priority=101))
    assert list_placed_types(pipeline) == ["evaluation"]


@pytest.mark.parametrize(("other_training_minutes", "work_type"), [(4, "selfplay"), (6, "training")])
def test_a_config_with_long_training_does_not_overtake_a_trainer_that_has_had_less(
    other_training_minutes: int, work_type: str
) -> None:
    pipeline = train_beside_other_config(6)
    pipeline.cluster.apply_steps(change_setting("config/third", pipeline.config))
    training = pipeline.state.timings[CONFIG].training
    sample = replace(training.recent[-1], run_ms=other_training_minutes * MINUTE_MS)
    pipeline.state.timings[OTHER] = replace(
        pipeline.state.timings[CONFIG], training=replace(training, recent=(sample,))
    )
    for key, minutes in ((OTHER, 8), ("third", 30)):
        pipeline.cluster.apply_steps(add_work(key, config=key, needs=pipeline.needs), assign_work(key, "a", ("gpu0",)))
        pipeline.cluster.apply_steps(start_job(key))
        pipeline.wait(minutes * MINUTE_MS)
        pipeline.cluster.apply_steps(complete_job(key), add_work(f"{key}-2", config=key, needs=pipeline.needs))
    pipeline.queue("training", unique=f"training/{CONFIG}")
    assert list_placed_types(pipeline) == [work_type]


@pytest.mark.parametrize("is_selfplay_queued", [True, False])
def test_a_large_urgent_item_is_not_overtaken_while_training_is_postponed(is_selfplay_queued: bool) -> None:
    pipeline = train_beside_other_config(60, gpu="")
    pipeline.cluster.apply_steps(join_node("a", slots=2), change_setting("config/third", pipeline.config))
    pipeline.cluster.apply_steps(add_work("running", config="third", needs=pipeline.needs), assign_work("running", "a"))
    if is_selfplay_queued:
        queue_other_selfplay(pipeline)
    else:
        pipeline.cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(pipeline.config, weight=5)))
    training = pipeline.queue("training", unique=f"training/{CONFIG}")
    pipeline.cluster.apply_steps(add_work("match", "evaluation", OTHER, needs=Needs(cpu_slots=2), priority=101))
    plan = plan_scheduling_pass(pipeline.state)
    assert plan.postponed_training[CONFIG].item.work == training
    assert (plan.commands, list(plan.allocations)) == ([], ["match"])


@pytest.mark.parametrize(("training_minutes", "is_room_kept"), [(4, True), (60, False)])
def test_no_room_is_kept_for_a_trainer_that_would_be_postponed(training_minutes: int, is_room_kept: bool) -> None:
    pipeline = train_beside_other_config(training_minutes)
    pipeline.cluster.apply_steps(replace(join_node("b"), facts=pipeline.state.peers["a"].facts))
    pipeline.cluster.apply_steps(change_setting("config/third", pipeline.config))
    pipeline.cluster.apply_steps(ResizeConfig(CONFIG, Sizes(steps_percent=50)))
    pipeline.cluster.apply_steps(add_work("more", config="third", needs=pipeline.needs))
    queue_other_selfplay(pipeline)
    assert len(place_work(pipeline.state)) == (1 if is_room_kept else 2)


def test_postponed_training_does_not_reserve_the_place_of_a_config_that_would_take_it_back() -> None:
    pipeline = train_beside_other_config(6)
    queue_other_selfplay(pipeline)
    pipeline.cluster.apply_steps(assign_work("play", "a", ("gpu0",)), start_job("play"))
    queue_other_selfplay(pipeline, "next")
    training = pipeline.queue("training", unique=f"training/{CONFIG}")
    assert training not in plan_scheduling_pass(pipeline.state).allocations
    pipeline.wait(9 * MINUTE_MS)
    assert training in plan_scheduling_pass(pipeline.state).allocations


def test_paused_configs_do_not_reduce_the_share_of_another() -> None:
    pipeline = train_beside_other_config(6)
    for key in (OTHER, "third", "fourth"):
        pipeline.cluster.apply_steps(change_setting(f"config/{key}", pipeline.config))
        pipeline.cluster.apply_steps(add_work(key, config=key, needs=pipeline.needs), assign_work(key, "a", ("gpu0",)))
        pipeline.wait(4 * MINUTE_MS if key == OTHER else 1_000)
        pipeline.cluster.apply_steps(start_job(key), complete_job(key))
    pipeline.cluster.apply_steps(PauseConfig("third"), PauseConfig("fourth"))
    pipeline.queue("training", unique=f"training/{CONFIG}")
    queue_other_selfplay(pipeline)
    assert list_placed_types(pipeline) == ["selfplay"]
