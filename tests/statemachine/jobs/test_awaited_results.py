"""Dependents wait for a lost command, a reboot keeps the results on the disk, and a job that is given up says so."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.jobs import CompleteJob, FailJob, ReportUnknownJob
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.commands.work import CancelWork, RetryWork, RunCommand
from statemachine.errors import Code
from statemachine.feature_levels import AWAITED_RESULTS
from statemachine.jobs.returns import MAX_WAIT_MS
from statemachine.settings import Retention, Timing
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.replacements import START_ON_A, TRAINING, address_job, create_cluster, silence_nodes
from tests.support.state_machine import (
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    join_node,
    model_file,
    send_heartbeats,
    start_job,
)
from tests.support.sweep_steps import add_lines

LEASE_MS = Timing().lease_duration_ms("command")
COMMAND = RunCommand("w", ("true",), 2 * MAX_WAIT_MS)
DEPENDENTS = add_lines(1, depends_on=("w",)), add_work("last", "report", depends_on=("grid-1",))
REBOOT = join_node("a", incarnation=2, boot="other")
RESULT = address_job(CompleteJob, "w.1")


def lose_command(*earlier_steps: Step, **cluster_options: int) -> StateMachineCluster:
    cluster = create_cluster(*earlier_steps, COMMAND, *START_ON_A, *DEPENDENTS, **cluster_options)
    silence_nodes(cluster, "a", ms=LEASE_MS)
    assert cluster.status("w") == "failed"
    return cluster


def list_statuses_of_dependents(cluster: StateMachineCluster) -> set[str]:
    check_rows(cluster.state)
    check_indexes(cluster.state)
    return {cluster.status("grid-1"), cluster.status("last")}


def list_event_keys(cluster: StateMachineCluster, kind: str) -> list[str]:
    return [event.key for event in cluster.state.events.values() if event.kind == kind]


def test_dependents_run_after_a_lost_command_has_delivered_its_result() -> None:
    cluster = lose_command()
    cluster.apply_steps(add_work("later", "report", depends_on=("w",)))
    cluster.assert_refused(assign_work("grid-1", "b"), Code.INELIGIBLE)
    cluster.apply_steps(send_heartbeats("a"), RESULT, assign_work("grid-1", "b"), assign_work("later", "c"))
    assert list_statuses_of_dependents(cluster) == {"claimed", "pending"}


@pytest.mark.parametrize(
    "ending", [REBOOT, LeavePeer("a", 1), RemovePeer("a"), CancelWork("w"), address_job(FailJob, "w.1", "user", "no")]
)
def test_dependents_are_cancelled_once_no_result_can_come(ending: Step) -> None:
    cluster = lose_command()
    cluster.apply_steps(ending)
    assert list_statuses_of_dependents(cluster) == {"cancelled"}


def test_dependents_wait_for_a_day_and_a_later_result_still_counts() -> None:
    cluster = lose_command(change_setting("retention", Retention(dead_peer_ms=2 * MAX_WAIT_MS)))
    silence_nodes(cluster, "a", ms=MAX_WAIT_MS - 60_000)
    assert list_statuses_of_dependents(cluster) == {"pending"}
    silence_nodes(cluster, "a", ms=60_000)
    assert list_statuses_of_dependents(cluster) == {"cancelled"}
    assert cluster.apply_steps(RESULT)["published"]


def test_dependents_do_not_outlast_the_row_of_an_awaited_command() -> None:
    cluster = lose_command(change_setting("retention", Retention(work_ms=3_600_000)))
    silence_nodes(cluster, "a", ms=3_600_000)
    assert "w" not in cluster.state.work
    assert list_statuses_of_dependents(cluster) == {"cancelled"}


def test_dependents_wait_for_a_retry_although_the_earlier_job_is_given_up() -> None:
    cluster = lose_command()
    cluster.apply_steps(RetryWork("w"), assign_work("w", "b"), start_job("w"), RemovePeer("a"))
    assert list_statuses_of_dependents(cluster) == {"pending"}
    assert not list_event_keys(cluster, "JobAbandoned")


def test_dependents_are_cancelled_with_the_lease_at_the_previous_level() -> None:
    cluster = lose_command(level=AWAITED_RESULTS - 1)
    assert list_statuses_of_dependents(cluster) == {"cancelled"}
    cluster.apply_steps(RemovePeer("a"))
    assert not list_event_keys(cluster, "JobAbandoned")


@pytest.mark.parametrize("item", [COMMAND, add_work("w", "report")])
def test_a_job_that_is_given_up_names_the_cause(item: Step) -> None:
    cluster = create_cluster(item, *START_ON_A)
    silence_nodes(cluster, "a", ms=LEASE_MS)
    cluster.apply_steps(RemovePeer("a", "its machine was terminated"))
    assert cluster.state.work["w"].reason == cluster.state.jobs["w.1"].reason
    assert cluster.state.work["w"].reason.endswith("its machine was terminated")
    assert list_event_keys(cluster, "JobAbandoned") == ["w.1"]


@pytest.mark.parametrize("item", [COMMAND, add_work("w", "report"), TRAINING])
@pytest.mark.parametrize("silence_ms", [Timing().suspect_after_ms, Timing().lease_duration_ms("training")])
def test_a_reboot_ends_only_the_jobs_without_a_result(item: Step, silence_ms: int) -> None:
    other_job = add_work("other", "report"), assign_work("other", "a"), start_job("other")
    cluster = create_cluster(item, *START_ON_A, *other_job)
    silence_nodes(cluster, "a", ms=silence_ms)
    cluster.apply_steps(replace(REBOOT, ended_fences=(cluster.state.jobs["w.1"].fence,)))
    assert cluster.state.index.live_jobs_of("a") == ["w.1"]
    outputs = (model_file("m"),) if item is TRAINING else ()
    assert cluster.apply_steps(address_job(CompleteJob, "w.1", outputs=outputs))["published"]
    cluster.assert_refused(address_job(CompleteJob, "other.1"), Code.STALE_FENCE)
    check_rows(cluster.state)
    check_indexes(cluster.state)


def test_only_a_job_that_the_cluster_does_not_know_is_recorded_as_unknown() -> None:
    cluster = create_cluster(COMMAND, *START_ON_A)
    fence = cluster.job("w").fence
    cluster.assert_refused(ReportUnknownJob("a", "w.1", fence), Code.CONFLICT)
    cluster.apply_steps(ReportUnknownJob("a", "w.1", fence + 1), ReportUnknownJob("a", "new.1", fence))
    assert list_event_keys(cluster, "UnknownJobEnded") == ["w.1", "new.1"]
