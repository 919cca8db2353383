"""A gang is placed as a whole, starts after a barrier, stops as a whole and counts as one attempt."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from msgspec.structs import replace

from statemachine.commands import Command, IdempotentCommand, encode_command, required_feature_level
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gangs import MemberPlacement, PlaceGang, ReportMemberReady
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob, ReportJob, RestartJob, SaveCheckpoint, StopJob
from statemachine.commands.models import PromoteModel
from statemachine.commands.peers import DrainPeer, LeavePeer, RecordHeartbeats
from statemachine.commands.searches import StartSearch
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.errors import Code, Done, Rejected
from statemachine.feature_levels import GANGS, KILLED_SHIMS, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs import hung_jobs
from statemachine.queries import node_job_assignments
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.peers import PREEMPTED, STOPPING
from statemachine.settings import Retention, Timing
from statemachine.types import Beat, Dimension, Evidence, Gpu, JobProgress, Needs
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.gangs import (
    ADDRESS,
    PORT,
    add_gang_work,
    assign_gang,
    join_gang_node,
    latest_members,
    report_member_ready,
    start_gang,
)
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    define_game_config,
    digest_of,
    given,
    join_node,
    model_file,
    rows_digest,
    send_heartbeats,
    train_candidate,
)

NODES = ("a", "b", "c")
TIMING = Timing(
    heartbeat_ms=2_000, suspect_after_ms=6_000, dead_after_ms=20_000, gang_lease_ms=12_000, start_within_ms=16_000
)


def queued(*steps: Step) -> StateMachineCluster:
    nodes = (join_gang_node(name, gpus=1) for name in NODES)
    return given(change_setting("timing", TIMING), *nodes, add_gang_work("w"), *steps)


def running() -> tuple[StateMachineCluster, Job, Job]:
    cluster = queued(assign_gang("w", "a", "b"))
    first, second = start_gang(cluster, "w")
    return cluster, first, second


def fails(job: Job, error_class: str = "user", exit_code: int = 1) -> FailJob:
    return FailJob(job.job, job.fence, error_class, "it broke", exit_code)


def succeeds(job: Job) -> CompleteJob:
    return CompleteJob(job.job, job.fence, outputs=(model_file(job.job),))


def not_ready(cluster: StateMachineCluster, peer: str, reason: str) -> RecordHeartbeats:
    return RecordHeartbeats((Beat(peer, 1, replace(cluster.state.peers[peer].facts, not_ready=reason)),))


def desired_states(cluster: StateMachineCluster) -> list[str]:
    return [member.desired for member in latest_members(cluster, "w")]


def blamed_nodes(cluster: StateMachineCluster) -> set[str]:
    return {name for name, peer in cluster.state.peers.items() if count_recorded_failures(peer)}


def test_each_member_has_its_own_job_fence_and_short_lease() -> None:
    cluster = queued(assign_gang("w", "b", "a"))
    first, second = latest_members(cluster, "w")
    assert [(job.job, job.peer, job.rank) for job in (first, second)] == [("w.1", "b", 0), ("w.1.r1", "a", 1)]
    assert first.fence != second.fence
    assert first.lease_ms == second.lease_ms == TIMING.gang_lease_ms
    assert cluster.job("w") == first


@pytest.mark.parametrize(
    ("setup", "command", "code"),
    [
        ((), assign_gang("w", "a", "a"), Code.INVALID),
        ((), assign_gang("w", "a", "b", "c"), Code.INVALID),
        ((), assign_work("w", "a"), Code.INVALID),
        ((), assign_gang("w", "a", "missing"), Code.NOT_FOUND),
        ((), PlaceGang("w", (MemberPlacement("a", 1), MemberPlacement("b", 7))), Code.STALE_INCARNATION),
        ((DrainPeer("b", True),), assign_gang("w", "a", "b"), Code.INELIGIBLE),
        ((join_gang_node("far", "west"),), assign_gang("w", "a", "far"), Code.INELIGIBLE),
        ((join_node("x"), join_node("y")), assign_gang("w", "x", "y"), Code.INELIGIBLE),
        ((replace(join_gang_node("host"), role="ssh"),), assign_gang("w", "a", "host"), Code.INELIGIBLE),
        ((), add_gang_work("external", template=""), Code.INVALID),
    ],
)
def test_an_invalid_placement_creates_no_job(setup: tuple[Step, ...], command: Step, code: Code) -> None:
    queued(*setup).assert_refused(command, code)


def test_members_need_the_same_gpu_model() -> None:
    join = join_gang_node("h100")
    cluster = queued(
        replace(join, facts=replace(join.facts, gpus=(Gpu("gpu0", "H100", 2**36),))), add_gang_work("g", gpus=1)
    )
    cluster.assert_refused(assign_gang("g", "a", "h100", gpus=("gpu0",)), Code.INELIGIBLE, "H100", "L4")
    cluster.apply_steps(assign_gang("g", "a", "b", gpus=("gpu0",)))


def test_an_external_worker_cannot_claim_a_gang() -> None:
    assert queued().apply_steps(claim_work("c1")) == []


def test_only_an_item_with_several_nodes_needs_level_4_or_changes_its_encoding() -> None:
    assert required_feature_level(IdempotentCommand("r", 1, add_gang_work("w"))) == 4
    assert required_feature_level(StartSearch("s", (Dimension("x", "0", "1"),), add_gang_work("w"), "loss")) == 4
    assert required_feature_level(add_gang_work("w", nodes=1, gpus=2)) == 1
    assert b"nodes" not in encode_command(add_gang_work("w", nodes=1, gpus=2))


def test_no_member_runs_before_all_are_ready() -> None:
    cluster = queued(assign_gang("w", "a", "b"))
    first, second = latest_members(cluster, "w")
    cluster.assert_refused(ReportMemberReady(first.job, first.fence), Code.INVALID)
    cluster.apply_steps(report_member_ready(first), replace(report_member_ready(first), port=1))
    cluster.assert_refused(ReportJob(first.job, first.fence, "running"), Code.INVALID)
    cluster.assert_refused(succeeds(first), Code.INVALID)
    cluster.apply_steps(report_member_ready(second))
    for member in latest_members(cluster, "w"):
        assert member.gang
        assert (member.gang.may_start, member.gang.address, member.gang.port) == (True, ADDRESS, PORT)


def test_an_ordinary_job_has_no_barrier() -> None:
    cluster = queued(add_work("single"), assign_work("single", "a"))
    cluster.assert_refused(report_member_ready(cluster.job("single")), Code.INVALID)


def test_a_gang_whose_member_is_late_is_released_with_a_backoff() -> None:
    cluster = queued(assign_gang("w", "a", "b"))
    first, second = latest_members(cluster, "w")
    cluster.apply_steps(report_member_ready(first))
    cluster.advance_time(TIMING.start_within_ms, beating=NODES)
    assert desired_states(cluster) == ["stop", "stop"]
    assert cluster.apply_steps(report_member_ready(second)) == "stop"
    cluster.apply_steps(ReleaseJob(first.job, first.fence, "asked"), ReleaseJob(second.job, second.fence, "asked"))
    row = cluster.state.work["w"]
    assert (row.status, row.attempts, row.error_class) == ("pending", 0, "released")
    assert row.reason.startswith("rank 1 on b")
    assert row.ready_at_ms > cluster.now_ms


@pytest.mark.parametrize(("gang_lease_ms", "expected_ms"), [(12_000, 12_000), (1_000, 3 * TIMING.heartbeat_ms)])
def test_a_gang_lease_lasts_at_least_three_heartbeats(gang_lease_ms: int, expected_ms: int) -> None:
    cluster = queued(change_setting("timing", replace(TIMING, gang_lease_ms=gang_lease_ms)), assign_gang("w", "a", "b"))
    assert [member.lease_ms for member in start_gang(cluster, "w")] == [expected_ms, expected_ms]


@pytest.mark.parametrize(("error_class", "failures"), [("preempted", 0), ("infrastructure", 1)])
def test_a_preempted_member_is_not_a_failure_of_its_node(error_class: str, failures: int) -> None:
    cluster, first, second = running()
    cluster.apply_steps(fails(second, error_class), fails(first, "stopped"))
    assert cluster.status("w") == "pending"
    assert [count_recorded_failures(cluster.state.peers[name]) for name in "ab"] == [0, failures]


def test_only_the_first_of_two_silent_nodes_is_the_cause_of_the_stop() -> None:
    cluster, _, _ = running()
    cluster.advance_time(TIMING.suspect_after_ms)
    assert desired_states(cluster) == ["stop", "stop"]
    assert [bool(member.gang and member.gang.failure) for member in latest_members(cluster, "w")] == [True, False]


@pytest.mark.parametrize("after_agent_restart", [False, True])
def test_members_with_different_checkpoints_do_not_start(after_agent_restart: bool) -> None:
    cluster = queued(assign_gang("w", "a", "b"))
    first, second = latest_members(cluster, "w")
    cluster.apply_steps(
        report_member_ready(first, digest_of("new")),
        *[report_member_ready(second, digest_of("new"))] * after_agent_restart,
    )
    assert cluster.apply_steps(report_member_ready(second, digest_of("old"))) == "stop"
    assert desired_states(cluster) == ["stop", "stop"]


@pytest.mark.parametrize("rank_0_first", [False, True])
def test_only_rank_0_completes_the_item_and_all_members_are_charged(rank_0_first: bool) -> None:
    cluster, first, second = running()
    cluster.advance_time(4_000, beating=NODES)
    if rank_0_first:
        assert cluster.apply_steps(succeeds(first)) == {"published": True}
        assert desired_states(cluster) == ["stop", "stop"]
        cluster.apply_steps(fails(second))
    else:
        assert cluster.apply_steps(succeeds(second)) == {"published": False}
        assert (cluster.status("w"), desired_states(cluster)[0]) == ("running", "run")
        cluster.apply_steps(succeeds(first))
    state = cluster.state
    assert (cluster.status("w"), state.work["w"].attempts) == ("completed", 1)
    assert list(state.models) == [digest_of(first.job)]
    assert sum(row.total_ms for row in state.usage.values()) == 8_000
    assert state.derivations[digest_of(first.job)].cost.machine_ms == 8_000


def test_a_failure_stops_the_others_and_costs_one_attempt_on_one_node() -> None:
    cluster, first, second = running()
    assert cluster.apply_steps(fails(second)) == "running"
    assert desired_states(cluster) == ["stop", "stop"]
    assert cluster.apply_steps(fails(first)) == "pending"
    row = cluster.state.work["w"]
    assert (row.attempts, row.failed_on, blamed_nodes(cluster)) == (1, ("b",), {"b"})


@pytest.mark.parametrize(("error_class", "exit_code"), [("oom", 1), ("user", 137)])
def test_a_killed_member_takes_the_blame_from_an_earlier_connection_error(error_class: str, exit_code: int) -> None:
    cluster, first, second = running()
    cluster.apply_steps(fails(first), fails(second, error_class, exit_code))
    assert blamed_nodes(cluster) == {"b"}
    assert cluster.state.work["w"].attempts == (0 if exit_code == 137 else 1)


@pytest.mark.parametrize("loss", ["lease", "recovers", "leaves", "shuts down"])
def test_a_node_loss_overrides_an_earlier_connection_error(loss: str) -> None:
    cluster, first, second = running()
    cluster.apply_steps(fails(first))
    if loss == "leaves":
        cluster.apply_steps(LeavePeer("b", 1))
    elif loss == "shuts down":
        cluster.apply_steps(not_ready(cluster, "b", STOPPING), fails(second, "stopped"))
    else:
        cluster.advance_time(TIMING.suspect_after_ms, beating=["a"])
        cluster.advance_time(TIMING.gang_lease_ms, beating=["a"]) if loss == "lease" else cluster.apply_steps(
            fails(second)
        )
    row = cluster.state.work["w"]
    assert (row.status, row.attempts, row.failed_on, blamed_nodes(cluster)) == ("pending", 0, (), set())


def test_a_member_that_died_with_its_node_overrides_an_earlier_connection_error() -> None:
    cluster, first, second = running()
    cluster.apply_steps(fails(first), fails(second, "infrastructure", 137))
    row = cluster.state.work["w"]
    assert (row.status, row.attempts, row.error_class) == ("pending", 0, "infrastructure")


@pytest.mark.parametrize(
    ("level", "exit_code", "error_class"),
    [(SUPPORTED_FEATURE_LEVEL, 137, "oom"), (SUPPORTED_FEATURE_LEVEL, 1, "lost"), (KILLED_SHIMS - 1, 137, "lost")],
)
def test_an_oom_kill_explains_the_silence_of_a_members_node(level: int, exit_code: int, error_class: str) -> None:
    nodes = map(join_gang_node, NODES)
    cluster = given(change_setting("timing", TIMING), *nodes, add_gang_work("w"), level=level)
    cluster.apply_steps(assign_gang("w", "a", "b"))
    first, second = start_gang(cluster, "w")
    cluster.advance_time(TIMING.suspect_after_ms, beating=["a"])
    cluster.apply_steps(fails(first, "stopped"), fails(second, "oom", exit_code))
    assert cluster.state.work["w"].error_class == error_class


def test_survivors_stop_when_a_node_is_suspect_and_the_item_waits_for_its_lease() -> None:
    cluster, first, _ = running()
    cluster.apply_steps(add_work("single"), assign_work("single", "b"))
    cluster.advance_time(TIMING.suspect_after_ms, beating=["a"])
    assert desired_states(cluster) == ["stop", "stop"]
    assert cluster.job("single").desired == "run"
    assert cluster.apply_steps(fails(first, "stopped")) == "running"
    cluster.advance_time(TIMING.gang_lease_ms - TIMING.suspect_after_ms, beating=["a"])
    assert (cluster.status("w"), cluster.state.work["w"].attempts) == ("pending", 0)


@pytest.mark.parametrize("cause", ["drain", "notice", "stop", "hung"])
def test_stopping_one_member_stops_all(cause: str) -> None:
    cluster, first, second = running()
    causes = {
        "drain": DrainPeer("b", True, deadline_ms=1),
        "notice": not_ready(cluster, "b", PREEMPTED),
        "stop": StopJob(second.job, second.fence, "make room"),
        "hung": StopJob(second.job, second.fence, "no progress", "hung"),
    }
    cluster.apply_steps(causes[cause])
    cluster.advance_time(2, beating=NODES)
    assert desired_states(cluster) == ["stop", "stop"]
    cluster.apply_steps(fails(first), fails(second, "stopped"))
    assert (cluster.status("w"), cluster.state.work["w"].attempts) == ("pending", int(cause == "hung"))


def test_a_member_cannot_restart_alone_or_report_a_partial_result() -> None:
    cluster, first, second = running()
    cluster.assert_refused(RestartJob(second.job, second.fence, 1, "cuda", "CUDA error"), Code.INVALID)
    cluster.assert_refused(replace(succeeds(first), stopped=True), Code.INVALID)


def test_only_rank_0_reports_progress_and_can_be_found_hung() -> None:
    cluster, first, second = running()
    beats = (Beat(job.peer, 1, progress=(JobProgress(job.job, job.fence, {"steps": 5}),)) for job in (first, second))
    cluster.apply_steps(RecordHeartbeats(tuple(beats)))
    assert [member.counts for member in latest_members(cluster, "w")] == [{"steps": 5}, {}]
    assert hung_jobs.explain_if_hung(cluster.state, second) == ""


def test_all_members_of_the_next_attempt_receive_the_checkpoint_of_rank_0() -> None:
    cluster, first, second = running()
    cluster.assert_refused(SaveCheckpoint(second.job, second.fence, digest_of("other"), 9), Code.INVALID)
    cluster.apply_steps(
        SaveCheckpoint(first.job, first.fence, digest_of("saved"), 9), fails(second, "lost"), fails(first)
    )
    cluster.apply_steps(assign_gang("w", "c", "b"))
    for peer in ("b", "c"):
        (assignment,) = node_job_assignments(cluster.state, peer)
        assert assignment.checkpoint is not None
        assert assignment.checkpoint.digest == digest_of("saved")


def test_a_cancelled_gang_can_be_retried_only_after_all_members_end_and_is_deleted_whole() -> None:
    cluster, first, second = running()
    cluster.apply_steps(succeeds(second), CancelWork("w"))
    assert desired_states(cluster) == ["stop", "stop"]
    cluster.assert_refused(RetryWork("w"), Code.CONFLICT)
    cluster.apply_steps(fails(first, "stopped"), change_setting("retention", Retention(work_ms=2_000)))
    cluster.advance_time(4_000)
    assert not cluster.state.jobs


def branch(changes: dict[str, str], level: int) -> tuple[StateMachineCluster, StartBranches]:
    promotion = PromoteModel(CONFIG, digest_of("m"), "", Evidence("initial"))
    cluster = given(define_game_config(), *train_candidate("m"), promotion, level=level)
    return cluster, StartBranches((BranchSpec(f"{CONFIG}.x", CONFIG, "x", changes),))


def test_a_branch_cannot_ask_for_several_nodes_below_level_4() -> None:
    cluster, start = branch({"training.stage.needs": '{"nodes": 2}'}, level=GANGS - 1)
    cluster.assert_refused(start, Code.INVALID)
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), start)


def test_a_branch_can_end_while_a_member_of_its_completed_gang_is_exiting() -> None:
    cluster, start = branch({"weight": "5"}, level=SUPPORTED_FEATURE_LEVEL)
    cluster.apply_steps(
        start,
        join_gang_node("a"),
        join_gang_node("b"),
        add_gang_work("w", config=f"{CONFIG}.x"),
        assign_gang("w", "a", "b"),
    )
    cluster.apply_steps(succeeds(start_gang(cluster, "w")[0]), EndBranch(f"{CONFIG}.x", "cancelled", "a test"))
    assert cluster.status("w") == "completed"


def random_command(cluster: StateMachineCluster, rng: random.Random) -> Command:
    state, work, peer = cluster.state, f"w{rng.randrange(10)}", rng.choice(NODES)
    live = [job for job in state.jobs.values() if job.actual in LIVE_JOB]
    if not live or rng.random() < 0.3:
        size = 2 + int(work[1]) % 2
        rare = (CancelWork(work), RetryWork(work), LeavePeer(peer, 1), DrainPeer(peer, rng.random() < 0.3, "", 1))
        new_item = add_work(work, "export", needs=Needs(nodes=size))
        return rng.choice((*[new_item, join_gang_node(peer), assign_gang(work, *rng.sample(NODES, size))] * 4, *rare))
    job = rng.choice(live if rng.random() < 0.9 else list(state.jobs.values()))
    error_class = rng.choice(("user", "oom", "stopped", "lost", "infrastructure"))
    progress = (report_member_ready(job), ReportJob(job.job, job.fence, "running"), succeeds(job))
    trouble = (fails(job, error_class), ReleaseJob(job.job, job.fence, "no room"), StopJob(job.job, job.fence, "stop"))
    return rng.choice(trouble if rng.random() < (0.7 if job.desired == "stop" else 0.08) else progress)


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize("seeds", [range(6), pytest.param(range(6, 300), marks=pytest.mark.long("test-fuzz"))])
def test_any_order_of_commands_keeps_gangs_whole_with_one_result_per_item(seeds: range) -> None:
    outcomes: Counter[str] = Counter()
    for seed in seeds:
        rng, cluster, published = random.Random(seed), queued(), Counter[str]()
        for _ in range(250):
            if rng.random() < 0.04:
                cluster.advance_time(rng.choice((2_000, 8_000, 14_000)), beating=rng.sample(NODES, rng.randint(1, 3)))
                cluster.when(send_heartbeats(*NODES))
            command = random_command(cluster, rng)
            before = {name: row.attempts for name, row in cluster.state.work.items()}
            (result,) = cluster.apply(command)
            assert not isinstance(result, Rejected) or result.code != Code.INTERNAL, cluster.machine.last_internal_error
            if isinstance(command, CompleteJob) and result == Done({"published": True}):
                published[cluster.state.jobs[command.job].work] += 1
            assert all(cluster.state.work[name].attempts <= attempts + 1 for name, attempts in before.items())
            check_rows(cluster.state)
        state = cluster.state
        assert published == {name: 1 for name, row in state.work.items() if row.status == "completed"}
        assert all(row.attempts <= row.grants for row in state.work.values())
        assert not cluster.machine.internal_errors
        check_indexes(state)
        assert rows_digest(cluster.copy_via_snapshot().state) == rows_digest(state)
        outcomes.update(cluster.events())
    assert min(outcomes["WorkCompleted"], outcomes["WorkReturned"], outcomes["JobLost"]) > 0
