"""A job whose lease has expired is taken up again when its node returns, and the first complete result counts."""

from __future__ import annotations

import random
from typing import Any

import pytest
from msgspec.structs import replace

from statemachine import stored_texts
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.jobs import (
    CompleteJob,
    FailJob,
    RenewJobs,
    ReplaceJob,
    ReportJob,
    ReportOutputUpload,
    SaveCheckpoint,
    StartOutputUpload,
    StopJob,
)
from statemachine.commands.models import PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import DrainPeer, LeavePeer, RemovePeer
from statemachine.commands.work import CancelWork, RetryWork, RunCommand
from statemachine.errors import Code, Done
from statemachine.feature_levels import CONTINUING_USER_JOBS, RETURNING_JOBS
from statemachine.settings import Timing
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.types import Evidence, JobProgress, Needs
from statemachine.work.overlaps import may_outlast_lease
from statemachine.work.project_versions import BUILT_IN
from statemachine.work.replaced_jobs import list_jobs_that_may_return
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.deletions import delete
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, start_gang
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
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    define_game_config,
    digest_of,
    fail_job,
    join_node,
    model_file,
    send_heartbeats,
    start_job,
    train_candidate,
)

LEASE_MS = Timing().lease_duration_ms("training")
HOUR_MS = 3_600_000
SELFPLAY = add_pipeline_origin(add_work("w"), Purpose.SELFPLAY)
COMMAND = RunCommand("w", ("true",), 9 * HOUR_MS)
USER_ITEM = add_work("w", "report")
UNIQUE_ITEM = replace(USER_ITEM, unique="report")
MATCH = add_pipeline_origin(add_work("w", "report"), Purpose.RATING)
START_ON_B = assign_work("w", "b"), start_job("w")
RETURN = send_heartbeats("a")


def permit_overlaps(*, is_permitted: bool | None = True) -> tuple[Step, ...]:
    def change_config(cluster: StateMachineCluster) -> Any:
        config: GameConfig = cluster.state.stored_configs[CONFIG]
        return change_setting(f"config/{CONFIG}", replace(config, replace_jobs=is_permitted))

    return define_game_config(), change_config


def report_result(job: str, **fields: Any) -> Step:
    return address_job(CompleteJob, job, counts={"games": 10}, **fields)


def lose_job(item: Step, *earlier_steps: Step, **cluster_options: Any) -> StateMachineCluster:
    cluster = create_cluster(*permit_overlaps(), item, *START_ON_A, *earlier_steps, **cluster_options)
    silence_nodes(cluster, "a", ms=LEASE_MS)
    assert cluster.state.jobs["w.1"].actual == "lost"
    return cluster


def apply_and_check(cluster: StateMachineCluster, *steps: Step) -> Any:
    response = cluster.apply_steps(*steps)
    check_rows(cluster.state)
    check_indexes(cluster.state)
    return response


@pytest.mark.parametrize(
    ("item", "replace_jobs", "outlasts_lease"),
    [
        (COMMAND, False, True),
        (USER_ITEM, None, True),
        (USER_ITEM, False, False),
        (UNIQUE_ITEM, True, False),
        (add_work("w", "training"), True, False),
        (SELFPLAY, None, True),
        (SELFPLAY, False, False),
        (TRAINING, True, True),
        (TRAINING, None, False),
    ],
)
def test_only_a_job_that_must_not_overlap_stops_with_its_lease(item, replace_jobs, outlasts_lease) -> None:
    cluster = create_cluster(*permit_overlaps(is_permitted=replace_jobs), item, assign_work("w", "a"))
    assert bool(cluster.job("w").outlasts_lease) is outlasts_lease


def test_the_item_of_a_user_stops_with_its_lease_at_the_previous_level() -> None:
    cluster = lose_job(USER_ITEM, level=CONTINUING_USER_JOBS - 1)
    apply_and_check(cluster, RETURN)
    assert cluster.state.jobs["w.1"].desired == "stop"


def test_the_training_of_a_project_outlasts_its_lease_only_with_consent() -> None:
    cluster = create_cluster(*permit_overlaps(is_permitted=None), TRAINING)
    item = cluster.state.work["w"]
    template = Template(argv=(f"{BUILT_IN}training",))
    for project, outlasts_lease in (("", True), ("mine", False)):
        cluster.apply_steps(change_setting(f"template/{item.spec.template}", replace(template, project=project)))
        assert may_outlast_lease(cluster.state, item, Needs()) is outlasts_lease


@pytest.mark.parametrize("item", [SELFPLAY, COMMAND, USER_ITEM, MATCH])
@pytest.mark.parametrize("first_contact", [(RETURN,), (join_gang_node("a"),), ()])
def test_the_finished_result_of_a_returning_node_counts_once(item: Step, first_contact: tuple[Step, ...]) -> None:
    cluster = lose_job(item)
    silence_nodes(cluster, "a", ms=10 * HOUR_MS)  # Beyond the time limit, which a finished program has not exceeded.
    cluster.when(*first_contact)
    silence_nodes(cluster, "a", ms=1_000)
    assert apply_and_check(cluster, report_result("w.1")) == {"published": True}
    assert cluster.apply_steps(report_result("w.1"))["repeat"]
    work = cluster.state.work["w"]
    assert (work.status, work.job, work.attempts) == ("completed", "w.1", 1)
    assert not cluster.state.speeds, "the outage counts as the job's run time"


@pytest.mark.parametrize(
    ("item", "status"), [(SELFPLAY, "expired"), (COMMAND, "failed"), (MATCH, "pending"), (USER_ITEM, "pending")]
)
def test_a_running_job_gets_its_item_back(item: Step, status: str) -> None:
    cluster = lose_job(item)
    assert cluster.status("w") == status
    apply_and_check(cluster, RETURN)
    job = cluster.job("w")
    assert (cluster.status("w"), job.job, job.actual, job.desired) == ("running", "w.1", "running", "run")


def test_selfplay_with_a_checkpoint_is_requeued() -> None:
    assert lose_job(SELFPLAY, address_job(SaveCheckpoint, "w.1", digest_of("saved"), 10)).status("w") == "pending"


def test_an_item_that_must_not_overlap_waits_until_its_returned_job_has_reported() -> None:
    cluster = lose_job(UNIQUE_ITEM)
    assert [job.job for job in list_jobs_that_may_return(cluster.state, cluster.state.work["w"])] == ["w.1"]
    apply_and_check(cluster, RETURN)
    assert cluster.state.jobs["w.1"].desired == "stop"
    cluster.assert_refused(assign_work("w", "b"), Code.INELIGIBLE)
    apply_and_check(cluster, address_job(FailJob, "w.1", "stopped", "the lease expired"), *START_ON_B)
    assert (cluster.state.work["w"].attempts, cluster.state.peers["a"].failures) == (1, 0)


@pytest.mark.parametrize("item", [USER_ITEM, UNIQUE_ITEM, MATCH])
@pytest.mark.parametrize(("first", "second"), [("w.1", "w.2"), ("w.2", "w.1")])
def test_only_the_first_result_counts(item: Step, first: str, second: str) -> None:
    cluster = lose_job(item)
    apply_and_check(cluster, *START_ON_B, RETURN)
    assert cluster.state.jobs["w.1"].desired == ("stop" if item is UNIQUE_ITEM else "run")
    responses = [apply_and_check(cluster, report_result(job))["published"] for job in (first, second, first, second)]
    assert responses == [True, False, True, False]


@pytest.mark.parametrize("item", [SELFPLAY, COMMAND, USER_ITEM, MATCH])
@pytest.mark.parametrize("is_cancelled_first", [True, False])
def test_a_cancelled_item_stays_cancelled(item: Step, is_cancelled_first: bool) -> None:
    cluster = lose_job(item, *[CancelWork("w")] * is_cancelled_first)
    apply_and_check(cluster, CancelWork("w"), RETURN)
    assert cluster.state.jobs["w.1"].desired == "stop"
    assert not apply_and_check(cluster, report_result("w.1"))["published"]
    assert cluster.status("w") == "cancelled"
    assert cluster.state.jobs["w.1"].reason == stored_texts.RESULT_DISCARDED.current


def test_a_job_from_before_a_manual_retry_is_stopped_and_does_not_count() -> None:
    cluster = lose_job(COMMAND)
    apply_and_check(cluster, RetryWork("w"), RETURN)
    assert cluster.state.jobs["w.1"].desired == "stop"
    assert not apply_and_check(cluster, report_result("w.1"))["published"]
    assert cluster.status("w") == "pending"


def test_a_request_to_stop_a_lost_job_applies_when_it_returns() -> None:
    cluster = lose_job(COMMAND)
    stop = address_job(StopJob, "w.1", "a test")
    assert [cluster.apply_steps(stop), cluster.apply_steps(stop)] == [True, False]
    assert cluster.state.jobs["w.1"].actual == "lost"
    apply_and_check(cluster, RETURN)
    assert cluster.job("w").desired == "stop"
    apply_and_check(cluster, address_job(FailJob, "w.1", "stopped", "as requested"))
    assert cluster.status("w") == "failed"


@pytest.mark.parametrize(("deadline_ms", "desired"), [(0, "run"), (1_000, "stop")])
def test_a_drain_that_stops_the_jobs_also_stops_those_that_return_later(deadline_ms: int, desired: str) -> None:
    cluster = lose_job(COMMAND)
    cluster.apply_steps(DrainPeer("a", True, deadline_ms=deadline_ms))
    silence_nodes(cluster, "a", ms=2_000)
    apply_and_check(cluster, RETURN)
    assert cluster.job("w").desired == desired


def test_a_copy_that_was_uploaded_before_the_loss_does_not_count() -> None:
    """The target deletes the files of a job that has ended."""
    model = model_file("m")
    upload = (
        address_job(StartOutputUpload, "w.1", model.digest, model.size_bytes, "b", False),
        ReportOutputUpload("a", "w.1", model.digest, "b", 0, True),
    )
    cluster = lose_job(TRAINING, *upload)
    assert apply_and_check(cluster, RETURN, report_result("w.1", outputs=(model,)))["published"]
    assert cluster.state.artifacts[model.digest].holders == ("a",)


def test_a_command_that_had_not_started_does_not_start_when_its_node_returns() -> None:
    request_full_lease = address_job(lambda *key: RenewJobs((JobProgress(*key),)), "w.1")
    cluster = create_cluster(COMMAND, assign_work("w", "a"), request_full_lease)
    silence_nodes(cluster, "a", ms=LEASE_MS)
    assert apply_and_check(cluster, *START_ON_B, address_job(ReportJob, "w.1", "running")) == "stop"
    assert cluster.job("w").job == "w.2"


@pytest.mark.parametrize("ending", [join_node("a", incarnation=2, boot="other"), LeavePeer("a", 1), RemovePeer("a")])
def test_a_job_does_not_return_after_its_machine_has_gone(ending: Step) -> None:
    cluster = lose_job(COMMAND)
    apply_and_check(cluster, ending)
    assert not cluster.state.index.awaited_jobs
    cluster.assert_refused(report_result("w.1"), Code.STALE_FENCE)


def test_a_job_does_not_return_to_a_node_that_could_get_other_jobs_meanwhile() -> None:
    timing = replace(Timing(), suspect_after_ms=2 * LEASE_MS, dead_after_ms=3 * LEASE_MS)
    cluster = lose_job(COMMAND, change_setting("timing", timing))
    cluster.assert_refused(report_result("w.1"), Code.STALE_FENCE)


def test_a_returning_trainer_does_not_run_beside_another_item_of_its_config() -> None:
    cluster = lose_job(TRAINING)
    apply_and_check(cluster, add_work("other", "training"), assign_work("other", "b"), RETURN)
    assert (cluster.state.jobs["w.1"].desired, cluster.status("w")) == ("stop", "pending")


def test_a_replaced_trainer_continues_if_its_replacement_has_failed() -> None:
    cluster = create_cluster(*permit_overlaps(), TRAINING, *START_ON_A)
    silence_nodes(cluster, "a")
    cluster.apply_steps(address_job(ReplaceJob, "w.1"), *START_ON_B, fail_job("w"))
    silence_nodes(cluster, "a", ms=LEASE_MS)
    apply_and_check(cluster, RETURN)
    assert (cluster.job("w").job, cluster.job("w").desired) == ("w.1", "run")


def test_the_games_of_an_ended_branch_do_not_count() -> None:
    cluster = create_cluster(
        *permit_overlaps(),
        join_node("n1"),
        *train_candidate("m"),
    )
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("m"), "", Evidence("operator", note="a test")))
    cluster.apply_steps(StartBranches((BranchSpec(f"{CONFIG}.x", CONFIG, "x"),)))
    cluster.apply_steps(add_pipeline_origin(add_work("w", config=f"{CONFIG}.x"), Purpose.SELFPLAY), *START_ON_A)
    silence_nodes(cluster, "a", ms=LEASE_MS)
    apply_and_check(cluster, EndBranch(f"{CONFIG}.x", "cancelled", "a test"), RETURN)
    assert not apply_and_check(cluster, report_result("w.1"))["published"]


@pytest.mark.parametrize("has_other_member_ended", [True, False])
def test_the_result_of_a_gang_counts_when_rank_zero_returns(has_other_member_ended: bool) -> None:
    cluster = create_cluster(add_gang_work("w"), assign_gang("w", "a", "b"))
    start_gang(cluster, "w")
    silence_nodes(cluster, "a", ms=Timing().gang_lease_ms)
    (member,) = cluster.state.index.live_jobs_of("b")
    if has_other_member_ended:
        cluster.apply_steps(address_job(FailJob, member, "stopped", "as requested"))
    apply_and_check(cluster, RETURN)
    assert cluster.state.jobs["w.1"].desired == "stop"
    assert apply_and_check(cluster, report_result("w.1", outputs=(model_file("m"),)))["published"]


@pytest.mark.parametrize(("first", "second"), [("w.1", "w.2"), ("w.2", "w.1")])
def test_the_late_result_of_an_external_worker_counts_if_it_is_the_first(first: str, second: str) -> None:
    cluster = create_cluster(add_claimable_work("w"), claim_work("c1", "slow"))
    silence_nodes(cluster, ms=LEASE_MS)
    cluster.apply_steps(claim_work("c2", "fast"))
    for report in (address_job(ReportJob, "w.1", "running"), report_result("w.1", stopped=True)):
        cluster.assert_refused(report, Code.STALE_FENCE)
    assert apply_and_check(cluster, report_result(first))["published"]
    cluster.when(report_result(second))
    assert (cluster.job("w").job, cluster.state.totals[CONFIG].games) == (first, 10)


def test_returned_jobs_keep_their_order_in_a_snapshot() -> None:
    cluster = create_cluster(COMMAND, *START_ON_A, add_work("t", "training"), assign_work("t", "a"), start_job("t"))
    silence_nodes(cluster, "a", ms=Timing().lease_duration_ms("command"))
    assert cluster.state.index.live_jobs_of("a") == ["t.1"]
    apply_and_check(cluster, send_heartbeats("a", "a"))
    assert cluster.state.index.live_jobs_of("a") == cluster.copy_via_snapshot().state.index.live_jobs_of("a")


def test_no_job_outlasts_its_lease_at_the_previous_level() -> None:
    cluster = lose_job(SELFPLAY, level=RETURNING_JOBS - 1)
    assert (cluster.status("w"), bool(cluster.state.jobs["w.1"].outlasts_lease)) == ("pending", False)
    cluster.assert_refused(report_result("w.1"), Code.STALE_FENCE)


@pytest.mark.parametrize("item", [SELFPLAY, COMMAND, USER_ITEM, MATCH])
@pytest.mark.parametrize("seed", range(6))
def test_any_order_of_outages_and_reports_counts_at_most_one_result(item: Step, seed: int) -> None:
    rng, cluster = random.Random(seed), lose_job(item)
    counted_jobs = set()
    for _ in range(40):
        job, node = rng.choice(list(cluster.state.jobs)[-3:]), rng.choice(NODES)
        frequent_steps = (assign_work("w", node), send_heartbeats(node), address_job(ReportJob, job, "running"))
        rare_steps = (
            *(address_job(StopJob, job, "a test"), address_job(FailJob, job, "user", "it broke")),
            *(report_result(job, stopped=rng.random() < 0.5), CancelWork("w"), RetryWork("w")),
        )
        if rng.random() < 0.2:
            silence_nodes(cluster, node, ms=LEASE_MS // 3)
        cluster.when(rng.choice(frequent_steps * 4 + rare_steps))
        assert isinstance(cluster.last, Done) or cluster.last.code != Code.INTERNAL
        if isinstance(cluster.last, Done) and cluster.last.value == {"published": True}:
            counted_jobs.add(job)
        assert len(counted_jobs) == (cluster.status("w") == "completed")
        check_rows(cluster.state)
    check_indexes(cluster.state)


@pytest.mark.parametrize("item", [SELFPLAY, TRAINING, MATCH])
def test_a_job_does_not_return_while_its_deleted_config_is_purged(item: Step, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.deletion.config_rows.PURGE_BATCH_ROWS", 0)
    cluster = lose_job(item)
    if item is not SELFPLAY:
        cluster.apply_steps(CancelWork("w"))
    apply_and_check(cluster, delete(f"config/{CONFIG}", stop=True), RETURN)
    assert not cluster.state.jobs
    assert not cluster.state.work
