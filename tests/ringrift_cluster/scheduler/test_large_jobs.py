"""Large items get a reservation, so that a stream of small ones does not overtake them forever."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler.aging import AGING_PERIOD, STARVATION_THRESHOLD_MS
from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.preemption import preempt_selfplay
from ringrift_cluster.scheduler.scheduling_pass import MAX_RESERVATIONS
from statemachine.settings import Timing
from statemachine.types import Needs
from tests.support.state_machine import StateMachineCluster, add_work, change_setting, complete_job, given, join_node

GIB = 2**30
SLOT, GPU, SHARE = Needs(), Needs(gpus=1), Needs(gpus=1, vram_bytes=6 * GIB)
FOREVER = 10**9
#: Requirements of the small items and the large item, on nodes with 4 slots, 4 GPUs of 24 GiB and 64 GiB of RAM.
SIZES = {
    "slots": (SLOT, Needs(cpu_slots=4)),
    "gpus": (GPU, Needs(gpus=3)),
    "whole gpu": (SHARE, GPU),
    "vram": (SHARE, Needs(gpus=1, vram_bytes=18 * GIB)),
    "shared gpus": (SHARE, Needs(gpus=2, vram_bytes=12 * GIB)),
    "ram": (Needs(ram_bytes=16 * GIB), Needs(ram_bytes=50 * GIB)),
    "ram of gpu jobs": (Needs(gpus=1, ram_bytes=16 * GIB), Needs(ram_bytes=50 * GIB)),
    "disk": (Needs(disk_bytes=25 * GIB), Needs(disk_bytes=80 * GIB)),
}


def busy(small: Needs, nodes: int = 1, priority: int = 1) -> StateMachineCluster:
    """A cluster that is full of small jobs, with many more waiting."""
    timing = Timing(
        suspect_after_ms=FOREVER,
        dead_after_ms=2 * FOREVER,
        start_within_ms=FOREVER,
        lease_ms={"default": FOREVER},
        timeout_ms={"default": FOREVER},
    )
    machines = (join_node(f"n{n}", gpus=4, disk_free_bytes=100 * GIB) for n in range(nodes))
    items = (add_work(f"s{n}", "task", needs=small, priority=priority) for n in range(150))
    cluster = given(change_setting("timing", timing), *machines, *items)
    cluster.apply_steps(*place_work(cluster.state))
    return cluster


def running(cluster: StateMachineCluster) -> list[str]:
    return [cluster.state.jobs[job].work for jobs in cluster.state.index.live_jobs.values() for job in jobs]


def advance(cluster: StateMachineCluster, ms: int) -> None:
    cluster.state.cluster = replace(cluster.state.cluster, clock_ms=cluster.now_ms + ms)


def starts(cluster: StateMachineCluster, seed: int, within: int) -> bool:
    """End random jobs one by one, with a placement pass after each, until the item `large` is placed."""
    rng = random.Random(seed)
    for _ in range(within):
        cluster.apply_steps(complete_job(rng.choice(running(cluster))))
        cluster.apply_steps(*place_work(cluster.state))
        assert preempt_selfplay(cluster.state) == []
        if "large" in running(cluster):
            return True
    return False


@pytest.mark.parametrize("work_type", ["task", "other", "training"])
@pytest.mark.parametrize("size", SIZES)
def test_a_large_item_starts_before_the_small_ones_run_out(size, work_type):
    small, large = SIZES[size]
    cluster = busy(small, nodes=2)
    cluster.apply_steps(add_work("large", work_type, needs=large, priority=200))
    assert starts(cluster, seed=1, within=60)


@pytest.mark.parametrize("seed", range(5))
def test_small_items_that_have_waited_long_do_not_break_a_reservation(seed):
    cluster = busy(SLOT)
    advance(cluster, STARVATION_THRESHOLD_MS)
    cluster.apply_steps(join_node("n1", slots=2))
    cluster.apply_steps(*place_work(cluster.state), add_work("large", "task", needs=Needs(cpu_slots=4), priority=200))
    for work in [name for name in running(cluster) if cluster.job(name).peer == "n0"][1:]:
        cluster.apply_steps(complete_job(work))
    for _ in range(15 + seed):
        cluster.apply_steps(complete_job(next(name for name in running(cluster) if cluster.job(name).peer == "n1")))
        commands = place_work(cluster.state)
        assert [command.peer for command in commands] == ["n1"]
        cluster.apply_steps(*commands)


def test_a_large_item_of_low_priority_yields_until_it_has_waited_long():
    cluster = busy(SLOT, nodes=2, priority=50)
    cluster.apply_steps(add_work("large", "task", needs=Needs(cpu_slots=4), priority=1))
    assert not starts(cluster, seed=1, within=20)
    advance(cluster, (AGING_PERIOD - 1) * STARVATION_THRESHOLD_MS)
    assert starts(cluster, seed=1, within=20)


@pytest.mark.parametrize(
    "impossible",
    [
        {"needs": Needs(cpu_slots=5)},
        {"needs": Needs(cpu_slots=2, labels=("absent",))},
        {"needs": Needs(cpu_slots=2), "depends_on": ("s149",)},
    ],
)
def test_an_item_that_cannot_run_reserves_nothing(impossible):
    cluster = busy(SLOT)
    cluster.apply_steps(add_work("large", "task", priority=200, **impossible), complete_job("s0"))
    assert len(place_work(cluster.state)) == 1


@pytest.mark.parametrize("work_type", ["task", "evaluation"])
def test_many_items_that_cannot_run_do_not_use_up_the_reservations(work_type):
    cluster = busy(SLOT)
    needs = Needs(cpu_slots=2, labels=("absent",))
    cluster.apply_steps(*(add_work(f"m{n}", work_type, needs=needs, priority=300) for n in range(MAX_RESERVATIONS)))
    cluster.apply_steps(add_work("large", "report", needs=Needs(cpu_slots=2), priority=200), complete_job("s0"))
    assert place_work(cluster.state) == []


def test_a_reservation_leaves_other_resources_free_and_is_explained():
    cluster = busy(SLOT)
    cluster.apply_steps(add_work("large", "task", needs=Needs(cpu_slots=2), priority=200), complete_job("s0"))
    assert place_work(cluster.state) == []
    reasons, work = SchedulingExplainer(cluster.state), cluster.state.work
    large, small, idle = (
        reasons.explain_item(work["large"]),
        reasons.explain_item(work["s4"]),
        explain_node(reasons, cluster.state.peers["n0"]),
    )
    assert [why.reasons[0].code for why in (large, small, idle)] == ["room_kept"] * 3
    assert "s1.1" in large.sentence
    assert "large" in small.sentence
    cluster.apply_steps(add_work("gpu", "task", needs=GPU))
    assert [command.work for command in place_work(cluster.state)] == ["gpu"]
