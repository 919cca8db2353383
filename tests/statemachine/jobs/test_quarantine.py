"""Quarantine: failures and flapping count against a node, decay over time, and exclude the node only temporarily."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from statemachine.commands.jobs import CompleteJob, FailJob, StopJob
from statemachine.commands.peers import DrainPeer, LeavePeer, RemovePeer
from statemachine.commands.work import ClaimWork
from statemachine.errors import Code
from statemachine.feature_levels import CONFIRMED_FAILURES, FAIR_QUARANTINE, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs import quarantine
from statemachine.schema.jobs import Actual
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Limits, Timing
from tests.support.messages import integers_in, mentions
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    fail_job,
    games_file,
    given,
    join_node,
    send_heartbeats,
    start_job,
)


@pytest.mark.parametrize(
    ("count", "half_lives", "left"), [(8, 0, 8), (8, 0.9, 8), (8, 1, 4), (8, 2.5, 2), (8, 4, 0), (8, 10**9, 0)]
)
def test_a_count_halves_with_each_half_life(count, half_lives, left):
    timing = Timing(failure_half_life_ms=1_000)
    assert quarantine.decayed_count(count, 5_000, 5_000 + int(half_lives * 1_000), timing) == left


def succeed_elsewhere(cluster, **spec):
    """Let an external worker complete the same work, which confirms the failures on the nodes."""
    work = f"proof-{cluster.index}"
    cluster.apply_steps(add_work(work, priority=99, **spec), claim_work(work, "stranger"), complete_job(work))


def test_a_success_forgives_half_of_the_failures():
    cluster = given(join_node("a"))
    for n in range(4):
        cluster.apply_steps(add_work(f"w{n}"), assign_work(f"w{n}", "a"), fail_job(f"w{n}"))
    succeed_elsewhere(cluster)
    cluster.apply_steps(add_work("w9"), assign_work("w9", "a"), complete_job("w9"))
    assert cluster.state.peers["a"].failures == 2


def test_a_peer_on_which_everything_fails_is_held_back_and_tries_again_when_the_hold_is_over():
    cluster = given(change_setting("limits", Limits(failures_before_hold=3)), join_node("a"), join_node("b"))
    for n in range(3):
        cluster.apply_steps(add_work(f"w{n}", max_attempts=1), assign_work(f"w{n}", "a"), fail_job(f"w{n}"))
    succeed_elsewhere(cluster)
    assert cluster.events("PeerHeld") == ["a"]
    cluster.apply_steps(add_work("next"), LeavePeer("b", 1), RemovePeer("b"))
    cluster.assert_placement_refused(assign_work("next", "a"), "held", 3)
    explained = SchedulingExplainer(cluster.state).explain_item(cluster.state.work["next"])
    assert [(r.code, r.count) for r in explained.reasons] == [("held", 1)]
    cluster.assert_refused(ClaimWork("c1", "a"), Code.INELIGIBLE, cluster.state.peers["a"].held_reason)
    cluster.advance_time(360_000, beating=("a",))
    assert (cluster.state.peers["a"].held_until_ms, cluster.events("PeerUnheld")) == (0, ["a"])
    cluster.apply_steps(assign_work("next", "a"))


@pytest.mark.parametrize("level", [FAIR_QUARANTINE - 1, CONFIRMED_FAILURES - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_broken_template_dead_letters_its_items_and_holds_no_node_back(level):
    peers = ("a", "b", "c")
    cluster = given(
        change_setting("limits", Limits(failures_before_hold=4)), *(join_node(peer) for peer in peers), level=level
    )
    items = [f"w{n}" for n in range(30)]
    cluster.apply_steps(*(add_work(work) for work in items))
    for turn in range(3):
        for n, work in enumerate(items):
            cluster.apply_steps(
                assign_work(work, peers[(n + turn) % 3]), fail_job(work, "user" if n % 2 else "no_output")
            )
        cluster.advance_time(120_000, beating=peers)
    assert {cluster.status(work) for work in items} == {"failed"}
    assert cluster.events("PeerHeld") == []


@pytest.mark.parametrize("level", [FAIR_QUARANTINE - 1, CONFIRMED_FAILURES - 1])
def test_both_of_two_nodes_may_fail_at_a_program_but_one_alone_is_held_back(level):
    cluster = given(
        change_setting("limits", Limits(failures_before_hold=3)), join_node("a"), join_node("b"), level=level
    )
    cluster.apply_steps(add_work("b0"), assign_work("b0", "b"), fail_job("b0", "user"))
    for n in range(3):
        cluster.apply_steps(add_work(f"a{n}"), assign_work(f"a{n}", "a"), fail_job(f"a{n}", "user"))
    assert (cluster.state.peers["a"].failures, cluster.state.peers["b"].failures) == (0, 1)
    for n in range(3):
        # No job of this other config has failed on node `b`.
        cluster.apply_steps(add_work(f"c{n}", config="hex8_3p"), assign_work(f"c{n}", "a"), fail_job(f"c{n}", "user"))
    assert cluster.events("PeerHeld") == ["a"]


def test_a_failure_of_the_machine_counts_wherever_else_it_happens_at_level_1():
    cluster = given(
        change_setting("limits", Limits(failures_before_hold=2)),
        join_node("a"),
        join_node("b"),
        level=FAIR_QUARANTINE - 1,
    )
    for work, peer in (("a0", "a"), ("b0", "b"), ("a1", "a"), ("b1", "b")):
        cluster.apply_steps(add_work(work), assign_work(work, peer), fail_job(work, "cuda"))
    assert cluster.events("PeerHeld") == ["a", "b"]


def fleet(*nodes, **limits):
    return given(change_setting("limits", Limits(**limits)), *nodes)


CLASSES = ("user", "no_output", "oom", "cuda", "timeout", "hung", "infrastructure", "preempted", "stopped")


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize("error_class", [*CLASSES, ""])
def test_a_program_that_fails_everywhere_becomes_dead_letters_and_holds_no_node_back_whatever_way_it_ends(error_class):
    """An empty error class cycles through all error classes."""
    names = ("a", "b", "c")
    voter = join_node("v", slots=0)
    cluster = fleet(voter, *(join_node(name) for name in names), failures_before_hold=4)
    items = [f"w{n}" for n in range(4)]
    cluster.apply_steps(*(add_work(work) for work in items))
    turn = 0
    while "pending" in {cluster.status(work) for work in items}:
        for work in items:
            row = cluster.state.work[work]
            if row.status == "pending" and row.ready_at_ms <= cluster.now_ms:
                turn += 1
                cluster.apply_steps(assign_work(work, names[turn % 3]), start_job(work))
                cluster.apply_steps(fail_job(work, error_class or CLASSES[turn % len(CLASSES)]))
        cluster.advance_time(60_000, beating=("v", *names))
    assert {cluster.status(work) for work in items} == {"failed"}
    assert cluster.events("PeerHeld") == []


def test_a_node_on_which_all_fails_is_held_back_while_others_do_the_same_work():
    cluster = fleet(*(join_node(name) for name in "abc"), failures_before_hold=3)
    for n in range(3):
        cluster.apply_steps(add_work(f"w{n}"), assign_work(f"w{n}", "a"), fail_job(f"w{n}", "infrastructure"))
    succeed_elsewhere(cluster)
    assert cluster.events("PeerHeld") == ["a"]


def test_at_most_half_of_the_nodes_of_a_sort_are_held_back():
    gpu_nodes = (join_node(name, gpus=1) for name in ("g1", "g2"))
    others = (join_node(name) for name in ("a", "b", "c"))
    cluster = fleet(*gpu_nodes, *others, join_node("v", slots=0), failures_before_hold=2)
    for peer in ("g1", "g2", "a", "b", "c"):
        for n in range(6):
            work = f"{peer}-{n}"
            cluster.apply_steps(add_work(work, config=work, max_attempts=1))
            if not cluster.state.peers[peer].held_until_ms:
                cluster.apply_steps(assign_work(work, peer), fail_job(work))
                succeed_elsewhere(cluster, config=work)
    assert cluster.events("PeerHeld") == ["g1", "a"]


def test_the_only_node_is_never_held_back_nor_is_the_only_one_with_gpus():
    for fleet_of in (
        (join_node("a"),),
        (join_node("a", gpus=1), join_node("b")),
    ):
        cluster = fleet(*fleet_of, failures_before_hold=1, flaps_before_hold=1)
        cluster.apply_steps(add_work("w"), assign_work("w", "a"), fail_job("w"))
        succeed_elsewhere(cluster)
        cluster.advance_time(50_000, beating=("b",)).apply_steps(send_heartbeats("a"))
        assert (cluster.state.peers["a"].flaps, cluster.events("PeerHeld")) == (1, [])


def test_by_default_the_tenth_failure_quarantines_a_node():
    cluster = given(join_node("a"), join_node("b"))
    for number in range(10):
        assert cluster.events("PeerHeld") == []
        cluster.apply_steps(add_work(f"w{number}"), assign_work(f"w{number}", "a"), fail_job(f"w{number}"))
        succeed_elsewhere(cluster)
    assert cluster.events("PeerHeld") == ["a"]


def test_a_job_without_a_process_does_not_count_against_its_node():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"), fail_job("w1", "lost"))
    assert (count_recorded_failures(cluster.state.peers["a"]), cluster.state.work["w1"].attempts) == (0, 0)
    assert cluster.status("w1") == "pending"


def test_a_node_that_flaps_is_held_back_and_an_operator_may_lift_it():
    cluster = given(
        change_setting("limits", Limits(flaps_before_hold=2)), join_node("a"), join_node("b"), add_work("w1")
    )
    for _ in range(2):
        assert cluster.state.peers["a"].held_until_ms == 0
        cluster.advance_time(50_000, beating=("b",)).apply_steps(send_heartbeats("a"))
    assert integers_in(cluster.state.peers["a"].held_reason) == [2]
    cluster.assert_placement_refused(assign_work("w1", "a"), "held", cluster.state.peers["a"].held_reason)
    cluster.apply_steps(DrainPeer("a", False), assign_work("w1", "a"))
    assert cluster.events("PeerUnheld") == ["a"]


def test_returns_that_lie_far_apart_hold_nobody_back():
    timing = Timing(failure_half_life_ms=100_000)
    cluster = given(
        change_setting("timing", timing), change_setting("limits", Limits(flaps_before_hold=2)), join_node("a")
    )
    for _ in range(4):
        cluster.advance_time(50_000).apply_steps(send_heartbeats("a"))
        cluster.advance_time(150_000, beating=("a",))
    assert cluster.events("PeerHeld") == []


def test_a_worker_that_is_no_peer_is_neither_blamed_nor_credited():
    cluster = given(add_work("w1"), claim_work("c1", "stranger"), complete_job("w1"))
    assert cluster.state.peers == {}


# --- saying goodbye -----------------------------------------------------------------------------------


def test_a_node_that_leaves_gives_its_work_back_at_once_and_is_expected_no_more():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"))
    cluster.apply_steps(LeavePeer("a", 1, "the provider takes it back"), LeavePeer("a", 1))
    assert cluster.status("w1") == "pending"
    assert cluster.state.work["w1"].attempts == 0
    row = cluster.state.peers["a"]
    assert (row.status, row.left) == (PeerStatus.DEAD, "the provider takes it back")
    assert cluster.events("PeerLeft") == ["a"]
    cluster.assert_placement_refused(assign_work("w1", "a"), "peer_left", row.left)
    assert cluster.apply_steps(send_heartbeats("a")) == {"a": "not_found"}
    cluster.apply_steps(RemovePeer("a", "sold"))


def test_a_node_that_left_comes_back_by_joining():
    cluster = given(join_node("a"), LeavePeer("a", 1), join_node("a", incarnation=2))
    row = cluster.state.peers["a"]
    assert (row.status, row.left, row.flaps) == (PeerStatus.ALIVE, "", 0)


def test_only_the_current_process_of_a_node_can_leave():
    cluster = given(join_node("a", incarnation=2))
    cluster.assert_refused(LeavePeer("a", 1), Code.STALE_INCARNATION, "'a'", "2", "1")
    cluster.assert_refused(LeavePeer("z", 1), Code.NOT_FOUND, "'z'")


# --- stopped because it failed ------------------------------------------------------------------------


def test_a_job_that_is_stopped_because_it_hangs_ends_as_a_failure_with_the_evidence():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"))
    cluster.apply_steps(
        StopJob("w1.1", 1, "it made no progress for 900 s", "hung"), fail_job("w1", "stopped", "SIGTERM")
    )
    job = cluster.state.jobs["w1.1"]
    assert (job.actual, job.error_class) == (Actual.FAILED, "hung")
    assert mentions(job.error, job.reason, "SIGTERM")
    assert count_recorded_failures(cluster.state.peers["a"]) == 1
    assert cluster.state.work["w1"].failed_on == ("a",)
    assert cluster.apply_steps(FailJob("w1.1", 1, "stopped", "SIGTERM")) == "pending"


@pytest.mark.parametrize("level", [CONFIRMED_FAILURES - 1, SUPPORTED_FEATURE_LEVEL])
def test_what_a_hung_job_had_made_counts_and_its_node_is_blamed_all_the_same(level):
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"), level=level)
    cluster.apply_steps(StopJob("w1.1", 1, "no progress", "hung"))
    cluster.apply_steps(CompleteJob("w1.1", 1, counts={"games": 3}, outputs=(games_file("x", 3),), stopped=True))
    assert cluster.status("w1") == "completed"
    assert "no progress" in cluster.state.work["w1"].reason
    assert count_recorded_failures(cluster.state.peers["a"]) == 1
