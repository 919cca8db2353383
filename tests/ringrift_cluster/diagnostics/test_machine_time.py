"""Each second of each slot belongs to one account, and a node that mostly loses its time raises an alert."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import asdict

from ringrift_cluster.diagnostics import machine_time
from ringrift_cluster.diagnostics.lost_time import describe_obstacle_to_more_machines, is_fleet_waiting_for_files
from ringrift_cluster.diagnostics.machine_time import PERIOD_MS, get_fleet_time
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.lost_time import find_lost_time
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.jobs import (
    CompleteJob,
    FailJob,
    ReleaseJob,
    ReplaceLateJob,
    ReportInputTransfer,
    ReportJob,
    SaveCheckpoint,
    StartOutputUpload,
)
from statemachine.commands.peers import DrainGpu, DrainPeer
from statemachine.settings import Machine, Timing
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.support.messages import mentions
from tests.support.outages import pass_outage
from tests.support.replacements import TRAINING, address_job
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    model_file,
    start_job,
)

MINUTE_MS = 60_000
#: No job or node expires in these tests.
PATIENT = Timing(start_within_ms=10**8, suspect_after_ms=10**8, dead_after_ms=10**9, lease_ms={"default": 10**10})
ASSIGN = add_work("w"), assign_work("w", "a")
START_UPLOAD = address_job(StartOutputUpload, "w.1", digest_of("model"), 100, "b", False)
FAIL = fail_job("w", "infrastructure")


def live_through(*story: Step | float, nodes: str = "a", slots: int = 1, gpus: int = 0) -> StateMachineCluster:
    """Apply steps, and let each number pass as minutes."""
    joins = (join_node(name, slots, gpus) for name in nodes)
    cluster = given(change_setting("timing", PATIENT), define_template(), *joins)
    for part in story:
        if isinstance(part, int | float):
            cluster.advance_time(int(part * MINUTE_MS))
        else:
            cluster.apply_steps(part)
    return cluster


def read_accounts(cluster: StateMachineCluster) -> dict[str, int]:
    state = cluster.copy_via_snapshot().state
    shares = asdict(get_fleet_time(state).compute_shares(state.peers.values()))
    return {name: round(share) for name, share in shares.items() if round(share)}


@pytest.mark.parametrize(
    ("story", "accounts"),
    [
        pytest.param((10,), {"idle": 100}, id="no job"),
        pytest.param((2, *ASSIGN, 8), {"idle": 20, "inputs": 80}, id="still waiting"),
        pytest.param((*ASSIGN, 1, start_job("w"), 30), {"programs": 100}, id="older than the period"),
        pytest.param(
            (*ASSIGN, start_job("w"), 30, complete_job("w"), 4), {"programs": 60, "idle": 40}, id="long and finished"
        ),
        pytest.param(
            (*ASSIGN, 1, start_job("w"), 7, complete_job("w", output_ms=2 * MINUTE_MS), 2),
            {"inputs": 10, "programs": 50, "outputs": 20, "idle": 20},
            id="all phases",
        ),
        pytest.param((*ASSIGN, start_job("w"), 3, START_UPLOAD, 7), {"programs": 30, "outputs": 70}, id="uploading"),
        pytest.param(
            (*ASSIGN, start_job("w"), 3, START_UPLOAD, 7, FAIL), {"discarded": 30, "outputs": 70}, id="failed upload"
        ),
        pytest.param(
            (*ASSIGN, start_job("w"), 10, address_job(SaveCheckpoint, "w.1", digest_of("save"), 10), FAIL),
            {"programs": 100},
            id="failed with a checkpoint",
        ),
        pytest.param((DrainPeer("a", True), 10), {"idle": 100}, id="drained by an operator"),
        pytest.param((*ASSIGN, start_job("w"), 1), {"programs": 100}, id="new node"),
    ],
)
def test_the_accounts_of_one_slot(story: tuple[Step | float, ...], accounts: dict[str, int]) -> None:
    assert read_accounts(live_through(*story)) == accounts


def test_a_job_is_charged_for_each_of_its_slots() -> None:
    job = add_work("w", needs=Needs(cpu_slots=3)), assign_work("w", "a"), start_job("w")
    assert read_accounts(live_through(*job, 10, slots=4)) == {"programs": 75, "idle": 25}


def test_a_shared_gpu_counts_once_and_only_an_automatic_drain_is_a_loss() -> None:
    needs = Needs(gpus=1, vram_bytes=1 << 30)
    jobs = (step for name in "vw" for step in (add_work(name, needs=needs), assign_work(name, "a", ("gpu0",))))
    drains = [DrainGpu("a", gpu, True, is_automatic=gpu != "gpu2") for gpu in ("gpu0", "gpu1", "gpu2")]
    cluster = live_through(*jobs, start_job("v"), *drains, 10, slots=8, gpus=4)
    assert read_accounts(cluster) == {"programs": 25, "out_of_service": 25, "idle": 50}


@pytest.mark.parametrize(("gpus", "accounts"), [(0, {"programs": 25, "idle": 75}), (1, {"idle": 100})])
def test_the_total_includes_idle_nodes_and_prefers_gpus(gpus: int, accounts: dict[str, int]) -> None:
    assert read_accounts(live_through(join_node("b", 3, gpus), *ASSIGN, start_job("w"), 10)) == accounts


def test_too_many_jobs_shorten_the_period(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_time, "MAX_FINISHED_JOBS", 3)
    jobs = ((add_work(name), assign_work(name, "a"), start_job(name), 1, complete_job(name)) for name in "uvwxy")
    assert read_accounts(live_through(*(part for job in jobs for part in job))) == {"programs": 100}


@pytest.mark.parametrize("seed", range(3))
def test_the_accounts_add_up_to_the_capacity(seed: int) -> None:
    rng, cluster = random.Random(seed), live_through(10, slots=3)
    for number in range(30):
        name = f"w{number}"
        if len(job_ids := cluster.state.index.live_jobs_of("a")) == 3:
            finish = rng.choice((complete_job, lambda work: fail_job(work, "preempted")))
            cluster.apply_steps(finish(cluster.state.jobs[rng.choice(job_ids)].work))
        cluster.apply_steps(add_work(name), assign_work(name, "a"), *[start_job(name)] * rng.randrange(2))
        cluster.advance_time(rng.randrange(MINUTE_MS))
        time = get_fleet_time(cluster.state).total
        assert sum(time.account_ms) == 3 * PERIOD_MS
        assert all(0 <= faulty <= total for faulty, total in zip(time.faulty_ms, time.account_ms, strict=True))


DOWNLOAD = (
    RegisterArtifact(digest_of("code"), 100, "model", CONFIG, "b"),
    ReportInputTransfer("a", ("w.1",), digest_of("code"), "b", "a", 50),
)
TIMEOUT = address_job(ReleaseJob, "w.1", "it has not started in time")
RETRY = TIMEOUT, 0.2, assign_work("w", "a")
VERSION = ProjectVersion("b" * 64)
AWAIT_CODE = (
    RegisterArtifact(VERSION.digest, 100, "project", "", "b"),
    change_setting("project/othello", ProjectVersions((VERSION,), VERSION.digest)),
    change_setting(f"template/{TEMPLATE}", Template(("play",), project="othello")),
    *ASSIGN,
    address_job(ReportJob, "w.1", "starting"),
)
BUILD = *AWAIT_CODE, AddHolder(VERSION.digest, "a")
RACE = TRAINING, assign_work("w", "b"), start_job("w"), address_job(ReplaceLateJob, "w.1", "it is late")


@pytest.mark.parametrize(
    ("story", "nodes"),
    [
        pytest.param((*ASSIGN, 4.9), [], id="under half"),
        pytest.param((*ASSIGN, 5.1), ["a"], id="no input arrives"),
        pytest.param((*ASSIGN, 9, *DOWNLOAD), [], id="first download advances"),
        pytest.param((*ASSIGN, 9, start_job("w"), 1), [], id="first download has ended"),
        pytest.param((*ASSIGN, 7, *DOWNLOAD, 2), ["a"], id="first download stalls"),
        pytest.param((*ASSIGN, 5, *RETRY, 4), ["a"], id="no first job gets its input"),
        pytest.param((*ASSIGN, 6, *RETRY, 3, start_job("w")), [], id="first download outlasts a job"),
        pytest.param((*AWAIT_CODE, 9), ["a"], id="code does not arrive"),
        pytest.param((*BUILD, 9), [], id="first build"),
        pytest.param((*BUILD, 9, TIMEOUT, 1), [], id="first build outlasts its job"),
        pytest.param((61, *BUILD, 9), [], id="build on an old node"),
        pytest.param((61, *BUILD, 9, start_job("w"), 1), [], id="build on an old node has ended"),
        pytest.param(
            (*ASSIGN, start_job("w"), 1, FAIL, 1, ASSIGN[1], 7, start_job("w")), ["a"], id="second job has waited"
        ),
        pytest.param((61, *ASSIGN, 8, start_job("w"), 1), ["a"], id="later download has ended"),
        pytest.param((*BUILD[:1], 61, *BUILD[1:], 8, start_job("w"), 1), ["a"], id="job of old code has waited"),
        pytest.param((61, *ASSIGN, 9, *DOWNLOAD), ["a"], id="later download trickles"),
        pytest.param((*ASSIGN, start_job("w"), 1, START_UPLOAD, 9), ["a"], id="upload stalls"),
        pytest.param((*ASSIGN, start_job("w"), 9, FAIL), ["a"], id="long job fails"),
        pytest.param((*ASSIGN, start_job("w"), 9, FAIL, 6), [], id="long ago"),
        pytest.param((*ASSIGN, 9, DrainPeer("a", True)), [], id="acknowledged"),
        pytest.param(
            (
                *(*RACE, assign_work("w", "a"), start_job("w"), 9),
                address_job(CompleteJob, "w.1", outputs=(model_file("m"),)),
                address_job(FailJob, "w.2", "stopped", "it has lost"),
            ),
            [],
            id="replacement loses",
        ),
    ],
)
def test_the_nodes_that_raise_the_alert(story: tuple[Step | float, ...], nodes: list[str]) -> None:
    state = live_through(*story, nodes="ab").state
    assert get_fleet_time(state).wasteful_nodes == nodes
    assert [alert.count for alert in group_into_alerts(find_lost_time(state))] == [1] * len(nodes)


def test_very_short_jobs_raise_no_alert_but_more_machines_are_not_recommended() -> None:
    names = [f"w{number}" for number in range(24)]
    jobs = ((add_work(name), assign_work(name, "a"), 0.4, start_job(name), complete_job(name)) for name in names)
    fleet_time = get_fleet_time(live_through(61, *(part for job in jobs for part in job)).state)
    assert not fleet_time.wasteful_nodes
    assert describe_obstacle_to_more_machines(fleet_time)


def test_the_alert_names_the_node_and_the_hourly_cost_of_the_loss() -> None:
    cluster = live_through(change_setting("machine/a", Machine(cents=200)), 2, *ASSIGN, 8)
    (alert,) = group_into_alerts(find_lost_time(cluster.state))
    assert mentions(alert.sentence, "a", 80, "1.60")


@pytest.mark.parametrize(
    ("nodes", "waiting", "is_waiting"), [("a", "a", False), ("abcd", "ab", False), ("abc", "ab", True)]
)
def test_a_fleet_waits_for_files_if_most_of_its_nodes_do(nodes: str, waiting: str, is_waiting: bool) -> None:
    jobs = (step for name in waiting for step in (add_work(name), assign_work(name, name)))
    fleet_time = get_fleet_time(live_through(*jobs, 9, nodes=nodes).state)
    assert is_fleet_waiting_for_files(fleet_time, len(nodes)) == is_waiting


@pytest.mark.parametrize(("run_minutes", "accounts"), [(2, {"idle": 100}), (11, {"programs": 40, "idle": 60})])
def test_an_outage_is_idle_time_once_the_program_has_ended(run_minutes: int, accounts: dict[str, int]) -> None:
    cluster = live_through(*ASSIGN, start_job("w"), 1)
    pass_outage(cluster, 16 * MINUTE_MS)
    cluster.apply_steps(complete_job("w", run_ms=run_minutes * MINUTE_MS, output_ms=(17 - run_minutes) * MINUTE_MS))
    assert read_accounts(cluster) == accounts
    assert not group_into_alerts(find_lost_time(cluster.state))


def test_a_job_that_outlasts_an_outage_has_worked_during_it() -> None:
    cluster = live_through(*ASSIGN, start_job("w"), 1)
    pass_outage(cluster, 16 * MINUTE_MS)
    assert read_accounts(cluster.advance_time(2_000, beating=["a"])) == {"programs": 100}
