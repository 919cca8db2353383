"""Results stop short of the space in which a storage node keeps the games."""

from __future__ import annotations

import pytest

from statemachine.artifacts.replication import plan_copies
from statemachine.artifacts.result_copies import list_upload_targets
from statemachine.artifacts.result_space import list_nodes_that_hold_back_lines
from statemachine.commands.artifacts import DropHolder, RegisterArtifact
from statemachine.feature_levels import KEPT_RESULTS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.settings import Artifacts
from tests.support.command_archives import build_archive, complete_with_archive
from tests.support.state_machine import StateMachineCluster, assign_work, change_setting, digest_of, given, join_node
from tests.support.sweep_steps import add_lines

STORAGE = ("storage",)


def store(size_bytes: int, node: str = "a", kind: str = SWEEP_RESULTS) -> RegisterArtifact:
    return RegisterArtifact(digest_of(f"{kind} {size_bytes}"), size_bytes, kind, "", node)


def list_full_nodes(cluster: StateMachineCluster) -> list[str]:
    return [peer.peer for peer in list_nodes_that_hold_back_lines(cluster.state)]


@pytest.mark.parametrize(
    ("result_bytes", "other_bytes", "is_full"),
    [(700, 0, False), (701, 0, True), (199, 601, False), (200, 600, True), (0, 1_000, False)],
)
def test_results_fill_70_percent_of_a_quota_or_as_much_as_remains_free(result_bytes, other_bytes, is_full):
    cluster = given(
        join_node("a", labels=STORAGE, store_bytes=1_000), store(result_bytes), store(other_bytes, kind="x")
    )
    assert bool(list_full_nodes(cluster)) == is_full


@pytest.mark.parametrize(
    ("result_bytes", "free_bytes", "is_full"), [(500, 100, False), (500, 99, True), (49, 50, False), (50, 50, True)]
)
def test_results_leave_two_margins_of_a_disk_or_as_much_as_they_take(result_bytes, free_bytes, is_full):
    cluster = given(join_node("a", labels=STORAGE, disk_bytes=1_000, disk_free_bytes=free_bytes), store(result_bytes))
    assert bool(list_full_nodes(cluster)) == is_full


def test_an_archive_that_fits_on_no_storage_node_counts_unless_it_is_lost():
    cluster = given(join_node("a", labels=STORAGE, store_bytes=1_000), join_node("b"), store(2_000, "b"))
    assert list_full_nodes(cluster) == ["a"]
    cluster.apply_steps(DropHolder(store(2_000).digest, "b"))
    assert list_full_nodes(cluster) == []


def test_a_full_node_is_spared_and_holds_nothing_back_while_the_others_can_take_all_copies():
    cluster = given(join_node("a", labels=STORAGE, store_bytes=1_000), join_node("b", labels=STORAGE), store(800))
    assert list_full_nodes(cluster) == ["a"]
    cluster.apply_steps(join_node("c", labels=STORAGE), join_node("worker"), add_lines(*range(1, 10)))
    assert list_full_nodes(cluster) == []
    for number in range(1, 9):
        cluster.apply_steps(*complete_with_archive(f"grid-{number}", build_archive(str(number), 1), "worker"))
    assert {copy.target for copy in plan_copies(cluster.state).copies} == {"b", "c"}
    cluster.apply_steps(assign_work("grid-9", "worker"))
    assert list_upload_targets(cluster.state, cluster.job("grid-9"), build_archive("9", 1))[-1].name == "a"


def test_nothing_is_held_back_without_required_copies_or_before_a_sweep_can_be_deleted():
    steps = join_node("a", labels=STORAGE, store_bytes=1_000), store(800)
    assert list_full_nodes(given(*steps, level=KEPT_RESULTS - 1)) == []
    assert list_full_nodes(given(*steps, change_setting("artifacts", Artifacts(copies={SWEEP_RESULTS: 0})))) == []
