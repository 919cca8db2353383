"""A job waits while the transfer of its input advances, and its node is not blamed for another node's link."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands import required_feature_level
from statemachine.commands.artifacts import AddHolder, DropHolder, RegisterArtifact
from statemachine.commands.jobs import FailJob, ReleaseJob, ReportInputTransfer, ReportJob, SaveCheckpoint, StopJob
from statemachine.feature_levels import GANG_EXCUSES, INPUT_WAITS, OLDER_CHECKPOINT_WAITS, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs import input_waits
from statemachine.schema.jobs import Desired
from statemachine.settings import Timing
from statemachine.settings.machines import Host
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Input
from tests.statemachine.invariants import check_indexes
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, latest_members, report_member_ready
from tests.support.node_failures import count_recorded_failures
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    digest_of,
    fail_job,
    given,
    join_node,
    start_job,
)

NODES = ("reader", "second", "holder", "voter")
WINDOW_MS = 10_000
TIMING = Timing(
    heartbeat_ms=2_000,
    grace_ms=1_000,
    start_within_ms=WINDOW_MS,
    lease_ms={"default": WINDOW_MS},
    gang_lease_ms=WINDOW_MS,
)
FILE = digest_of("large")
INPUTS = (Input("model", FILE),)


def create_cluster(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    nodes = *map(join_gang_node, NODES[:3]), replace(join_node("voter"), role="voter")
    registration = RegisterArtifact(FILE, 1_000, "model", CONFIG, "holder")
    return given(change_setting("timing", TIMING), *nodes, registration, level=level).advance_time(1)


def create_waiting_job(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    cluster = create_cluster(level)
    cluster.apply_steps(add_work("w", inputs=INPUTS), assign_work("w", "reader"), ReportJob("w.1", 1, "starting"))
    return cluster


def report_upload(done_bytes: int = 250, job: str = "w.1", by: str = "holder") -> ReportInputTransfer:
    return ReportInputTransfer(by, ("deleted.1", job), FILE, "holder", "voter", done_bytes)


def get_penalties(cluster: StateMachineCluster) -> tuple[bool, int]:
    node = cluster.state.peers["reader"]
    return bool(node.start_failures), count_recorded_failures(node)


@pytest.mark.parametrize("reporter", ["holder", "reader"])
def test_a_job_waits_while_its_transfer_advances_and_no_longer(reporter: str) -> None:
    cluster = create_waiting_job()
    for done_bytes in range(1, 6):
        cluster.advance_time(WINDOW_MS - 2_000, NODES).apply_steps(report_upload(done_bytes, by=reporter))
    cluster = cluster.copy_via_snapshot()
    assert cluster.advance_time(WINDOW_MS - 1, NODES).job("w").desired is Desired.RUN
    assert cluster.advance_time(1, NODES).job("w").desired is Desired.STOP
    assert get_penalties(cluster) == (False, 0)
    check_indexes(cluster.state)


def test_a_gang_waits_for_the_transfer_of_one_member() -> None:
    cluster = create_cluster()
    cluster.apply_steps(add_gang_work("w", inputs=INPUTS), assign_gang("w", "holder", "reader"))
    first, second = latest_members(cluster, "w")
    cluster.apply_steps(report_member_ready(first), ReportJob(second.job, second.fence, "starting"))
    for done_bytes in range(1, 4):
        cluster.advance_time(WINDOW_MS - 2_000, NODES).apply_steps(report_upload(done_bytes, second.job))
    assert {job.desired for job in latest_members(cluster, "w")} == {Desired.RUN}
    cluster.advance_time(WINDOW_MS, NODES)
    assert {job.desired for job in latest_members(cluster, "w")} == {Desired.STOP}
    assert get_penalties(cluster) == (False, 0)


@pytest.mark.parametrize("case", ["unrelated reporter", "running", "stopping"])
def test_reports_that_do_not_concern_a_preparing_job_are_ignored(case: str) -> None:
    cluster = create_waiting_job()
    if case != "unrelated reporter":
        cluster.apply_steps(start_job("w") if case == "running" else StopJob("w.1", 1, "asked"))
    cluster.apply_steps(report_upload(by="second" if case == "unrelated reporter" else "holder"))
    assert not cluster.job("w").input_transfer
    assert required_feature_level(report_upload()) == INPUT_WAITS


@pytest.mark.parametrize(
    ("level", "other_holder", "is_blamed"),
    [
        (SUPPORTED_FEATURE_LEVEL, "holder", False),
        (SUPPORTED_FEATURE_LEVEL, "second", False),
        (SUPPORTED_FEATURE_LEVEL, "voter", True),
        (SUPPORTED_FEATURE_LEVEL, "reader", True),
        (INPUT_WAITS - 1, "holder", True),
    ],
)
@pytest.mark.parametrize("ending", ["failure", "gang failure", "deadline"])
def test_a_node_is_blamed_only_if_it_could_have_got_the_file(
    level: int, other_holder: str, is_blamed: bool, ending: str
) -> None:
    cluster = create_cluster(level) if ending == "gang failure" else create_waiting_job(level)
    cluster.apply_steps(AddHolder(FILE, other_holder))
    if ending == "deadline":
        cluster.advance_time(WINDOW_MS, NODES)
    elif ending == "failure":
        cluster.apply_steps(fail_job("w", "infrastructure"))
    else:
        cluster.apply_steps(add_gang_work("w", inputs=INPUTS), assign_gang("w", "reader", "holder"))
        for job, error_class in zip(latest_members(cluster, "w"), ("infrastructure", "stopped"), strict=True):
            cluster.apply_steps(FailJob(job.job, job.fence, error_class, "no file"))
    assert get_penalties(cluster) == (is_blamed, int(is_blamed and ending != "deadline"))
    assert cluster.state.work["w"].attempts == 0


@pytest.mark.parametrize(
    ("level", "did_voter_hold_file", "failure_count"),
    [
        (SUPPORTED_FEATURE_LEVEL, False, 0),
        (SUPPORTED_FEATURE_LEVEL, True, 1),
        (GANG_EXCUSES - 1, False, 1),
        (GANG_EXCUSES - 1, True, 0),
    ],
)
def test_a_member_is_judged_by_the_holders_at_the_time_of_its_failure(
    level: int, did_voter_hold_file: bool, failure_count: int
) -> None:
    cluster = create_cluster(level)
    cluster.apply_steps(add_gang_work("w", inputs=INPUTS), assign_gang("w", "holder", "reader"))
    first, second = latest_members(cluster, "w")
    if did_voter_hold_file:
        cluster.apply_steps(AddHolder(FILE, "voter"))
    cluster.apply_steps(FailJob(second.job, second.fence, "infrastructure", "no file"))
    cluster.apply_steps(DropHolder(FILE, "voter") if did_voter_hold_file else AddHolder(FILE, "voter"))
    cluster = cluster.copy_via_snapshot()
    cluster.apply_steps(ReleaseJob(first.job, first.fence, "stopped"))
    assert cluster.state.work["w"].status == "pending"
    assert count_recorded_failures(cluster.state.peers["reader"]) == failure_count


@pytest.mark.parametrize(
    ("level", "code_holder", "is_blamed"),
    [
        (SUPPORTED_FEATURE_LEVEL, "holder", False),
        (SUPPORTED_FEATURE_LEVEL, "voter", True),
        (SUPPORTED_FEATURE_LEVEL, "reader", True),
        (INPUT_WAITS - 1, "holder", True),
    ],
)
def test_a_released_job_is_excused_only_by_code_that_another_node_did_not_deliver(
    level: int, code_holder: str, is_blamed: bool
) -> None:
    cluster, code = create_cluster(level), digest_of("code")
    cluster.apply_steps(
        RegisterArtifact(code, 1_000, "project", "", code_holder),
        change_setting("project/engine", ProjectVersions((ProjectVersion(code),), code)),
        change_setting("template/built", Template(("run",), project="engine")),
        add_work("w", template="built", inputs=INPUTS),
        assign_work("w", "reader"),
        ReleaseJob("w.1", 1, "cannot prepare the project"),
    )
    assert get_penalties(cluster) == (is_blamed, 0)


@pytest.mark.parametrize(
    ("level", "newest_holder", "older_holder", "is_blamed"),
    [
        (SUPPORTED_FEATURE_LEVEL, "voter", "holder", False),
        (SUPPORTED_FEATURE_LEVEL, "voter", "voter", True),
        (SUPPORTED_FEATURE_LEVEL, "voter", "reader", True),
        (SUPPORTED_FEATURE_LEVEL, "reader", "holder", True),
        (OLDER_CHECKPOINT_WAITS - 1, "voter", "holder", True),
    ],
)
def test_an_older_checkpoint_excuses_a_node_that_lacks_the_newest(
    level: int, newest_holder: str, older_holder: str, is_blamed: bool
) -> None:
    cluster, older, newest = create_cluster(level), digest_of("older"), digest_of("newest")
    cluster.apply_steps(add_work("w"), assign_work("w", "holder"), start_job("w"))
    cluster.apply_steps(SaveCheckpoint("w.1", 1, older, 5), AddHolder(older, "second"), AddHolder(older, older_holder))
    cluster.apply_steps(SaveCheckpoint("w.1", 1, newest, 5), AddHolder(newest, newest_holder))
    cluster.apply_steps(fail_job("w", "infrastructure"))
    cluster.advance_time(60_000, NODES).apply_steps(assign_work("w", "reader"), ReportJob("w.2", 2, "starting"))
    assert get_penalties(cluster.advance_time(WINDOW_MS, NODES)) == (is_blamed, 0)


def test_a_missing_file_excuses_neither_a_silent_agent_nor_a_job_that_ran() -> None:
    cluster = create_cluster()
    cluster.apply_steps(add_work("w", inputs=INPUTS), assign_work("w", "reader"))
    assert get_penalties(cluster.advance_time(WINDOW_MS, NODES)) == (True, 0)
    cluster = create_waiting_job()
    cluster.apply_steps(start_job("w"), fail_job("w", "infrastructure"))
    assert get_penalties(cluster) == (False, 1)


def test_missing_files_include_the_checkpoint_and_exclude_lost_files_and_those_of_the_gateway() -> None:
    def list_missing_digests() -> list[str]:
        return [row.digest for row in input_waits.iter_missing_files(cluster.state, cluster.job("w"))]

    cluster, checkpoint = create_waiting_job(), digest_of("checkpoint")
    cluster.apply_steps(start_job("w"), SaveCheckpoint("w.1", 1, checkpoint, 5))
    cluster.apply_steps(AddHolder(checkpoint, "second"), DropHolder(checkpoint, "reader"))
    assert list_missing_digests() == [FILE, checkpoint]
    cluster.apply_steps(DropHolder(FILE, "holder"))
    assert list_missing_digests() == [checkpoint]
    cluster.apply_steps(change_setting("host/remote", Host("second", "remote.example", "user")))
    assert not list(input_waits.iter_missing_files(cluster.state, replace(cluster.job("w"), peer="remote")))
