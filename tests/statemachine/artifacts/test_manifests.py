"""Manifests of each node's files, computed from maintained counters, and champions that no node can serve."""

from __future__ import annotations

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine import queries
from statemachine.artifacts.registry import build_manifest_entry, list_holder_manifests
from statemachine.commands.artifacts import AddHolder, DropHolder, ForgetArtifact, RegisterArtifact, ReportCorruptCopy
from statemachine.commands.models import PromoteModel
from statemachine.commands.peers import JoinPeer
from statemachine.errors import Code
from statemachine.query_results import File, Manifest, Share
from statemachine.schema.artifacts import STORE
from statemachine.types import Evidence, Input, PeerFacts
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    add_work,
    claim_work,
    complete_job,
    define_template,
    digest_of,
    games_file,
    given,
    join_node,
    train_candidate,
)

X, Y, M = digest_of("x"), digest_of("y"), digest_of("m")
S3 = f"{STORE}bucket/ours"


def file(digest: str, peer: str, size: int = 500, kind: str = "games") -> RegisterArtifact:
    return RegisterArtifact(digest, size, kind, CONFIG, peer)


def test_a_manifest_counts_what_a_node_holds_by_kind_and_config():
    cluster = given(
        join_node("a", store_bytes=9_000), join_node("b"), file(X, "a"), file(Y, "a", 70), file(M, "a", 5, "model")
    )
    cluster.apply_steps(AddHolder(X, "b"), AddHolder(X, S3), ReportCorruptCopy(X, "b", "a"), AddHolder(Y, "worker"))
    games = Share("games", CONFIG, 1, 500)
    rows, after = list_holder_manifests(cluster.state, "", 10)
    assert rows == [
        Manifest("a", "alive", 3, 575, 9_000, 0, (Share("games", CONFIG, 2, 570), Share("model", CONFIG, 1, 5))),
        Manifest("b", "alive", 1, 500, 0, 1, (games,)),
        Manifest(S3, "store", 1, 500, 0, 0, (games,)),
        Manifest("worker", "unknown", 1, 70, 0, 0, (Share("games", CONFIG, 1, 70),)),
    ]
    assert after == ""
    cluster.apply_steps(DropHolder(X, "b"), ForgetArtifact(Y))
    assert [(row.files, row.size_bytes) for row in list_holder_manifests(cluster.state, "", 10)[0]] == [
        (2, 505),
        (0, 0),
        (1, 500),
    ]
    assert set(cluster.state.index.held) == {"a", S3}


def test_a_manifest_is_read_in_pages_by_name():
    cluster = given(*(join_node(name) for name in "cab"))
    first, after = list_holder_manifests(cluster.state, "", 2)
    assert ([row.node_id for row in first], after) == (["a", "b"], "b")
    second, after = list_holder_manifests(cluster.state, after, 2)
    assert ([row.node_id for row in second], after) == (["c"], "")


def test_a_file_of_a_manifest_says_what_its_config_and_counts_say():
    cluster = given(add_work("w1"), claim_work("c1", "a"), complete_job("w1", outputs=(games_file("x", 10),)))
    row = cluster.state.artifacts[X]
    assert build_manifest_entry(row, "a") == File(
        "x.npz", X, 500, "games", CONFIG, "square8", 2, 10, row.created_at_ms, False
    )
    cluster.apply_steps(ReportCorruptCopy(X, "a", "b"), RegisterArtifact(Y, 3, "file", "notes", "a"))
    assert build_manifest_entry(cluster.state.artifacts[X], "a").doubted
    brought = build_manifest_entry(cluster.state.artifacts[Y], "a")
    assert (brought.path, brought.board, brought.players, brought.game_count) == (Y, "", 0, 0)


def test_a_champion_that_no_live_node_can_deliver_is_named_and_items_that_read_it_say_so():
    cluster = given(
        define_template(),
        join_node("a"),
        join_node("b"),
        *train_candidate("m"),
        PromoteModel(CONFIG, M, "", Evidence("initial")),
    )
    cluster.apply_steps(*(DropHolder(M, holder) for holder in cluster.state.artifacts[M].holders))
    cluster.apply_steps(AddHolder(M, "a"))
    cluster.apply_steps(add_work("w1", inputs=(Input("model", M), Input("notes", digest_of("of nobody")))))
    assert find_state_alerts(cluster.state) == ()
    ready = SchedulingExplainer(cluster.state).explain_item(cluster.state.work["w1"])
    assert "input_unserved" not in [reason.code for reason in ready.reasons]
    cluster.advance_time(200_000, beating=("b",))
    (lost,) = find_state_alerts(cluster.state)
    assert (lost.kind, lost.count) == ("unserved_champion", 1)
    assert mentions(lost.sentence, "g1", CONFIG)
    assert "rollback" not in lost.sentence, "there is no earlier champion"
    why = SchedulingExplainer(cluster.state).explain_item(cluster.state.work["w1"])
    assert why.reasons[0].code == "input_unserved"
    assert M[:12] in why.sentence
    cluster.apply_steps(DropHolder(M, "a"))
    (unheld,) = find_state_alerts(cluster.state)
    assert unheld.kind == "unserved_champion"
    assert unheld.sentence != lost.sentence
    cluster.apply_steps(AddHolder(M, S3))
    assert find_state_alerts(cluster.state), "nobody who is there has access to the store"
    cluster.apply_steps(join_node("c", labels=(S3,)))
    assert find_state_alerts(cluster.state) == ()
    assert queries.resolve_input(cluster.state, "model", M).store_nodes == (("c", "http://c:8770"),)


def test_the_alert_of_a_lost_champion_names_the_last_one_that_can_be_had():
    names = ("first", "second", "third", "lost")
    cluster = given(join_node("a"))
    for number, name in enumerate(names):
        before = digest_of(names[number - 1]) if number else ""
        cluster.apply_steps(
            *train_candidate(name), PromoteModel(CONFIG, digest_of(name), before, Evidence("operator", note="by hand"))
        )
        cluster.advance_time(1_000, beating=("a",))
    cluster.apply_steps(AddHolder(digest_of("first"), "a"), AddHolder(digest_of("second"), "a"))
    (alarm,) = find_state_alerts(cluster.state)
    assert f"ringrift-node models rollback {CONFIG} g2 --reason lost" in alarm.sentence


def test_no_node_may_have_the_name_of_an_object_store():
    given().assert_refused(JoinPeer(S3, 1, "boot", "follower", "http://c:1", PeerFacts()), Code.INVALID, S3)
