"""Checkpoints: which files an unfinished item keeps from attempt to attempt, and where they are uploaded."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from statemachine import queries
from statemachine.artifacts import checkpoint_needs
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder, ForgetArtifact, RegisterArtifact, ReportCorruptCopy
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import ReportCheckpointProblem, SaveCheckpoint
from statemachine.commands.peers import DrainPeer, JoinPeer
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.feature_levels import (
    CHECKPOINT_REPLICATION,
    CHECKPOINTS_AFTER_CANCELLATION,
    LASTING_CHECKPOINT_COPIES,
    SUPPORTED_FEATURE_LEVEL,
)
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Artifacts, Retention
from statemachine.types import Output
from statemachine.work import checkpoints
from tests.statemachine.nodes.test_ephemeral import ephemeral
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    build_peer_facts,
    change_setting,
    complete_job,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    start_job,
)

ONE, TWO = digest_of("one"), digest_of("two")


def saved(work: str, digest: str = ONE) -> Callable[[StateMachineCluster], Command]:
    def build(cluster: StateMachineCluster) -> Command:
        job = cluster.job(work)
        return SaveCheckpoint(job.job, job.fence, digest, 500)

    return build


def running(*more: object, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    steps = (
        define_template(),
        join_node("a"),
        join_node("b"),
        add_work("w"),
        assign_work("w", "a"),
        start_job("w"),
        *more,
    )
    return given(*steps, level=level)  # type: ignore[arg-type]


def test_the_next_attempt_on_another_node_is_given_the_checkpoint_and_who_has_it() -> None:
    cluster = running(saved("w"), fail_job("w", "preempted"), assign_work("w", "b"))
    (assignment,) = queries.node_job_assignments(cluster.state, "b")
    assert assignment.checkpoint is not None
    assert (assignment.checkpoint.digest, assignment.checkpoint.size_bytes) == (ONE, 500)
    assert [peer for peer, _ in assignment.checkpoint.holders] == ["a"]
    assert cluster.state.artifacts[ONE].kind == "checkpoint"


def test_a_first_attempt_has_none() -> None:
    (assignment,) = queries.node_job_assignments(running().state, "a")
    assert assignment.checkpoint is None


@pytest.mark.parametrize(
    ("level", "stored"), [(CHECKPOINT_REPLICATION - 1, [TWO]), (SUPPORTED_FEATURE_LEVEL, [ONE, TWO])]
)
def test_a_newer_checkpoint_takes_the_place_of_the_one_before(level: int, stored: list[str]) -> None:
    cluster = running(
        saved("w"), fail_job("w", "preempted"), assign_work("w", "b"), start_job("w"), saved("w", TWO), level=level
    )
    assert list(cluster.state.artifacts) == stored
    assert cluster.state.artifacts[TWO].holders == ("b",)
    cluster.when(fail_job("w", "preempted"), assign_work("w", "a"))
    (assignment,) = queries.node_job_assignments(cluster.state, "a")
    assert assignment.checkpoint is not None
    assert assignment.checkpoint.digest == TWO


def test_the_same_checkpoint_again_changes_nothing() -> None:
    cluster = running(saved("w"))
    assert cluster.apply_steps(saved("w")) is False


def test_a_completed_item_needs_no_checkpoint_and_what_it_publishes_is_left_alone() -> None:
    mine = Output("net.ckpt", TWO, 7, "checkpoint")
    cluster = running(saved("w"), complete_job("w", outputs=(mine,)))
    assert list(cluster.state.artifacts) == [TWO]
    cluster.apply_steps(change_setting("retention", Retention(work_ms=1_000)))
    cluster.advance_time(5_000)
    assert "w" not in cluster.state.work
    assert list(cluster.state.artifacts) == [TWO]


def test_a_checkpoint_goes_with_the_row_of_its_item() -> None:
    cluster = running(saved("w"), fail_job("w", "preempted"), CancelWork("w", "a test"))
    assert list(cluster.state.artifacts) == [ONE], "a retry would go on from it"
    cluster.apply_steps(change_setting("retention", Retention(work_ms=1_000)))
    cluster.advance_time(5_000)
    assert not cluster.state.artifacts


def test_a_checkpoint_removed_by_an_operator_is_not_required() -> None:
    cluster = running(saved("w"))
    cluster.machine.state.artifacts.pop(ONE)
    assert cluster.apply_steps(complete_job("w"))["published"]


def test_a_checkpoint_under_a_fence_that_is_over_is_refused() -> None:
    cluster = running(fail_job("w", "preempted"), assign_work("w", "b"))
    cluster.assert_refused(SaveCheckpoint("w.1", 1, ONE, 5), Code.ILLEGAL_TRANSITION, "w.1")
    cluster.assert_refused(SaveCheckpoint("w.2", 1, ONE, 5), Code.STALE_FENCE)


def test_an_item_that_was_cancelled_takes_no_checkpoint_below_level_5() -> None:
    cluster = running(CancelWork("w", "a test"), level=CHECKPOINTS_AFTER_CANCELLATION - 1)
    assert cluster.apply_steps(SaveCheckpoint("w.1", 1, ONE, 5)) is False
    assert not cluster.state.artifacts


def test_a_retry_on_another_node_resumes_from_what_the_cancelled_job_saved() -> None:
    nodes = (join_node(name) for name in "ab")
    cluster = given(define_template(), *nodes, add_work("w"), assign_work("w", "a"))
    cluster.apply_steps(start_job("w"), saved("w", ONE), CancelWork("w", "a test"), saved("w", TWO))
    cluster.apply_steps(fail_job("w", "stopped"), RetryWork("w"), assign_work("w", "b"))
    (assignment,) = queries.node_job_assignments(cluster.state, "b")
    assert assignment.checkpoint.digest == TWO


def test_a_job_that_completes_after_its_item_was_cancelled_leaves_no_checkpoint_behind() -> None:
    cluster = running(saved("w"), CancelWork("w", "a test"))
    assert cluster.apply_steps(complete_job("w"))["published"] is False
    assert not cluster.state.artifacts


def test_a_file_of_another_kind_is_no_checkpoint() -> None:
    cluster = running(RegisterArtifact(ONE, 500, "games", "hex8_2p", "a"))
    cluster.assert_refused(saved("w"), Code.CONFLICT, "games")


# --- feature level 4 ------------------------------------------------------------------------------

THREE, FOUR, FIVE = digest_of("three"), digest_of("four"), digest_of("five")


def kept(cluster: StateMachineCluster) -> list[str]:
    return [row.digest for row in checkpoints.retained_checkpoints(cluster.state, cluster.state.work["w"])]


def test_the_last_two_checkpoints_are_kept_across_attempts() -> None:
    cluster = running(saved("w", ONE), saved("w", TWO), saved("w", THREE))
    assert kept(cluster) == [THREE, TWO]
    cluster.apply_steps(fail_job("w", "preempted"), assign_work("w", "b"), start_job("w"), saved("w", FOUR))
    assert kept(cluster) == [FOUR, THREE]
    assert set(cluster.state.artifacts) == {FOUR, THREE}


def test_a_checkpoint_displaces_a_replicated_one_only_after_it_has_left_its_node() -> None:
    cluster = running(saved("w", ONE), AddHolder(ONE, "b"), saved("w", TWO), AddHolder(TWO, "b"))
    cluster.apply_steps(saved("w", THREE), saved("w", FOUR), saved("w", FIVE))
    assert kept(cluster) == [FIVE, FOUR, TWO, ONE]
    cluster.apply_steps(AddHolder(FOUR, "b"))
    assert kept(cluster) == [FIVE, FOUR, TWO]
    cluster.apply_steps(AddHolder(FIVE, "store:s3"))
    assert set(cluster.state.artifacts) == {FIVE, FOUR}


@pytest.mark.parametrize(
    ("level", "holder", "displaces"),
    [
        (SUPPORTED_FEATURE_LEVEL, "ephemeral", False),
        (SUPPORTED_FEATURE_LEVEL, "draining", False),
        (SUPPORTED_FEATURE_LEVEL, "storage", True),
        (LASTING_CHECKPOINT_COPIES - 1, "ephemeral", True),
        (LASTING_CHECKPOINT_COPIES - 1, "draining", True),
    ],
)
def test_a_copy_on_a_leaving_node_displaces_no_lasting_checkpoint(level: int, holder: str, displaces: bool) -> None:
    nodes = (
        ephemeral(join_node("ephemeral")),
        join_node("draining"),
        joined("storage", "follower", "storage"),
    )
    cluster = running(*nodes, DrainPeer("draining", True, "a test"), DrainPeer("storage", True, "a test"), level=level)
    cluster.apply_steps(saved("w", ONE), AddHolder(ONE, "b"))
    cluster.apply_steps(saved("w", TWO), AddHolder(TWO, holder), saved("w", THREE), AddHolder(THREE, holder))
    assert (ONE not in kept(cluster)) is displaces


def test_a_checkpoint_on_a_node_that_is_down_is_kept() -> None:
    cluster = running(saved("w", ONE), AddHolder(ONE, "b"))
    cluster.advance_time(cluster.state.timing.dead_after_ms + 2_000, beating=["a"])
    cluster.apply_steps(saved("w", TWO), saved("w", THREE), saved("w", FOUR))
    assert cluster.state.peers["b"].status is PeerStatus.DEAD
    assert kept(cluster) == [FOUR, THREE, ONE]


def test_a_copy_that_is_reported_as_damaged_does_not_count_as_replicated() -> None:
    cluster = running(saved("w", ONE), AddHolder(ONE, "b"), saved("w", TWO), AddHolder(TWO, "b"))
    cluster.apply_steps(ReportCorruptCopy(TWO, "b", "a"), saved("w", THREE), AddHolder(THREE, "b"))
    assert ONE in kept(cluster)


@pytest.mark.parametrize("seed", range(10))
def test_the_last_two_replicated_checkpoints_survive_any_order_of_saves_and_copies(seed: int) -> None:
    rng, cluster = random.Random(seed), running()
    order: list[str] = []
    replicated: set[str] = set()
    for step in range(60):
        if not order or rng.random() < 0.6:
            order.append(digest_of(str(step)))
            cluster.apply_steps(saved("w", order[-1]))
        elif rng.random() < 0.8:
            replicated.add(digest := rng.choice(kept(cluster)))
            cluster.apply_steps(AddHolder(digest, "store:s3"))
        else:
            cluster.apply_steps(fail_job("w", "lost"), assign_work("w", rng.choice("ab")), start_job("w"))
        assert set(cluster.state.artifacts) == {*order[-2:], *[d for d in order if d in replicated][-2:]}
        assert len(cluster.job("w").outputs) <= 5
    cluster.apply_steps(complete_job("w"))
    assert not cluster.state.artifacts


def test_all_checkpoints_of_a_cancelled_item_are_deleted_with_it() -> None:
    cluster = running(saved("w", ONE), AddHolder(ONE, "b"), saved("w", TWO), fail_job("w", "preempted"))
    cluster.apply_steps(
        assign_work("w", "b"), start_job("w"), saved("w", THREE), fail_job("w", "preempted"), CancelWork("w", "a test")
    )
    assert len(cluster.state.artifacts) == 3
    cluster.apply_steps(change_setting("retention", Retention(work_ms=1_000)))
    cluster.advance_time(5_000)
    assert not cluster.state.artifacts


def test_the_checkpoint_of_an_earlier_level_becomes_the_older_of_two() -> None:
    assert kept(
        running(
            saved("w", ONE),
            RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL),
            saved("w", TWO),
            level=CHECKPOINT_REPLICATION - 1,
        )
    ) == [TWO, ONE]


def test_the_older_checkpoint_is_assigned_when_the_newer_one_was_removed() -> None:
    cluster = running(saved("w", ONE), saved("w", TWO), ForgetArtifact(TWO, "a test"))
    (assignment,) = queries.node_job_assignments(cluster.state, "a")
    assert assignment.checkpoint is not None
    assert assignment.checkpoint.digest == ONE


def test_a_known_checkpoint_is_not_saved_again_and_never_shared_between_items() -> None:
    cluster = running(saved("w", ONE), saved("w", TWO), add_work("v"), assign_work("v", "b"))
    assert cluster.apply_steps(saved("w", ONE)) is False
    assert kept(cluster) == [TWO, ONE]
    cluster.assert_refused(saved("v", ONE), Code.CONFLICT)


def test_a_job_whose_lease_lapsed_does_not_displace_the_checkpoint_of_its_item() -> None:
    cluster = running(saved("w", ONE))
    job = cluster.job("w")
    cluster.advance_time(job.lease_ms + 2_000, beating=["b"]).apply_steps(assign_work("w", "b"))
    assert not cluster.apply_steps(SaveCheckpoint(job.job, job.fence, TWO, 5))
    cluster.apply_steps(ReportCheckpointProblem(job.job, job.fence, True, "gone"))
    assert (kept(cluster), cluster.job("w").job) == ([ONE], "w.2")


def test_results_and_uploads_of_kind_checkpoint_are_ordinary_files() -> None:
    cluster = running(saved("w", ONE), RegisterArtifact(TWO, 5, "checkpoint", "", "a"))
    state = cluster.state
    assert [checkpoints.is_deletable_checkpoint(state, state.artifacts[digest]) for digest in (ONE, TWO)] == [
        True,
        False,
    ]
    results = tuple(Output(digest, digest, 7, "checkpoint") for digest in (THREE, FOUR, FIVE))
    cluster.apply_steps(complete_job("w", outputs=results), AddHolder(FIVE, "b"), AddHolder(TWO, "b"))
    assert set(state.artifacts) == {TWO, THREE, FOUR, FIVE}
    assert not checkpoints.is_deletable_checkpoint(state, state.artifacts[THREE])


def test_problems_become_events_and_a_loss_is_the_reason_of_the_item() -> None:
    cluster = running(ReportCheckpointProblem("w.1", 1, False, "too large"))
    assert (cluster.events("CheckpointNotSaved"), cluster.state.work["w"].reason) == (["w"], "")
    cluster.apply_steps(ReportCheckpointProblem("w.1", 1, True, "gone"))
    assert (cluster.events("CheckpointLost"), cluster.state.work["w"].reason) == (["w"], "gone")
    cluster.apply_steps(CancelWork("w", "a test"), ReportCheckpointProblem("w.1", 1, True, "gone"))
    assert cluster.state.work["w"].reason == "a test"
    cluster.apply_steps(complete_job("w"))
    cluster.assert_refused(ReportCheckpointProblem("w.1", 1, True, "gone"), Code.ILLEGAL_TRANSITION)


def joined(name: str, role: str, *labels: str, address: str = "") -> JoinPeer:
    return JoinPeer(name, 1, "boot", role, address or f"http://{name}:1", build_peer_facts(labels=labels))


def targets(cluster: StateMachineCluster) -> list[str]:
    return [peer.peer for peer in checkpoint_needs.list_nodes_to_replicate_checkpoint_to(cluster.state, ONE)]


def test_a_drained_voter_is_the_last_choice_for_a_checkpoint() -> None:
    nodes = joined("own", "follower"), joined("drained", "voter"), DrainPeer("drained", True)
    cluster = given(*nodes, add_work("w"), assign_work("w", "own"), start_job("w"), saved("w"))
    assert targets(cluster) == ["drained"]
    cluster.apply_steps(AddHolder(ONE, "drained"))
    assert targets(cluster) == []
    cluster.apply_steps(joined("other", "voter"))
    assert targets(cluster) == ["other"]


@pytest.mark.parametrize("origin", ["own", "host"])
def test_a_checkpoint_is_uploaded_to_another_machine_even_from_a_storage_node(origin: str) -> None:
    own, host = joined("own", "voter", "storage"), joined("host", "ssh", address="http://own:1")
    others = joined("voter", "voter"), joined("storage", "follower", "storage"), joined("worker", "follower")
    cluster = given(own, host, *others, add_work("w"), assign_work("w", origin), start_job("w"), saved("w"))
    cluster.apply_steps(AddHolder(ONE, "own"), AddHolder(ONE, "worker"))
    assert targets(cluster) == ["storage", "voter"]
    cluster.apply_steps(DrainPeer("storage", True, "a test"))
    assert targets(cluster) == ["voter", "storage"]
    cluster.apply_steps(AddHolder(ONE, "voter"))
    assert targets(cluster) == []


def test_a_checkpoint_is_not_uploaded_to_an_ephemeral_storage_node() -> None:
    pod = ephemeral(joined("ephemeral", "follower", "storage"))
    cluster = running(pod, joined("voter", "voter"), saved("w"), AddHolder(ONE, "ephemeral"))
    assert targets(cluster) == ["voter"]


def test_nothing_is_uploaded_that_is_deleted_or_of_which_no_copy_is_wanted() -> None:
    cluster = running(joined("voter", "voter"))
    assert targets(cluster) == []
    cluster.apply_steps(saved("w"))
    assert targets(cluster) == ["voter"]
    cluster.apply_steps(change_setting("artifacts", Artifacts(copies={"checkpoint": 0})))
    assert targets(cluster) == []
