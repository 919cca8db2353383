"""The scheduler places a gang on one network, reserves nodes for it, and explains its waits."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.extensions.autoscaler.demand import group_pending_items_into_demands
from ringrift_cluster.scheduler.critical_path import NEXT_STEP_MS
from ringrift_cluster.scheduler.placement import place_work, plan_scheduling_pass
from ringrift_cluster.scheduler.preemption import preempt_selfplay
from ringrift_cluster.scheduler.training_placement import GANG_STARVATION_MS
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork
from statemachine.query_results import Why
from statemachine.schema.jobs import Job
from statemachine.settings import Timing
from statemachine.types import Gpu, Needs
from tests.support.gangs import add_gang_work, join_gang_node, latest_members, report_member_ready, start_gang
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    define_game_config,
    given,
    join_node,
    model_file,
)

DAY_MS = 86_400_000
#: No node or job times out, so a test can let hours pass without heartbeats.
TIMING = Timing(
    suspect_after_ms=DAY_MS,
    dead_after_ms=2 * DAY_MS,
    lease_ms={"default": DAY_MS},
    gang_lease_ms=DAY_MS,
    yield_after_ms=60_000,
)


def fleet(*steps: Step) -> StateMachineCluster:
    return given(change_setting("timing", TIMING), *steps)


def with_gpus(join: JoinPeer, *models: str) -> JoinPeer:
    gpus = tuple(Gpu(f"gpu{number}", model, 2**36) for number, model in enumerate(models))
    return replace(join, facts=replace(join.facts, gpus=gpus))


def gpu_item(work: str, work_type: str = "selfplay", **more: object) -> AddWork:
    return add_work(work, work_type, needs=Needs(gpus=1), **more)  # type: ignore[arg-type]


def busy(work: str, peer: str, work_type: str = "selfplay") -> tuple[Step, ...]:
    return gpu_item(work, work_type), assign_work(work, peer, ("gpu0",))


def schedule(cluster: StateMachineCluster) -> None:
    """Apply one scheduling pass, all of whose commands must be valid."""
    cluster.apply_steps(*place_work(cluster.state))


def finish(cluster: StateMachineCluster, job: Job) -> None:
    outputs = (model_file(job.job),) if job.work_type == "training" else ()
    cluster.apply_steps(CompleteJob(job.job, job.fence, {"games": 1}, outputs=outputs))


def why(cluster: StateMachineCluster, work: str) -> Why:
    return SchedulingExplainer(cluster.state).explain_item(cluster.state.work[work])


def codes(cluster: StateMachineCluster, work: str) -> set[str]:
    return {reason.code for reason in why(cluster, work).reasons}


def test_a_gang_gets_one_network_and_one_gpu_model() -> None:
    cluster = fleet(
        with_gpus(join_node("nat"), "H100"),
        with_gpus(join_gang_node("west", "west"), "H100"),
        with_gpus(join_gang_node("mixed"), "H100", "L4"),
        with_gpus(join_gang_node("plain"), "L4"),
        add_gang_work("w", gpus=1),
    )
    schedule(cluster)
    assert {(job.peer, job.gpus) for job in latest_members(cluster, "w")} == {
        ("mixed", ("gpu1",)),
        ("plain", ("gpu0",)),
    }


def test_the_next_attempt_avoids_the_node_that_failed() -> None:
    cluster = fleet(*(join_gang_node(name) for name in "abc"), add_gang_work("w"))
    schedule(cluster)
    first, second = start_gang(cluster, "w")
    cluster.apply_steps(*(FailJob(job.job, job.fence, "user", "it broke") for job in (second, first)))
    schedule(cluster.advance_time(TIMING.backoff_ms))
    assert {job.peer for job in latest_members(cluster, "w")} == {*"abc"} - {second.peer}


@pytest.mark.parametrize("work_type", ["training", "task"])
def test_a_gang_keeps_a_free_node_until_the_other_is_free(work_type: str) -> None:
    cluster = fleet(join_gang_node("a", gpus=1), join_gang_node("b", gpus=1), *busy("old", "b"))
    cluster.apply_steps(add_gang_work("w", gpus=1, work_type=work_type, priority=60), gpu_item("small"))
    assert place_work(cluster.state) == []
    assert codes(cluster, "w") == {"room_kept"}
    assert [
        reason.code for reason in explain_node(SchedulingExplainer(cluster.state), cluster.state.peers["a"]).reasons
    ] == ["room_kept"]
    finish(cluster, cluster.job("old"))
    schedule(cluster)
    assert (cluster.status("w"), cluster.status("small")) == ("claimed", "pending")


def test_a_gang_that_can_never_fit_reserves_nothing_and_rents_nothing() -> None:
    cluster = fleet(join_gang_node("a", gpus=1), join_gang_node("b", gpus=1), add_gang_work("w", nodes=3, gpus=1))
    assert group_pending_items_into_demands(cluster.state) == []
    cluster.advance_time(TIMING.yield_after_ms).apply_steps(gpu_item("s1"), gpu_item("s2"))
    assert len(place_work(cluster.state)) == 2
    assert codes(cluster, "w") == {"gang_size"}


def test_only_one_gang_per_network_holds_a_reservation() -> None:
    cluster = fleet(*(join_gang_node(name, gpus=1) for name in "abcd"), *(step for n in "abcd" for step in busy(n, n)))
    cluster.apply_steps(add_gang_work("w1", gpus=1), add_gang_work("w2", gpus=1, config="hex8_2p"))
    assert list(plan_scheduling_pass(cluster.state).allocations) == ["w2"], "the config with less usage chooses first"


@pytest.mark.parametrize(("other_type", "stopped"), [("selfplay", {"on-a.1", "on-b.1"}), ("task", set())])
def test_selfplay_is_preempted_only_if_the_whole_gang_then_fits(other_type: str, stopped: set[str]) -> None:
    cluster = fleet(
        join_gang_node("a", gpus=1), join_gang_node("b", gpus=1), *busy("on-a", "a"), *busy("on-b", "b", other_type)
    )
    cluster.apply_steps(add_gang_work("w", gpus=1))
    assert preempt_selfplay(cluster.state) == []
    cluster.advance_time(TIMING.yield_after_ms)
    assert {getattr(command, "job", "") for command in preempt_selfplay(cluster.state)} == stopped


@pytest.mark.parametrize("work_type", ["training", "task"])
def test_a_stream_of_more_urgent_training_does_not_starve_a_gang(work_type: str) -> None:
    rng, step_ms = random.Random(1), 120_000
    cluster = fleet(*(join_gang_node(name, gpus=1) for name in "abc"))
    for number in range(GANG_STARVATION_MS // step_ms + 8):
        if number == 1:
            cluster.apply_steps(add_gang_work("w", nodes=3, gpus=1, work_type=work_type, priority=1))
        cluster.apply_steps(*(gpu_item(f"t{number}-{n}", "training", config=f"c{n}", priority=99) for n in range(4)))
        schedule(cluster)
        if number and cluster.status("w") != "pending":
            break
        finish(cluster, rng.choice([job for job in cluster.state.jobs.values() if not job.finished_at_ms]))
        cluster.advance_time(step_ms)
    assert cluster.status("w") == "claimed"
    assert number > 1, "the gang did not have to wait"


@pytest.mark.system
@pytest.mark.parametrize(
    ("work", "work_type", "goes_first"),
    [("sweep", "training", False), ("sweep", "task", False), (f"training-{CONFIG}-g1-0", "training", True)],
)
def test_gangs_over_their_fair_share_yield_to_selfplay(work: str, work_type: str, goes_first: bool) -> None:
    gangs = (add_gang_work(name, gpus=1, work_type=work_type) for name in ("first", work))
    cluster = fleet(define_game_config(), join_gang_node("a", gpus=1), join_gang_node("b", gpus=1), *gangs)
    schedule(cluster)
    members = start_gang(cluster, "first")
    cluster.apply_steps(gpu_item("s1"), gpu_item("s2"))
    cluster.advance_time(2 * GANG_STARVATION_MS)
    for job in members:
        finish(cluster, job)
    schedule(cluster.advance_time(NEXT_STEP_MS))
    assert (cluster.status(work), cluster.status("s1")) == (
        ("claimed", "pending") if goes_first else ("pending", "claimed")
    )
    assert preempt_selfplay(cluster.state) == []
    if not goes_first:
        # The gang gets its turn once self-play has caught up.
        assert work in plan_scheduling_pass(cluster.advance_time(12 * GANG_STARVATION_MS).state).allocations


def test_why_names_the_closest_network_and_the_late_or_failed_member() -> None:
    cluster = fleet(join_node("nat", gpus=1), add_gang_work("w", gpus=1))
    assert codes(cluster, "w") == {"gang_network"}
    cluster.apply_steps(
        join_gang_node("far", "west", gpus=1),
        join_gang_node("a", gpus=1),
        join_gang_node("b", gpus=1),
        *busy("old", "b", "task"),
    )
    assert "east" in why(cluster, "w").sentence
    assert codes(cluster, "w") == {"gpu"}
    assert explain_node(SchedulingExplainer(cluster.state), cluster.state.peers["a"]).reasons[0].code == "gang"
    finish(cluster, cluster.job("old"))
    schedule(cluster)
    first, second = latest_members(cluster, "w")
    cluster.apply_steps(report_member_ready(first))
    assert f"rank 1 on {second.peer}" in why(cluster, "w").sentence
    cluster.apply_steps(FailJob(first.job, first.fence, "user", "the program crashed"))
    assert "the program crashed" in why(cluster, "w").sentence
