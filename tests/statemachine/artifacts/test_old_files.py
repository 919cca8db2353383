"""Old games and former champions stay within the cluster's limits, and a node gives them up when it lacks space."""

from __future__ import annotations

import pytest

from statemachine.artifacts import old_copies, old_files
from statemachine.artifacts.needs import FileNeeds
from statemachine.commands.artifacts import (
    AddGames,
    AddHolder,
    DropHolder,
    ExpireOldFile,
    RegisterArtifact,
    ReleaseHolder,
    ReportCorruptCopy,
)
from statemachine.commands.models import KeepModel
from statemachine.commands.orphans import ReportOrphanedStates, ReportOrphans
from statemachine.errors import Code
from statemachine.feature_levels import OLD_FILES
from statemachine.settings import Controller, Retention
from statemachine.types import Input, Needs, VoterInfo
from tests.support.champions import digests, play
from tests.support.old_files import GAMES_BYTES, build_cluster_with_old_games, promote_until_one_champion_is_old
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    change_setting,
    claim_work,
    complete_job,
    digest_of,
    games_file,
    join_node,
)

DISABLE_RETENTION = change_setting("controller/retention", Controller(enabled=False))


def list_old(cluster: StateMachineCluster) -> list[str]:
    return [row.digest for row in old_files.list_old_files(cluster.state, FileNeeds(cluster.state))]


def list_beyond_limits(cluster: StateMachineCluster) -> list[str]:
    return [digest for digest, _ in old_files.find_old_files_beyond_limits(cluster.state, FileNeeds(cluster.state))]


@pytest.fixture
def cluster() -> StateMachineCluster:
    return build_cluster_with_old_games("g0", "g1", "g2")


def test_old_games_and_champions_stay_by_default(cluster: StateMachineCluster) -> None:
    champion = promote_until_one_champion_is_old(cluster)
    assert list_old(cluster) == [champion, *digests("g0", "g1", "g2")]
    assert list_beyond_limits(cluster) == []


@pytest.mark.parametrize("retention", [Retention(window_multiple=2), Retention(former_models=19)])
def test_a_lowered_setting_limits_only_its_own_kind(cluster: StateMachineCluster, retention: Retention) -> None:
    promote_until_one_champion_is_old(cluster)
    cluster.apply_steps(change_setting("retention", retention))
    kinds = {cluster.state.artifacts[digest].kind for digest in list_beyond_limits(cluster)}
    assert kinds == ({"games"} if retention.window_multiple == 2 else {"model"})


def test_a_raised_setting_deletes_nothing(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(change_setting("retention", Retention(window_multiple=4)))
    assert (list_old(cluster), list_beyond_limits(cluster)) == (digests("g0"), [])


def test_games_do_not_displace_champions_from_the_rows(
    cluster: StateMachineCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    promote_until_one_champion_is_old(cluster)
    monkeypatch.setattr(old_files, "MAX_OLD_FILES", {"games": 1, "model": 1})
    assert list_beyond_limits(cluster) == digests("g0", "g1")


def test_the_oldest_bytes_expire_first(cluster: StateMachineCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(old_files, "MAX_OLD_BYTES", 2 * GAMES_BYTES)
    assert list_beyond_limits(cluster) == digests("g0")


def test_an_old_file_without_a_copy_expires_unless_its_disk_may_return(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(DropHolder(digest_of("g1"), "a"), DropHolder(digest_of("new0"), "a"))
    assert list_beyond_limits(cluster) == []
    cluster.advance_time(cluster.state.retention.dead_peer_ms, beating=("a",))
    assert list_beyond_limits(cluster) == digests("g1")


def test_nothing_stays_while_no_node_could_give_it_up() -> None:
    cluster = build_cluster_with_old_games("g0", level=OLD_FILES - 1)
    assert list_beyond_limits(cluster) == digests("g0")
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", 1) == []


def test_imported_games_are_never_old(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(AddGames(digest_of("import"), 9, CONFIG, "a", 1_000))
    play(cluster, *(f"later{number}" for number in range(8)))
    assert digest_of("later0") in list_old(cluster)
    assert digest_of("import") not in list_old(cluster)
    assert FileNeeds(cluster.state).is_needed(cluster.state.artifacts[digest_of("import")])
    cluster.assert_refused(ExpireOldFile(digest_of("import"), "a"), Code.CONFLICT)


def test_the_games_of_an_external_worker_become_old_but_an_import_that_it_reports_does_not(
    cluster: StateMachineCluster,
) -> None:
    cluster.apply_steps(AddGames(digest_of("import"), GAMES_BYTES, CONFIG, "a", 10), add_work("external"))
    cluster.advance_time(1_000, beating=("a",))
    cluster.apply_steps(
        claim_work("claim", "worker", work_types=("selfplay",), configs=(CONFIG,)),
        AddGames(digest_of("played"), GAMES_BYTES, CONFIG, "a", 10),
        complete_job("external", games=20, outputs=(games_file("played", 10), games_file("import", 10))),
    )
    play(cluster, *(f"later{number}" for number in range(6)))
    assert set(list_old(cluster)) & set(digests("played", "import")) == {digest_of("played")}


def test_a_recovered_upload_is_protected_only_for_a_while(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(ReportOrphans("a", {"a": 1}), RegisterArtifact(digest_of("found"), 9, "file", "", "a"))
    row = cluster.state.artifacts[digest_of("found")]
    assert not old_files.may_expire(cluster.state, FileNeeds(cluster.state), row)
    cluster.advance_time(old_files.MIN_RECOVERED_LIFETIME_MS, beating=("a",))
    assert old_files.may_expire(cluster.state, FileNeeds(cluster.state), row)


@pytest.mark.parametrize(("shortage_bytes", "count"), [(0, 0), (1, 1), (GAMES_BYTES + 1, 2), (10**9, 3)])
def test_a_node_gives_up_only_the_oldest_files_that_cover_its_shortage(
    cluster: StateMachineCluster, shortage_bytes: int, count: int
) -> None:
    chosen = old_copies.choose_old_files_to_expire(cluster.state, "a", shortage_bytes)
    assert chosen == digests("g0", "g1", "g2")[:count]
    cluster.apply_steps(*(ExpireOldFile(digest, "a") for digest in chosen), AddHolder(digest_of("new0"), "a"))
    assert cluster.state.artifacts.keys().isdisjoint(chosen)


def test_a_node_without_old_files_gives_up_nothing() -> None:
    assert old_copies.choose_old_files_to_expire(build_cluster_with_old_games().state, "a", 10**9) == []


def test_nothing_is_given_up_for_a_file_that_would_still_not_fit(cluster: StateMachineCluster) -> None:
    assert len(old_copies.choose_old_files_to_expire(cluster.state, "a", 3 * GAMES_BYTES, must_suffice=True)) == 3
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", 3 * GAMES_BYTES + 1, must_suffice=True) == []


def test_a_copy_that_another_storage_node_has_goes_before_any_file(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(join_node("b", labels=("storage",)), AddHolder(digest_of("g2"), "b"))
    assert old_copies.find_redundant_old_copies(cluster.state, "a") == {digest_of("g2")}
    assert old_copies.find_cached_old_copies(cluster.state, "a") == set()
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", GAMES_BYTES) == []
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", 10**9) == digests("g0", "g1")
    cluster.apply_steps(ReportCorruptCopy(digest_of("g2"), "b", "a"))
    assert old_copies.find_redundant_old_copies(cluster.state, "a") == set()


def test_no_file_is_given_up_for_an_extra_copy_of_a_needed_file(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(join_node("b", labels=("storage",)), AddHolder(digest_of("new0"), "b"))
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", GAMES_BYTES) == []
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", GAMES_BYTES + 1) == digests("g0")


def test_a_worker_drops_its_cached_copy_but_cannot_end_the_file(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(join_node("worker"), *(AddHolder(digest, "worker") for digest in digests("g0", "g1", "new0")))
    cluster.apply_steps(DropHolder(digest_of("g1"), "a"))
    assert old_copies.find_cached_old_copies(cluster.state, "worker") == {digest_of("g0")}
    assert old_copies.choose_old_files_to_expire(cluster.state, "worker", 10**9) == digests("g1")
    for name in ("g0", "g2"):
        cluster.assert_refused(ExpireOldFile(digest_of(name), "worker"), Code.CONFLICT)
    cluster.apply_steps(ReleaseHolder(digest_of("g0"), "worker"), ExpireOldFile(digest_of("g1"), "worker"))


@pytest.mark.parametrize("name", ["g0", "new0"])
def test_a_restored_voter_keeps_its_copies_until_the_storage_node_has_reported(
    cluster: StateMachineCluster, name: str
) -> None:
    cluster.machine.begin_new_cluster("restored", VoterInfo("restored", "restored:1"), "a restore")
    cluster.apply_steps(join_node("restored"), AddHolder(digest_of(name), "restored"))
    assert old_copies.find_optional_copies(cluster.state, "restored") == set()
    assert old_copies.find_cached_old_copies(cluster.state, "restored") == set()
    cluster.assert_refused(ReleaseHolder(digest_of(name), "restored"), Code.CONFLICT)
    cluster.apply_steps(ReportOrphanedStates("a", ()))
    assert old_copies.find_optional_copies(cluster.state, "restored") == {digest_of(name)}
    cluster.apply_steps(ReleaseHolder(digest_of(name), "restored"))


def test_a_worker_keeps_its_copy_while_an_item_reads_the_file(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(join_node("worker"), *(AddHolder(digest, "worker") for digest in digests("g0", "g1")))
    cluster.apply_steps(add_work("analysis", inputs=(Input("g", digest_of("g0")),)))
    assert old_copies.find_cached_old_copies(cluster.state, "worker") == {digest_of("g1")}


def test_a_worker_keeps_the_second_copy_of_an_old_champion(cluster: StateMachineCluster) -> None:
    champion = promote_until_one_champion_is_old(cluster)
    cluster.apply_steps(join_node("worker"), AddHolder(champion, "worker"))
    assert old_copies.find_cached_old_copies(cluster.state, "worker") == set()
    cluster.apply_steps(join_node("other"), AddHolder(champion, "other"))
    assert old_copies.find_cached_old_copies(cluster.state, "worker") == {champion}


def test_only_copies_that_are_not_required_give_way_to_a_blocked_item(cluster: StateMachineCluster) -> None:
    champion = promote_until_one_champion_is_old(cluster)
    files = (champion, *digests("champion19", "new0"))
    cluster.apply_steps(join_node("worker"), *(AddHolder(digest, "worker") for digest in files))
    assert old_copies.find_optional_copies(cluster.state, "worker") == {champion, digest_of("new0")}
    assert old_copies.find_optional_copies(cluster.state, "a") == set()


def test_files_in_use_are_not_given_up(cluster: StateMachineCluster) -> None:
    champion = promote_until_one_champion_is_old(cluster)
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", 1) == [champion]
    cluster.copy_via_snapshot().apply_steps(ExpireOldFile(champion, "a"))
    cluster.apply_steps(KeepModel(champion, keep=True), add_work("analysis", inputs=(Input("g", digest_of("g0")),)))
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", 1) == digests("g1")
    for digest in (*cluster.state.models, digest_of("g0")):
        cluster.assert_refused(ExpireOldFile(digest, "a"), Code.CONFLICT)


def test_nothing_is_given_up_while_retention_is_disabled(cluster: StateMachineCluster) -> None:
    cluster.apply_steps(DISABLE_RETENTION)
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", 1) == []
    cluster.assert_refused(ExpireOldFile(digest_of("g0"), "a"), Code.CONFLICT)


@pytest.mark.parametrize(
    ("disk_bytes", "other_free_bytes", "is_blocked"),
    [(0, 0, False), (3 * GAMES_BYTES, 0, True), (3 * GAMES_BYTES + 1, 0, False), (1, 1, False)],
    ids=["no demand", "old files suffice", "never fits", "another node fits"],
)
def test_a_node_makes_room_for_an_item_only_if_that_lets_it_start(
    cluster: StateMachineCluster, disk_bytes: int, other_free_bytes: int, *, is_blocked: bool
) -> None:
    cluster.apply_steps(join_node("b", disk_free_bytes=other_free_bytes))
    cluster.apply_steps(add_work("large", needs=Needs(disk_bytes=disk_bytes)))
    assert old_copies.compute_disk_bytes_for_blocked_item(cluster.state, "a") == (disk_bytes if is_blocked else 0)
    assert old_copies.compute_disk_bytes_for_blocked_item(cluster.state, "b") == 0
