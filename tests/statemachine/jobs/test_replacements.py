"""An item continues without the job of an unreliable node, and the result of exactly one of its jobs counts."""

from __future__ import annotations

import random
from typing import Any

import pytest

from statemachine.commands.checkpoints import CheckpointContents, SaveCheckpoint2
from statemachine.commands.jobs import (
    CompleteJob,
    FailJob,
    ReinstateJob,
    ReleaseJob,
    RenewJobs,
    ReplaceJob,
    ReportJob,
    RevokeJob,
    SaveCheckpoint,
    StopJob,
)
from statemachine.commands.peers import VouchForPeer
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.errors import Code, Done
from statemachine.feature_levels import JOB_REPLACEMENT
from statemachine.jobs.lifecycle import is_revocable
from statemachine.jobs.retries import GRANTS_PER_ATTEMPT
from statemachine.schema.work import get_last_job_id
from statemachine.settings import Limits, Timing
from statemachine.types import JobProgress, VoterInfo
from statemachine.work.availability import lacks_reliable_copy
from statemachine.work.checkpoints import list_digests_to_restore
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.gangs import add_gang_work, assign_gang, start_gang
from tests.support.node_failures import count_recorded_failures
from tests.support.replacements import (
    NODES,
    START_ON_A,
    TRAINING,
    add_pipeline_origin,
    address_job,
    create_cluster,
    silence_nodes,
)
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    digest_of,
    fail_job,
    model_file,
    send_heartbeats,
    start_job,
)

START_ON_B = assign_work("w", "b"), start_job("w")


def report_model(job: str, **fields: Any) -> Step:
    return address_job(CompleteJob, job, outputs=(model_file(job),), **fields)


def save_checkpoint(job: str, name: str) -> Step:
    return address_job(SaveCheckpoint, job, digest_of(name), 10)


def request_full_lease(job: str) -> Step:
    return address_job(lambda *key: RenewJobs((JobProgress(*key),)), job)


def replace_first_job(*later_steps: Step) -> StateMachineCluster:
    cluster = create_cluster(TRAINING, *START_ON_A, save_checkpoint("w.1", "saved"))
    silence_nodes(cluster, "a")
    cluster.apply_steps(address_job(ReplaceJob, "w.1"), *later_steps)
    check_rows(cluster.state)
    check_indexes(cluster.state)
    return cluster


def test_the_replacement_starts_at_once_from_the_checkpoint_and_is_no_further_attempt() -> None:
    cluster = replace_first_job(*START_ON_B, address_job(ReplaceJob, "w.1"))
    item, replaced_job = cluster.state.work["w"], cluster.state.jobs["w.1"]
    assert (item.job, item.attempts, item.failed_on) == ("w.2", 1, ())
    assert list_digests_to_restore(cluster.state, item) == [digest_of("saved")]
    assert (replaced_job.actual, replaced_job.desired) == ("running", "run")


@pytest.mark.parametrize(("first", "second"), [("w.1", "w.2"), ("w.2", "w.1")])
def test_only_the_first_result_counts(first: str, second: str) -> None:
    cluster = replace_first_job(*START_ON_B)
    responses = [cluster.apply_steps(report_model(job))["published"] for job in (first, second, first, second)]
    assert responses == [True, False, True, False]
    assert list(cluster.state.artifacts) == [digest_of(first)]
    assert (cluster.state.totals[CONFIG].training_jobs, cluster.state.work["w"].attempts) == (1, 1)
    assert get_last_job_id(cluster.state.work["w"]) == first


@pytest.mark.parametrize(
    "ending", [address_job(FailJob, "w.1", "user", "it broke"), report_model("w.1", stopped=True), None]
)
def test_the_end_of_a_replaced_job_without_a_full_result_leaves_the_item_alone(ending: Step | None) -> None:
    cluster = replace_first_job(*START_ON_B)
    item = cluster.state.work["w"]
    assert not cluster.apply_steps(save_checkpoint("w.1", "late"))
    if ending is None:
        silence_nodes(cluster, "a", ms=Timing().lease_duration_ms("training"))
    else:
        cluster.apply_steps(ending)
    assert not cluster.state.index.replaced_jobs
    assert not cluster.events("JobLost")
    assert (cluster.state.work["w"], count_recorded_failures(cluster.state.peers["a"])) == (item, 0)
    assert list_digests_to_restore(cluster.state, item) == [digest_of("saved")]


def test_a_reinstated_job_saves_checkpoints_and_fails_like_any_other() -> None:
    cluster = replace_first_job(*START_ON_B, save_checkpoint("w.2", "of the replacement"))
    cluster.assert_refused(address_job(ReinstateJob, "w.1"), Code.CONFLICT)
    cluster.apply_steps(send_heartbeats("a"), address_job(ReinstateJob, "w.1"), save_checkpoint("w.1", "newest"))
    assert cluster.state.jobs["w.2"].desired == "stop"
    cluster.apply_steps(address_job(FailJob, "w.2", "stopped", "as requested"), fail_job("w"))
    item = cluster.state.work["w"]
    assert (item.attempts, item.failed_on, get_last_job_id(item)) == (1, ("a",), "w.1")
    silence_nodes(cluster)
    cluster.apply_steps(assign_work("w", "c"))
    item = cluster.state.work["w"]
    assert (get_last_job_id(item), list_digests_to_restore(cluster.state, item)[0]) == ("w.3", digest_of("newest"))


def test_a_replaced_job_that_must_stop_still_delivers_its_checkpoint_or_its_result() -> None:
    cluster = replace_first_job(address_job(StopJob, "w.1", "a drain"), send_heartbeats("a"))
    cluster.assert_refused(address_job(ReinstateJob, "w.1"), Code.CONFLICT)
    cluster.apply_steps(
        address_job(SaveCheckpoint2, "w.1", digest_of("final"), 10, CheckpointContents("a", "b"), final=True)
    )
    assert list_digests_to_restore(cluster.state, cluster.state.work["w"])[0] == digest_of("final")
    assert cluster.apply_steps(report_model("w.1"))["published"]


def test_a_replaced_item_gets_a_new_time_to_live() -> None:
    cluster = create_cluster(add_pipeline_origin(add_work("w", ttl_ms=10_000)), *START_ON_A)
    silence_nodes(cluster, "a")
    cluster.apply_steps(address_job(ReplaceJob, "w.1"))
    assert cluster.advance_time(9_000).status("w") == "pending"


def test_a_suspect_node_serves_its_files_while_it_answers_probes() -> None:
    cluster = replace_first_job()
    assert lacks_reliable_copy(cluster.state, digest_of("saved"))
    cluster.apply_steps(VouchForPeer("a", 1, "b"))
    cluster.advance_time(cluster.state.timing.suspect_after_ms)
    assert not lacks_reliable_copy(cluster.state, digest_of("saved"))
    cluster.advance_time(cluster.state.timing.heartbeat_ms)
    assert lacks_reliable_copy(cluster.state, digest_of("saved"))


def test_no_replacement_is_placed_after_the_node_has_returned() -> None:
    replace_first_job(send_heartbeats("a")).assert_placement_refused(assign_work("w", "b"), "job_returned")


@pytest.mark.parametrize("steps", [(CancelWork("w"),), (CancelWork("w"), RetryWork("w"))])
def test_a_cancellation_also_discards_the_result_of_a_replaced_job(steps: tuple[Step, ...]) -> None:
    assert not replace_first_job(*steps).apply_steps(report_model("w.1"))["published"]


def test_the_replaced_job_of_a_cancelled_item_does_not_block_the_next_training() -> None:
    cluster = create_cluster(TRAINING, *START_ON_A, CancelWork("w"), add_work("next", "training"))
    silence_nodes(cluster, "a")
    cluster.assert_placement_refused(assign_work("next", "b"), "exclusive")
    cluster.apply_steps(address_job(ReplaceJob, "w.1"), assign_work("next", "b"))
    assert cluster.status("w") == "cancelled"


def test_other_training_of_the_config_waits_while_the_replaced_job_can_return() -> None:
    cluster = replace_first_job(add_work("mine", "training"), add_work("unrelated", "training", "other"))
    cluster.assert_placement_refused(assign_work("mine", "b"), "exclusive")
    cluster.apply_steps(assign_work("unrelated", "c"), CancelWork("w"), assign_work("mine", "b"))
    assert cluster.status("mine") == cluster.status("unrelated") == "claimed"


def test_neither_a_reliable_node_nor_the_running_job_of_a_user_is_touched() -> None:
    cluster = create_cluster(
        TRAINING, assign_work("w", "b"), add_work("own"), assign_work("own", "a"), start_job("own")
    )
    silence_nodes(cluster, "a")
    cluster.assert_refused(address_job(ReplaceJob, "own.1"), Code.INVALID)
    for step in (
        address_job(RevokeJob, "own.1"),
        address_job(RevokeJob, "w.1"),
        address_job(ReplaceJob, "w.1"),
        RevokeJob("w.1", 0),
    ):
        cluster.assert_refused(step, Code.CONFLICT)


@pytest.mark.parametrize(("steps", "status"), [((), "pending"), ((CancelWork("w"),), "cancelled")])
def test_a_revoked_job_cannot_start(steps: tuple[Step, ...], status: str) -> None:
    cluster = create_cluster(add_work("w"), assign_work("w", "a"), *steps)
    silence_nodes(cluster, "a")
    cluster.apply_steps(address_job(RevokeJob, "w.1"))
    assert cluster.apply_steps(request_full_lease("w.1"))["over"] == ["w.1"]
    assert cluster.status("w") == status


def test_a_job_that_may_start_without_asking_is_not_revocable() -> None:
    steps = add_work("w"), assign_work("w", "a")
    assert not is_revocable(create_cluster(*steps, request_full_lease("w.1")).job("w"))
    assert not is_revocable(create_cluster(*steps, level=JOB_REPLACEMENT - 1).job("w"))
    restored = create_cluster(*steps)
    restored.machine.begin_new_cluster("new", VoterInfo("b", "b:1"), "a restore")
    assert not is_revocable(restored.job("w"))


def test_lost_nodes_never_exhaust_the_assignments_of_an_item() -> None:
    cluster = create_cluster(change_setting("limits", Limits(flaps_before_hold=99)), add_work("w", max_attempts=1))
    for number in range(1, GRANTS_PER_ATTEMPT + 2):
        cluster.apply_steps(send_heartbeats("a"), assign_work("w", "a"))
        silence_nodes(cluster, "a")
        cluster.apply_steps(address_job(RevokeJob, f"w.{number}"))
    assert cluster.status("w") == "pending"


@pytest.mark.parametrize("lost_rank", [0, 1])
def test_a_gang_is_replaced_when_its_reachable_members_have_ended(lost_rank: int) -> None:
    cluster = create_cluster(add_pipeline_origin(add_gang_work("w")), assign_gang("w", "a", "b"))
    members = start_gang(cluster, "w")
    lost, survivor = members[lost_rank], members[1 - lost_rank]
    silence_nodes(cluster, lost.peer)
    cluster.assert_refused(address_job(ReplaceJob, lost.job), Code.CONFLICT)
    cluster.apply_steps(
        address_job(FailJob, survivor.job, "user", "connection reset"), address_job(ReplaceJob, lost.job)
    )
    cluster.apply_steps(assign_gang("w", survivor.peer, "c"))
    start_gang(cluster, "w")
    assert cluster.copy_via_snapshot().apply_steps(report_model(lost.job))["published"] == (lost_rank == 0)
    cluster.apply_steps(address_job(FailJob, lost.job, "stopped", "as requested"))
    assert (cluster.status("w"), cluster.job("w").desired, cluster.state.work["w"].attempts) == ("running", "run", 1)
    check_rows(cluster.state)


@pytest.mark.parametrize("seed", range(30))
def test_any_order_of_reports_and_decisions_keeps_the_state_consistent(seed: int) -> None:
    rng, cluster = random.Random(seed), replace_first_job(assign_work("w", "b"))
    for number in range(60):
        job, node = rng.choice(list(cluster.state.jobs)[-3:]), rng.choice(NODES)
        frequent_steps = (
            *(address_job(command, job) for command in (ReplaceJob, ReinstateJob, RevokeJob)),
            *(assign_work("w", node), send_heartbeats(node), request_full_lease(job), RetryWork("w")),
            *(address_job(ReportJob, job, "running"), save_checkpoint(job, str(number))),
        )
        endings = (
            *(address_job(command, job, "a test") for command in (StopJob, ReleaseJob)),
            *(
                address_job(FailJob, job, "user", "it broke"),
                report_model(job, stopped=number % 2 == 0),
                CancelWork("w"),
            ),
        )
        if rng.random() < 0.1:
            silence_nodes(cluster, node)
        cluster.when(rng.choice(frequent_steps * 4 + endings))
        assert isinstance(cluster.last, Done) or cluster.last.code != Code.INTERNAL
        assert len(cluster.state.models) == (cluster.status("w") == "completed")
        check_rows(cluster.state)
    check_indexes(cluster.state)
