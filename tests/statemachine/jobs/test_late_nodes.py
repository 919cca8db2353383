"""A late job races one replacement, and its node is blamed only if that replacement wins."""

from __future__ import annotations

import pytest

from statemachine.commands.jobs import CompleteJob, FailJob, ReplaceLateJob, StopJob
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.commands.work import CancelWork
from statemachine.errors import Code
from statemachine.jobs.late_nodes import FIRST_AVOIDANCE_MS, MAX_DOUBLINGS, find_avoidance_end_ms
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.gangs import add_gang_work, assign_gang
from tests.support.replacements import START_ON_A, TRAINING, add_pipeline_origin, address_job, create_cluster
from tests.support.state_machine import StateMachineCluster, Step, add_work, assign_work, model_file, start_job

REPLACE = address_job(ReplaceLateJob, "w.1", "it is late")


def report_model(job: str, *, stopped: bool = False) -> Step:
    return address_job(CompleteJob, job, outputs=(model_file(job),), stopped=stopped)


def start_race() -> StateMachineCluster:
    return create_cluster(TRAINING, *START_ON_A, REPLACE, assign_work("w", "b"), start_job("w"))


@pytest.mark.parametrize(("winner", "loser", "blamed"), [("w.1", "w.2", set()), ("w.2", "w.1", {"a"})])
def test_the_first_result_counts_and_only_a_late_loser_is_blamed(winner: str, loser: str, blamed: set[str]) -> None:
    cluster = start_race()
    assert cluster.apply_steps(report_model(winner)) == {"published": True}
    assert cluster.apply_steps(report_model(loser)) == {"published": False}
    item = cluster.state.work["w"]
    assert (item.job, item.attempts, item.failed_on) == (winner, 1, ())
    assert cluster.copy_via_snapshot().state.index.with_lost_races == blamed
    check_rows(cluster.state)
    check_indexes(cluster.state)


def test_a_partial_result_blames_nobody() -> None:
    assert not start_race().when(report_model("w.2", stopped=True)).state.index.with_lost_races


def test_a_node_that_is_gone_is_not_blamed() -> None:
    cluster = start_race()
    cluster.apply_steps(LeavePeer("a", 1), RemovePeer("a"), report_model("w.2"))
    assert not cluster.state.index.with_lost_races


def test_each_lost_race_doubles_the_avoidance_up_to_a_limit() -> None:
    cluster, periods_ms = create_cluster(), []
    for number in range(MAX_DOUBLINGS + 2):
        work = f"w{number}"
        cluster.apply_steps(
            *(add_pipeline_origin(add_work(work, "training")), assign_work(work, "a")),
            *(address_job(ReplaceLateJob, f"{work}.1", "it is late"), assign_work(work, "b")),
            *(report_model(f"{work}.2"), address_job(FailJob, f"{work}.1", "stopped", "it has lost")),
        )
        end_ms = find_avoidance_end_ms(cluster.state.peers["a"], "training")
        periods_ms.append(end_ms - cluster.state.work[work].finished_at_ms)
    assert periods_ms == [FIRST_AVOIDANCE_MS * factor for factor in (1, 2, 4, 8, 16, 32, 64, 64)]
    assert find_avoidance_end_ms(cluster.state.peers["a"], "evaluation") == 0


def test_a_replacement_that_has_failed_has_no_successor() -> None:
    cluster = start_race().when(address_job(FailJob, "w.2", "infrastructure", "the disk is full"))
    cluster.advance_time(cluster.state.work["w"].ready_at_ms - cluster.state.now_ms)
    cluster.assert_placement_refused(assign_work("w", "c"), "job_returned")


@pytest.mark.parametrize("error_class", ["preempted", "lost"])
def test_a_replacement_that_was_interrupted_has_a_successor(error_class: str) -> None:
    cluster = start_race().when(address_job(FailJob, "w.2", error_class, "the machine was reclaimed"))
    cluster.advance_time(cluster.state.work["w"].ready_at_ms - cluster.state.now_ms)
    cluster.apply_steps(assign_work("w", "c"), report_model("w.3"))
    assert cluster.state.index.with_lost_races == {"a"}


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param((add_work("w", "training"), *START_ON_A), id="item of a user"),
        pytest.param((TRAINING, *START_ON_A, CancelWork("w", "enough")), id="cancelled"),
        pytest.param((TRAINING, *START_ON_A, address_job(StopJob, "w.1", "enough")), id="stopping"),
        pytest.param((TRAINING, *START_ON_A, REPLACE), id="replaced"),
        pytest.param((add_pipeline_origin(add_gang_work("w")), assign_gang("w", "a", "b")), id="gang"),
    ],
)
def test_the_jobs_that_get_no_replacement(steps: tuple[Step, ...]) -> None:
    create_cluster(*steps).assert_refused(REPLACE, Code.CONFLICT)
