"""A drained node is the last choice for a copy, not a forbidden one."""

from __future__ import annotations

from statemachine.artifacts.last_copies import find_last_copy_digests, list_permanent_nodes_to_upload_to
from statemachine.artifacts.replication import plan_copies, plan_relay_copies
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.peers import DrainPeer, LeavePeer
from statemachine.settings import Machine, Rented
from tests.support.copy_plans import join_voter, list_planned_targets
from tests.support.state_machine import CONFIG, StateMachineCluster, change_setting, digest_of, given, join_node

FILE = digest_of("file")
TERMINATE = change_setting("machine/w", Machine(rented=Rented("small", 5, 1, "idle")))


def drain_beside_holder(node, *steps) -> StateMachineCluster:
    file = RegisterArtifact(FILE, 500, "games", CONFIG, "w")
    return given(join_node("w"), file, node, DrainPeer(node.peer, True), *steps)


def test_uploads_and_relays_try_a_drained_voter_last():
    for drained, other in ("ab", "ba"):
        cluster = drain_beside_holder(join_voter(drained, labels=("storage",)), join_voter(other))
        assert [peer.peer for peer in list_permanent_nodes_to_upload_to(cluster.state, FILE)] == [other, drained]
        assert [copy.target for copy in plan_relay_copies(cluster.state, [FILE], "w")] == [other, drained]
        assert list_planned_targets(cluster) == [other]
        cluster.apply_steps(LeavePeer(drained, 1))
        assert [peer.peer for peer in list_permanent_nodes_to_upload_to(cluster.state, FILE)] == [other]


def test_the_only_voter_receives_files_while_it_is_drained():
    cluster = drain_beside_holder(join_voter("a"))
    assert list_planned_targets(cluster) == ["a"]
    cluster.apply_steps(AddHolder(FILE, "a"))
    assert list_planned_targets(cluster) == []


def test_a_rented_machine_can_leave_once_a_drained_node_has_its_files():
    for node in (join_voter("a"), join_node("a")):
        cluster = drain_beside_holder(node, TERMINATE)
        assert (list_planned_targets(cluster), find_last_copy_digests(cluster.state, "w")) == (["a"], {FILE})
        cluster.apply_steps(AddHolder(FILE, "a"))
        assert [find_last_copy_digests(cluster.state, name) for name in "wa"] == [set(), {FILE}]


def test_an_evacuation_prefers_a_follower_that_is_not_drained():
    assert list_planned_targets(drain_beside_holder(join_node("a"), join_node("b"), TERMINATE)) == ["b"]


def test_drained_permanent_nodes_do_not_relieve_each_other():
    cluster = drain_beside_holder(join_node("a"), DrainPeer("w", True))
    assert list_planned_targets(cluster) == []
    cluster.apply_steps(AddHolder(FILE, "a"))
    assert [find_last_copy_digests(cluster.state, name) for name in "wa"] == [{FILE}, {FILE}]


def test_a_drained_node_uploads_to_a_bucket_that_no_other_node_can_access():
    cluster = drain_beside_holder(join_node("a", labels=("store:bucket",)))
    assert [copy.via for copy in plan_copies(cluster.state).copies] == ["a"]
    cluster.apply_steps(AddHolder(FILE, "a"), join_node("b", labels=("store:bucket",)))
    assert [copy.via for copy in plan_copies(cluster.state).copies] == ["b"]
