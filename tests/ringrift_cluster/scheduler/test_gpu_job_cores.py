"""Self-play on a GPU reserves up to the cores of its GPU, without delaying training or gating matches."""

from __future__ import annotations

import pytest

from ringrift_cluster.extensions.autoscaler.offers import build_peer_facts
from ringrift_cluster.scheduler.gpu_sharing import count_selfplay_jobs_fitting_node
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.peers import JoinPeer
from statemachine.types import Gpu, Needs, PeerFacts
from statemachine.work.eligibility import find_placement_obstacle
from tests.support.state_machine import StateMachineCluster, add_work, assign_work, define_template, given

GIB = 1 << 30
SELFPLAY = Needs(cpu_slots=8, gpus=1, vram_bytes=4 * GIB)


def build_facts(cores: int, gpus: int, slots: int | None = None) -> PeerFacts:
    cards = tuple(Gpu(f"gpu{number}", "H100", 80 * GIB) for number in range(gpus))
    return PeerFacts(cpu_cores=cores, cpu_slots=cores if slots is None else slots, gpus=cards)


def build_cluster(facts: PeerFacts, *steps) -> StateMachineCluster:
    join = JoinPeer("a", 1, "boot", "follower", "http://a:8770", facts)
    return given(define_template(), join, *steps)


def start_selfplay(name: str = "play", gpu: str = "gpu0") -> tuple:
    return add_work(name, needs=SELFPLAY), assign_work(name, "a", (gpu,))


def find_obstacle_code(cluster: StateMachineCluster, work_type: str, needs: Needs) -> str | None:
    state = cluster.state
    obstacle = find_placement_obstacle(state.peers["a"], work_type, needs, state.jobs.values(), state.limits)
    return obstacle.code if obstacle else None


@pytest.mark.parametrize(
    ("facts", "granted_slots", "jobs"),
    [
        (build_facts(8, 1), 8, 1),
        (build_facts(64, 8), 8, 8),
        (build_facts(20, 1), 8, 2),
        (build_facts(6, 2), 3, 2),
        (build_facts(2, 4), 1, 16),
        (build_facts(8, 1, slots=0), 8, 1),
        (build_peer_facts(4, 15, 1, 22), 4, 1),
        (build_peer_facts(0, 15, 1, 22), 1, 4),
    ],
)
def test_a_job_gets_at_most_the_cores_of_its_gpu(facts: PeerFacts, granted_slots: int, jobs: int) -> None:
    state = build_cluster(facts, *start_selfplay()).state
    assert state.jobs["play.1"].needs.cpu_slots == granted_slots
    assert count_selfplay_jobs_fitting_node(state, state.peers["a"], SELFPLAY, lambda _: 4) == jobs


def test_a_training_job_keeps_its_number_of_threads() -> None:
    steps = add_work("job", "training", needs=SELFPLAY), assign_work("job", "a", ("gpu0",))
    assert build_cluster(build_facts(2, 1), *steps).state.jobs["job.1"].needs == SELFPLAY


@pytest.mark.parametrize(
    ("work_type", "needs", "code"),
    [
        ("selfplay", SELFPLAY, "cores"),
        ("selfplay", Needs(), "cores"),
        ("report", Needs(cpu_slots=0), None),
        ("evaluation", SELFPLAY, None),
        ("selfplay", Needs(gpus=1, vram_bytes=GIB), None),
    ],
)
def test_reserved_cores_exclude_only_jobs_that_need_cores(work_type: str, needs: Needs, code: str | None) -> None:
    assert find_obstacle_code(build_cluster(build_facts(8, 1), *start_selfplay()), work_type, needs) == code


def test_training_and_a_cpu_job_of_any_size_can_follow_one_of_several_jobs() -> None:
    cluster = build_cluster(build_facts(16, 2), *start_selfplay())
    assert find_obstacle_code(cluster, "training", Needs(cpu_slots=16, gpus=1)) is None
    assert find_obstacle_code(cluster, "training", Needs(cpu_slots=16)) is None


def test_a_gpu_does_not_wait_for_cpu_jobs_and_these_are_not_replaced() -> None:
    cpu_job = add_work("cpu", "report", needs=Needs(cpu_slots=4)), assign_work("cpu", "a")
    assert find_obstacle_code(build_cluster(build_facts(10, 1), *cpu_job), "selfplay", SELFPLAY) is None
    assert find_obstacle_code(build_cluster(build_facts(10, 1), *start_selfplay()), "report", Needs()) is None
    assert find_obstacle_code(build_cluster(build_facts(10, 1), *cpu_job, *start_selfplay()), "report", Needs())


def test_one_scheduling_pass_counts_the_cores_of_its_own_placements() -> None:
    items = [add_work(f"play-{number}", needs=SELFPLAY, priority=60) for number in range(3)]
    cpu_item = add_work("cpu", needs=Needs(), priority=10)
    placements = place_work(build_cluster(build_facts(12, 2), *items, cpu_item).state)
    assert [placement.work for placement in placements] == ["play-0", "play-1"]
