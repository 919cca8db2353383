"""Placement, gangs, replacement and `why` agree about a node, whichever mechanism objects to it."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from ringrift_cluster.controllers.health.late_jobs import has_node_for_replacement
from ringrift_cluster.diagnostics.node_ranking import rank_nodes_for_work_type
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler.node_judgement import NodeJudge, Standing
from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.scheduling_pass import SchedulingPass
from statemachine.commands.peers import DrainPeer
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.commands.work import CancelWork
from tests.support.gangs import add_gang_work, join_gang_node
from tests.support.playing_nodes import PlayingCluster
from tests.support.state_machine import CONFIG, add_work, assign_work, complete_job, fail_job, start_job


def fail_jobs(cluster: PlayingCluster, node: str, count: int, *, starts: bool) -> None:
    for work in (f"failed-on-{node}-{number}" for number in range(count)):
        cluster.apply_steps(add_work(work, "training"), assign_work(work, node), *[start_job(work)] * starts)
        cluster.apply_steps(fail_job(work, "user" if starts else "infrastructure"), CancelWork(work))


def fail_starts(cluster: PlayingCluster, node: str = "bad") -> None:
    fail_jobs(cluster, node, 2, starts=False)


def fail_program(cluster: PlayingCluster, node: str = "bad") -> None:
    fail_jobs(cluster, node, cluster.state.limits.failures_before_hold, starts=True)


def exclude(cluster: PlayingCluster, node: str = "bad") -> None:
    cluster.play(node)
    cluster.apply_steps(ExcludeFromSelfplay(CONFIG, node, "its games are short"))


type Fault = Callable[[PlayingCluster], None]
FAULTS = pytest.mark.parametrize("fault", [fail_starts, fail_program, exclude])


def build_cluster(fault: Fault, *other_nodes: str) -> PlayingCluster:
    cluster = PlayingCluster()
    cluster.apply_steps(DrainPeer("a", True), *(join_gang_node(name, slots=1) for name in ("bad", *other_nodes)))
    cluster.advance_time(1)
    fault(cluster)
    return cluster


def occupy(cluster: PlayingCluster, node: str) -> None:
    work = f"on-{node}"
    cluster.apply_steps(add_work(work, "report", ""), assign_work(work, node), start_job(work))


def get_standing(cluster: PlayingCluster, node: str) -> Standing:
    return NodeJudge().judge_node(cluster.state, node, cluster.state.work["w"]).standing


@FAULTS
@pytest.mark.parametrize("nodes", [1, 2])
def test_an_item_waits_for_busy_nodes_and_says_why(fault: Fault, nodes: int) -> None:
    cluster = build_cluster(fault, "good1", "good2")
    occupy(cluster, "good1")
    if nodes == 1:
        occupy(cluster, "good2")
    cluster.apply_steps(add_gang_work("w", nodes))
    item = cluster.state.work["w"]
    judgement = NodeJudge().judge_node(cluster.state, "bad", item)
    assert (judgement.standing, get_standing(cluster, "good1")) == (Standing.BARRED, Standing.USABLE)
    assert place_work(cluster.state) == []
    explainer = SchedulingExplainer(cluster.state)
    reservation = explainer.forecast.next_pass.allocations.get("w")
    if reservation is None:
        assert judgement.condition.cause in explainer.explain_item(item).sentence
    else:
        assert "bad" not in {part.peer.peer for part in reservation.parts}


@FAULTS
@pytest.mark.parametrize("nodes", [1, 2])
def test_only_an_exclusion_holds_if_the_other_nodes_cannot_run_the_item(fault: Fault, nodes: int) -> None:
    cluster = build_cluster(fault, *["good"] * (nodes - 1))
    cluster.apply_steps(add_gang_work("w", nodes))
    assert get_standing(cluster, "bad") is (Standing.BARRED if fault is exclude else Standing.LAST_CHOICE)
    assert bool(place_work(cluster.state)) == (fault is not exclude)


@pytest.mark.parametrize("fault", [fail_starts, fail_program])
def test_an_item_does_not_wait_for_an_excluded_node(fault: Fault) -> None:
    cluster = build_cluster(fault, "excluded")
    exclude(cluster, "excluded")
    cluster.apply_steps(add_work("w", "training"))
    assert [command.peer for command in place_work(cluster.state)] == ["bad"]


@pytest.mark.parametrize("fault", [fail_starts, fail_program])
def test_a_bar_holds_until_the_other_node_is_dead(fault: Fault) -> None:
    cluster = build_cluster(fault, "good")
    cluster.apply_steps(add_work("w", "training"))
    standings = {}
    while cluster.state.peers["good"].status != "dead":
        cluster.advance_time(5_000, beating=["bad"])
        standings[cluster.state.peers["good"].status] = get_standing(cluster, "bad")
    assert standings == {"alive": Standing.BARRED, "suspect": Standing.BARRED, "dead": Standing.LAST_CHOICE}


@FAULTS
def test_a_late_job_is_not_replaced_for_a_node_that_would_not_get_it(fault: Fault) -> None:
    cluster = build_cluster(fault, "slow")
    cluster.apply_steps(add_work("w", "training"), assign_work("w", "slow"), start_job("w"))
    assert not has_node_for_replacement(cluster.state, cluster.job("w"))
    cluster.apply_steps(join_gang_node("good"))
    assert has_node_for_replacement(cluster.state, cluster.job("w"))


@pytest.mark.parametrize("fault", [fail_starts, exclude])
def test_the_ranking_shows_a_barred_node_last(fault: Fault) -> None:
    cluster = build_cluster(fault, "good")
    ranking = rank_nodes_for_work_type(cluster.state, "evaluation", CONFIG)
    assert [(row.node, bool(row.obstacle)) for row in ranking if row.node != "a"] == [("good", False), ("bad", True)]


def test_a_queue_that_is_barred_from_the_free_node_is_not_scanned_and_leaves_it_to_others(monkeypatch) -> None:
    cluster = build_cluster(exclude, "good")
    occupy(cluster, "good")
    cluster.apply_steps(*(add_work(f"w{number}", "report", priority=90) for number in range(50)))
    cluster.apply_steps(add_work("other", "report", "", priority=1))
    blocked_items = []
    monkeypatch.setattr(SchedulingPass, "record_blocked_item", lambda _, item: blocked_items.append(item))
    assert [(command.work, command.peer) for command in place_work(cluster.state)] == [("other", "bad")]
    assert len(blocked_items) == 1
    cluster.apply_steps(complete_job("on-good"))
    assert ("w0", "good") in [(command.work, command.peer) for command in place_work(cluster.state)]
