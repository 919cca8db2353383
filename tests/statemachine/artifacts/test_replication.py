"""Planning which files must be copied to which holders."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.artifacts import replication
from statemachine.commands.artifacts import AddHolder, RegisterArtifact, ReportCorruptCopy
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import DrainPeer
from tests.support.state_machine import CONFIG, StateMachineCluster, digest_of, given, join_node

X, Y, Z = digest_of("x"), digest_of("y"), digest_of("z")


def file(digest: str, peer: str, kind: str = "games") -> RegisterArtifact:
    return RegisterArtifact(digest, 500, kind, CONFIG, peer)


def fleet(*storage: str, others: str = "w") -> StateMachineCluster:
    return given(*(join_node(name, labels=("storage",)) for name in storage), *(join_node(name) for name in others))


def planned(cluster: StateMachineCluster) -> list[tuple[str, str]]:
    return [(copy.digest, copy.target) for copy in replication.plan_copies(cluster.state).copies]


def test_a_file_that_no_storage_node_has_is_copied_to_as_many_as_are_wanted():
    cluster = fleet("s1", "s2", "s3")
    cluster.apply_steps(file(X, "w"), file(Y, "w", "model"))
    plan = replication.plan_copies(cluster.state)
    assert [copy.digest for copy in plan.copies] == [X, Y, Y]
    assert len({(c.digest, c.target) for c in plan.copies}) == 3
    assert all(c.target in ("s1", "s2", "s3") and c.address == f"http://{c.target}:8770" for c in plan.copies)
    assert all(c.sources == (("w", "http://w:8770"),) and c.size_bytes == 500 for c in plan.copies)
    cluster.apply_steps(*(AddHolder(c.digest, c.target) for c in plan.copies))
    assert planned(cluster) == []


def test_the_plan_for_some_files_is_their_part_of_the_whole_plan():
    cluster = fleet("s1", "s2", "s3")
    cluster.apply_steps(file(X, "w"), file(Y, "w", "model"))
    plan = replication.plan_copies_of_files(cluster.state, [Z, Y])
    assert (plan.copies, plan.next) == (replication.plan_copies(cluster.state).copies[1:], 0)


def test_files_are_spread_over_the_storage_nodes_and_stay_where_they_are_when_another_comes():
    cluster = fleet("s1", "s2", "s3")
    cluster.apply_steps(*(file(digest_of(str(n)), "w") for n in range(60)))
    before = dict(planned(cluster))
    assert {"s1", "s2", "s3"} == set(before.values())
    cluster.apply_steps(join_node("s4", labels=("storage",)))
    after = dict(planned(cluster))
    moved = [digest for digest in before if before[digest] != after[digest]]
    assert 0 < len(moved) < 35
    assert all(after[digest] == "s4" for digest in moved)


def test_voters_store_copies_when_there_are_no_storage_nodes():
    cluster = given(join_node("w"), replace(join_node("v"), role="voter"), file(X, "w"))
    assert planned(cluster) == [(X, "v")]
    cluster.apply_steps(join_node("s", labels=("storage",)))
    assert planned(cluster) == [(X, "s")]


def test_an_unverified_copy_does_not_count_and_is_the_last_source():
    cluster = fleet("s1", "s2")
    cluster.apply_steps(file(X, "s1"), AddHolder(X, "w"))
    assert planned(cluster) == []
    cluster.apply_steps(ReportCorruptCopy(X, "s1", "w"))
    (copy,) = replication.plan_copies(cluster.state).copies
    assert (copy.target, [name for name, _ in copy.sources]) == ("s2", ["w", "s1"])


def test_a_node_that_is_not_ready_gets_nothing_even_if_the_other_is_drained():
    cluster = given(
        join_node("s1", labels=("storage",), not_ready="low disk"), join_node("s2", labels=("storage",)), join_node("w")
    )
    cluster.apply_steps(file(X, "w"))
    assert planned(cluster) == [(X, "s2")]
    cluster.apply_steps(DrainPeer("s2", True))
    assert planned(cluster) == [(X, "s2")]


def test_a_file_that_nobody_alive_holds_is_named():
    cluster = fleet("s1")
    cluster.apply_steps(file(X, "gone"))
    plan = replication.plan_copies(cluster.state)
    assert (plan.copies, plan.lost) == ((), (X,))


def test_a_long_table_is_planned_in_pieces():
    cluster = fleet("s1")
    cluster.apply_steps(file(X, "w"), file(Y, "w"), file(Z, "w"))
    first = replication.plan_copies(cluster.state, 0, 2)
    assert ([c.digest for c in first.copies], first.next) == ([X, Y], 2)
    second = replication.plan_copies(cluster.state, first.next, 2)
    assert ([c.digest for c in second.copies], second.next) == ([Z], 0)


def test_a_kind_may_want_no_copies_at_all():
    cluster = fleet("s1")
    cluster.apply_steps(file(X, "w"), ChangeSetting("artifacts", '{"copies": {"games": 0}}'))
    assert planned(cluster) == []
    assert cluster.state.artifact_rules.wanted("anything") == 1


# --- object stores ----------------------------------------------------------------------------------


S3 = "store:bucket/ours"


def carried(cluster: StateMachineCluster) -> list[tuple[str, str, str]]:
    return [(copy.digest, copy.target, copy.via) for copy in replication.plan_copies(cluster.state).copies]


def test_a_voter_uploads_to_the_store_although_many_workers_hold_the_file():
    cluster = given(replace(join_node("v", labels=(S3,)), role="voter"), file(X, "v"))
    for number in range(20):
        cluster.apply_steps(join_node(f"w{number}", labels=(S3,)), AddHolder(X, f"w{number}"))
    assert carried(cluster) == [(X, S3, "v")]


def test_a_file_goes_into_the_store_by_a_node_with_access_that_holds_it():
    cluster = given(
        join_node("s1", labels=("storage", S3)), join_node("s2", labels=(S3,)), join_node("w"), file(X, "s2")
    )
    assert carried(cluster) == [(X, "s1", ""), (X, S3, "s2")]
    cluster.apply_steps(DrainPeer("s2", True))
    assert carried(cluster) == [(X, "s1", ""), (X, S3, "s1")]
    cluster.apply_steps(DrainPeer("s1", True))
    assert carried(cluster) == [(X, S3, "s2")]


def test_a_copy_in_the_store_counts_like_one_on_a_storage_node():
    cluster = given(join_node("s1", labels=("storage", S3)), join_node("w"), file(X, "w"), file(Y, "w", "model"))
    cluster.apply_steps(AddHolder(X, S3), AddHolder(Y, S3))
    assert carried(cluster) == [(Y, "s1", "")]
    cluster.apply_steps(AddHolder(Y, "s1"))
    assert carried(cluster) == []
    cluster.apply_steps(ReportCorruptCopy(X, S3, "w"))
    assert carried(cluster) == [(X, "s1", ""), (X, S3, "s1")]


def test_a_file_that_only_the_store_has_is_fetched_through_a_node_with_access():
    cluster = given(
        join_node("s1", labels=("storage",)), join_node("g", labels=(S3,)), file(X, "gone", "model"), AddHolder(X, S3)
    )
    (copy,) = replication.plan_copies(cluster.state).copies
    assert (copy.target, copy.sources, copy.store_nodes) == ("s1", (), (("g", "http://g:8770"),))
    cluster.apply_steps(DrainPeer("g", True))
    assert replication.plan_copies(cluster.state).lost == (), "a node that drains still serves"


def test_a_kind_that_wants_no_copies_is_not_put_into_the_store():
    cluster = given(join_node("g", labels=(S3,)), file(X, "g"), ChangeSetting("artifacts", '{"copies": {"games": 0}}'))
    assert carried(cluster) == []


def test_which_nodes_have_access_follows_their_labels():
    cluster = given(join_node("a", labels=(S3,)), join_node("b", labels=(S3, "store:other")))
    assert cluster.state.index.store_nodes == {S3: {"a", "b"}, "store:other": {"b"}}
    cluster.apply_steps(join_node("b", incarnation=2), join_node("a", incarnation=2, labels=("store:other",)))
    assert cluster.state.index.store_nodes == {"store:other": {"a"}}


def test_a_node_whose_quota_is_used_up_is_the_last_that_gets_a_file():
    cluster = given(
        join_node("s1", labels=("storage",), store_bytes=600), join_node("s2", labels=("storage",)), join_node("w")
    )
    cluster.apply_steps(file(Z, "s1"), *(file(digest_of(str(n)), "w") for n in range(8)))
    assert {target for _, target in planned(cluster)} == {"s2"}
    cluster.apply_steps(DrainPeer("s2", True))
    assert {target for _, target in planned(cluster)} == {"s1", "s2"}


def test_only_a_file_that_no_live_voter_or_storage_node_has_is_relayed_through_the_voters():
    cluster = fleet("s", others="wx")
    cluster.apply_steps(*(replace(join_node(name), role="voter") for name in ("v1", "v2")))
    cluster.apply_steps(file(X, "w"), file(Y, "w"), file(Z, "w"), AddHolder(Y, "s"), AddHolder(Z, "v1"))

    def list_relays(holder: str) -> set[tuple[str, str]]:
        return {(copy.digest, copy.target) for copy in replication.plan_relay_copies(cluster.state, [X, Y, Z], holder)}

    assert (list_relays("w"), list_relays("x")) == ({(X, "v1"), (X, "v2")}, set())
    cluster.advance_time(cluster.state.timing.suspect_after_ms + 2_000, beating=["w", "v1"])
    assert list_relays("w") == {(X, "v1"), (Y, "v1")}
