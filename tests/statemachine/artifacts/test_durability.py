"""Whether files are durable, and the summary of their missing copies."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from statemachine.artifacts.durability import Durability, count_copies
from statemachine.artifacts.shortfall import combine_shortfalls, count_files_without_holder, measure_shortfall
from statemachine.commands.artifacts import AddHolder, DropHolder, ReportCorruptCopy
from statemachine.commands.peers import DrainPeer, JoinPeer, LeavePeer
from statemachine.settings import Artifacts
from tests.statemachine.artifacts.test_replication import X, Y, Z, file, fleet, planned
from tests.support.state_machine import change_setting, digest_of, given, join_node

BUCKET = "store:bucket"


def join_with_facts(name: str, role: str = "follower", **facts: object) -> JoinPeer:
    node = join_node(name, labels=("storage",) if name.startswith("s") else ())
    return replace(node, role=role, facts=replace(node.facts, **facts))


@pytest.mark.parametrize("seed", range(20))
def test_the_search_through_the_indexes_agrees_with_the_answer_for_each_file(seed):
    rng = random.Random(seed)
    nodes = ["s1", "s2", "s3", "w", "v"]
    cluster = fleet(*nodes[: rng.randint(0, 3)], others="wv")
    cluster.apply_steps(change_setting("artifacts", Artifacts(copies={"default": 1, "model": 3, "scratch": 0})))
    for number in range(30):
        digest = digest_of(str(number))
        first, *others = rng.sample([*nodes, BUCKET], rng.randint(1, 4))
        cluster.apply_steps(file(digest, first, rng.choice(["games", "model", "scratch"])))
        cluster.apply_steps(*(AddHolder(digest, holder) for holder in others))
        if rng.random() < 0.3:
            cluster.apply_steps(ReportCorruptCopy(digest, first, "w"))
    name = rng.choice(sorted(cluster.state.peers))
    cluster.apply_steps(rng.choice([DrainPeer(name, True), LeavePeer(name, 1)]))
    durability, rows = Durability(cluster.state), cluster.state.artifacts
    for copies in range(4):
        expected = {digest for digest, row in rows.items() if count_copies(row, {*nodes}) < copies}
        assert durability.find_files_lacking_copies(rows, {*nodes}, copies) == expected


def test_files_without_a_holder_count_as_lost_unless_their_kind_needs_no_copy():
    cluster = fleet("s1")
    cluster.apply_steps(change_setting("artifacts", Artifacts(copies={"default": 1, "scratch": 0})))
    cluster.apply_steps(file(X, "s1", "games"), file(Y, "s1", "scratch"), file(Z, "s1", "games"))
    cluster.apply_steps(DropHolder(X, "s1"), DropHolder(Y, "s1"))
    assert (count_files_without_holder(cluster.state), measure_shortfall(cluster.state).lost) == (1, {X})
    cluster.apply_steps(AddHolder(X, "s1"))
    assert count_files_without_holder(cluster.state) == 0


def test_a_cluster_needs_no_more_copies_than_it_has_machines():
    cluster = fleet("s1", others="")
    cluster.apply_steps(file(X, "s1", "model"))
    assert measure_shortfall(cluster.state) == ([], set(), 0, 0, {})


@pytest.mark.parametrize(
    ("facts", "event"),
    [
        ({"store_bytes": 100}, None),
        ({"disk_bytes": 10**9, "disk_free_bytes": 100}, None),
        ({"not_ready": "the disk is low"}, None),
        ({}, DrainPeer("s1", True)),
        ({}, LeavePeer("s1", 1)),
    ],
)
def test_copies_that_no_storage_node_can_take_are_missing_and_a_voter_holds_the_file(facts, event):
    cluster = given(join_with_facts("s1", **facts), join_with_facts("v", "voter"), join_node("w"), file(X, "w"))
    cluster.apply_steps(*filter(None, [event]))
    assert (X, "v") in planned(cluster)
    cluster.apply_steps(AddHolder(X, "v"))
    assert (X, "v") not in planned(cluster)
    shortfall = measure_shortfall(cluster.state)
    assert (shortfall.digests, shortfall.copies, shortfall.size_bytes) == ([X], 1, 500)
    assert shortfall.obstacle.startswith("s1 ")


def test_a_copy_goes_to_the_storage_node_that_has_disk_space():
    full_node = join_with_facts("s1", disk_bytes=10**9, disk_free_bytes=100)
    cluster = given(full_node, join_with_facts("s2"), join_with_facts("v", "voter"), join_node("w"))
    cluster.apply_steps(*(file(digest_of(str(number)), "w") for number in range(20)))
    assert {target for _, target in planned(cluster)} == {"s2"}


def test_lost_files_come_first_and_then_the_newest():
    cluster = fleet("s1", others="wv")
    cluster.apply_steps(file(X, "v"), file(Y, "w"), file(Z, "w"), LeavePeer("v", 1))
    assert measure_shortfall(cluster.state) == ([X, Z, Y], {X}, 2, 1_000, {})


def test_a_durable_file_still_lacks_its_copy_in_a_bucket():
    cluster = given(join_node("s1", labels=("storage", BUCKET)), file(X, "s1"), file(Y, "s1", "scratch"))
    cluster.apply_steps(change_setting("artifacts", Artifacts(copies={"default": 1, "scratch": 0})))
    assert measure_shortfall(cluster.state)[:3] == ([X], set(), 1)
    cluster.apply_steps(AddHolder(X, BUCKET))
    assert measure_shortfall(cluster.state).digests == []


def test_the_shortfalls_of_parts_add_up_to_that_of_all_files():
    cluster = given(join_with_facts("s1", store_bytes=100), join_node("w"))
    digests = [digest_of(str(number)) for number in range(6)]
    cluster.apply_steps(*(file(digest, "w") for digest in digests), DropHolder(digests[1], "w"))
    parts = (digests[:2:-1], [digest_of("deleted meanwhile"), *digests[2::-1]])
    shortfall = combine_shortfalls([measure_shortfall(cluster.state, part) for part in parts])
    assert shortfall == measure_shortfall(cluster.state)
    assert (shortfall.lost, shortfall.copies, list(shortfall.refusals)) == ({digests[1]}, 5, ["s1"])
