"""While training is the limit, the pipelines use few machines and leave the same other machines idle."""

from __future__ import annotations

from collections import Counter

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.fleet import measure_selfplay_fleets, sort_fleet_for_packing
from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.waits import has_idle_node
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler.aging import STARVATION_THRESHOLD_MS
from ringrift_cluster.scheduler.node_cache import CACHE_TTL_MS
from ringrift_cluster.scheduler.placement import plan_scheduling_pass
from statemachine.commands.configs import ResizeConfig
from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import CancelWork
from statemachine.settings import Machine, Rental, Rentals, Rented
from statemachine.settings.machines import RENTED_NAME_PREFIX
from statemachine.types import Gpu, Sizes
from tests.support import state_machine as sm
from tests.support.timed_jobs import JOB_MS, TimedPipeline


def limit_jobs(pipeline: TimedPipeline, usable_jobs: int, key: str = sm.CONFIG) -> None:
    pipeline.cluster.apply_steps(ResizeConfig(key, Sizes(usable_jobs=usable_jobs)))
    pipeline.wait(CACHE_TTL_MS)


def rent(pipeline: TimedPipeline, **cents_by_node: int) -> None:
    for name, cents in cents_by_node.items():
        pipeline.cluster.apply_steps(sm.change_setting(f"machine/{name}", Machine(rented=Rented("type", cents))))


def build_rented_fleet(gpu: str = "H100") -> TimedPipeline:
    """Self-play needs a and b, and matches need c."""
    pipeline = TimedPipeline(dict.fromkeys("abcdef", gpu))
    rent(pipeline, **dict.fromkeys("abcdef", 100))
    limit_jobs(pipeline, 2)
    return pipeline


def list_surplus(pipeline: TimedPipeline) -> list[str]:
    return list(plan_scheduling_pass(pipeline.state).surplus.positions)


def place_items(pipeline: TimedPipeline, work_type: str, count: int, **fields: str) -> Counter[str]:
    for _ in range(count):
        pipeline.queue(work_type, **fields)
    return Counter(allocation.peer.peer for allocation in plan_scheduling_pass(pipeline.state).allocations.values())


@pytest.mark.parametrize("gpu", ["", "H100"])
@pytest.mark.parametrize("work_type", ["selfplay", "evaluation"])
def test_a_burst_waits_instead_of_keeping_paid_machines(gpu: str, work_type: str) -> None:
    pipeline = build_rented_fleet(gpu)
    assert set(place_items(pipeline, work_type, 6)) == set("abc")
    explainer = SchedulingExplainer(pipeline.state)
    last_item = list(pipeline.state.work.values())[-1]
    assert "surplus" in {reason.code for reason in explainer.explain_item(last_item).reasons}
    assert explain_node(explainer, pipeline.state.peers["f"]).reasons[0].code == "surplus"


def test_an_unrelated_waiting_item_does_not_hide_that_a_machine_is_surplus() -> None:
    pipeline = build_rented_fleet()
    pipeline.cluster.apply_steps(sm.add_work("large", needs=replace(pipeline.needs, gpus=8)))
    explanation = explain_node(SchedulingExplainer(pipeline.state), pipeline.state.peers["f"])
    assert explanation.reasons[0].code == "surplus"


def test_a_surplus_machine_is_no_sign_of_a_stall() -> None:
    pipeline = build_rented_fleet()
    for name in "abc":
        pipeline.start("evaluation", name)
    assert not has_idle_node(SchedulingExplainer(pipeline.state), sm.CONFIG, "selfplay")


def test_a_burst_uses_free_surplus_machines_in_order() -> None:
    pipeline = TimedPipeline(dict.fromkeys("abcdef", "H100"))
    limit_jobs(pipeline, 2)
    assert set(place_items(pipeline, "evaluation", 5)) == set("abcde")


@pytest.mark.parametrize("gpu_count", [0, 4])
def test_large_machines_are_filled_only_while_training_is_the_limit(gpu_count: int) -> None:
    pipeline = TimedPipeline({"small": "H100" if gpu_count else ""})
    gpus = tuple(Gpu(f"gpu{number}", "H100", 1 << 34) for number in range(gpu_count))
    for name in "abc":
        join = sm.join_node(name, slots=4)
        pipeline.cluster.apply_steps(replace(join, facts=replace(join.facts, gpus=gpus)))
    limit_jobs(pipeline, 3)
    assert place_items(pipeline, "selfplay", 3) == {"a": 3}
    limit_jobs(pipeline, 13)
    assert place_items(pipeline, "selfplay", 0) == {"a": 1, "b": 1, "c": 1}


def test_the_trainer_and_own_machines_come_first_and_then_the_cheapest_for_their_power() -> None:
    gpus = {"costly": "H100", "cheap": "H100", "weak": "T4", "own": "T4", "own_fast": "H100", "trainer": "H100"}
    pipeline = TimedPipeline(gpus)
    rent(pipeline, costly=300, cheap=200, weak=100, trainer=900)
    pipeline.play("trainer", 20)
    pipeline.train("trainer")
    limit_jobs(pipeline, 3)
    assert list_surplus(pipeline) == ["cheap", "costly", "weak"]


@pytest.mark.parametrize("cause", ["draining", "unreachable", "not starting", "command"])
def test_the_next_machine_replaces_a_needed_machine(cause: str) -> None:
    pipeline = build_rented_fleet()
    assert list_surplus(pipeline) == list("def")
    if cause == "draining":
        pipeline.cluster.apply_steps(DrainPeer("a", True))
    elif cause == "unreachable":
        pipeline.cluster.advance_time(pipeline.state.timing.suspect_after_ms + 2_000, beating=tuple("bcdef"))
    else:
        pipeline.cluster.apply_steps(sm.add_work("mine", needs=pipeline.needs), sm.assign_work("mine", "a", ("gpu0",)))
        pipeline.cluster.apply_steps(
            sm.start_job("mine") if cause == "command" else sm.fail_job("mine", "infrastructure")
        )
        pipeline.wait(CACHE_TTL_MS)
    assert list_surplus(pipeline) == list("ef")


def test_a_machine_on_which_self_play_keeps_failing_is_not_needed() -> None:
    pipeline = build_rented_fleet()
    for _ in range(pipeline.state.limits.failures_before_hold):
        work = pipeline.start("selfplay", "a")
        pipeline.cluster.apply_steps(sm.fail_job(work), CancelWork(work))
    pipeline.wait(CACHE_TTL_MS)
    assert set(place_items(pipeline, "selfplay", 6)) == set("bcd")


def test_users_and_configs_without_a_limit_get_the_surplus() -> None:
    pipeline = build_rented_fleet()
    pipeline.cluster.apply_steps(sm.change_setting("config/other", pipeline.config))
    for name in "abc":
        pipeline.start("selfplay", name)
    pipeline.cluster.apply_steps(sm.add_work("mine", needs=pipeline.needs))
    assert set(place_items(pipeline, "selfplay", 2, config="other")) == set("def")
    pipeline.cluster.apply_steps(*plan_scheduling_pass(pipeline.state).commands)
    pipeline.wait(CACHE_TTL_MS)
    assert plan_scheduling_pass(pipeline.state).surplus.machine_counts == {sm.CONFIG: 0}


def test_no_machine_is_surplus_while_another_config_fills_the_fleet() -> None:
    pipeline = build_rented_fleet()
    pipeline.cluster.apply_steps(sm.change_setting("config/other", pipeline.config))
    for name in "bcdef":
        pipeline.start("selfplay", name, config="other")
    assert list_surplus(pipeline) == []


def test_the_needs_of_several_configs_add_up() -> None:
    pipeline = build_rented_fleet()
    pipeline.cluster.apply_steps(sm.change_setting("config/other", pipeline.config))
    limit_jobs(pipeline, 2, "other")
    assert list_surplus(pipeline) == ["f"]


def test_an_item_takes_a_paid_machine_if_it_starves_or_fits_no_needed_machine() -> None:
    pipeline = build_rented_fleet()
    assert len(place_items(pipeline, "evaluation", 4)) == 3
    pipeline.wait(STARVATION_THRESHOLD_MS)
    pipeline.needs = replace(pipeline.needs, peers=("f",))
    assert set(place_items(pipeline, "evaluation", 1)) == set("abcdf")


def test_machines_that_the_autoscaler_would_rent_again_are_needed() -> None:
    pipeline = build_rented_fleet()
    assert len(place_items(pipeline, "evaluation", 4 * pipeline.state.autoscaling.pending_per_node)) == 4


def test_a_rented_machine_is_surplus_only_after_its_first_job() -> None:
    new_node = f"{RENTED_NAME_PREFIX}new"
    pipeline = TimedPipeline(dict.fromkeys(["a", "b", new_node], "H100"))
    limit_jobs(pipeline, 1)
    assert list_surplus(pipeline) == [new_node]
    rent(pipeline, **{new_node: 100})
    pipeline.cluster.apply_steps(sm.change_setting("rentals", Rentals(machines={new_node: Rental("type", 100, 0)})))
    pipeline.wait(CACHE_TTL_MS)
    assert list_surplus(pipeline) == []
    pipeline.play(new_node, 1_000)
    assert list_surplus(pipeline) == [new_node]


@pytest.mark.parametrize(("rented_node", "slots"), [("fast", 2), ("slow", 0.4)])
def test_the_usable_jobs_follow_the_speed_of_the_machines_that_remain(rented_node: str, slots: float) -> None:
    pipeline = TimedPipeline(dict.fromkeys(["fast", "slow", "slow2"], ""))
    pipeline.measure_nodes(fast=20, slow=100, slow2=100)
    rent(pipeline, **{rented_node: 100})
    fleet = sort_fleet_for_packing(pipeline.state, measure_selfplay_fleets(pipeline.state)[sm.CONFIG])
    assert fleet.count_slots_for_rate(0.019, JOB_MS, training_slots=0, share=1) == pytest.approx(slots, rel=0.1)
