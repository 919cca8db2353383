"""Unpromoted models are old files, and imported models never expire."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine import queries
from statemachine.artifacts import old_copies, old_files
from statemachine.artifacts.needs import FileNeeds
from statemachine.commands.artifacts import AddHolder, DropHolder, ExpireOldFile, RegisterArtifact, RemoveArtifacts
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.models import KeepModel, PromoteModel, RefuseModel
from statemachine.errors import Code
from statemachine.feature_levels import MANUAL_PROMOTIONS, OLD_UNPROMOTED_MODELS
from statemachine.models.rejections import SKIPPED
from statemachine.settings import Controller, Retention
from statemachine.types import Evidence, Input
from tests.support.champions import digests
from tests.support.old_files import build_cluster_with_old_games, promote_until_one_champion_is_old
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    change_setting,
    claim_work,
    complete_job,
    digest_of,
    model_file,
    train_candidate,
)

#: With default settings, the first two of these rejected models are old.
REJECTED = [f"r{number}" for number in range(Retention().rejected_models + 2)]
MODEL_BYTES = model_file("any").size_bytes


def list_old(cluster: StateMachineCluster) -> list[str]:
    return [row.digest for row in old_files.list_old_files(cluster.state, FileNeeds(cluster.state))]


def list_beyond_limits(cluster: StateMachineCluster) -> list[str]:
    return [digest for digest, _ in old_files.find_old_files_beyond_limits(cluster.state, FileNeeds(cluster.state))]


def upload(name: str) -> RegisterArtifact:
    return RegisterArtifact(digest_of(name), MODEL_BYTES, "model", CONFIG, "a")


def promote(cluster: StateMachineCluster, name: str) -> None:
    champion = queries.champion_digest(cluster.state, CONFIG)
    cluster.apply_steps(PromoteModel(CONFIG, digest_of(name), champion, Evidence("operator", note="test")))


def train(cluster: StateMachineCluster, name: str) -> None:
    """Train a candidate, and store it only on node `a`."""
    digest = digest_of(name)
    cluster.apply_steps(*train_candidate(name))
    holders = cluster.state.artifacts[digest].holders
    cluster.apply_steps(AddHolder(digest, "a"), *(DropHolder(digest, holder) for holder in holders))


def train_and_reject(cluster: StateMachineCluster, *names: str) -> StateMachineCluster:
    for name in names:
        train(cluster, name)
        cluster.apply_steps(RefuseModel(CONFIG, digest_of(name), "it loses"))
    return cluster


@pytest.fixture
def cluster() -> StateMachineCluster:
    return train_and_reject(build_cluster_with_old_games("g0"), *REJECTED)


def test_unpromoted_models_stay_by_default(cluster: StateMachineCluster) -> None:
    assert (list_old(cluster), list_beyond_limits(cluster)) == (digests("r0", "r1", "g0"), [])


def test_a_lowered_setting_is_a_fixed_limit_for_unpromoted_models_only(cluster: StateMachineCluster) -> None:
    promote_until_one_champion_is_old(cluster)
    cluster.apply_steps(change_setting("retention", Retention(rejected_models=9)))
    assert list_beyond_limits(cluster) == digests("r0", "r1", "r2")
    cluster.apply_steps(change_setting("retention", Retention(former_models=19)))
    assert set(list_beyond_limits(cluster)).isdisjoint(digests(*REJECTED))


def test_unpromoted_models_do_not_displace_older_champions_and_games(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = build_cluster_with_old_games("g0")
    history = [promote_until_one_champion_is_old(cluster), digest_of("g0")]
    train_and_reject(cluster, *REJECTED)
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", MODEL_BYTES + 1) == digests("r0", "r1")
    monkeypatch.setattr(old_files, "MAX_OLD_FILES", {"games": 1, "model": 2})
    assert list_beyond_limits(cluster) == digests("r0")
    monkeypatch.setattr(old_files, "MAX_OLD_BYTES", sum(cluster.state.artifacts[name].size_bytes for name in history))
    assert list_beyond_limits(cluster) == digests("r0", "r1")


def test_skipped_models_do_not_displace_those_with_a_verdict(cluster: StateMachineCluster) -> None:
    for digest in digests(*REJECTED[1:]):
        cluster.state.models[digest] = replace(cluster.state.models[digest], evidence=SKIPPED)
    assert list_old(cluster) == digests("r1", "g0")


def test_an_untested_candidate_is_old_only_after_a_later_promotion() -> None:
    cluster = build_cluster_with_old_games()
    train(cluster, "untested")
    cluster.apply_steps(
        change_setting("retention", Retention(rejected_models=0)),
        StartGauntlet("gate", CONFIG, digest_of("untested"), f"{digest_of('m0')}@policy-only"),
        ConcludeGauntlet("gate", "abandoned", Evidence("gauntlet")),
    )
    assert list_old(cluster) == []
    train(cluster, "winner")
    promote(cluster, "winner")
    assert list_old(cluster) == digests("untested")


def test_an_old_cluster_keeps_its_models_for_a_manual_promotion() -> None:
    cluster = train_and_reject(build_cluster_with_old_games(level=MANUAL_PROMOTIONS - 1), *REJECTED)
    cluster.apply_steps(change_setting("controller/promotion", Controller(enabled=False)))
    assert list_old(cluster) == []


def test_a_node_gives_up_an_unpromoted_model_unless_it_is_in_use(cluster: StateMachineCluster) -> None:
    train(cluster, "candidate")
    cluster.apply_steps(KeepModel(digest_of("r0"), True), add_work("reader", inputs=(Input("model", digest_of("r1")),)))
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", 10**9) == digests("g0")
    for digest in digests("r0", "r1", "candidate"):
        cluster.assert_refused(ExpireOldFile(digest, "a"), Code.CONFLICT)
    cluster.apply_steps(KeepModel(digest_of("r0"), False), ExpireOldFile(digest_of("r0"), "a"))
    assert digest_of("r0") not in cluster.state.artifacts


def test_no_unpromoted_model_stays_while_no_node_could_give_it_up() -> None:
    cluster = train_and_reject(build_cluster_with_old_games("g0", level=OLD_UNPROMOTED_MODELS - 1), *REJECTED)
    assert list_beyond_limits(cluster) == digests("r0", "r1")
    assert old_copies.choose_old_files_to_expire(cluster.state, "a", 1) == digests("g0")
    cluster.assert_refused(ExpireOldFile(digest_of("r0"), "a"), Code.CONFLICT)
    cluster.apply_steps(ExpireOldFile(digest_of("g0"), "a"))


@pytest.mark.parametrize("was_champion", [False, True])
def test_an_imported_model_stays_until_it_is_removed(was_champion: bool) -> None:
    cluster, digest = build_cluster_with_old_games(), digest_of("import")
    cluster.apply_steps(upload("import"), change_setting("retention", Retention(former_models=1, rejected_models=0)))
    if was_champion:
        promote(cluster, "import")
    else:
        cluster.apply_steps(RefuseModel(CONFIG, digest, "it loses"))
    for name in ("m1", "m2"):
        train(cluster, name)
        promote(cluster, name)
    assert list_old(cluster) == digests("m0")
    assert FileNeeds(cluster.state).is_needed(cluster.state.artifacts[digest])
    cluster.assert_refused(ExpireOldFile(digest, "a"), Code.CONFLICT)
    cluster.apply_steps(RemoveArtifacts(digests=(digest,), reason="no longer wanted"))
    assert digest not in cluster.state.artifacts


def test_the_model_of_an_external_worker_becomes_old_but_an_import_that_it_reports_does_not() -> None:
    cluster = build_cluster_with_old_games()
    cluster.apply_steps(upload("import"), add_work("external", "training"))
    cluster.advance_time(1_000, beating=("a",))
    cluster.apply_steps(
        claim_work("claim", "worker", work_types=("training",), configs=(CONFIG,)),
        upload("trained"),
        complete_job("external", counts={}, outputs=(model_file("trained"), model_file("import"))),
        *(RefuseModel(CONFIG, digest, "it loses") for digest in digests("trained", "import")),
        change_setting("retention", Retention(rejected_models=0)),
    )
    assert list_old(cluster) == digests("trained")
