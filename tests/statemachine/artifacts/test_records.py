"""Game records are stored for viewing, and never enter the training window."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.garbage_collection import find_expired_artifacts
from ringrift_cluster.operations.artifacts.games import list_game_files
from ringrift_cluster.protocol.games import GamesFilter
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.feature_levels import GAME_RECORDS, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Retention
from statemachine.settings.templates import OutputRule
from statemachine.work.window import select_training_window
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    build_pair_result,
    change_setting,
    define_game_config,
    define_template,
    digest_of,
    games_file,
    given,
    join_node,
    run_work,
)

SGF = replace(games_file("sgf", 10), kind="records")


def with_games(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Build a cluster with one self-play job that wrote games and records, and one evaluation that wrote games."""
    cluster = given(define_template(), define_game_config(), join_node("a"), level=level)
    cluster.apply_steps(*run_work(add_work("play"), games=10, outputs=(games_file("rows", 10), SGF)))
    cluster.apply_steps(
        *run_work(
            add_work("test", "evaluation"), match=build_pair_result("x", "y", wins=2), outputs=(games_file("match", 4),)
        )
    )
    return cluster


@pytest.mark.parametrize(
    ("level", "expected"), [(GAME_RECORDS - 1, ["rows.npz", "match.npz"]), (SUPPORTED_FEATURE_LEVEL, ["rows.npz"])]
)
def test_evaluation_games_stay_out_of_the_window_from_level_4(level: int, expected: list[str]) -> None:
    assert [file.name for file in select_training_window(with_games(level).state, CONFIG, 100)] == expected


def test_repeated_records_do_not_reduce_the_game_total() -> None:
    cluster = with_games()
    cluster.apply_steps(*run_work(add_work("again"), games=10, outputs=(games_file("more", 10), SGF)))
    assert cluster.state.totals[CONFIG].games == 20


def test_the_listing_shows_each_game_once() -> None:
    cluster = with_games()

    def names(**query: str) -> list[str]:
        return [file.name for file in list_game_files(cluster.state, GamesFilter(config=CONFIG, **query)).files]  # type: ignore[arg-type]

    assert names() == ["match.npz", "sgf.npz", "rows.npz"]
    assert names(after=SGF.digest) == names(kind="games") == ["rows.npz"]
    cluster.apply_steps(define_template(outputs=(OutputRule("*.sgf", "records"),)))
    assert names() == names(kind="records") == ["match.npz", "sgf.npz"]


def test_records_expire_with_their_work_item_but_uploads_do_not() -> None:
    cluster = with_games()
    cluster.apply_steps(change_setting("retention", Retention(work_ms=60_000)))
    cluster.apply_steps(RegisterArtifact(digest_of("upload"), 1, "records", CONFIG, "a"))
    assert not list(find_expired_artifacts(cluster.state))
    cluster.advance_time(cluster.state.retention.work_ms + 1)
    assert {digest for digest, _ in find_expired_artifacts(cluster.state)} == {SGF.digest, digest_of("match")}
