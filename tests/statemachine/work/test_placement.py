"""Placement: the leader proposes it, and the same rules are checked again when it is applied."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.cluster import PauseCluster
from statemachine.commands.peers import DrainGpu, DrainPeer, JoinPeer
from statemachine.commands.work import PlaceWork
from statemachine.errors import Code
from statemachine.feature_levels import STRICT_DEPENDENCIES
from statemachine.schema.jobs import Actual, Desired
from statemachine.settings import Limits
from statemachine.settings.templates import Template
from statemachine.types import Gpu, GpuDrain, Needs, PeerFacts
from statemachine.work.eligibility import find_placement_obstacle, list_schedulable_free_gpus
from tests.support.messages import mentions
from tests.support.state_machine import (
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    define_template,
    fail_job,
    given,
    join_node,
    start_job,
)


def test_a_placed_item_becomes_a_job_under_a_new_fence():
    cluster = given(join_node("a"), add_work("w1"))
    assert cluster.apply_steps(PlaceWork("w1", "a", 1, reason="most room")) == {"job": "w1.1", "fence": 1}
    job = cluster.job("w1")
    assert (job.peer, job.incarnation, job.fence, job.placed) == ("a", 1, 1, "most room")
    assert (job.actual, job.desired) == (Actual.PENDING, Desired.RUN)
    assert (job.lease_ms, job.timeout_ms) == (300_000, 7_200_000)
    assert cluster.status("w1") == "claimed"


def test_an_item_that_is_bound_already_cannot_be_placed_again():
    cluster = given(join_node("a"), join_node("b"), add_work("w1"), assign_work("w1", "a"))
    cluster.assert_refused(assign_work("w1", "b"), Code.ILLEGAL_TRANSITION, "'w1'", "claimed")


def test_a_placement_names_things_that_exist():
    cluster = given(join_node("a"), add_work("w1"))
    cluster.assert_refused(assign_work("w9", "a"), Code.NOT_FOUND, "'w9'")
    cluster.assert_refused(assign_work("w1", "z"), Code.NOT_FOUND, "'z'")


def test_a_placement_made_for_an_older_process_of_the_node_is_refused():
    cluster = given(join_node("a"), add_work("w1"), join_node("a", incarnation=2))
    cluster.assert_refused(PlaceWork("w1", "a", 1), Code.STALE_INCARNATION, "'a'", "2", "1")


def test_nothing_is_placed_while_the_cluster_is_paused():
    cluster = given(join_node("a"), add_work("w1"), PauseCluster(True, "maintenance"))
    cluster.assert_refused(assign_work("w1", "a"), Code.PAUSED, "maintenance")
    cluster.apply_steps(PauseCluster(False), assign_work("w1", "a"))


@pytest.mark.parametrize(
    ("peer", "needs", "reason", "values"),
    [
        (join_node("a", slots=1), Needs(cpu_slots=2), "slots", (0, 1, 2)),
        (join_node("a"), Needs(labels=("fast-disk",)), "label", ("fast-disk",)),
        (join_node("a"), Needs(peers=("b", "c")), "not_chosen", ("b, c",)),
        (join_node("a"), Needs(gpus=1), "gpu", (0,)),
        (join_node("a", gpus=1), Needs(gpus=1, vram_bytes=48 * 2**30), "gpu", (0,)),
        (join_node("a"), Needs(ram_bytes=65 * 2**30), "ram", ("64.0", "65.0")),
        (join_node("a", not_ready="the disk is full"), Needs(), "not_ready", ("the disk is full",)),
    ],
)
def test_a_peer_that_cannot_run_it_is_refused_with_the_reason(peer, needs, reason, values):
    cluster = given(peer, add_work("w1", needs=needs))
    cluster.assert_placement_refused(assign_work("w1", "a"), reason, "'w1'", "'a'", *values)


def test_an_item_that_names_its_nodes_runs_on_any_of_them():
    cluster = given(join_node("a"), join_node("b"), add_work("w1", needs=Needs(peers=("b", "c"))))
    cluster.apply_steps(assign_work("w1", "b"))


def test_a_full_peer_takes_no_more_until_a_job_ends():
    cluster = given(join_node("a", slots=1), add_work("w1"), add_work("w2"), assign_work("w1", "a"))
    cluster.assert_placement_refused(assign_work("w2", "a"), "slots", 1)
    cluster.apply_steps(complete_job("w1"), assign_work("w2", "a"))


def test_jobs_on_gpus_leave_the_cpu_slots_alone():
    cluster = given(join_node("a", slots=1, gpus=1), add_work("g", needs=Needs(gpus=1)), add_work("w1"))
    cluster.apply_steps(assign_work("g", "a", ("gpu0",)), assign_work("w1", "a"))


def test_a_peer_has_a_cap_on_jobs_whatever_its_slots_say():
    cluster = given(
        change_setting("limits", Limits(jobs_per_peer=1)),
        join_node("a"),
        add_work("w1"),
        add_work("w2"),
        assign_work("w1", "a"),
    )
    cluster.assert_placement_refused(assign_work("w2", "a"), "job_cap")


def test_a_draining_peer_takes_nothing():
    cluster = given(join_node("a"), add_work("w1"), DrainPeer("a", True, "kernel update"))
    cluster.assert_placement_refused(assign_work("w1", "a"), "draining", "kernel update")


def test_a_suspect_takes_nothing_until_it_is_heard_again():
    cluster = given(join_node("a"), add_work("w1")).advance_time(46_000)
    cluster.assert_placement_refused(assign_work("w1", "a"), "peer_suspect")
    cluster.advance_time(2_000, beating=("a",)).apply_steps(assign_work("w1", "a"))


def test_selfplay_and_training_never_share_a_gpu_that_one_of_them_fills():
    whole = Needs(gpus=1)
    cluster = given(join_node("a", gpus=2), add_work("w1", needs=whole), add_work("w2", needs=whole))
    cluster.apply_steps(assign_work("w1", "a", ("gpu0",)))
    cluster.assert_refused(assign_work("w2", "a", ("gpu0",)), Code.INVALID, "gpu0", "gpu1")
    cluster.apply_steps(assign_work("w2", "a", ("gpu1",)))


def test_two_jobs_that_say_what_vram_they_need_may_share_a_gpu_while_it_fits():
    half = Needs(gpus=1, vram_bytes=10 * 2**30)
    cluster = given(join_node("a", gpus=1), *(add_work(f"w{n}", needs=half) for n in range(3)))
    cluster.apply_steps(assign_work("w0", "a", ("gpu0",)), assign_work("w1", "a", ("gpu0",)))
    cluster.assert_placement_refused(assign_work("w2", "a", ("gpu0",)), "gpu", 0)


@pytest.mark.parametrize("gpus", [(), ("gpu0",), ("gpu0", "gpu0"), ("gpu0", "gpu1", "gpu1"), ("gpu0", "nobody")])
def test_a_placement_names_exactly_the_gpus_it_takes(gpus):
    cluster = given(join_node("a", gpus=2), add_work("w1", needs=Needs(gpus=2)))
    cluster.assert_refused(assign_work("w1", "a", gpus), Code.INVALID, 2)
    cluster.apply_steps(assign_work("w1", "a", ("gpu1", "gpu0")))


def test_a_placement_without_need_of_a_gpu_takes_none():
    cluster = given(join_node("a", gpus=1), add_work("w1"))
    cluster.assert_refused(assign_work("w1", "a", ("gpu0",)), Code.INVALID)


def test_at_most_one_training_of_a_config_runs_at_a_time():
    cluster = given(
        join_node("a"), add_work("t1", "training"), add_work("t2", "training"), add_work("t3", "training", "hex8_3p")
    )
    cluster.apply_steps(assign_work("t1", "a"), assign_work("t3", "a"))
    cluster.assert_placement_refused(assign_work("t2", "a"), "exclusive")
    cluster.apply_steps(start_job("t1"), fail_job("t1"), assign_work("t2", "a"))


def test_before_strict_dependencies_an_item_waits_for_a_missing_dependency():
    cluster = given(join_node("a"), add_work("w2", depends_on=("w1",)), level=STRICT_DEPENDENCIES - 1)
    cluster.assert_placement_refused(assign_work("w2", "a"), "dependency_missing", "'w1'")
    cluster.apply_steps(add_work("w1"), claim_work("c1"), complete_job("w1"), assign_work("w2", "a"))


def test_an_item_waits_for_the_items_it_depends_on():
    cluster = given(join_node("a"), add_work("w1"), add_work("w2", depends_on=("w1",)))
    cluster.assert_placement_refused(assign_work("w2", "a"), "dependency", "'w1'", "pending")
    cluster.apply_steps(claim_work("c1"), complete_job("w1"), assign_work("w2", "a"))


def test_an_item_in_backoff_is_not_placed_before_its_time():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"), fail_job("w1"))
    cluster.assert_placement_refused(assign_work("w1", "a"), "backoff", 10, "it broke")
    cluster.advance_time(10_000).apply_steps(assign_work("w1", "a"))


def test_an_item_without_a_template_is_not_placed_and_the_refusal_says_what_to_do():
    cluster = given(join_node("a"), add_claimable_work("w1"))
    cluster.assert_refused(assign_work("w1", "a"), Code.INELIGIBLE, "'w1'", "template")


def test_needs_come_from_the_item_then_the_template_then_the_default():
    modest = change_setting("template/modest", Template(argv=("true",), needs=Needs(cpu_slots=3)))
    cluster = given(
        modest, join_node("a", slots=4), add_work("w1", template="modest"), add_work("w2", template="modest")
    )
    cluster.apply_steps(assign_work("w1", "a"))
    assert cluster.job("w1").needs == Needs(cpu_slots=3)
    cluster.assert_placement_refused(assign_work("w2", "a"), "slots", 3, 4)
    cluster.apply_steps(add_work("w3", template="modest", needs=Needs(cpu_slots=1)), assign_work("w3", "a"))
    assert cluster.job("w3").needs == Needs(cpu_slots=1)
    cluster.apply_steps(complete_job("w3"), add_work("w4"), assign_work("w4", "a"))
    assert cluster.job("w4").needs == Needs()


def test_jobs_reserve_disk_above_the_nodes_floor():
    want = Needs(disk_bytes=6 * 2**30)
    cluster = given(join_node("a", disk_free_bytes=10 * 2**30), add_work("w1", needs=want), add_work("w2", needs=want))
    cluster.apply_steps(assign_work("w1", "a"))
    cluster.assert_placement_refused(assign_work("w2", "a"), "disk")


def test_a_training_has_its_gpu_alone_though_it_says_what_vram_it_needs():
    some = Needs(gpus=1, vram_bytes=4 * 2**30)
    cluster = given(join_node("a", gpus=1), add_work("t", "training", needs=some), add_work("w", needs=some))
    cluster.apply_steps(assign_work("w", "a", ("gpu0",)))
    cluster.assert_placement_refused(assign_work("t", "a", ("gpu0",)), "gpu", 0)
    cluster.apply_steps(complete_job("w"), assign_work("t", "a", ("gpu0",)), add_work("w2", needs=some))
    cluster.assert_placement_refused(assign_work("w2", "a", ("gpu0",)), "gpu", 0)


def test_a_gpu_is_shared_by_so_many_slots_and_no_more():
    little = Needs(gpus=1, vram_bytes=2**20)
    cluster = given(change_setting("limits", Limits(jobs_per_gpu=2)), join_node("a", gpus=1))
    cluster.apply_steps(*(add_work(f"w{n}", needs=little) for n in range(3)))
    cluster.apply_steps(assign_work("w0", "a", ("gpu0",)), assign_work("w1", "a", ("gpu0",)))
    cluster.assert_placement_refused(assign_work("w2", "a", ("gpu0",)), "gpu", 0)


def with_strangers(gib: int):
    joins = join_node("a")
    gpu = Gpu("gpu0", "L4", 24 * 2**30, foreign_bytes=gib * 2**30)
    return replace(joins, facts=replace(joins.facts, gpus=(gpu,)))


def test_gpu_memory_of_other_processes_blocks_exclusive_use():
    cluster = given(with_strangers(gib=8), add_work("big", needs=Needs(gpus=1, vram_bytes=20 * 2**30)))
    cluster.apply_steps(
        add_work("small", needs=Needs(gpus=1, vram_bytes=15 * 2**30)), add_work("whole", needs=Needs(gpus=1))
    )
    cluster.assert_placement_refused(assign_work("big", "a", ("gpu0",)), "gpu", 0)
    cluster.assert_placement_refused(assign_work("whole", "a", ("gpu0",)), "gpu", 0)
    cluster.apply_steps(assign_work("small", "a", ("gpu0",)))


def test_a_drained_gpu_takes_nothing_its_neighbour_does_and_it_comes_back_by_itself():
    cluster = given(join_node("a", gpus=2), DrainGpu("a", "gpu0", True, "xid 79", 5_000))
    cluster.apply_steps(add_work("w1", needs=Needs(gpus=2)), add_work("w2", needs=Needs(gpus=1)))
    cluster.assert_placement_refused(assign_work("w1", "a", ("gpu0", "gpu1")), "gpu", 1, "gpu0", "xid 79")
    cluster.apply_steps(assign_work("w2", "a", ("gpu1",)), complete_job("w2"))
    cluster.advance_time(4_999, beating=("a",))
    cluster.assert_refused(assign_work("w1", "a", ("gpu0", "gpu1")), Code.INELIGIBLE)
    cluster.advance_time(1, beating=("a",)).apply_steps(assign_work("w1", "a", ("gpu0", "gpu1")))
    assert cluster.events("GpuDrained") == cluster.events("GpuUndrained") == ["a"]


def test_a_drain_without_an_end_is_lifted_by_hand_and_a_faulty_gpu_is_named_beside_it():
    faulty = join_node("a", gpus=2)
    gpus = (replace(faulty.facts.gpus[0], fault="ecc: 3 errors"), faulty.facts.gpus[1])
    cluster = given(replace(faulty, facts=replace(faulty.facts, gpus=gpus)), DrainGpu("a", "gpu1", True))
    cluster.when(add_work("w", needs=Needs(gpus=1))).advance_time(100_000, beating=("a",))
    cluster.assert_placement_refused(assign_work("w", "a", ("gpu1",)), "gpu", "gpu0", "ecc", "gpu1")
    assert cluster.apply_steps(DrainGpu("a", "gpu1", False)) is False
    assert cluster.apply_steps(DrainGpu("a", "gpu1", False)) is False
    cluster.apply_steps(assign_work("w", "a", ("gpu1",)))
    assert cluster.events("GpuUndrained") == ["a"]


def test_of_two_drains_of_a_gpu_the_longer_one_counts():
    drains = lambda: cluster.state.peers["a"].gpu_drains  # noqa: E731
    cluster = given(join_node("a", gpus=2), DrainGpu("a", "gpu0", True, "first", 5_000))
    cluster.apply_steps(DrainGpu("a", "gpu0", True, "shorter", 4_000))
    assert drains() == (GpuDrain("gpu0", "first", 6_000),)
    cluster.apply_steps(DrainGpu("a", "gpu0", True, "longer", 9_000), DrainGpu("a", "gpu1", True, "beside", 1_000))
    cluster.advance_time(2_000, beating=("a",))
    assert drains() == (GpuDrain("gpu0", "longer", 10_000),)
    cluster.apply_steps(DrainGpu("a", "gpu0", True, "for ever"), DrainGpu("a", "gpu0", True, "shorter", 4_000))
    assert drains() == (GpuDrain("gpu0", "for ever"),)


def test_only_a_gpu_that_the_peer_has_is_drained_and_not_too_many():
    cluster = given(join_node("a", gpus=1))
    cluster.assert_refused(DrainGpu("a", "gpu7", True), Code.NOT_FOUND, "'gpu7'", "gpu0")
    cluster.assert_refused(DrainGpu("b", "gpu0", True), Code.NOT_FOUND, "'b'")
    many = join_node("a", gpus=64)
    cluster.apply_steps(many, *(DrainGpu("a", f"gpu{n}", True) for n in range(64)))
    named = replace(many, facts=replace(many.facts, gpus=(Gpu("another", "L4", 1),)))
    cluster.apply_steps(named)
    cluster.assert_refused(DrainGpu("a", "another", True), Code.LIMIT, 64)
    cluster.assert_refused(DrainGpu("a", "gpu64", True), Code.NOT_FOUND)


def test_a_job_for_two_gpus_is_placed_on_two_whole_ones_and_on_no_parts_of_one():
    whole = tuple(Gpu(uuid=f"GPU-{n}", memory_bytes=2**34) for n in range(2))
    parts = tuple(Gpu(uuid=f"MIG-{n}", memory_bytes=2**34, part_of="GPU-9") for n in range(3))
    cluster = given(join_node("a"))
    for gpus, needed, why in (
        ((*whole, *parts), 2, ""),
        ((whole[0], *parts), 2, "gpu"),
        (parts, 1, ""),
    ):
        peer = cluster.state.peers["a"]
        peer = replace(peer, facts=replace(peer.facts, gpus=gpus))
        found = find_placement_obstacle(peer, "selfplay", Needs(gpus=needed), (), Limits())
        assert (found.code if found else "") == why, gpus
        assert found is None or mentions(found.cause, 1, 2)
        assert len(list_schedulable_free_gpus(peer, "selfplay", Needs(gpus=1), (), Limits())) == len(gpus)


def test_a_host_for_tournaments_is_left_to_them_unless_an_item_asks_for_it():
    host = given(replace(join_node("h1", labels=("ssh", "tournament")), role="ssh")).state.peers["h1"]
    asked = (Needs(), Needs(peers=("h1",)), Needs(labels=("ssh",)), Needs(labels=("tournament",)))
    found = [find_placement_obstacle(host, "selfplay", needs, (), Limits()) for needs in asked]
    assert [one.code if one else "" for one in found] == ["tournament_host", "", "", ""]


GIB = 1 << 30
SELFPLAY = Needs(cpu_slots=8, gpus=1, vram_bytes=4 * GIB)


@pytest.mark.parametrize(
    ("cores", "work_type", "needs", "obstacle_code"),
    [
        (8, "selfplay", SELFPLAY, "cores"),
        (16, "selfplay", SELFPLAY, None),
        (8, "evaluation", SELFPLAY, None),
        (8, "report", Needs(cpu_slots=1), "cores"),
        (9, "report", Needs(cpu_slots=1), None),
    ],
)
def test_a_job_needs_free_cores_beside_selfplay_on_a_gpu(cores, work_type, needs, obstacle_code):
    facts = PeerFacts(cpu_cores=cores, cpu_slots=cores, gpus=(Gpu("gpu0", "H100", 80 * GIB),))
    state = given(
        define_template(),
        JoinPeer("a", 1, "boot", "follower", "http://a:8770", facts),
        add_work("play", needs=SELFPLAY),
        assign_work("play", "a", ("gpu0",)),
    ).state
    obstacle = find_placement_obstacle(state.peers["a"], work_type, needs, state.jobs.values(), state.limits)
    assert (obstacle and obstacle.code) == obstacle_code
