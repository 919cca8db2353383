"""Which files would be lost with a node, where they are copied, and the alerts about too few copies."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.artifacts import last_copies
from statemachine.artifacts.last_copies import COPY_MS
from statemachine.artifacts.replication import FALLBACK_FOR, plan_copies
from statemachine.commands.artifacts import AddHolder, DropHolder, RegisterArtifact, ReportCorruptCopy
from statemachine.commands.jobs import SaveCheckpoint
from statemachine.commands.peers import DrainPeer, LeavePeer
from statemachine.commands.work import CancelWork
from statemachine.query_results import Alarm
from statemachine.schema.peers import PREEMPTED
from statemachine.settings import Artifacts, Machine, Rental, Rentals, Rented
from statemachine.types import Input
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    digest_of,
    given,
    join_node,
    start_job,
)

X = digest_of("x")
STORAGE = ("storage",)
DRAIN = DrainPeer("w", True)


def holding(*steps, kind: str = "model") -> StateMachineCluster:
    """A cluster in which node `w` has a file of 500 bytes."""
    return given(join_node("w"), RegisterArtifact(X, 500, kind, CONFIG, "w"), *steps)


def targets(cluster: StateMachineCluster) -> list[str]:
    return [copy.target for copy in plan_copies(cluster.state).copies]


def alert(cluster: StateMachineCluster, kind: str) -> Alarm | None:
    return next((alarm for alarm in find_state_alerts(cluster.state) if alarm.kind == kind), None)


@pytest.mark.parametrize("seed", range(20))
def test_only_verified_copies_on_remaining_holders_protect_a_file(seed):
    rng = random.Random(seed)
    cluster = given(
        *(join_node(name) for name in ("a", "b", "drained", "dead", "ending")),
        join_node("preempted", not_ready=f"{PREEMPTED}: soon"),
        replace(join_node("ssh"), role="ssh"),
        DrainPeer("drained", True),
        LeavePeer("dead", 1),
        change_setting("machine/ending", Machine(rented=Rented("small", 5, 1, "idle"))),
    )
    holders = [*cluster.state.peers, "store:bucket"]
    for number in range(10):
        cluster.apply_steps(RegisterArtifact(digest_of(str(number)), 1, "games", CONFIG, rng.choice(holders)))
    for _ in range(60):
        digest, holder = digest_of(str(rng.randrange(10))), rng.choice(holders)
        cluster.apply_steps(
            rng.choice((AddHolder(digest, holder), DropHolder(digest, holder), ReportCorruptCopy(digest, holder, "a")))
        )
    for name in cluster.state.peers:
        protecting = {"a", "b", "store:bucket"} - {name}
        if name in ("ending", "preempted", "ssh"):
            protecting.add("drained")
        rows = [row for row in cluster.state.artifacts.values() if name in row.holders]
        expected = [row.digest for row in rows if not protecting & (set(row.holders) - set(row.doubted))]
        assert [row.digest for row in last_copies.last_copies_on_node(cluster.state, name)] == sorted(expected)


def test_a_last_copy_goes_to_the_least_preferred_node_if_no_node_has_space():
    cluster = holding(join_node("a", store_bytes=100), join_node("b", store_bytes=100), DRAIN)
    assert targets(cluster) == ["b"]


def test_a_summary_lists_models_first_and_counts_everything():
    cluster = holding(*(RegisterArtifact(digest_of(str(n)), 1, "games", CONFIG, "w") for n in range(30)))
    summary = last_copies.summarize_last_copies(cluster.state, "w", last_copies.last_copies_on_node(cluster.state, "w"))
    assert (summary.count, summary.size_bytes, summary.kinds) == (31, 530, {"model": 1, "games": 30})
    assert (len(summary.files), summary.files[0].digest) == (last_copies.MAX_LISTED, X)
    assert last_copies.summarize_last_copies(cluster.state, "w", []) == last_copies.LastCopySummary()


@pytest.mark.parametrize("kind", ["model", "games", "checkpoint", "project"])
def test_last_copies_of_any_kind_are_copied_without_a_storage_node(kind):
    cluster = holding(join_node("other"), change_setting("artifacts", Artifacts(copies={"default": 0})), kind=kind)
    assert targets(cluster) == []
    cluster.apply_steps(DRAIN)
    assert targets(cluster) == ["other"]
    cluster.apply_steps(AddHolder(X, "other"))
    assert targets(cluster) == []


@pytest.mark.parametrize(
    ("storage", "expected"),
    [
        ({}, ["s"]),
        ({"store_bytes": 499}, ["s", "other"]),
        ({"disk_bytes": 1_000, "disk_free_bytes": 499}, ["s", "other"]),
        ({"not_ready": "low disk"}, ["other"]),
    ],
)
def test_another_node_takes_a_last_copy_only_if_the_storage_nodes_are_full(storage, expected):
    assert targets(holding(join_node("s", labels=STORAGE, **storage), join_node("other"), DRAIN)) == expected


def test_a_bucket_takes_a_last_copy_in_place_of_a_worker():
    assert targets(holding(join_node("other", labels=("store:bucket",)), DRAIN)) == ["store:bucket"]


def test_last_copies_come_first_in_the_plan_and_do_not_overfill_a_target():
    older, second = (RegisterArtifact(digest_of(n), 500, "games", CONFIG, n) for n in ("a", "w"))
    cluster = given(join_node("w"), join_node("a", store_bytes=1_100), join_node("b"), older, second)
    cluster.apply_steps(RegisterArtifact(X, 500, "model", CONFIG, "w"), DRAIN)
    assert [(c.digest, c.target) for c in plan_copies(cluster.state).copies] == [(X, "b"), (second.digest, "a")]


def test_every_other_node_becomes_the_fallback_in_turn():
    cluster, seen = (
        holding(*map(join_node, "abc"), change_setting("artifacts", Artifacts(collect_ms=1_000)), DRAIN),
        set(),
    )
    for _ in range(2):
        seen |= {copy.target for copy in plan_copies(cluster.advance_time(FALLBACK_FOR * 1_000).state).fallbacks}
    assert (targets(cluster), seen) == (["a"], {"b", "c"})


def test_copying_that_does_not_finish_raises_an_alert_with_the_hourly_cost():
    cluster = holding(join_node("other"), change_setting("machine/w", Machine(rented=Rented("gpu", 249, 1, "idle"))))
    cluster.apply_steps(change_setting("rentals", Rentals({"w": Rental("gpu", 249, 0, "joined", ending_ms=1)})))
    cluster.advance_time(COPY_MS, beating=["w", "other"]).apply_steps(DRAIN)
    assert alert(cluster, "last_copies") is None
    raised = alert(cluster.advance_time(6 * COPY_MS, beating=["w", "other"]), "last_copies")
    assert raised is not None
    assert "249" in raised.headline
    assert X[:12] in raised.sentence
    assert alert(cluster, "machines_not_ended") is None
    cluster.apply_steps(AddHolder(X, "other"))
    assert alert(cluster, "last_copies") is None


def test_the_alert_refers_to_the_receivers_only_while_the_node_runs():
    running = alert(holding(DRAIN), "last_copies")
    dead = alert(holding(DRAIN, LeavePeer("w", 1)), "last_copies")
    assert ["ringrift-node artifacts status" in raised.sentence for raised in (running, dead)] == [True, False]


def test_copying_that_is_impossible_raises_the_alert_at_once():
    assert targets(holding(DRAIN)) == []
    assert alert(holding(DRAIN), "last_copies")
    rented = change_setting("machine/w", Machine(rented=Rented("gpu", 249, 1)))
    assert alert(holding(join_node("other"), rented, LeavePeer("w", 1)), "last_copies")
    assert not alert(holding(join_node("other"), LeavePeer("w", 1)), "last_copies")


def test_a_model_that_stays_under_replicated_raises_an_alert():
    cluster = holding(join_node("s1", labels=STORAGE), join_node("s2", labels=STORAGE), AddHolder(X, "s1"))

    def raised() -> bool:
        return alert(cluster, "under_replicated_models") is not None

    assert not raised()
    cluster.advance_time(COPY_MS, beating=["w", "s1", "s2"])
    assert raised()
    cluster.apply_steps(AddHolder(X, "s2"), RegisterArtifact(digest_of("new"), 1, "model", CONFIG, "w"))
    assert not raised()
    for harm, repair in (
        (ReportCorruptCopy(X, "s2", "w"), AddHolder(X, "s2")),
        (LeavePeer("s2", 1), AddHolder(X, "store:b")),
    ):
        cluster.apply_steps(harm)
        assert raised()
        cluster.apply_steps(repair)
        assert not raised()


def test_a_single_node_cannot_have_more_copies():
    cluster = given(replace(join_node("v"), role="voter"), RegisterArtifact(X, 1, "model", CONFIG, "v"))
    assert alert(cluster.advance_time(COPY_MS, beating=["v"]), "under_replicated_models") is None


def test_the_alert_counts_all_last_copies_although_it_reads_only_some(monkeypatch):
    cluster = holding(*(RegisterArtifact(digest_of(str(n)), 1, "games", CONFIG, "w") for n in range(49)), DRAIN)
    complete_alert = alert(cluster, "last_copies")
    monkeypatch.setattr("ringrift_cluster.monitoring.alerts.copies.MAX_READ_FILES", 10)
    sampled_alert = alert(cluster, "last_copies")
    assert sampled_alert.headline == complete_alert.headline
    assert all(text in sampled_alert.sentence for text in ("50", X[:12]))


def test_a_stopping_storage_node_uploads_only_the_last_copies_that_its_items_need():
    def list_uploads() -> list[str]:
        rows = last_copies.list_files_stranded_on_storage_node(cluster.state, "s", ["item", "removed"])
        return [row.digest for row in rows]

    cluster = given(
        replace(join_node("s", labels=STORAGE), address="http://s"),
        *(RegisterArtifact(digest, 1, "file", "", "s") for digest in (X, digest_of("unrelated"))),
        add_work("item", "report", inputs=(Input("data", X),)),
        assign_work("item", "s"),
        start_job("item"),
    )
    job = cluster.job("item")
    cluster.apply_steps(*(SaveCheckpoint(job.job, job.fence, digest_of(name), 1) for name in ("old", "new")))
    assert list_uploads() == [], "no node can take the files"
    cluster.apply_steps(replace(join_node("t", labels=STORAGE), address="http://t"))
    assert list_uploads() == [digest_of("new"), X]
    cluster.apply_steps(AddHolder(X, "t"))
    assert list_uploads() == [digest_of("new")]
    cluster.apply_steps(CancelWork("item"))
    assert list_uploads() == []
