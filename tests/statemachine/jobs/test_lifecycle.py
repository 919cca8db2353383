"""The job lifecycle: each attempt has one fencing token, and late results from a lost node are discarded."""

from __future__ import annotations

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob, RenewJobs, ReportJob, StopJob
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.work import CancelWork
from statemachine.errors import Code
from statemachine.feature_levels import (
    GAME_DEDUPLICATION,
    STOP_BEFORE_REQUEUE,
    SUPPORTED_FEATURE_LEVEL,
    UNRATED_EVALUATIONS,
)
from statemachine.schema.figures import Totals
from statemachine.schema.jobs import Actual, Desired
from statemachine.settings import Timing
from statemachine.types import Beat, JobProgress
from tests.support.messages import mentions
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    claim_work,
    complete_job,
    define_template,
    digest_of,
    fail_job,
    games_file,
    given,
    join_node,
    model_file,
    run_work,
    start_job,
)


def one_job(level: int = SUPPORTED_FEATURE_LEVEL, **more) -> StateMachineCluster:
    """An item w1 bound to the agent of node a as job w1.1 under fence 1."""
    return given(join_node("a"), join_node("b"), add_work("w1", **more), assign_work("w1", "a"), level=level)


# --- starting ---------------------------------------------------------------------------------------


def test_a_job_is_pending_then_starting_then_running():
    cluster = one_job()
    assert cluster.apply_steps(ReportJob("w1.1", 1, "starting")) == "run"
    assert (cluster.job("w1").actual, cluster.status("w1")) == (Actual.STARTING, "claimed")
    assert cluster.apply_steps(ReportJob("w1.1", 1, "running")) == "run"
    assert (cluster.job("w1").actual, cluster.status("w1")) == (Actual.RUNNING, "running")
    assert cluster.events("WorkStarted") == ["w1"]


def test_only_a_real_start_burns_the_attempt():
    cluster = one_job().when(ReportJob("w1.1", 1, "starting"))
    assert cluster.state.work["w1"].attempts == 0
    cluster.apply_steps(start_job("w1"))
    assert cluster.state.work["w1"].attempts == 1


def test_a_repeated_or_late_report_changes_nothing():
    cluster = one_job().when(start_job("w1"))
    assert cluster.apply_steps(ReportJob("w1.1", 1, "running")) == "run"
    assert cluster.apply_steps(ReportJob("w1.1", 1, "starting")) == "run"
    assert cluster.job("w1").actual is Actual.RUNNING
    assert cluster.state.work["w1"].attempts == 1


def test_an_executor_may_not_report_other_states():
    cluster = one_job()
    for word in ("succeeded", "lost", "queued", ""):
        cluster.assert_refused(ReportJob("w1.1", 1, word), Code.INVALID, repr(word))


def test_a_report_under_an_older_fence_is_refused():
    cluster = one_job()
    for report in (
        ReportJob("w1.1", 7, "running"),
        CompleteJob("w1.1", 7, {"games": 1}),
        FailJob("w1.1", 7, "user", "x"),
        ReleaseJob("w1.1", 7, "no room"),
        StopJob("w1.1", 7, "no longer needed"),
    ):
        cluster.assert_refused(report, Code.STALE_FENCE, "'w1.1'", "7", "1")


def test_a_report_of_a_job_nobody_knows_is_refused():
    given().assert_refused(ReportJob("w9.1", 1, "running"), Code.NOT_FOUND, "'w9.1'")


def test_a_job_that_is_over_cannot_run_again():
    cluster = one_job().when(complete_job("w1"))
    cluster.assert_refused(ReportJob("w1.1", 1, "running"), Code.ILLEGAL_TRANSITION, "succeeded")


# --- completing -------------------------------------------------------------------------------------


def test_a_completion_counts_its_games_files_and_time_together():
    cluster = one_job().when(start_job("w1"))
    cluster.apply_steps(complete_job("w1", games=50, outputs=(games_file("shard", 50),), metrics={"loss": "0.5"}))
    work, job, totals = cluster.state.work["w1"], cluster.job("w1"), cluster.state.totals["square8_2p"]
    assert (work.status, work.counts["games"], work.metrics) == ("completed", 50, {"loss": "0.5"})
    assert (job.actual, job.desired, job.finished_at_ms) == (Actual.SUCCEEDED, Desired.STOP, 1_000)
    assert (totals.games, totals.positions, totals.selfplay_jobs) == (50, 500, 1)
    assert cluster.state.artifacts[digest_of("shard")].holders == ("a",)
    assert cluster.events("WorkCompleted") == ["w1"]


def test_a_completion_is_counted_once_however_often_it_is_reported():
    cluster = one_job().when(start_job("w1"))
    report = complete_job("w1", games=50)(cluster)
    assert cluster.apply_steps(report) == {"published": True}
    assert cluster.apply_steps(report) == {"published": True, "repeat": True}
    assert cluster.state.totals["square8_2p"].games == 50


@pytest.mark.parametrize(("level", "games"), [(GAME_DEDUPLICATION - 1, 170), (SUPPORTED_FEATURE_LEVEL, 70)])
def test_the_games_of_a_file_that_another_job_made_before_count_once(level, games):
    cluster = given(level=level)
    for work, files in {"w1": ("same",), "w2": ("same",), "w3": ("same", "new")}.items():
        outputs = tuple(games_file(name, 50 if name == "same" else 20) for name in files)
        total = sum(output.counts["games"] for output in outputs)
        cluster.apply_steps(add_work(work), claim_work(work), complete_job(work, games=total, outputs=outputs))
    assert cluster.state.totals["square8_2p"].games == games
    assert mentions(cluster.state.work["w2"].reason, 50) is (level >= GAME_DEDUPLICATION)
    assert cluster.state.work["w1"].reason == ""


def test_the_games_of_a_file_count_for_each_config_that_has_it():
    cluster = given()
    for config in ("square8_2p", "hex8_2p"):
        cluster.apply_steps(add_work(config, config=config), claim_work(config))
        cluster.apply_steps(complete_job(config, games=50, outputs=(games_file("same", 50),)))
    assert {key: row.games for key, row in cluster.state.totals.items()} == {"square8_2p": 50, "hex8_2p": 50}


def test_games_that_a_worker_uploads_before_it_reports_them_count():
    file = games_file("shard", 50)
    cluster = given(add_work("w1"), claim_work("c1"))
    cluster.apply_steps(RegisterArtifact(file.digest, file.size_bytes, "games", "square8_2p", "worker"))
    cluster.apply_steps(complete_job("w1", games=50, outputs=(file,)))
    assert cluster.state.totals["square8_2p"].games == 50


def test_a_late_completion_cannot_replace_the_result_of_its_successor():
    cluster = one_job().when(start_job("w1"))
    late = complete_job("w1", games=50)(cluster)
    cluster.advance_time(302_000, beating=("b",)).apply_steps(assign_work("w1", "b"), complete_job("w1", games=7))
    second = cluster.job("w1")
    assert not cluster.apply_steps(late)["published"]
    assert cluster.job("w1") == second
    assert cluster.state.totals["square8_2p"].games == 7


def test_a_claimed_worker_that_never_reported_a_start_still_used_its_attempt():
    cluster = given(add_work("w1"), claim_work("c1"), fail_job("w1")).advance_time(10_000)
    cluster.apply_steps(claim_work("c2"), complete_job("w1"))
    assert cluster.state.work["w1"].attempts == 2


def test_a_selfplay_without_games_is_no_success():
    cluster = one_job().when(start_job("w1"))
    cluster.assert_refused(complete_job("w1", games=0), Code.INVALID, "selfplay")
    cluster.assert_refused(complete_job("w1", counts={}), Code.INVALID, "selfplay")
    assert cluster.status("w1") == "running"


@pytest.mark.parametrize("work_type", ["training", "initial"])
def test_a_training_without_a_model_is_no_success(work_type):
    cluster = one_job(work_type=work_type).when(start_job("w1"))
    cluster.assert_refused(complete_job("w1", outputs=(games_file("x", 1),)), Code.INVALID, work_type)


@pytest.mark.parametrize(
    ("level", "params"), [(UNRATED_EVALUATIONS - 1, {}), (SUPPORTED_FEATURE_LEVEL, {"participant_a": "random"})]
)
def test_an_evaluation_without_a_match_is_no_success(level, params):
    cluster = one_job(level, work_type="evaluation", params=params).when(start_job("w1"))
    cluster.assert_refused(complete_job("w1", games=400), Code.INVALID, "evaluation")


def test_only_an_evaluation_of_two_participants_needs_a_match_from_level_3_on():
    def running(params: dict[str, str]) -> StateMachineCluster:
        work = add_work("w1", "evaluation", params=params)
        return given(join_node("a"), work, assign_work("w1", "a"), start_job("w1"))

    running({"participant_a": "random"}).assert_refused(complete_job("w1"), Code.INVALID, "evaluation")
    running({}).apply_steps(complete_job("w1"))


def test_an_evaluation_of_zero_games_is_no_result():
    cluster = one_job(work_type="evaluation").when(start_job("w1"))
    cluster.assert_refused(
        complete_job("w1", match=build_pair_result("random", "heuristic")), Code.INVALID, "random", "heuristic"
    )


def test_an_evaluation_counts_its_games_and_its_match():
    cluster = one_job(work_type="evaluation").when(start_job("w1"))
    cluster.apply_steps(complete_job("w1", match=build_pair_result("random", "heuristic", losses=5, draws=1)))
    assert cluster.state.totals["square8_2p"].evaluation_games == 12
    (match,) = cluster.state.matches.values()
    assert (match.peer, match.config, match.gauntlet) == ("a", "square8_2p", "")


def test_other_work_types_do_not_affect_pipeline_totals():
    cluster = one_job(work_type="export").when(start_job("w1"), complete_job("w1"))
    assert cluster.status("w1") == "completed"
    assert replace(cluster.state.totals[CONFIG], spent=UNSET) == Totals(CONFIG)


def test_a_stopped_attempt_may_keep_the_valid_part_of_its_work():
    cluster = one_job().when(start_job("w1"), StopJob("w1.1", 1, "drain"))
    assert cluster.apply_steps(complete_job("w1", games=7, stopped=True)) == {"published": True}
    assert cluster.job("w1").actual is Actual.STOPPED
    assert (cluster.status("w1"), cluster.state.totals["square8_2p"].games) == ("completed", 7)
    assert cluster.apply_steps(FailJob("w1.1", 1, "stopped", "sent twice")) == "completed"


def test_a_training_remembers_how_many_games_it_had_seen():
    cluster = given(add_work("s1"), claim_work("c1"), complete_job("s1", games=500))
    cluster.apply_steps(add_work("t1", "training", params={"games_seen": "400"}), claim_work("c2"))
    cluster.apply_steps(complete_job("t1", counts={}, outputs=(model_file("m1"),)))
    assert cluster.state.totals["square8_2p"].games_at_training == 400
    cluster.apply_steps(add_work("t2", "training", params={"games_seen": "a lot"}), claim_work("c3"))
    cluster.apply_steps(complete_job("t2", counts={}, outputs=(model_file("m2"),)))
    assert cluster.state.totals["square8_2p"].games_at_training == 500
    assert cluster.state.totals["square8_2p"].training_jobs == 2


def test_a_completed_job_cannot_fail_and_a_failed_one_cannot_complete():
    cluster = one_job().when(complete_job("w1"))
    cluster.assert_refused(FailJob("w1.1", 1, "user", "x"), Code.ILLEGAL_TRANSITION, "succeeded")
    cluster = one_job().when(fail_job("w1"))
    cluster.assert_refused(CompleteJob("w1.1", 1, {"games": 1}), Code.ILLEGAL_TRANSITION, "failed")


# --- failing ----------------------------------------------------------------------------------------


def test_a_repeated_failure_is_answered_and_not_counted_again():
    cluster = one_job().when(start_job("w1"))
    report = fail_job("w1")(cluster)
    assert cluster.apply_steps(report) == "pending"
    assert cluster.apply_steps(report) == "pending"
    assert count_recorded_failures(cluster.state.peers["a"]) == 1
    assert cluster.state.work["w1"].failed_on == ("a",)


def test_failures_count_against_their_node_and_fade_with_time():
    cluster = given(change_setting("timing", Timing(failure_half_life_ms=10_000)), join_node("a"))
    for n in range(3):
        cluster.apply_steps(add_work(f"w{n}"), assign_work(f"w{n}", "a"), fail_job(f"w{n}"))
    assert count_recorded_failures(cluster.state.peers["a"]) == 3
    cluster.advance_time(10_000).apply_steps(add_work("w9"), assign_work("w9", "a"), fail_job("w9"))
    assert count_recorded_failures(cluster.state.peers["a"]) == 2


def test_a_stop_does_not_count_as_a_failure():
    cluster = one_job().when(start_job("w1"), fail_job("w1", "stopped", "the node shuts down"))
    assert cluster.state.jobs["w1.1"].actual is Actual.STOPPED
    assert count_recorded_failures(cluster.state.peers["a"]) == 0
    assert cluster.events("JobFailed") == []


# --- releasing and stopping -------------------------------------------------------------------------


def test_a_refusal_gives_the_item_back_and_burns_no_attempt():
    cluster = one_job()
    assert cluster.apply_steps(ReleaseJob("w1.1", 1, "no room")) == "pending"
    work = cluster.state.work["w1"]
    assert (work.attempts, work.job, work.reason, work.failed_on) == (0, "", "no room", ())
    assert work.ready_at_ms == cluster.now_ms + 10_000
    assert cluster.state.jobs["w1.1"].actual is Actual.STOPPED
    assert cluster.apply_steps(ReleaseJob("w1.1", 1, "no room")) == "pending"


def test_a_running_job_is_not_released():
    cluster = one_job().when(start_job("w1"))
    cluster.assert_refused(ReleaseJob("w1.1", 1, "no room"), Code.ILLEGAL_TRANSITION, "'w1.1'")


def test_a_job_that_is_over_is_not_released():
    cluster = one_job().when(complete_job("w1"))
    cluster.assert_refused(ReleaseJob("w1.1", 1, "no room"), Code.ILLEGAL_TRANSITION, "succeeded")


def test_a_stop_is_told_once_and_the_item_returns_when_the_process_has_ended():
    cluster = one_job().when(start_job("w1"))
    assert cluster.apply_steps(StopJob("w1.1", 1, "preempted by training")) is True
    assert cluster.apply_steps(StopJob("w1.1", 1, "again")) is False
    assert (cluster.job("w1").desired, cluster.job("w1").reason) == (Desired.STOP, "preempted by training")
    assert cluster.apply_steps(ReportJob("w1.1", 1, "running")) == "stop"
    assert cluster.apply_steps(fail_job("w1", "stopped", "told to")) == "pending"
    assert cluster.apply_steps(StopJob("w1.1", 1, "late")) is False


# --- cancelled under its item -----------------------------------------------------------------------


def test_nothing_that_a_cancelled_items_job_still_makes_is_published():
    cluster = one_job().when(start_job("w1"), CancelWork("w1", "wrong config"))
    report = CompleteJob("w1.1", 1, {"games": 50}, outputs=(games_file("shard", 50),))
    assert cluster.apply_steps(report) == {"published": False}
    assert cluster.apply_steps(report) == {"published": False, "repeat": True}
    assert cluster.state.jobs["w1.1"].actual is Actual.STOPPED
    assert cluster.status("w1") == "cancelled"
    assert cluster.state.artifacts == {}
    assert replace(cluster.state.totals[CONFIG], spent=UNSET) == Totals(CONFIG)


def test_a_cancelled_items_job_may_start_fail_or_be_released_without_waking_it():
    cluster = one_job().when(CancelWork("w1"), ReportJob("w1.1", 1, "running"))
    assert cluster.then_done() == "stop"
    assert cluster.apply_steps(FailJob("w1.1", 1, "stopped", "told to")) == "cancelled"
    cluster = one_job().when(CancelWork("w1"))
    assert cluster.apply_steps(ReleaseJob("w1.1", 1, "not needed")) == "cancelled"
    assert cluster.state.work["w1"].attempts == 0


# --- leases -----------------------------------------------------------------------------------------


def test_heartbeats_carry_the_leases_of_an_agents_jobs():
    cluster = one_job().when(start_job("w1")).advance_time(900_000, beating=("a",))
    assert cluster.status("w1") == "running"
    cluster.advance_time(299_000)
    assert cluster.status("w1") == "running"
    cluster.advance_time(1_000)
    assert cluster.status("w1") == "pending"
    assert mentions(cluster.state.jobs["w1.1"].reason, 300_000)
    assert (cluster.state.work["w1"].attempts, count_recorded_failures(cluster.state.peers["a"])) == (0, 0)


def test_training_has_a_longer_lease_than_selfplay():
    cluster = one_job(work_type="training").when(start_job("w1")).advance_time(898_000)
    assert cluster.status("w1") == "running"
    cluster.advance_time(2_000)
    assert cluster.status("w1") == "pending"


@pytest.mark.parametrize(("level", "wait_ms"), [(STOP_BEFORE_REQUEUE - 1, 302_000), (SUPPORTED_FEATURE_LEVEL, 602_000)])
def test_a_job_that_never_starts_returns_to_the_queue_though_its_node_is_alive(level, wait_ms):
    cluster = one_job(level).advance_time(wait_ms, beating=("a",))
    assert cluster.status("w1") == "pending"
    assert cluster.state.jobs["w1.1"].actual == Actual.LOST
    assert cluster.state.jobs["w1.1"].reason != one_job(level).advance_time(wait_ms).state.jobs["w1.1"].reason


def test_a_job_that_did_not_start_in_time_is_asked_back_before_it_is_given_away():
    """The node may have just started the job, and its report may still be in transit."""
    late = given(join_node("a"), add_work("w1"), assign_work("w1", "a")).advance_time(302_000, beating=("a",))
    assert (late.job("w1").desired, late.status("w1")) == (Desired.STOP, "claimed")
    late.apply_steps(start_job("w1"))
    assert late.status("w1") == "running"
    silent = given(join_node("a"), add_work("w1"), assign_work("w1", "a")).advance_time(602_000, beating=("a",))
    assert silent.status("w1") == "pending", "its node neither starts it nor hands it back"


def test_a_job_whose_node_died_before_it_started_was_lost_with_its_lease():
    cluster = one_job().advance_time(302_000)
    lapsed = one_job().when(start_job("w1")).advance_time(302_000)
    reason = cluster.state.jobs["w1.1"].reason
    assert reason
    assert lapsed.state.jobs["w1.1"].reason.startswith(reason)


def test_an_overdue_job_that_its_executor_forgot_is_lost_a_lease_after_its_limit():
    cluster = one_job(timeout_ms=100_000).when(start_job("w1")).advance_time(398_000, beating=("a",))
    assert cluster.status("w1") == "running"
    cluster.advance_time(4_000, beating=("a",))
    assert cluster.status("w1") == "pending"
    assert mentions(cluster.state.jobs["w1.1"].reason, 100_000)


def test_a_renewal_names_the_fences_that_are_over_and_the_jobs_that_should_stop():
    cluster = given(*(add_work(f"w{n}") for n in range(4)), claim_work("c1", limit=4))
    cluster.apply_steps(complete_job("w0"), CancelWork("w1"))
    answer = cluster.apply_steps(
        RenewJobs(
            (
                JobProgress("w0.1", 1),
                JobProgress("w1.1", 2),
                JobProgress("w2.1", 99),
                JobProgress("w3.1", 4),
                JobProgress("gone", 5),
            )
        )
    )
    assert answer == {"over": ["w0.1", "w2.1", "gone"], "stop": ["w1.1"]}


def test_a_worker_that_only_renews_has_started_its_item_though_it_was_cancelled():
    cluster = given(add_work("w1"), claim_work("c1"), CancelWork("w1"))
    assert cluster.apply_steps(RenewJobs((JobProgress("w1.1", 1),))) == {"over": [], "stop": ["w1.1"]}
    assert cluster.status("w1") == "cancelled"


# --- progress ---------------------------------------------------------------------------------------


def progress(counts, total=None, fence=1, peer="a") -> RecordHeartbeats:
    return RecordHeartbeats((Beat(peer, 1, progress=(JobProgress("w1.1", fence, counts, total or {}),)),))


def test_progress_is_cumulative_so_order_and_repeats_do_not_matter():
    cluster = one_job().when(start_job("w1"))
    for counts in ({"games": 5}, {"games": 12, "positions": 80}, {"games": 5}, {"games": 12}):
        cluster.apply_steps(progress(counts, {"games": 50}))
    assert cluster.job("w1").counts == {"games": 12, "positions": 80}
    assert cluster.job("w1").total == {"games": 50}


def test_progress_under_another_fence_or_from_another_node_or_of_an_ended_job_is_not_taken():
    cluster = one_job().when(start_job("w1"))
    cluster.apply_steps(progress({"games": 5}, fence=2))
    cluster.apply_steps(progress({"games": 5}, peer="b"))
    assert cluster.job("w1").counts == {}
    cluster.apply_steps(complete_job("w1"), progress({"games": 99}))
    assert cluster.job("w1").counts["games"] == 10


def test_a_job_records_the_time_for_its_outputs() -> None:
    cluster = given(define_template(), join_node("a"), *run_work(add_work("w"), output_ms=2_500))
    assert cluster.job("w").output_ms == 2_500
