"""A busy trainer keeps its resources between two jobs, and a trainer with time to spare does not."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler.critical_path import NEXT_STEP_MS
from ringrift_cluster.scheduler.placement import plan_scheduling_pass
from statemachine.commands.configs import ResizeConfig
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.peers import DrainPeer
from statemachine.settings.game_configs import Step
from statemachine.types import Needs, Sizes
from tests.support import gangs
from tests.support.state_machine import CONFIG, add_work, change_setting
from tests.support.timed_jobs import TimedPipeline

BEHIND, KEEPING_UP = Sizes(steps_percent=50), Sizes(job_ms=20_000)


def finish_training_in_full_cluster(sizes: Sizes) -> TimedPipeline:
    pipeline = TimedPipeline({"trainer": "H100", "other": "H100"})
    pipeline.play("trainer", 20)
    pipeline.train("trainer")
    pipeline.play("other", 20)
    pipeline.start("selfplay", "other")
    pipeline.cluster.apply_steps(ResizeConfig(CONFIG, sizes))
    pipeline.wait(2 * NEXT_STEP_MS)
    return pipeline


def is_placed(pipeline: TimedPipeline, work: str) -> bool:
    allocation = plan_scheduling_pass(pipeline.state).allocations.get(work)
    return allocation is not None and not allocation.jobs


@pytest.mark.parametrize("work_type", ["selfplay", "evaluation"])
@pytest.mark.parametrize(
    ("sizes", "games_between"), [(BEHIND, 10_000), (KEEPING_UP, 1)], ids=["fewer steps", "games are waiting"]
)
def test_a_trainer_that_is_behind_starts_its_next_job_at_once(work_type: str, sizes: Sizes, games_between: int) -> None:
    pipeline = finish_training_in_full_cluster(sizes)
    training = replace(pipeline.config.training, games_between=games_between)
    pipeline.cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(pipeline.config, training=training)))
    work = pipeline.queue(work_type)
    assert not is_placed(pipeline, work)
    explanation = SchedulingExplainer(pipeline.state).explain_item(pipeline.state.work[work])
    assert explanation.reasons[0].code == "room_kept"
    assert is_placed(pipeline, pipeline.queue("training"))


def test_self_play_gets_the_gpu_of_a_trainer_with_time_to_spare() -> None:
    pipeline = finish_training_in_full_cluster(KEEPING_UP)
    assert is_placed(pipeline, pipeline.queue("selfplay"))


@pytest.mark.parametrize("cause", ["long wait", "no other node", "new requirements", "lockstep"])
def test_the_room_is_given_up(cause: str) -> None:
    pipeline = finish_training_in_full_cluster(BEHIND)
    training = pipeline.config.training
    if cause == "long wait":
        pipeline.wait(pipeline.state.timing.yield_after_ms)
    elif cause == "no other node":
        pipeline.cluster.apply_steps(DrainPeer("other", True))
    else:
        larger_stage = replace(training.stage, needs=Needs(gpus=2))
        changes = {"pacing": "lockstep"} if cause == "lockstep" else {"stage": larger_stage}
        config = replace(pipeline.config, training=replace(training, **changes))
        pipeline.cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    pipeline.queue("selfplay")
    assert plan_scheduling_pass(pipeline.state).awaited_trainers == {}


def test_an_item_that_fits_nowhere_else_runs_between_two_training_jobs() -> None:
    pipeline = finish_training_in_full_cluster(BEHIND)
    pipeline.cluster.apply_steps(add_work("mine", "report", needs=Needs(gpus=1, peers=("trainer",))))
    assert is_placed(pipeline, "mine")


def test_a_stage_after_training_may_use_the_room() -> None:
    pipeline = finish_training_in_full_cluster(BEHIND)
    config = replace(pipeline.config, after_training=(Step("export", pipeline.config.training.stage),))
    pipeline.cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    assert not is_placed(pipeline, pipeline.queue("selfplay"))
    assert is_placed(pipeline, pipeline.queue("export"))


def test_a_gang_keeps_the_room_on_all_its_nodes() -> None:
    pipeline = TimedPipeline({"other": "H100"})
    cluster, selfplay_needs = pipeline.cluster, pipeline.needs
    for name in "ab":
        join = gangs.join_gang_node(name, slots=1)
        cluster.apply_steps(replace(join, facts=replace(join.facts, gpus=pipeline.state.peers["other"].facts.gpus)))
    pipeline.play("other", 20)
    pipeline.start("selfplay", "other")
    pipeline.needs = gang_needs = replace(selfplay_needs, nodes=2)
    training = replace(pipeline.config.training, stage=replace(pipeline.config.training.stage, needs=gang_needs))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", replace(pipeline.config, training=training)))
    work = pipeline.queue("training")
    cluster.apply_steps(gangs.assign_gang(work, "a", "b", gpus=("gpu0",)))
    _, second_member = gangs.start_gang(cluster, work)
    cluster.apply_steps(CompleteJob(second_member.job, second_member.fence))
    pipeline.finish_training(work)
    cluster.apply_steps(ResizeConfig(CONFIG, BEHIND))
    pipeline.wait(2 * NEXT_STEP_MS)

    pipeline.needs = selfplay_needs
    assert not is_placed(pipeline, pipeline.queue("selfplay"))
    assert plan_scheduling_pass(pipeline.state).awaited_trainers == {"a": CONFIG, "b": CONFIG}
    pipeline.needs = gang_needs
    next_work = pipeline.queue("training")
    cluster.apply_steps(*plan_scheduling_pass(pipeline.state).commands)
    assert {job.peer for job in gangs.latest_members(cluster, next_work)} == {"a", "b"}
