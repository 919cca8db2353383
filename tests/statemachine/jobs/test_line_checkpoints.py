"""The checkpoints that a line has saved in a shared job belong to that line once the job has ended."""

from __future__ import annotations

import pytest

from statemachine.commands.jobs import CompleteJob, FailJob, SaveCheckpoint
from statemachine.feature_levels import LINE_CHECKPOINTS
from statemachine.settings import Timing
from statemachine.work.checkpoints import retained_checkpoints
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.replacements import address_job, create_cluster, silence_nodes
from tests.support.state_machine import (
    StateMachineCluster,
    assign_work,
    complete_job,
    digest_of,
    fail_job,
    send_heartbeats,
    start_job,
)
from tests.support.sweep_steps import SWEEP, add_lines, end_line, place_lines, report_lines

LINE, FIRST, SECOND = "grid-2", digest_of("first"), digest_of("second")


def save_checkpoint_in_shared_job(**cluster_options: int) -> tuple[StateMachineCluster, str]:
    steps = add_lines(1, 2), place_lines(1, 2), start_job(LINE), report_lines(LINE, end_line(1), last=2)
    cluster = create_cluster(*steps, **cluster_options)
    job = cluster.job(LINE).job
    cluster.apply_steps(address_job(SaveCheckpoint, job, FIRST, 5))
    return cluster, job


def list_checkpoints_of_line(cluster: StateMachineCluster) -> list[str]:
    check_rows(cluster.state)
    check_indexes(cluster.state)
    return [row.digest for row in retained_checkpoints(cluster.state, cluster.state.work[LINE])]


def test_a_stopped_line_keeps_its_checkpoint_until_it_completes() -> None:
    cluster, _ = save_checkpoint_in_shared_job()
    cluster.apply_steps(fail_job(LINE, "stopped"))
    assert list_checkpoints_of_line(cluster) == [FIRST]
    assert cluster.state.work[LINE].progress
    cluster.apply_steps(assign_work(LINE, "b"), complete_job(LINE))
    assert not cluster.state.artifacts


@pytest.mark.parametrize("completes", [False, True])
def test_a_shared_job_that_returns_adds_to_the_checkpoints_or_ends_them(completes: bool) -> None:
    cluster, job = save_checkpoint_in_shared_job()
    silence_nodes(cluster, "a", ms=Timing().lease_duration_ms(SWEEP))
    assert list_checkpoints_of_line(cluster) == [FIRST]
    ending = address_job(CompleteJob, job) if completes else address_job(FailJob, job, "stopped", "it was stopped")
    cluster.apply_steps(send_heartbeats("a"), address_job(SaveCheckpoint, job, SECOND, 5), ending)
    assert list_checkpoints_of_line(cluster) == ([] if completes else [SECOND, FIRST])
    assert set(cluster.state.artifacts) == set(list_checkpoints_of_line(cluster))


def test_the_shared_job_keeps_the_checkpoint_at_the_previous_level() -> None:
    cluster, job = save_checkpoint_in_shared_job(level=LINE_CHECKPOINTS - 1)
    cluster.apply_steps(fail_job(LINE, "stopped"))
    assert cluster.state.artifacts[FIRST].job == job
