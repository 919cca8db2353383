"""The pipeline's interrupted work starts at once, even if self-play occupies every node."""

from __future__ import annotations

import pytest
from msgspec.structs import asdict, replace

from ringrift_cluster.controllers.health.replacement import replace_jobs_of_unreliable_nodes
from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.preemption import preempt_selfplay
from statemachine.commands.jobs import ReplaceJob
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork, AddWork4
from statemachine.origins import build_pipeline_origin
from statemachine.schema.jobs import Desired
from statemachine.settings import Timing
from statemachine.types import Gpu, Needs
from tests.support.gangs import join_gang_node, latest_members
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    fail_job,
    given,
    join_node,
    start_job,
)

GIB = 1 << 30
SLOT, HALF_GPU, WHOLE_GPU = Needs(cpu_slots=1), Needs(gpus=1, vram_bytes=8 * GIB), Needs(gpus=1)


def join_gpu_node(name: str, model: str = "H100") -> JoinPeer:
    join = join_node(name, slots=2)
    return replace(join, facts=replace(join.facts, gpus=(Gpu("gpu0", model, 20 * GIB),)))


def build_item(work_type: str, purpose: Purpose, needs: Needs, number: int = 0) -> AddWork:
    spec = add_work("item", work_type, needs=needs, priority=1)
    return AddWork4(**asdict(spec), origin=build_pipeline_origin(purpose, number=number))


def fill_node(needs: Needs, work_type: str = "selfplay") -> StateMachineCluster:
    cluster = given(join_gpu_node("busy"))
    for name in ("older", "newer"):
        assignment = assign_work(name, "busy", ("gpu0",) * needs.gpus)
        cluster.apply_steps(add_work(name, work_type, needs=needs), assignment, start_job(name))
    return cluster


def lose_node_of_item(cluster: StateMachineCluster, item: AddWork, *, has_started: bool = False) -> None:
    gpus = ("gpu0",) * cluster.state.resource_needs(item).gpus
    cluster.apply_steps(join_gpu_node("lost"), item, assign_work(item.work, "lost", gpus))
    if has_started:
        cluster.apply_steps(start_job(item.work))
    cluster.advance_time(cluster.state.timing.suspect_after_ms + 2_000, beating=("busy",))
    job = cluster.job(item.work)
    commands = [ReplaceJob(job.job, job.fence)] if has_started else replace_jobs_of_unreliable_nodes(cluster.state)
    cluster.apply_steps(*commands)
    assert cluster.status(item.work) == "pending"


def preempt_and_place(cluster: StateMachineCluster) -> set[str]:
    """Return the items that were preempted."""
    cluster.apply_steps(*preempt_selfplay(cluster.state))
    assert preempt_selfplay(cluster.state) == [], "the stopping jobs free enough room"
    stopped_items = {name for name in ("older", "newer") if cluster.job(name).desired is Desired.STOP}
    cluster.apply_steps(*(fail_job(name, "stopped") for name in sorted(stopped_items)))
    cluster.apply_steps(*place_work(cluster.state))
    return stopped_items


@pytest.mark.parametrize("has_started", [False, True])
@pytest.mark.parametrize(
    ("work_type", "purpose", "needs", "stopped_items"),
    [
        ("training", Purpose.TRAINING, SLOT, {"newer"}),
        ("training", Purpose.TRAINING, HALF_GPU, {"older", "newer"}),
        ("export", Purpose.TRAINING, SLOT, {"newer"}),
        ("initial", Purpose.INITIAL, SLOT, {"newer"}),
        ("evaluation", Purpose.GATING, HALF_GPU, {"newer"}),
        ("evaluation", Purpose.RATING, WHOLE_GPU, {"older", "newer"}),
    ],
)
def test_an_interrupted_item_stops_only_the_selfplay_whose_room_it_needs(
    work_type: str, purpose: Purpose, needs: Needs, stopped_items: set[str], has_started: bool
) -> None:
    cluster = fill_node(HALF_GPU if needs.gpus else SLOT)
    lose_node_of_item(cluster, build_item(work_type, purpose, needs), has_started=has_started)
    assert preempt_and_place(cluster) == stopped_items
    assert cluster.job("item").peer == "busy"


def test_interrupted_training_does_not_wait_for_a_stronger_gpu() -> None:
    cluster = fill_node(HALF_GPU)
    lose_node_of_item(cluster, build_item("training", Purpose.TRAINING, WHOLE_GPU))
    cluster.apply_steps(join_gpu_node("weak", "L4"))
    assert preempt_and_place(cluster) == set()
    assert cluster.job("item").peer == "weak"


@pytest.mark.parametrize(("number", "stopped_items"), [(0, set()), (1, {"newer"})])
def test_only_a_rebuilt_training_item_preempts_at_once(number: int, stopped_items: set[str]) -> None:
    cluster = fill_node(SLOT)
    cluster.apply_steps(build_item("training", Purpose.TRAINING, SLOT, number))
    assert preempt_and_place(cluster) == stopped_items


def test_a_rebuilt_gang_preempts_on_all_its_nodes() -> None:
    cluster = given(join_gang_node("a", gpus=1), join_gang_node("b", gpus=1))
    for name, node in (("older", "a"), ("newer", "b")):
        cluster.apply_steps(add_work(name, needs=WHOLE_GPU), assign_work(name, node, ("gpu0",)), start_job(name))
    cluster.apply_steps(build_item("training", Purpose.TRAINING, Needs(gpus=1, nodes=2), number=1))
    assert preempt_and_place(cluster) == {"older", "newer"}
    assert {job.peer for job in latest_members(cluster, "item")} == {"a", "b"}


def test_the_retry_of_a_failed_replacement_preempts_nothing() -> None:
    cluster = fill_node(SLOT)
    lose_node_of_item(cluster, build_item("training", Purpose.TRAINING, SLOT, number=1))
    preempt_and_place(cluster)
    cluster.apply_steps(fail_job("item"), assign_work("newer", "busy"))
    cluster.advance_time(2 * cluster.state.timing.backoff_ms, beating=("busy",))
    assert preempt_selfplay(cluster.state) == []


@pytest.mark.parametrize("item", [add_work("item", "training"), build_item("selfplay", Purpose.SELFPLAY, SLOT)])
def test_selfplay_and_the_items_of_users_wait_for_their_turn(item: AddWork) -> None:
    cluster = fill_node(SLOT)
    lose_node_of_item(cluster, item)
    assert preempt_selfplay(cluster.state) == []


@pytest.mark.parametrize(("work_type", "timing"), [("task", Timing()), ("selfplay", Timing(yield_after_ms=0))])
def test_without_preemption_an_interrupted_item_gets_the_next_free_slot(work_type: str, timing: Timing) -> None:
    cluster = fill_node(SLOT, work_type)
    cluster.apply_steps(change_setting("timing", timing))
    lose_node_of_item(cluster, build_item("evaluation", Purpose.RATING, SLOT))
    assert preempt_selfplay(cluster.state) == []
    cluster.apply_steps(fail_job("older", "stopped"))
    cluster.apply_steps(*place_work(cluster.state))
    assert cluster.job("item").peer == "busy"


def test_a_training_item_from_before_stored_origins_also_stops_selfplay() -> None:
    cluster = fill_node(SLOT)
    spec = add_work("item", "training", needs=SLOT, priority=1)
    item = replace(spec, work=f"training-{spec.config}-g1-0")
    lose_node_of_item(cluster, item, has_started=True)
    assert not cluster.state.work[item.work].origin
    assert preempt_and_place(cluster) == {"newer"}
