"""The copies and the lifetime of the archives with the results of lines and `run` commands."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from statemachine.artifacts.replication import plan_copies
from statemachine.artifacts.result_copies import select_irreplaceable_outputs
from statemachine.commands.artifacts import DropHolder
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.work import CancelWork, RetryWork, RunCommand
from statemachine.deletion.details import PASS_INTERVAL_MS
from statemachine.feature_levels import KEPT_RESULTS, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.settings import Artifacts, Controller, Retention
from statemachine.types import Input
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.command_archives import build_archive, complete_shared_job, complete_with_archive, fail_with_archive
from tests.support.state_machine import StateMachineCluster, add_work, assign_work, change_setting, given, join_node
from tests.support.sweep_steps import add_lines

RETENTION_MS = 2 * PASS_INTERVAL_MS
ARCHIVE, OTHER = build_archive("archive"), build_archive("other")
RUN = RunCommand("run-1", ("true",), 60_000)
READER = add_work("report", "report", "", inputs=(Input("all", ARCHIVE.digest),))


def given_nodes(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    retention = change_setting("retention", Retention(work_ms=RETENTION_MS))
    return given(join_node("a", labels=("storage",)), join_node("b"), retention, level=level)


@pytest.fixture
def cluster() -> Iterator[StateMachineCluster]:
    cluster = given_nodes()
    yield cluster
    assert cluster.machine.internal_errors == 0, cluster.machine.last_internal_error
    check_rows(cluster.state)
    check_indexes(cluster.state)


def list_archives_after(cluster: StateMachineCluster, duration_ms: int) -> set[str]:
    return set(cluster.advance_time(duration_ms, "ab").state.artifacts)


@pytest.mark.parametrize("end_job", [complete_with_archive, fail_with_archive])
@pytest.mark.parametrize(("item", "name"), [(add_lines(1), "grid-1"), (RUN, RUN.work)])
def test_results_on_the_only_storage_node_get_a_second_copy(cluster, item, name, end_job):
    cluster.apply_steps(item, *end_job(name, ARCHIVE))
    assert [copy.target for copy in plan_copies(cluster.state).copies] == ["b"]


@pytest.mark.parametrize(
    ("level", "copies", "is_awaited"),
    [
        (SUPPORTED_FEATURE_LEVEL, {}, True),
        (SUPPORTED_FEATURE_LEVEL, {SWEEP_RESULTS: 1}, False),
        (KEPT_RESULTS - 1, {}, False),
    ],
)
def test_a_line_on_a_storage_node_waits_for_its_second_copy_like_a_model(level, copies, is_awaited):
    cluster = given_nodes(level)
    rules = Artifacts(copies=Artifacts().copies | copies)
    cluster.apply_steps(change_setting("artifacts", rules), add_lines(1), assign_work("grid-1", "a"))
    line, job = cluster.state.work["grid-1"], cluster.job("grid-1")
    assert bool(select_irreplaceable_outputs(cluster.state, line, job, [ARCHIVE])) == is_awaited


def test_a_sweep_keeps_its_lines_and_results_while_other_items_expire(cluster):
    cluster.apply_steps(add_lines(1, 2), *complete_shared_job(1, 2, archive=ARCHIVE, last_archive=OTHER))
    cluster.apply_steps(RUN, CancelWork(RUN.work))
    assert list_archives_after(cluster, RETENTION_MS + 2_000) == {ARCHIVE.digest, OTHER.digest}
    assert set(cluster.state.work) == {"grid-1", "grid-2"}
    assert not cluster.state.index.queued["work"]
    assert not cluster.copy_via_snapshot().state.index.queued["work"]


@pytest.mark.parametrize("end_job", [complete_with_archive, fail_with_archive])
def test_the_results_of_a_command_expire_with_its_item(cluster, end_job):
    cluster.apply_steps(RUN, *end_job(RUN.work, ARCHIVE))
    assert list_archives_after(cluster, RETENTION_MS - 1) == {ARCHIVE.digest}
    assert list_archives_after(cluster, 1) == set()
    assert cluster.events("ArtifactForgotten") == [ARCHIVE.digest]


def test_identical_results_expire_with_the_last_of_their_commands(cluster):
    cluster.apply_steps(RUN, *complete_with_archive(RUN.work, ARCHIVE))
    cluster.advance_time(1, "ab")
    cluster.apply_steps(RunCommand("run-2", ("true",), 60_000), *complete_with_archive("run-2", ARCHIVE))
    assert list_archives_after(cluster, RETENTION_MS - 1) == {ARCHIVE.digest}
    assert list_archives_after(cluster, 1) == set()


@pytest.mark.parametrize("step", [READER, change_setting("controller/retention", Controller(enabled=False))])
def test_results_outlast_their_command_if_an_item_reads_them_or_all_files_are_kept(cluster, step):
    cluster.apply_steps(RUN, *complete_with_archive(RUN.work, ARCHIVE), step)
    assert list_archives_after(cluster, RETENTION_MS) == {ARCHIVE.digest}
    assert RUN.work not in cluster.state.work


def test_the_output_of_a_template_does_not_expire_whatever_its_kind(cluster):
    cluster.apply_steps(add_work("mine", "report", ""), *complete_with_archive("mine", ARCHIVE))
    assert list_archives_after(cluster, RETENTION_MS) == {ARCHIVE.digest}


def test_an_upgrade_keeps_the_remaining_lines_and_the_archives_without_a_name():
    cluster = given_nodes(KEPT_RESULTS - 1)
    cluster.apply_steps(add_lines(1), *complete_with_archive("grid-1", ARCHIVE))
    cluster.advance_time(RETENTION_MS + 2_000, "ab")
    cluster.apply_steps(add_lines(1, work_type="b"), *complete_with_archive("b-1", OTHER))
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), DropHolder(ARCHIVE.digest, "a"))
    assert list_archives_after(cluster, RETENTION_MS + 2_000) == {ARCHIVE.digest, OTHER.digest}
    assert set(cluster.state.work) == {"b-1"}


@pytest.mark.parametrize("later_steps", [(), complete_with_archive("grid-1", OTHER)])
def test_a_lost_archive_is_forgotten_once_all_its_lines_have_been_retried(cluster, later_steps):
    cluster.apply_steps(add_lines(1, 2), *fail_with_archive("grid-1", ARCHIVE), *fail_with_archive("grid-2", ARCHIVE))
    cluster.apply_steps(DropHolder(ARCHIVE.digest, "a"), RetryWork("grid-1"), *later_steps)
    assert ARCHIVE.digest in list_archives_after(cluster, PASS_INTERVAL_MS)
    cluster.apply_steps(RetryWork("grid-2"))
    assert ARCHIVE.digest not in list_archives_after(cluster, PASS_INTERVAL_MS)


@pytest.mark.parametrize("steps", [(), (DropHolder(ARCHIVE.digest, "a"), READER)])
def test_the_archive_of_an_earlier_run_stays_while_it_has_a_copy_or_a_reader(cluster, steps):
    cluster.apply_steps(add_lines(1), *fail_with_archive("grid-1", ARCHIVE), RetryWork("grid-1"), *steps)
    assert list_archives_after(cluster, PASS_INTERVAL_MS) == {ARCHIVE.digest}
