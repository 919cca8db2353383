"""A token from a join token ends unless its node registers, wherever the node's life cycle is interrupted."""

from __future__ import annotations

import pytest
from msgspec.structs import astuple

from statemachine import settings as st
from statemachine.cluster.tokens import NODE_NOT_REGISTERED, REGISTRATION_MS
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.peers import JoinEphemeralPeer, LeavePeer, RemovePeer
from statemachine.commands.tokens import CreateEphemeralJoinToken, CreateToken, RedeemToken, RevokeToken
from statemachine.errors import Code
from statemachine.feature_levels import REGISTRATION_DEADLINES, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Scope, VoterInfo
from tests.support.state_machine import StateMachineCluster, Step, change_setting, digest_of, given, join_node

DEAD_MS = st.Timing().dead_after_ms + 2_000
SHORT_RETENTION = change_setting("retention", st.Retention(token_ms=60_000, dead_peer_ms=2 * REGISTRATION_MS))
JOIN_VALUE = CreateEphemeralJoinToken("value", digest_of("value"), uses=1)
JOIN_TOKEN = CreateToken("value", Scope.JOIN, digest_of("value"), uses=1)
PERMANENT_JOIN = join_node("pod")
EPHEMERAL_JOIN = JoinEphemeralPeer(*astuple(PERMANENT_JOIN))
either_join_token = pytest.mark.parametrize("join_token", [JOIN_VALUE, JOIN_TOKEN], ids=["ephemeral", "ordinary"])


def redeem(secret: str = "first", peer: str = "pod") -> RedeemToken:
    return RedeemToken("value", peer, digest_of(secret))


def redeemed(join_token: Step, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    return given(SHORT_RETENTION, join_token, redeem(), level=level)


#: The life of an ephemeral node and of its successors with the same ID. A number is a time to wait.
LIFE_CYCLE: list[Step | int] = [
    redeem(),
    DEAD_MS,
    redeem("second"),
    EPHEMERAL_JOIN,
    LeavePeer("pod", 1),
    2_000,
    redeem("third"),
    EPHEMERAL_JOIN,
    DEAD_MS,
    redeem("fourth"),
    RemovePeer("pod"),
]


@pytest.mark.parametrize("steps", range(len(LIFE_CYCLE) + 1))
def test_no_token_is_left_after_an_interruption_at_any_step(steps: int):
    cluster = redeemed(JOIN_VALUE)
    for step in LIFE_CYCLE[:steps]:
        cluster.advance_time(step) if isinstance(step, int) else cluster.apply_steps(step)
    cluster.apply_steps(RevokeToken("value"))
    twin = cluster.copy_via_snapshot()
    for replica in (cluster, twin):
        replica.advance_time(replica.state.retention.dead_peer_ms + 64_000)
        assert (replica.state.tokens, replica.state.peers) == ({}, {})
    assert twin.machine.chain == cluster.machine.chain


@either_join_token
def test_a_token_ends_on_time_although_the_request_is_repeated(join_token: Step):
    cluster = redeemed(join_token).advance_time(REGISTRATION_MS - 2_000)
    cluster.apply_steps(redeem())
    assert not cluster.state.tokens["node:pod"].ended
    assert cluster.advance_time(2_000).state.tokens["node:pod"].ended == NODE_NOT_REGISTERED


def test_a_token_ends_after_its_join_token_has_expired_and_was_deleted():
    cluster = redeemed(CreateEphemeralJoinToken("value", digest_of("value"), expires_in_ms=45_000)).advance_time(
        120_000
    )
    assert [*cluster.state.tokens] == ["node:pod"]
    assert cluster.advance_time(REGISTRATION_MS).state.tokens == {}


def test_a_token_ends_in_a_cluster_that_was_restored_from_a_backup():
    cluster = redeemed(JOIN_VALUE).copy_via_snapshot()
    cluster.machine.begin_new_cluster("new", VoterInfo("v", "v:1", "http://v:2"), "restore")
    assert cluster.elect_new_leader().advance_time(REGISTRATION_MS).state.tokens["node:pod"].ended


@pytest.mark.parametrize(("join_token", "join"), [(JOIN_VALUE, EPHEMERAL_JOIN), (JOIN_TOKEN, PERMANENT_JOIN)])
def test_a_node_that_registers_at_the_last_moment_keeps_its_token(join_token: Step, join: Step):
    cluster = redeemed(join_token).advance_time(REGISTRATION_MS - 2_000)
    cluster.apply_steps(join)
    token = cluster.advance_time(4_000).state.tokens["node:pod"]
    assert (token.ended, token.expires_at_ms) == ("", 0)


def test_a_permanent_node_keeps_its_token_through_an_outage_of_any_length():
    cluster = redeemed(JOIN_TOKEN)
    cluster.apply_steps(PERMANENT_JOIN)
    cluster.advance_time(2 * REGISTRATION_MS + 4_000)
    assert "pod" not in cluster.state.peers
    assert not cluster.state.tokens["node:pod"].ended


def test_the_registration_of_an_earlier_node_with_the_same_id_does_not_count():
    cluster = given(JOIN_TOKEN, PERMANENT_JOIN).advance_time(2_000)
    cluster.apply_steps(redeem())
    assert cluster.advance_time(REGISTRATION_MS).state.tokens["node:pod"].ended == NODE_NOT_REGISTERED


@pytest.mark.parametrize("secret", ["first", "second"])
def test_a_late_permanent_node_joins_again_without_another_use(secret: str):
    cluster = redeemed(JOIN_TOKEN).advance_time(REGISTRATION_MS)
    cluster.assert_refused(redeem("other", "other-node"), Code.ILLEGAL_TRANSITION, "'value'")
    cluster.assert_refused(CreateToken("node:pod", Scope.NODE, digest_of("first"), "pod"), Code.CONFLICT)
    cluster.apply_steps(redeem(secret), PERMANENT_JOIN)
    cluster.advance_time(REGISTRATION_MS)
    assert not cluster.state.index.tokens[digest_of(secret)].ended
    # The node is dead by now, but it is permanent, so its ID is not free.
    cluster.assert_refused(redeem("third"), Code.CONFLICT, "'pod'")


def test_a_late_node_needs_a_valid_join_token():
    cluster = redeemed(JOIN_TOKEN).advance_time(REGISTRATION_MS)
    cluster.apply_steps(RevokeToken("value"))
    cluster.assert_refused(redeem(), Code.ILLEGAL_TRANSITION, "'value'")
    cluster.apply_steps(CreateToken("value", Scope.JOIN, digest_of("new value"), uses=1), redeem("second"))


def test_the_secret_of_a_revoked_token_is_never_valid_again():
    cluster = redeemed(CreateToken("value", Scope.JOIN, digest_of("value")))
    cluster.apply_steps(RevokeToken("node:pod"))
    cluster.assert_refused(redeem(), Code.CONFLICT, "'node:pod'")


@pytest.mark.parametrize(
    "join_token",
    [CreateEphemeralJoinToken("value", digest_of("value")), CreateToken("value", Scope.JOIN, digest_of("value"))],
)
def test_a_crash_loop_does_not_fill_the_token_table(join_token: Step):
    cluster = given(change_setting("limits", st.Limits(tokens=3)), join_token)
    cluster.apply_steps(redeem("0", "pod-0"), redeem("1", "pod-1"))
    cluster.assert_refused(redeem("2", "pod-2"), Code.LIMIT)
    cluster.advance_time(REGISTRATION_MS).apply_steps(redeem("2", "pod-2"), redeem("3", "pod-3"))


def test_below_the_feature_level_a_token_has_no_deadline():
    token = (
        redeemed(JOIN_VALUE, REGISTRATION_DEADLINES - 1).advance_time(REGISTRATION_MS + 2_000).state.tokens["node:pod"]
    )
    assert (token.ended, token.expires_at_ms) == ("", 0)


def test_raising_the_feature_level_ends_only_the_leaked_tokens_of_ephemeral_nodes():
    cluster = given(CreateEphemeralJoinToken("value", digest_of("value")), level=REGISTRATION_DEADLINES - 1)
    cluster.apply_steps(redeem("z", "leaked-z"), redeem("a", "leaked-a"), redeem(), EPHEMERAL_JOIN)
    cluster.apply_steps(
        CreateToken("plain", Scope.JOIN, digest_of("plain")), RedeemToken("plain", "box", digest_of("box"))
    )
    cluster.apply_steps(CreateToken("worker", Scope.NODE, digest_of("worker"), "worker"))
    restored_before = cluster.copy_via_snapshot()
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    restored_before.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    replicas = [cluster, restored_before, cluster.copy_via_snapshot()]
    for replica in replicas:
        replica.advance_time(REGISTRATION_MS, beating=["pod"])
        assert {name for name, token in replica.state.tokens.items() if token.ended} == {
            "node:leaked-a",
            "node:leaked-z",
        }
    assert len({replica.machine.chain for replica in replicas}) == 1


@pytest.mark.parametrize(
    ("level", "order"), [(REGISTRATION_DEADLINES - 1, ["z", "a"]), (SUPPORTED_FEATURE_LEVEL, ["a", "z"])]
)
def test_the_tokens_of_a_removed_node_end_in_the_order_of_the_feature_level(level: int, order: list[str]):
    created = (CreateToken(name, Scope.NODE, digest_of(name), "pod") for name in "za")
    cluster = given(*created, PERMANENT_JOIN, LeavePeer("pod", 1), RemovePeer("pod"), level=level)
    assert cluster.events("TokenEnded") == order
