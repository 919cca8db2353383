"""Token creation, exchange, revocation and expiry, and the audit event that identifies the token of an action."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine import settings as st
from statemachine.cluster.tokens import GRANTS
from statemachine.commands import IdempotentCommand, SignedCommand
from statemachine.commands.cluster import ConfigureVoters, PauseCluster, RecordAuditEvent
from statemachine.commands.peers import DrainPeer, JoinPeer, LeavePeer, RemovePeer
from statemachine.commands.tokens import CreateToken, RedeemToken, RevokeToken, SetNodeKey
from statemachine.errors import Code, Done
from statemachine.feature_levels import MACHINE_TOKEN_EVICTION, REGISTRATION_DEADLINES, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Scope, VoterInfo
from tests.support.state_machine import (
    StateMachineCluster,
    add_claimable_work,
    change_setting,
    digest_of,
    given,
    join_node,
)

SECRET = digest_of("secret")


def token(name: str = "ops", scope: Scope = Scope.ADMIN, **more) -> CreateToken:
    return CreateToken(name, scope, **{"sha256": digest_of(name), **more})


def join_token(uses: int = 0, **more) -> CreateToken:
    return token("welcome", Scope.JOIN, uses=uses, **more)


def test_a_token_is_found_by_the_hash_of_its_secret():
    cluster = given(token())
    row = cluster.state.index.tokens[digest_of("ops")]
    assert (row.name, row.scope, row.ended, row.created_at_ms) == ("ops", Scope.ADMIN, "", cluster.now_ms)
    assert cluster.events("TokenCreated") == ["ops"]


def test_the_same_token_again_is_no_second_one_and_another_under_its_name_is_refused():
    cluster = given(token(expires_in_ms=60_000))
    first = cluster.state.tokens["ops"]
    cluster.advance_time(4_000)
    assert cluster.apply_steps(token(expires_in_ms=60_000)) == {"name": "ops", "expires_at_ms": first.expires_at_ms}
    assert cluster.state.tokens["ops"] == first
    cluster.assert_refused(token(sha256=SECRET), Code.CONFLICT, "'ops'")
    cluster.assert_refused(token("two", sha256=digest_of("ops")), Code.CONFLICT, "'two'")


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (token("root"), ("'root'",)),
        (token("n", Scope.NODE), ("'n'", "node")),
        (token("n", Scope.READ, peer="a"), ("'n'", "node")),
        (token("n", Scope.ADMIN, uses=1), ("'n'", "join")),
    ],
)
def test_an_invalid_token_definition_is_rejected(command: CreateToken, words: tuple[str, ...]):
    given().assert_refused(command, Code.INVALID, *words)


def test_the_number_of_tokens_is_bounded():
    cluster = given(change_setting("limits", st.Limits(tokens=1)), token())
    cluster.assert_refused(token("two"), Code.LIMIT, "limits.tokens")


def rent_and_terminate_machines(cluster: StateMachineCluster, names: list[str]) -> None:
    """Leave the two ended tokens of each machine that the autoscaler has launched and terminated."""
    for name in names:
        cluster.apply_steps(
            token(name, Scope.JOIN, uses=1, expires_in_ms=60_000),
            RedeemToken(name, name, digest_of(f"secret of {name}")),
            join_node(name),
            LeavePeer(name, 1),
            RemovePeer(name, "its machine was terminated"),
        )
    cluster.advance_time(62_000)


def test_the_tokens_of_terminated_machines_do_not_fill_the_table():
    # In the week of retention, 500 machines that live for two hours leave about four times as many tokens as fit.
    cluster = given(change_setting("limits", st.Limits(tokens=200)), token("valid"), token(), RevokeToken("ops"))
    for number in range(84):
        rent_and_terminate_machines(cluster, [f"rented-{number}-{slot}" for slot in range(5)])
    assert len(cluster.state.tokens) == 200
    assert {"valid", "ops", "rented-83-0", "node:rented-83-0"} <= cluster.state.tokens.keys()
    assert not {"rented-0-0", "node:rented-0-0"} & cluster.state.tokens.keys()
    cluster.apply_steps(token("another"))


def test_below_the_feature_level_the_tokens_of_terminated_machines_are_not_evicted():
    cluster = given(change_setting("limits", st.Limits(tokens=2)), level=MACHINE_TOKEN_EVICTION - 1)
    rent_and_terminate_machines(cluster, ["rented-1"])
    cluster.assert_refused(token(), Code.LIMIT)


def test_a_revoked_token_is_over_at_once_and_its_name_is_free_again():
    cluster = given(token())
    assert cluster.apply_steps(RevokeToken("ops", "leaked")) is True
    assert cluster.state.tokens["ops"].ended.endswith("leaked")
    assert cluster.apply_steps(RevokeToken("ops")) is False
    assert cluster.events("TokenEnded") == ["ops"]
    cluster.assert_refused(token(), Code.CONFLICT, "'ops'")
    cluster.apply_steps(token(sha256=SECRET))
    assert list(cluster.state.index.tokens) == [SECRET]
    cluster.assert_refused(RevokeToken("none"), Code.NOT_FOUND, "'none'")
    cluster.apply_steps(RevokeToken("ops"))
    assert cluster.state.tokens["ops"].ended == "revoked"


def test_a_token_expires_by_the_clock_and_is_forgotten_after_the_retention():
    cluster = given(
        change_setting("retention", st.Retention(token_ms=5_000)), token(expires_in_ms=10_000), token("for-ever")
    )
    cluster.advance_time(8_000)
    assert cluster.state.tokens["ops"].ended == ""
    cluster.advance_time(2_000)
    assert (cluster.state.tokens["ops"].ended, cluster.events("TokenEnded")) == ("expired", ["ops"])
    cluster.advance_time(6_000)
    assert list(cluster.state.tokens) == [t.name for t in cluster.state.index.tokens.values()] == ["for-ever"]


@pytest.mark.parametrize(
    ("level", "expires_at_ms"), [(REGISTRATION_DEADLINES - 1, 0), (SUPPORTED_FEATURE_LEVEL, 901_000)]
)
def test_a_join_token_is_exchanged_for_a_node_token_once(level, expires_at_ms):
    cluster = given(join_token(uses=1), level=level)
    node_token = {"name": "node:gpu-1", "expires_at_ms": expires_at_ms}
    assert cluster.apply_steps(RedeemToken("welcome", "gpu-1", SECRET)) == node_token
    row = cluster.state.index.tokens[SECRET]
    assert (row.scope, row.peer, row.bought_with) == (Scope.NODE, "gpu-1", "welcome")
    assert cluster.apply_steps(RedeemToken("welcome", "gpu-1", SECRET)) == node_token
    assert cluster.state.tokens["welcome"].used == 1
    cluster.assert_refused(RedeemToken("welcome", "gpu-1", digest_of("x")), Code.CONFLICT, "'node:gpu-1'")
    cluster.assert_refused(RedeemToken("welcome", "gpu-2", digest_of("x")), Code.ILLEGAL_TRANSITION, "'welcome'", 1)


def test_a_revoked_node_may_join_anew_with_another_secret():
    cluster = given(join_token(), RedeemToken("welcome", "gpu-1", SECRET), RevokeToken("node:gpu-1"))
    cluster.assert_refused(RedeemToken("welcome", "gpu-1", SECRET), Code.CONFLICT, "'node:gpu-1'")
    cluster.apply_steps(RedeemToken("welcome", "gpu-1", digest_of("fresh")))
    assert cluster.state.tokens["node:gpu-1"].ended == ""


def test_only_a_good_join_token_lets_a_node_in():
    cluster = given(token(), join_token(), RevokeToken("welcome", "enough"))
    cluster.assert_refused(RedeemToken("ops", "gpu-1", SECRET), Code.ILLEGAL_TRANSITION, "'ops'")
    cluster.assert_refused(RedeemToken("welcome", "gpu-1", SECRET), Code.ILLEGAL_TRANSITION, "'welcome'", "enough")
    cluster.assert_refused(RedeemToken("none", "gpu-1", SECRET), Code.NOT_FOUND, "'none'")


def test_no_join_token_makes_somebody_a_voter():
    voter: JoinPeer = replace(join_node("v1"), role="voter")
    cluster = given(join_token(), voter, join_node("f1"))
    cluster.assert_refused(RedeemToken("welcome", "v1", SECRET), Code.CONFLICT, "'v1'", "voter")
    cluster.apply(ConfigureVoters((VoterInfo("v2", "10.0.0.2:8771"),), "r"))
    cluster.assert_refused(RedeemToken("welcome", "v2", SECRET), Code.CONFLICT, "'v2'", "voter")
    cluster.apply_steps(RedeemToken("welcome", "f1", SECRET))


def test_a_removed_node_is_shut_out_with_its_tokens_and_a_forgotten_one_is_not():
    bound = [token(name, Scope.NODE, peer=peer) for name, peer in (("x", "a"), ("y", "a"), ("z", "b"), ("w", "c"))]
    cluster = given(join_node("a"), join_node("b"), *bound, token(), RevokeToken("y"))
    cluster.apply_steps(DrainPeer("a", True))
    cluster.advance_time(cluster.state.timing.suspect_after_ms)
    cluster.apply_steps(RemovePeer("a"))
    tokens = cluster.state.tokens
    assert tokens["x"].ended not in ("", "revoked")
    assert tokens["y"].ended == "revoked"
    assert [tokens[name].ended for name in ("z", "w", "ops")] == ["", "", ""]


# --- whose token it was -----------------------------------------------------------------------------


def acts(cluster: StateMachineCluster) -> list[tuple[str, dict[str, str]]]:
    return [(e.key, e.detail) for e in cluster.state.events.values() if e.kind == "OperatorActed"]


def test_a_signed_command_leaves_its_event_in_the_same_step():
    cluster = given(join_node("a"), SignedCommand("ops", DrainPeer("a", True, "new disk")))
    assert cluster.state.peers["a"].draining
    assert acts(cluster) == [("ops", {"act": "peer.drain", "target": "a"})]


def test_a_refused_command_leaves_no_such_event():
    cluster = given()
    cluster.assert_refused(SignedCommand("ops", DrainPeer("none", True)), Code.NOT_FOUND, "'none'")
    assert acts(cluster) == []


def test_a_signed_command_under_a_request_id_is_noted_once():
    cluster = given()
    once = SignedCommand("ops", IdempotentCommand("r1", cluster.now_ms + 9_000, PauseCluster(True)))
    cluster.apply_steps(once)
    cluster.apply_steps(once)
    assert cluster.last == Done(True)
    assert acts(cluster) == [("ops", {"act": "cluster.pause", "target": "True"})]


def test_an_unsigned_command_has_no_audit_event():
    assert acts(given(join_node("a"), DrainPeer("a", True), SignedCommand("", add_claimable_work("w")))) == []


def test_an_action_without_a_command_is_audited():
    cluster = given(RecordAuditEvent("ops", "shutdown", "a"))
    assert acts(cluster) == [("ops", {"act": "shutdown", "target": "a"})]


def test_admin_grants_every_scope_and_join_grants_no_other():
    assert GRANTS[Scope.ADMIN] == set(Scope)
    assert [scope for scope in Scope if Scope.READ in GRANTS[scope]] == ["read", "submit", "admin"]
    assert [scope for scope in Scope if Scope.JOIN in GRANTS[scope]] == ["admin", "join"]
    assert not GRANTS[Scope.NODE] & {Scope.SUBMIT, Scope.ADMIN}


def test_a_key_belongs_to_the_valid_token_of_its_node() -> None:
    key = digest_of("key")
    cluster = given(token("node:other", Scope.NODE, peer="gpu-1"))
    for peer in ("gpu-1", "other"):
        cluster.assert_refused(SetNodeKey(peer, key), Code.NOT_FOUND, repr(peer))

    cluster.apply_steps(token("node:gpu-1", Scope.NODE, peer="gpu-1"), SetNodeKey("gpu-1", key))
    assert cluster.state.tokens["node:gpu-1"].public_key == key

    cluster.apply_steps(RevokeToken("node:gpu-1"))
    cluster.assert_refused(SetNodeKey("gpu-1", key), Code.NOT_FOUND, "'gpu-1'")
    cluster.apply_steps(token("node:gpu-1", Scope.NODE, peer="gpu-1", sha256=SECRET))
    assert not cluster.state.tokens["node:gpu-1"].public_key
