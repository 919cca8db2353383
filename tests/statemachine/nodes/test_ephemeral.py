"""Ephemeral nodes: their removal, the alerts that they do not raise, and the rules for reclaiming their IDs."""

from __future__ import annotations

import pytest
from msgspec.structs import astuple, replace

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine import settings as st
from statemachine.artifacts import last_copies
from statemachine.artifacts.durability import Durability
from statemachine.cluster.tokens import NODE_EXPIRED
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.peers import DrainPeer, JoinEphemeralPeer, JoinPeer, LeavePeer, RemovePeer
from statemachine.commands.tokens import (
    CreateEphemeralJoinToken,
    CreateToken,
    RedeemToken,
    RevokeJoinToken,
    RevokeToken,
)
from statemachine.errors import Code
from statemachine.feature_levels import SILENT_EPHEMERAL_NODES
from statemachine.schema.peers import EPHEMERAL_RETENTION_MS, PREEMPTED, STOPPING
from statemachine.types import Scope, VoterInfo
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    build_peer_facts,
    change_setting,
    digest_of,
    given,
    join_node,
    send_heartbeats,
    start_job,
)

DEAD_MS = st.Timing().dead_after_ms + 2_000


def ephemeral(join: JoinPeer) -> JoinEphemeralPeer:
    return JoinEphemeralPeer(*astuple(join))


def join_value(name: str = "value", uses: int = 1, secret: str = "") -> CreateEphemeralJoinToken:
    return CreateEphemeralJoinToken(name, digest_of(secret or name), uses=uses)


def plain_token(name: str = "value") -> CreateToken:
    return CreateToken(name, Scope.JOIN, digest_of(name), uses=1)


def redeem(secret: str, peer: str = "pod", join: str = "value") -> RedeemToken:
    return RedeemToken(join, peer, digest_of(secret))


def with_pod(token: CreateToken | CreateEphemeralJoinToken | None = None) -> StateMachineCluster:
    return given(token or join_value(), redeem("first"), ephemeral(join_node("pod")))


def test_a_node_that_leaves_loses_its_token_and_is_removed_soon():
    cluster = with_pod()
    cluster.apply_steps(LeavePeer("pod", 1))
    assert cluster.state.tokens["node:pod"].ended
    assert cluster.state.index.departed == {"pod"}
    assert "pod" in cluster.advance_time(EPHEMERAL_RETENTION_MS - 2_000).state.peers
    assert "pod" not in cluster.advance_time(4_000).state.peers


def test_the_previous_level_removes_a_silent_node_when_its_leases_have_expired():
    cluster = given(join_value(), redeem("first"), ephemeral(join_node("pod")), level=SILENT_EPHEMERAL_NODES - 1)
    cluster.apply_steps(add_work("w", "training"), assign_work("w", "pod"), start_job("w"))
    lease_ms = cluster.job("w").lease_ms
    assert lease_ms > DEAD_MS + EPHEMERAL_RETENTION_MS
    assert cluster.advance_time(lease_ms - 2_000).status("w") == "running"
    cluster.apply_steps(LeavePeer("pod", 1))
    assert "pod" not in cluster.advance_time(4_000).state.peers
    assert cluster.status("w") == "pending"


def test_a_silent_node_loses_its_copies_but_returns_after_an_hour_with_an_expired_join_value():
    cluster = with_pod(replace(join_value(), expires_in_ms=60_000))
    cluster.apply_steps(RegisterArtifact(digest_of("f"), 1, "file", "", "pod"))
    assert not cluster.advance_time(DEAD_MS + EPHEMERAL_RETENTION_MS).state.index.digests_by_holder.get("pod")
    assert cluster.advance_time(3_600_000).apply_steps(send_heartbeats("pod")) == {}
    assert (cluster.state.peers["pod"].status, cluster.state.tokens["node:pod"].ended) == ("alive", "")


def test_a_silent_node_that_leaves_is_removed_soon():
    cluster = with_pod().advance_time(DEAD_MS + EPHEMERAL_RETENTION_MS)
    cluster.apply_steps(LeavePeer("pod", 1))
    assert "pod" not in cluster.advance_time(EPHEMERAL_RETENTION_MS).state.peers


def test_another_join_token_gets_the_id_of_a_node_that_has_been_dead_for_minutes():
    cluster = with_pod().advance_time(DEAD_MS)
    cluster.apply_steps(join_value("other"), join_value("third"))
    cluster.assert_refused(redeem("second", join="other"), Code.INELIGIBLE, "'pod'")
    cluster.advance_time(EPHEMERAL_RETENTION_MS).apply_steps(redeem("second", join="other"))
    assert digest_of("first") not in cluster.state.index.tokens
    cluster.assert_refused(redeem("last", join="third"), Code.INELIGIBLE, "'pod'")


def test_the_removal_of_a_silent_node_ends_its_token():
    cluster = with_pod()
    cluster.apply_steps(change_setting("retention", st.Retention(dead_peer_ms=600_000)))
    assert "pod" in cluster.advance_time(598_000).state.peers
    cluster.advance_time(2_000)
    assert (cluster.state.peers.get("pod"), cluster.state.tokens["node:pod"].ended) == (None, NODE_EXPIRED)


def test_a_node_that_restarts_as_permanent_is_kept_and_cannot_be_reclaimed():
    cluster = with_pod()
    cluster.apply_steps(join_node("pod", incarnation=2))
    cluster.advance_time(DEAD_MS + EPHEMERAL_RETENTION_MS)
    assert not cluster.state.peers["pod"].may_be_absent
    cluster.assert_refused(redeem("second"), Code.CONFLICT, "'pod'")


@pytest.mark.parametrize("token", [join_value(), plain_token()])
@pytest.mark.parametrize("end", ["left", "dead", "removed"])
def test_an_id_is_reclaimed_without_a_use_once_its_node_is_gone(token, end: str):
    cluster = with_pod(token)
    cluster.assert_refused(redeem("second"), Code.INELIGIBLE, "'pod'")
    cluster.advance_time(60_000).assert_refused(redeem("second"), Code.INELIGIBLE, "'pod'")
    if end == "left":
        cluster.apply_steps(LeavePeer("pod", 1))
    else:
        cluster.advance_time(DEAD_MS + EPHEMERAL_RETENTION_MS * (end == "removed"))
    cluster.apply_steps(redeem("second"), redeem("second"))
    assert cluster.state.tokens["value"].used == 1
    assert digest_of("first") not in cluster.state.index.tokens
    # The successor has its token but is not listed as alive yet.
    cluster.advance_time(2_000).assert_refused(redeem("third"), Code.INELIGIBLE, "'pod'")
    cluster.advance_time(DEAD_MS).apply_steps(redeem("third"))


def test_another_join_token_gets_the_id_only_after_the_removal():
    cluster = with_pod()
    cluster.apply_steps(join_value("other"), plain_token("plain"), LeavePeer("pod", 1))
    for join in ("other", "plain"):
        cluster.assert_refused(redeem("second", join=join), Code.INELIGIBLE, "'pod'")
    cluster.advance_time(EPHEMERAL_RETENTION_MS + 2_000).apply_steps(redeem("second", join="other"))


def test_a_new_join_token_with_an_old_name_reclaims_nothing():
    cluster = with_pod().advance_time(DEAD_MS)
    cluster.apply_steps(RevokeToken("value"), join_value(secret="new"))
    cluster.assert_refused(redeem("second"), Code.INELIGIBLE, "'pod'")


def test_a_join_value_never_takes_the_id_of_a_permanent_node():
    voters = ConfigureVoters((VoterInfo("v", "v:1", "http://v:2"),))
    host = change_setting("host/ssh-1", st.Host(gateway="box", address="127.0.0.1", user="u"))
    cluster = given(voters, join_value(), join_node("box"), host).advance_time(DEAD_MS)
    for peer in ("v", "box", "ssh-1"):
        cluster.assert_refused(redeem("first", peer), Code.CONFLICT, f"'{peer}'")
    cluster.assert_refused(ephemeral(join_node("v")), Code.INVALID, "'v'")


@pytest.mark.parametrize("command", [RevokeToken("node:pod"), RemovePeer("pod")])
def test_a_node_that_an_operator_expelled_needs_another_use(command):
    cluster = with_pod().advance_time(DEAD_MS)
    cluster.apply_steps(command)
    cluster.advance_time(EPHEMERAL_RETENTION_MS).assert_refused(redeem("second"), Code.ILLEGAL_TRANSITION, "'value'")


def test_revoking_a_join_token_with_its_nodes_spares_other_nodes():
    cluster = with_pod(join_value(uses=0))
    cluster.apply_steps(redeem("b", "pod-2"), join_value("other"), redeem("c", "pod-3", "other"), RevokeToken("value"))
    assert cluster.apply_steps(RevokeJoinToken("value", "leaked")) == ["pod", "pod-2"]
    assert sorted(name for name, token in cluster.state.tokens.items() if not token.ended) == ["node:pod-3", "other"]
    cluster.assert_refused(RevokeJoinToken("node:pod-3"), Code.INVALID, "'node:pod-3'")


def test_the_tokens_of_departed_nodes_do_not_fill_the_table():
    cluster = with_pod(join_value(uses=0))
    cluster.apply_steps(change_setting("limits", st.Limits(tokens=2)))
    cluster.assert_refused(redeem("b", "pod-2"), Code.LIMIT)
    cluster.apply_steps(LeavePeer("pod", 1), redeem("b", "pod-2"))
    assert set(cluster.state.tokens) == {"value", "node:pod-2"}


@pytest.mark.parametrize(("reason", "alerts"), [(STOPPING, []), (f"{PREEMPTED}: now", []), ("low disk", ["not_ready"])])
def test_leaving_raises_no_alert_but_a_fault_does(reason: str, alerts: list[str]):
    cluster = given(ephemeral(replace(join_node("pod"), facts=build_peer_facts(not_ready=reason))))
    assert [alarm.kind for alarm in find_state_alerts(cluster.state)] == alerts
    file = RegisterArtifact(digest=digest_of("f"), size_bytes=1, artifact_kind="file", config="", peer="pod")
    cluster.apply_steps(file, DrainPeer("pod", True))
    assert find_state_alerts(cluster.advance_time(DEAD_MS).state) == ()


def test_files_go_to_storage_nodes_then_voters_and_never_to_ephemeral_nodes():
    def labelled(name: str) -> JoinPeer:
        return replace(join_node(name), facts=build_peer_facts(labels=("storage",)), address=f"http://{name}")

    voter = replace(join_node("v"), role="voter", address="http://v")
    cluster = given(voter, labelled("disk"), ephemeral(labelled("pod")), join_node("box"))
    assert [peer.peer for peer in last_copies.list_permanent_nodes_to_upload_to(cluster.state, digest_of("f"))] == [
        "disk",
        "v",
    ]
    assert "pod" not in Durability(cluster.state).remaining
