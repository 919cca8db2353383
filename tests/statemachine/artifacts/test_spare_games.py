"""New clusters keep a second copy of games where there is room."""

from __future__ import annotations

import pytest

from statemachine.artifacts.shortfall import measure_shortfall
from statemachine.artifacts.spare_games import find_spare_games_on_node, keeps_spare_games
from statemachine.commands.artifacts import AddHolder, RegisterArtifact, ReleaseHolder, ReportCorruptCopy
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.peers import DrainPeer, LeavePeer
from statemachine.errors import Code, Done
from statemachine.feature_levels import SPARE_GAMES, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Artifacts
from tests.support.copy_plans import CREATE_CLUSTER, join_voter, make_planned_copies
from tests.support.state_machine import CONFIG, StateMachineCluster, change_setting, digest_of, given, join_node

GAMES = digest_of("games")


def store_games(*steps) -> StateMachineCluster:
    return given(CREATE_CLUSTER, join_voter("a"), RegisterArtifact(GAMES, 500, "games", CONFIG, "a"), *steps)


@pytest.mark.parametrize("lost_voter", "abc")
def test_losing_one_of_three_voters_loses_no_games(lost_voter):
    cluster = given(CREATE_CLUSTER, *map(join_voter, "abc"), join_node("w"))
    cluster.apply_steps(*(RegisterArtifact(digest_of(str(n)), 500, "games", CONFIG, "w") for n in range(14)))
    make_planned_copies(cluster)
    assert {len(row.holders) for row in cluster.state.artifacts.values()} == {3}
    cluster.apply_steps(LeavePeer("w", 1), LeavePeer(lost_voter, 1))
    shortfall = measure_shortfall(cluster.state)
    assert (shortfall.lost, set(shortfall.digests)) == (set(), cluster.state.index.digests_by_holder[lost_voter])
    make_planned_copies(cluster)
    assert all({*"abc"} - {lost_voter} <= set(row.holders) for row in cluster.state.artifacts.values())


@pytest.mark.parametrize(("level", "expected"), [(SPARE_GAMES - 1, False), (SUPPORTED_FEATURE_LEVEL, True)])
def test_upgrades_and_restores_keep_the_default_with_which_a_cluster_was_created(level, expected):
    cluster = given(CREATE_CLUSTER, RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), CREATE_CLUSTER, level=level)
    assert keeps_spare_games(cluster.state) is expected
    restored = cluster.copy_via_snapshot()
    restored.machine.begin_new_cluster("restored", CREATE_CLUSTER.voters[0], "restore")
    restored.apply_steps(CREATE_CLUSTER)
    assert keeps_spare_games(restored.state) is expected


@pytest.mark.parametrize(
    ("rules", "copies", "is_spare"),
    [
        (Artifacts(collect_ms=1_000), 2, True),
        (Artifacts(copies={"model": 3}), 2, True),
        (Artifacts(copies={"games": 1}), 1, False),
        (Artifacts(copies={"default": 0}), 1, False),
        (Artifacts(copies={"games": 2}), 2, False),
        (Artifacts(copies={"default": 2}), 2, False),
    ],
)
def test_only_a_setting_for_the_copies_of_games_replaces_the_default(rules, copies, is_spare):
    cluster = make_planned_copies(store_games(join_voter("b"), change_setting("artifacts", rules)))
    assert len(cluster.state.artifacts[GAMES].holders) == copies
    assert bool(find_spare_games_on_node(cluster.state, "a")) is is_spare
    assert isinstance(cluster.apply(ReleaseHolder(GAMES, "a"))[0], Done) is is_spare


@pytest.mark.parametrize(
    "other_node",
    [
        join_node("b"),
        join_voter("b", store_bytes=600),
        join_voter("b", disk_bytes=10_000, disk_free_bytes=900),
        join_voter("b", not_ready="low disk"),
    ],
)
def test_no_copy_is_missing_without_a_storage_node_that_has_room(other_node):
    cluster = store_games(other_node)
    assert measure_shortfall(cluster.state) == ([], set(), 0, 0, {})
    assert make_planned_copies(cluster).state.artifacts[GAMES].holders == ("a",)


def test_a_bucket_holds_the_second_copy():
    cluster = make_planned_copies(store_games(join_voter("b", labels=("store:bucket",))))
    assert cluster.state.artifacts[GAMES].holders == ("a", "store:bucket")


def test_concurrent_releases_leave_one_copy_on_storage():
    cluster = store_games(join_voter("b"), join_node("w"), AddHolder(GAMES, "b"), AddHolder(GAMES, "w"))
    cluster.apply(ReleaseHolder(GAMES, "a"), ReleaseHolder(GAMES, "b"))
    assert cluster.state.artifacts[GAMES].holders == ("b", "w")


@pytest.mark.parametrize("harm", [LeavePeer("b", 1), DrainPeer("b", True), ReportCorruptCopy(GAMES, "b", "a")])
def test_a_copy_is_not_spare_if_the_other_copy_is_unsafe(harm):
    cluster = store_games(join_voter("b"), AddHolder(GAMES, "b"), harm)
    assert find_spare_games_on_node(cluster.state, "a") == set()
    cluster.assert_refused(ReleaseHolder(GAMES, "a"), Code.CONFLICT)
