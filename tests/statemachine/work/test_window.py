"""Items that read a training window with more files than a command can list."""

from __future__ import annotations

import pytest

from statemachine import queries
from statemachine.commands.artifacts import AddGames, AddHolder, DropHolder, ForgetArtifact
from statemachine.commands.models import KeepModel, ReproduceModel
from statemachine.commands.work import AddWork3, CancelWork
from statemachine.errors import Code
from statemachine.feature_levels import JOB_REPLACEMENT, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Input
from statemachine.work import availability
from statemachine.work.eligibility import find_unavailable_input_obstacle
from statemachine.work.window import build_numbered_game_file_inputs
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    assign_work,
    claim_work,
    define_template,
    digest_of,
    given,
    join_node,
    produce_models,
)

INIT = Input("init", digest_of("init"))


def with_files(count: int) -> StateMachineCluster:
    cluster = given(join_node("a"), join_node("b"), define_template())
    cluster.apply(*(AddGames(digest_of(f"g{n}"), n, CONFIG, "ab"[n % 2], 1, "old.db") for n in range(count)))
    return cluster


def training(games: int) -> AddWork3:
    return AddWork3("t", "training", CONFIG, template="run", inputs=(INIT,), window_games=games)


def test_an_agent_gets_every_file_of_a_large_window_also_after_a_snapshot() -> None:
    cluster = with_files(1_600)
    cluster.apply_steps(training(1_500), assign_work("t", "a"))
    (assignment,) = queries.node_job_assignments(cluster.copy_via_snapshot().state, "a")
    names = [(f"games-{n - 100:04d}.db", digest_of(f"g{n}")) for n in range(100, 1_600)] + [("init", INIT.digest)]
    assert list(assignment.inputs) == [queries.resolve_input(cluster.state, *name) for name in names]


def test_a_worker_that_claims_the_item_gets_the_window() -> None:
    cluster = with_files(3)
    (answer,) = cluster.apply_steps(training(2), claim_work("c"))
    assert list(answer["inputs"].values()) == [digest_of("g1"), digest_of("g2"), INIT.digest]


def test_the_files_of_a_window_cannot_be_forgotten_while_the_item_is_open() -> None:
    cluster = with_files(3)
    cluster.apply_steps(training(2), ForgetArtifact(digest_of("g0")))
    cluster.assert_refused(ForgetArtifact(digest_of("g1")), Code.CONFLICT)
    cluster.apply_steps(CancelWork("t"), ForgetArtifact(digest_of("g1")))


def test_a_window_skips_lost_files_and_its_item_waits_for_one_that_is_lost_later() -> None:
    cluster = with_files(3)
    cluster.apply_steps(DropHolder(digest_of("g1"), "b"), training(2))
    row = cluster.state.work["t"]
    assert row.window == (digest_of("g0"), digest_of("g2"))
    assert (
        find_unavailable_input_obstacle(row, lambda digest: availability.is_artifact_unavailable(cluster.state, digest))
        is None
    )
    cluster.apply_steps(DropHolder(digest_of("g0"), "a"))
    assert (
        find_unavailable_input_obstacle(
            row, lambda digest: availability.is_artifact_unavailable(cluster.state, digest)
        ).code
        == "input_unserved"
    )


def test_an_empty_window_is_refused() -> None:
    with_files(0).assert_refused(training(2), Code.CONFLICT)


def test_a_model_of_a_window_records_it_keeps_it_and_is_reproduced_from_it() -> None:
    cluster = with_files(3)
    cluster.apply_steps(
        AddGames(INIT.digest, 1, "other", "a", 1), *produce_models(training(2), "m"), KeepModel(digest_of("m"), True)
    )
    assert cluster.state.derivations[digest_of("m")].window.files == 3
    cluster.assert_refused(ForgetArtifact(digest_of("g1")), Code.CONFLICT)
    cluster.apply_steps(AddGames(digest_of("later"), 1, CONFIG, "a", 1), ReproduceModel(digest_of("m"), "again", 1))
    assert cluster.state.work["again"].reads == cluster.state.work["t"].reads


def test_the_names_of_more_than_ten_thousand_files_sort_in_their_order() -> None:
    names = [file.name for file in build_numbered_game_file_inputs({}, [str(n) for n in range(10_001)])]
    assert names == sorted(set(names))


@pytest.mark.parametrize("level", [JOB_REPLACEMENT - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_window_skips_the_games_that_only_a_suspect_node_can_serve(level: int) -> None:
    nodes = join_node("a", labels=("store:a",)), join_node("b", labels=("store:b",))
    cluster = given(*nodes, define_template(), level=level)
    holders = ("a", "store:a", "b", "store:b")
    for holder in holders:
        cluster.apply_steps(AddGames(digest_of(holder), 9, CONFIG, "b", 1), AddHolder(digest_of(holder), holder))
    cluster.advance_time(cluster.state.timing.suspect_after_ms, beating=("a",))
    cluster.apply_steps(training(4))
    expected_holders = holders[:2] if level >= JOB_REPLACEMENT else holders
    assert cluster.state.work["t"].window == tuple(map(digest_of, expected_holders))
