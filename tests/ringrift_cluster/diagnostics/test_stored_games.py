"""A config reports its stored games, and the limit that they reach first."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.stored_games import describe_stored_games
from statemachine.artifacts import old_files
from statemachine.commands.artifacts import AddGames, AddHolder, DropHolder
from statemachine.settings import Controller, Retention
from tests.support.old_files import GAMES_BYTES, build_cluster_with_old_games
from tests.support.state_machine import CONFIG, Step, change_setting, digest_of, join_node

SMALL_NODE = join_node("a", incarnation=3, labels=("storage",), store_bytes=10 * GAMES_BYTES)


def test_only_games_with_a_copy_count() -> None:
    cluster = build_cluster_with_old_games("g0", "g1")
    cluster.apply_steps(DropHolder(digest_of("new0"), "a"), AddGames(digest_of("import"), 9, CONFIG, "a", 4))
    stored = describe_stored_games(cluster.state, CONFIG)
    assert (stored.games, stored.imported_games, stored.files, stored.size_bytes) == (74, 4, 8, 7 * GAMES_BYTES + 9)


@pytest.mark.parametrize(
    ("steps", "limit"),
    [
        ((), "files"),
        ((SMALL_NODE,), "space"),
        ((SMALL_NODE, join_node("large", labels=("storage",))), "files"),
        ((SMALL_NODE, join_node("uploader", labels=("store:s3",)), AddHolder(digest_of("g0"), "store:s3")), "files"),
        ((change_setting("retention", Retention(window_multiple=1)),), "setting"),
        ((change_setting("controller/retention", Controller(enabled=False)),), "none"),
    ],
)
def test_the_nearest_limit_is_named(steps: tuple[Step, ...], limit: str) -> None:
    cluster = build_cluster_with_old_games("g0")
    for step in steps:
        cluster.apply_steps(step)
    assert describe_stored_games(cluster.state, CONFIG).limit == limit


def test_large_files_reach_the_limit_on_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(old_files, "MAX_OLD_BYTES", 100 * GAMES_BYTES)
    assert describe_stored_games(build_cluster_with_old_games("g0").state, CONFIG).limit == "bytes"
