"""A job whose program has ended waits for a second copy of its model, and that wait is never its failure."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import asdict, replace

from statemachine.artifacts.result_copies import list_upload_targets, select_irreplaceable_outputs
from statemachine.commands.artifacts import RegisterArtifact, ReportCorruptCopy
from statemachine.commands.jobs import ReportOutputUpload, StartOutputUpload
from statemachine.commands.peers import DrainPeer, JoinEphemeralPeer, JoinPeer, LeavePeer, RemovePeer
from statemachine.errors import Code
from statemachine.feature_levels import OUTPUT_UPLOADS, SUPPORTED_FEATURE_LEVEL
from statemachine.jobs import hung_jobs
from statemachine.schema.artifacts import SWEEP_RESULTS, TRAINING_STATE
from statemachine.schema.jobs import Actual
from statemachine.settings import Artifacts, Machine, Rented, Timing
from statemachine.types import Output
from statemachine.work.chains import NEXT_ITEM
from tests.statemachine.invariants import check_indexes
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    games_file,
    given,
    join_node,
    model_file,
    start_job,
)

MODEL, GAMES = model_file("model"), games_file("games", 5)
STATE = replace(model_file("state"), kind=TRAINING_STATE)
BUCKET = "store:toy"
LEASE_MS = 10_000
TIMING = Timing(heartbeat_ms=2_000, grace_ms=1_000, lease_ms={"default": LEASE_MS}, hung_floor_ms=1_000)


def join_voter(name: str, **facts: Any) -> JoinPeer:
    return replace(join_node(name, **facts), role="voter")


def start_training(
    *steps: Step, node: str = "gpu", level: int = SUPPORTED_FEATURE_LEVEL, **item: Any
) -> StateMachineCluster:
    nodes = join_voter("voter"), join_node("gpu", labels=(BUCKET,))
    cluster = given(change_setting("timing", TIMING), *nodes, level=level).advance_time(1)
    cluster.apply_steps(*steps, add_work("w", "training", **item), assign_work("w", node), start_job("w"))
    return cluster


def start_upload(target: str = "voter", digest: str = MODEL.digest) -> Step:
    return lambda cluster: StartOutputUpload("w.1", cluster.job("w").fence, digest, MODEL.size_bytes, target)


def report_copy(target: str = "voter", digest: str = MODEL.digest, by: str = "gpu") -> ReportOutputUpload:
    return ReportOutputUpload(by, "w.1", digest, target, is_stored=True)


def test_the_completion_registers_the_copy_of_each_output() -> None:
    cluster = start_training()
    cluster.apply_steps(start_upload(), report_copy(by="voter"))
    cluster.apply_steps(start_upload(BUCKET, STATE.digest), report_copy(BUCKET, STATE.digest))
    assert not cluster.state.artifacts
    cluster = cluster.copy_via_snapshot()
    cluster.apply_steps(complete_job("w", outputs=(MODEL, STATE, GAMES)))
    holders = [cluster.state.artifacts[output.digest].holders for output in (MODEL, STATE, GAMES)]
    assert holders == [("gpu", "voter"), ("gpu", BUCKET), ("gpu",)]
    finished_job = cluster.job("w")
    cluster.advance_time(1).apply_steps(start_upload(), report_copy(BUCKET, STATE.digest))
    assert cluster.job("w") == finished_job
    check_indexes(cluster.state)


UNPROVEN_COPIES = {
    "unfinished": (start_upload(), replace(report_copy(), is_stored=False, done_bytes=MODEL.size_bytes)),
    "failed": (start_upload(), replace(report_copy(), is_stored=False, error="full")),
    "not started": (report_copy(),),
    "reported by a third node": (start_upload(), report_copy(by="other")),
    "of another target": (start_upload(), report_copy("other")),
    "started again": (start_upload(), report_copy(), start_upload()),
    "on a removed node": (start_upload("other"), report_copy("other"), LeavePeer("other", 1, ""), RemovePeer("other")),
    "in a bucket without access": (start_upload("store:other"), report_copy("store:other")),
}


@pytest.mark.parametrize("case", UNPROVEN_COPIES)
def test_an_unproven_copy_is_not_registered(case: str) -> None:
    cluster = start_training(join_node("other"))
    cluster.apply_steps(*UNPROVEN_COPIES[case], complete_job("w", outputs=(MODEL,)))
    assert cluster.state.artifacts[MODEL.digest].holders == ("gpu",)


def test_a_job_cannot_clear_the_doubt_about_the_copy_of_another_node() -> None:
    registration = RegisterArtifact(MODEL.digest, MODEL.size_bytes, "model", CONFIG, "voter")
    cluster = start_training(registration, ReportCorruptCopy(MODEL.digest, "voter", "gpu"))
    cluster.apply_steps(start_upload(), report_copy(), complete_job("w", outputs=(MODEL,)))
    assert cluster.state.artifacts[MODEL.digest].doubted == ("voter",)


def test_a_reported_upload_outlasts_the_timeout_and_is_no_hang() -> None:
    earlier_jobs: list[Step] = []
    for name in map(str, range(hung_jobs.MIN_GAP_SAMPLES)):
        earlier_jobs += add_work(name, "training"), assign_work(name, "gpu"), start_job(name)
        earlier_jobs.append(complete_job(name, outputs=(model_file(name),)))
    cluster = start_training(*earlier_jobs, timeout_ms=LEASE_MS).advance_time(2_000, beating=["gpu"])
    assert hung_jobs.explain_if_hung(cluster.state, cluster.job("w"))
    cluster.apply_steps(start_upload())
    for _ in range(6):
        cluster.advance_time(LEASE_MS // 2, beating=["gpu"]).apply_steps(replace(report_copy(), is_stored=False))
        assert cluster.job("w").actual is Actual.RUNNING
        assert not hung_jobs.explain_if_hung(cluster.state, cluster.job("w"))
    cluster.advance_time(LEASE_MS + 1_000, beating=["gpu"])
    lost_job = cluster.state.jobs["w.1"]
    cluster.assert_refused(StartOutputUpload("w.1", lost_job.fence, MODEL.digest, 1, "voter"), Code.STALE_FENCE)


def test_an_upload_shows_that_the_program_has_run() -> None:
    cluster = given(join_node("gpu"), add_work("w", "training"), assign_work("w", "gpu"), start_upload())
    assert (cluster.job("w").actual, cluster.state.work["w"].attempts) == (Actual.RUNNING, 1)


def select_outputs(cluster: StateMachineCluster) -> list[Any]:
    return select_irreplaceable_outputs(cluster.state, cluster.state.work["w"], cluster.job("w"), [MODEL, STATE, GAMES])


@pytest.mark.parametrize(
    ("node", "copies", "waits"),
    [("gpu", 2, True), ("voter", 2, True), ("gpu", 1, True), ("voter", 1, False), ("gpu", 0, False)],
)
def test_models_and_states_wait_unless_the_settings_ask_for_no_other_copy(node: str, copies: int, waits: bool) -> None:
    cluster = start_training(change_setting("artifacts", Artifacts(copies={"model": copies})), node=node)
    assert select_outputs(cluster) == [MODEL, STATE] * waits


@pytest.mark.parametrize(("node", "copies", "waits"), [("gpu", 1, True), ("voter", 1, False), ("voter", 2, True)])
def test_the_results_of_a_sweep_wait_for_their_copies_on_storage(node: str, copies: int, waits: bool) -> None:
    cluster = start_training(change_setting("artifacts", Artifacts(copies={"default": copies})), node=node)
    archive = Output("lines", MODEL.digest, 1, SWEEP_RESULTS)
    selected = select_irreplaceable_outputs(cluster.state, cluster.state.work["w"], cluster.job("w"), [archive])
    assert selected == [archive] * waits


def test_all_outputs_wait_if_a_later_stage_makes_the_model_from_them() -> None:
    assert select_outputs(start_training(params={NEXT_ITEM: "export"})) == [MODEL, STATE, GAMES]


def test_no_output_waits_while_the_cluster_cannot_follow_the_upload() -> None:
    assert select_outputs(start_training(level=OUTPUT_UPLOADS - 1)) == []


def test_the_order_of_the_targets() -> None:
    cluster = start_training(
        join_voter("drained"),
        DrainPeer("drained", True),
        join_voter("full", store_bytes=1),
        join_node("follower"),
        join_node("storage", labels=("storage",)),
        join_node("rented", labels=("storage",)),
        change_setting("machine/rented", Machine(rented=Rented("gpu"))),
        JoinEphemeralPeer(**asdict(join_node("ephemeral"))),
        replace(join_node("hidden"), address=""),
    )
    targets = list_upload_targets(cluster.state, cluster.job("w"), MODEL)
    assert [target.name for target in targets] == ["storage", "voter", BUCKET, "follower", "full", "drained"]
    assert not any(target.must_fetch for target in targets)


def test_a_follower_fetches_the_output_of_a_voter_until_the_follower_is_dead() -> None:
    cluster = start_training(node="voter")
    (target,) = list_upload_targets(cluster.state, cluster.job("w"), MODEL)
    assert (target.name, target.must_fetch) == ("gpu", True)
    cluster.advance_time(TIMING.dead_after_ms + 2_000, beating=["voter"])
    assert list_upload_targets(cluster.state, cluster.state.jobs["w.1"], MODEL) == []
