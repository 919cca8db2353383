"""Artifacts: content-addressed files, and the nodes that store a verified copy."""

from __future__ import annotations

import pytest
from msgspec.structs import astuple, replace

from statemachine.commands.artifacts import (
    AddGames,
    AddHolder,
    DropHolder,
    ForgetArtifact,
    RegisterArtifact,
    ReleaseHolder,
    ReportCorruptCopy,
    RequestSync,
)
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel
from statemachine.commands.models import PromoteModel, RefuseModel, RollbackModel
from statemachine.commands.peers import DrainPeer, JoinEphemeralPeer
from statemachine.errors import Code, Done, Rejected
from statemachine.feature_levels import RELEASE_REQUIRES_REMAINING_COPY, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.peers import PREEMPTED
from statemachine.settings import Machine, Rented, Retention
from statemachine.types import Evidence, Input
from tests.support.state_machine import (
    CONFIG,
    add_work,
    change_setting,
    claim_work,
    complete_job,
    digest_of,
    games_file,
    given,
    join_node,
    model_file,
    rows_digest,
    train_candidate,
)

X = digest_of("x")


def registered(peer: str = "a", size: int = 500) -> RegisterArtifact:
    return RegisterArtifact(digest=X, size_bytes=size, artifact_kind="games", config=CONFIG, peer=peer)


def made(*names: str):
    """Return steps for self-play items that each produce one file."""
    steps = []
    for name in names:
        steps += [add_work(name), claim_work(f"c-{name}"), complete_job(name, outputs=(games_file("x", 10),))]
    return given(*steps)


def test_a_counted_attempt_registers_its_files_with_where_they_came_from():
    model = Input("model", digest_of("champion"))
    cluster = given(
        add_work("w1", inputs=(model,)), claim_work("c1", "a"), complete_job("w1", outputs=(games_file("x", 10),))
    )
    row = cluster.state.artifacts[X]
    assert (row.kind, row.config, row.size_bytes, row.counts) == ("games", CONFIG, 500, {"games": 10})
    assert (row.holders, row.job, row.fence, row.name, row.parent) == (
        ("a",),
        "w1.1",
        1,
        "x.npz",
        digest_of("champion"),
    )


def test_an_uploaded_model_is_a_candidate_of_its_config():
    cluster = given(*train_candidate("first"))
    brought = RegisterArtifact(X, 500, "model", CONFIG, "a")
    assert cluster.apply_steps(brought) is True
    model = cluster.state.models[X]
    assert (model.status, model.config, model.generation, model.work) == ("candidate", CONFIG, 2, "")
    assert cluster.apply_steps(replace(brought, peer="b", config="")) is False
    assert cluster.state.models[X] == model
    assert cluster.state.artifacts[X].holders == ("a", "b")


def test_an_uploaded_model_must_specify_exactly_one_config():
    cluster = given(RegisterArtifact(X, 500, "model", CONFIG, "a"))
    cluster.assert_refused(RegisterArtifact(digest_of("y"), 500, "model", "", "a"), Code.INVALID, digest_of("y")[:12])
    cluster.assert_refused(RegisterArtifact(X, 500, "model", "hex8_3p", "a"), Code.CONFLICT, "hex8_3p", CONFIG)


def test_a_file_known_as_something_else_does_not_become_a_model():
    cluster = given(registered())
    cluster.assert_refused(replace(registered(), artifact_kind="model"), Code.CONFLICT, "games")
    assert not cluster.state.models


def test_the_same_bytes_made_twice_are_one_file_with_two_holders():
    cluster = given(add_work("w1"), claim_work("c1", "b"), complete_job("w1", outputs=(games_file("x", 10),)))
    cluster.apply_steps(add_work("w2"), claim_work("c2", "a"), complete_job("w2", outputs=(games_file("x", 10),)))
    row = cluster.state.artifacts[X]
    assert (row.holders, row.job) == (("a", "b"), "w1.1")


def test_a_file_that_no_job_made_is_registered_once():
    cluster = given()
    assert cluster.apply_steps(registered("b")) is True
    assert cluster.apply_steps(registered("a")) is False
    assert cluster.state.artifacts[X].holders == ("a", "b")
    assert cluster.events("ArtifactRegistered") == [X]


def test_the_games_of_a_file_that_no_job_made_count_once():
    cluster = given(add_work("w1"), claim_work("c1", "a"), complete_job("w1", outputs=(games_file("y", 10),)))
    before = cluster.state.totals[CONFIG].games
    added = AddGames(X, 500, CONFIG, "a", 740, "old.db")
    assert [cluster.apply_steps(added), cluster.apply_steps(replace(added, peer="b", games=9))] == [True, False]
    assert cluster.state.totals[CONFIG].games == before + 740
    row = cluster.state.artifacts[X]
    assert (row.kind, row.counts, row.name, row.holders) == ("games", {"games": 740}, "old.db", ("a", "b"))


def test_games_that_were_uploaded_as_a_file_count_when_they_are_added():
    cluster = given(registered("b"))
    assert cluster.apply_steps(AddGames(X, 500, CONFIG, "a", 740, "old.db")) is True
    assert cluster.state.totals[CONFIG].games == 740
    assert cluster.state.artifacts[X].holders == ("a", "b")


@pytest.mark.parametrize(
    ("known", "word"),
    [(registered(), CONFIG), (RegisterArtifact(X, 500, "dataset", "", "a"), "dataset")],
    ids=["of another config", "of another kind"],
)
def test_a_file_that_is_something_else_cannot_become_games(known, word):
    given(known).assert_refused(AddGames(X, 500, "hex8_2p", "a", 1), Code.CONFLICT, X, word, "hex8_2p")


def test_one_digest_cannot_have_two_lengths():
    given(registered()).assert_refused(registered(size=501), Code.CONFLICT, X, "500", "501")


def test_holders_come_and_go_one_by_one():
    cluster = given(registered("b"))
    assert cluster.apply_steps(AddHolder(X, "a")) is True
    assert cluster.apply_steps(AddHolder(X, "a")) is False
    assert cluster.state.artifacts[X].holders == ("a", "b")
    assert cluster.apply_steps(DropHolder(X, "b")) is True
    assert cluster.apply_steps(DropHolder(X, "b")) is False
    assert cluster.state.artifacts[X].holders == ("a",)


@pytest.mark.parametrize("command", [AddHolder(X, "a"), DropHolder(X, "a")])
def test_nobody_holds_a_file_that_is_not_known(command):
    given().assert_refused(command, Code.NOT_FOUND, X)


def test_a_file_is_forgotten_once():
    cluster = made("w1")
    assert cluster.apply_steps(ForgetArtifact(X, "old")) is True
    before = rows_digest(cluster.state)
    assert cluster.apply_steps(ForgetArtifact(X, "old")) is False
    assert rows_digest(cluster.state) == before
    assert cluster.events("ArtifactForgotten") == [X]
    assert cluster.state.index.artifacts == {}


def test_a_file_that_an_open_item_reads_is_kept():
    cluster = made("w1")
    cluster.apply_steps(add_work("t1", "training", inputs=(Input("games", X),)))
    cluster.assert_refused(ForgetArtifact(X), Code.CONFLICT, X, 1)
    cluster.apply_steps(claim_work("c1"))
    cluster.assert_refused(ForgetArtifact(X), Code.CONFLICT, X)
    cluster.apply_steps(complete_job("t1", counts={}, outputs=(games_file("y", 1), model_file("m"))))
    cluster.apply_steps(ForgetArtifact(X))


def test_a_model_is_kept_until_it_is_rejected():
    cluster = given(*train_candidate("m"), *train_candidate("n"))
    m = digest_of("m")
    cluster.assert_refused(ForgetArtifact(m), Code.CONFLICT, m, "candidate")
    cluster.apply_steps(RefuseModel(CONFIG, m, "it cannot play"))
    cluster.apply_steps(ForgetArtifact(m))
    assert m in cluster.state.models


def test_the_latest_former_champions_are_kept_and_one_that_was_forgotten_does_not_return():
    names = ("m1", "m2", "m3", "m4")
    cluster = given(*(step for name in names for step in train_candidate(name)))
    for before, name in zip(("", *names), names, strict=False):
        evidence = Evidence("operator", note="by hand")
        cluster.apply_steps(PromoteModel(CONFIG, digest_of(name), digest_of(before) if before else "", evidence))
        cluster.advance_time(1_000)
    cluster.assert_refused(ForgetArtifact(digest_of("m4")), Code.CONFLICT, "champion")
    cluster.assert_refused(ForgetArtifact(digest_of("m1")), Code.CONFLICT, "former")
    cluster.apply_steps(change_setting("retention", Retention(former_models=2)), ForgetArtifact(digest_of("m1")))
    cluster.assert_refused(ForgetArtifact(digest_of("m2")), Code.CONFLICT, "former")
    back = RollbackModel(CONFIG, digest_of("m1"), digest_of("m4"), "worse")
    cluster.assert_refused(back, Code.CONFLICT, back.model[:12])
    cluster.apply_steps(replace(back, model=digest_of("m2")))


def stored(*labels_of: tuple[str, str], holders: str = "ab"):
    """Build a cluster from (node name, label) pairs, and store file X on the nodes in `holders`."""
    steps = [join_node(name, labels=(label,) if label else ()) for name, label in labels_of]
    return given(*steps, *(registered(peer) for peer in holders))


def test_a_copy_is_released_while_another_is_on_a_live_node():
    cluster = stored(("a", ""), ("b", ""))
    assert cluster.apply_steps(ReleaseHolder(X, "a")) is True
    assert cluster.state.artifacts[X].holders == ("b",)
    assert cluster.apply_steps(ReleaseHolder(X, "a")) is False


def test_of_two_nodes_that_release_the_last_two_copies_at_once_the_log_keeps_one():
    cluster = stored(("a", ""), ("b", ""))
    first, second = cluster.apply(ReleaseHolder(X, "b"), ReleaseHolder(X, "a"))
    assert isinstance(first, Done)
    assert isinstance(second, Rejected)
    assert second.code == Code.CONFLICT
    assert cluster.state.artifacts[X].holders == ("a",)


def test_copies_on_dead_drained_or_unverified_holders_do_not_count():
    cluster = stored(("a", ""), ("b", ""))
    cluster.apply_steps(ReportCorruptCopy(X, "b", "c"))
    cluster.assert_refused(ReleaseHolder(X, "a"), Code.CONFLICT, X)
    cluster.apply_steps(AddHolder(X, "b"), DrainPeer("b", True))
    cluster.assert_refused(ReleaseHolder(X, "a"), Code.CONFLICT, X)
    cluster.apply_steps(DrainPeer("b", False))
    cluster.advance_time(200_000, beating=("a",))
    cluster.assert_refused(ReleaseHolder(X, "a"), Code.CONFLICT, X)
    cluster.assert_refused(ReleaseHolder(digest_of("none"), "a"), Code.NOT_FOUND)


def test_a_copy_on_a_node_that_does_not_answer_lets_nobody_delete_another():
    cluster = stored(("a", ""), ("b", ""))
    cluster.advance_time(60_000, beating=("a",))
    assert cluster.state.peers["b"].status == "suspect"
    cluster.assert_refused(ReleaseHolder(X, "a"), Code.CONFLICT, X)
    cluster.advance_time(2_000, beating=("a", "b"))
    assert cluster.apply_steps(ReleaseHolder(X, "a")) is True


def test_a_storage_node_keeps_what_is_wanted_there():
    cluster = stored(("a", "storage"), ("b", "storage"), ("c", ""), holders="ac")
    cluster.assert_refused(ReleaseHolder(X, "a"), Code.CONFLICT, X, 0, 1)
    cluster.apply_steps(AddHolder(X, "b"), ReleaseHolder(X, "a"))
    cluster.apply_steps(AddHolder(X, "a"), ChangeSetting("artifacts", '{"copies": {"games": 2}}'))
    cluster.assert_refused(ReleaseHolder(X, "a"), Code.CONFLICT, X, 2)


def test_a_copy_in_an_object_store_allows_a_release_and_counts_as_a_lasting_one():
    cluster = stored(("a", ""), holders="a")
    cluster.apply_steps(AddHolder(X, "store:bucket"), ReportCorruptCopy(X, "store:bucket", "a"))
    cluster.assert_refused(ReleaseHolder(X, "a"), Code.CONFLICT, X)
    cluster.apply_steps(AddHolder(X, "store:bucket"), ReleaseHolder(X, "a"))
    cluster = stored(("a", "storage"), holders="a")
    cluster.apply_steps(AddHolder(X, "store:bucket"), ReleaseHolder(X, "a"))
    assert cluster.state.artifacts[X].holders == ("store:bucket",)


def test_a_copy_is_marked_unverified_once_until_it_is_checked_again():
    cluster = given(registered("a"), registered("b"))
    assert cluster.apply_steps(ReportCorruptCopy(X, "a", "c")) is True
    assert cluster.apply_steps(ReportCorruptCopy(X, "a", "d")) is False
    assert cluster.apply_steps(ReportCorruptCopy(X, "nobody", "d")) is False
    assert cluster.state.artifacts[X].doubted == ("a",)
    assert cluster.events("ArtifactDoubted") == [X]
    assert cluster.apply_steps(AddHolder(X, "a")) is True
    assert (cluster.state.artifacts[X].holders, cluster.state.artifacts[X].doubted) == (("a", "b"), ())
    cluster.apply_steps(ReportCorruptCopy(X, "b", "c"), DropHolder(X, "b"))
    assert (cluster.state.artifacts[X].holders, cluster.state.artifacts[X].doubted) == (("a",), ())


def test_all_nodes_see_a_file_scan_request():
    cluster = given()
    assert [cluster.apply_steps(RequestSync("after the move")) for _ in range(2)] == [1, 2]
    assert cluster.state.cluster.syncs == 2
    assert cluster.events("SyncRequested") == ["cluster", "cluster"]


LEAVING = {
    "ephemeral": JoinEphemeralPeer(*astuple(join_node("b"))),
    "preempted": join_node("b", not_ready=f"{PREEMPTED}: in two minutes"),
    "terminating": change_setting("machine/b", Machine(rented=Rented("gpu", ending="idle"))),
}


@pytest.mark.parametrize("leaving", LEAVING.values(), ids=LEAVING)
def test_a_copy_on_a_leaving_node_allows_no_release_from_level_5_on(leaving):
    cluster = given(join_node("a"), join_node("b"), leaving, level=RELEASE_REQUIRES_REMAINING_COPY - 1)
    cluster.apply_steps(registered("a"), registered("b"))
    assert cluster.copy_via_snapshot().apply_steps(ReleaseHolder(X, "a")) is True
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    cluster.assert_refused(ReleaseHolder(X, "a"), Code.CONFLICT, X)
    assert cluster.apply_steps(ReleaseHolder(X, "b")) is True
