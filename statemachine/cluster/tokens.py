"""State transitions of API tokens.

    valid -> ended      the token was revoked or expired, or its node was removed or did not register in time
    ended -> deleted    after the retention period, or to make room; until then, requests are rejected with the reason

The state contains only the SHA-256 digest of a secret. Secrets are 256 random bits, so the hash needs no salt.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.tokens import (
    CreateEphemeralJoinToken,
    CreateToken,
    RedeemToken,
    RevokeJoinToken,
    RevokeToken,
    SetNodeKey,
)
from statemachine.errors import Code, Refused
from statemachine.feature_levels import (
    MACHINE_TOKEN_EVICTION,
    REGISTRATION_DEADLINES,
    SILENT_EPHEMERAL_NODES,
    SORTED_TOKEN_REVOCATION,
)
from statemachine.schema.peers import EPHEMERAL_RETENTION_MS, PeerStatus
from statemachine.schema.tokens import Token
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Scope

#: The name of the root token, which comes from the node configuration and is not stored in the state.
ROOT = "root"
#: Why the token of an ephemeral node ends when the node is removed automatically. The node may then join again.
NODE_EXPIRED = "its ephemeral node was unreachable and has been removed"
#: Why the token of an ephemeral node ends when the node leaves.
NODE_LEFT = "its node left the cluster"
#: Why a token from a join token ends if its node never registers. The node may then join again.
NODE_NOT_REGISTERED = "its node did not register in time"
_ID_RECLAIMED = "another machine reclaimed the node ID"
#: The time from obtaining a token to registering, in which a node must also download the cluster state.
REGISTRATION_MS = 15 * 60_000
#: The permissions that each scope grants.
GRANTS: dict[Scope, frozenset[Scope]] = {
    Scope.READ: frozenset({Scope.READ}),
    Scope.SUBMIT: frozenset({Scope.READ, Scope.SUBMIT}),
    Scope.NODE: frozenset({Scope.NODE}),
    Scope.ADMIN: frozenset(Scope),
    Scope.JOIN: frozenset({Scope.JOIN}),
}


def node_token_name(peer: str) -> str:
    """Return the name of a node's token."""
    return f"node:{peer}"


def find_valid_node_token(state: State, peer: str) -> Token | None:
    """Return a node's token, or None if the node has no token or its token has ended."""
    token = state.tokens.get(node_token_name(peer))
    return token if token is not None and token.peer == peer and not token.ended else None


@handles(CreateToken)
def create_token(txn: Txn, cmd: CreateToken) -> dict[str, str | int]:
    """Create a token. Repeating the command changes nothing, not even the expiry time."""
    if cmd.name == ROOT:
        raise Refused(Code.INVALID, f"the token name {ROOT!r} is reserved for the root token; choose another name")
    if (cmd.scope is Scope.NODE) != bool(cmd.peer):
        raise Refused(
            Code.INVALID, f"token {cmd.name!r}: scope 'node' requires a node, and other scopes must not specify one"
        )
    if cmd.uses and cmd.scope is not Scope.JOIN:
        raise Refused(Code.INVALID, f"token {cmd.name!r}: a limit on uses requires scope 'join'")
    expires = txn.now_ms + cmd.expires_in_ms if cmd.expires_in_ms else 0
    row = Token(cmd.name, cmd.scope, cmd.sha256, txn.now_ms, expires, cmd.peer, uses=cmd.uses)
    return _store_token(txn, row)


@handles(CreateEphemeralJoinToken)
def create_ephemeral_join_token(txn: Txn, cmd: CreateEphemeralJoinToken) -> dict[str, str | int]:
    """Create a join token for ephemeral nodes. Repeating the command changes nothing."""
    result = create_token(txn, CreateToken(cmd.name, Scope.JOIN, cmd.sha256, "", cmd.expires_in_ms, cmd.uses))
    txn.tokens.change(cmd.name, ephemeral=True)
    return result


def _store_token(txn: Txn, row: Token) -> dict[str, str | int]:
    """Store a new token unless an identical one exists. Raises Refused."""
    existing = txn.tokens.get(row.name)
    if existing is not None and not existing.ended:
        requested = (row.scope, row.sha256, row.peer, row.uses, row.bought_with)
        if (existing.scope, existing.sha256, existing.peer, existing.uses, existing.bought_with) != requested:
            raise Refused(Code.CONFLICT, f"token {row.name!r} already exists; revoke it first, or choose another name")
        return {"name": existing.name, "expires_at_ms": existing.expires_at_ms}
    # A node that crashed before it stored its token sends the same secret again, however late it restarts.
    is_resumed = existing is not None and (existing.ended, existing.sha256) == (NODE_NOT_REGISTERED, row.sha256)
    if row.sha256 in txn.state.index.tokens and not (is_resumed and row.bought_with):
        raise Refused(Code.CONFLICT, f"token {row.name!r} has the same secret as another token; generate a new secret")
    if len(txn.tokens) >= txn.state.limits.tokens and not _evict_oldest_ended_machine_token(txn):
        raise Refused(Code.LIMIT, f"too many tokens ({len(txn.tokens)}); revoke some, or raise limits.tokens")
    txn.tokens.put(row.name, row)
    txn.emit("TokenCreated", row.name, scope=row.scope, peer=row.peer, bought_with=row.bought_with)
    return {"name": row.name, "expires_at_ms": row.expires_at_ms}


def _evict_oldest_ended_machine_token(txn: Txn) -> bool:
    """Delete the join or node token that ended first, so that short-lived machines cannot fill the table."""
    scopes = (Scope.JOIN, Scope.NODE) if txn.cluster.supports(MACHINE_TOKEN_EVICTION) else ()
    ended = [
        (token.ended_at_ms, name)
        for name, token in txn.state.tokens.items()
        if token.ended and (token.ephemeral or token.scope in scopes)
    ]
    if ended:
        txn.tokens.delete(min(ended)[1])
    return bool(ended)


@handles(SetNodeKey)
def set_node_key(txn: Txn, cmd: SetNodeKey) -> None:
    token = find_valid_node_token(txn.state, cmd.peer)
    if token is None:
        raise Refused(Code.NOT_FOUND, f"node {cmd.peer!r} has no valid token; the node must join before it sets a key")
    txn.tokens.change(token.name, public_key=cmd.public_key)


@handles(RevokeToken)
def revoke_token(txn: Txn, cmd: RevokeToken) -> bool:
    """Revoke a token. Return False if it has already been revoked or has expired."""
    row = txn.tokens.require(cmd.name)
    if row.ended:
        return False
    _invalidate_token(txn, row, f"revoked: {cmd.reason}" if cmd.reason else "revoked")
    if row.ephemeral and row.peer:
        txn.tokens.change(row.name, ephemeral=False)  # The node now needs another use of its join token.
    return True


@handles(RevokeJoinToken)
def revoke_join_token(txn: Txn, cmd: RevokeJoinToken) -> list[str]:
    """Revoke a join token, even an expired one, and its nodes' tokens. Return the nodes whose token was revoked."""
    row = txn.tokens.require(cmd.name)
    if row.scope is not Scope.JOIN:
        raise Refused(Code.INVALID, f"token {cmd.name!r} has scope {row.scope}; only a join token has nodes to revoke")
    issued = sorted(
        name for name, token in txn.state.tokens.items() if _was_issued_by_join_token(token, row) and not token.ended
    )
    for name in (cmd.name, *issued):
        revoke_token(txn, RevokeToken(name, cmd.reason))
    return [txn.tokens.require(name).peer for name in issued]


def _was_issued_by_join_token(node_token: Token, join_token: Token) -> bool:
    """Return whether a node token came from this join token, and not from an earlier one with the same name."""
    return node_token.bought_with == join_token.name and node_token.created_at_ms >= join_token.created_at_ms


@handles(RedeemToken)
def redeem_join_token(txn: Txn, cmd: RedeemToken) -> dict[str, str | int]:
    """Exchange one use of a join token for a node token. Repeating the command does not consume another use.

    Reclaiming an ID that was obtained with the same token does not consume a use either, if its node was ephemeral or
    never registered.
    """
    join_token = txn.tokens.require(cmd.join)
    if join_token.scope is not Scope.JOIN or join_token.ended:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"cannot join with token {cmd.join!r}: {join_token.ended or 'it is not a join token'}",
        )
    name = node_token_name(cmd.peer)
    node_token = txn.tokens.get(name)
    reclaims = (
        node_token is not None and bool(node_token.ephemeral) and _was_issued_by_join_token(node_token, join_token)
    )
    if node_token is not None and not node_token.ended:
        if (node_token.sha256, node_token.bought_with) == (cmd.sha256, cmd.join):
            return {"name": name, "expires_at_ms": node_token.expires_at_ms}
        if not node_token.ephemeral:
            raise Refused(
                Code.CONFLICT,
                f"node {cmd.peer!r} already has a token; an operator must revoke {name!r} before the node can join "
                "again",
            )
    peer = txn.peers.get(cmd.peer)
    is_voter = any(voter.node == cmd.peer for voter in txn.state.voters.voters)
    if is_voter or (peer is not None and peer.role == "voter"):
        raise Refused(Code.CONFLICT, f"{cmd.peer!r} is a voter and cannot use a join token; choose another node ID")
    deadline_ms = txn.now_ms + REGISTRATION_MS if txn.cluster.supports(REGISTRATION_DEADLINES) else 0
    row = Token(name, Scope.NODE, cmd.sha256, txn.now_ms, deadline_ms, cmd.peer, bought_with=cmd.join)
    if node_token is not None and reclaims:
        _free_ephemeral_node_id_for_reuse(txn, node_token)
        # A node that never registered may be permanent, and then no other machine may reclaim its ID once it runs.
        ephemeral = join_token.ephemeral if node_token.ended == NODE_NOT_REGISTERED else True
        return _store_token(txn, replace(row, ephemeral=ephemeral))
    if _is_silent_ephemeral_node(txn, cmd.peer):
        # The replacement of a vanished machine can have the same name and a newer join token.
        invalidate_ephemeral_node_token(txn, cmd.peer, _ID_RECLAIMED)
    else:
        _refuse_node_id_in_use(txn, join_token, cmd.peer)
    if join_token.uses and join_token.used >= join_token.uses:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"join token {cmd.join!r} has reached its maximum number of uses ({join_token.used})",
        )
    txn.tokens.change(join_token.name, used=join_token.used + 1)
    return _store_token(txn, replace(row, ephemeral=join_token.ephemeral))


def _free_ephemeral_node_id_for_reuse(txn: Txn, node_token: Token) -> None:
    """End the token of an ephemeral node so that its successor can have the ID. Refuse if the node may be running."""
    peer = txn.peers.get(node_token.peer)
    # A node is listed as alive only some time after it has received its token.
    is_starting = not node_token.ended and txn.now_ms < node_token.created_at_ms + txn.state.timing.dead_after_ms
    is_listed_as_running = peer is not None and peer.status is not PeerStatus.DEAD
    if is_listed_as_running or (is_starting and not _has_node_registered_with_token(txn, node_token)):
        raise Refused(
            Code.INELIGIBLE,
            f"the ephemeral node {node_token.peer!r} may still be running; its ID is free once it has left or is dead",
        )
    if not node_token.ended:
        _invalidate_token(txn, node_token, _ID_RECLAIMED)


def _has_node_registered_with_token(txn: Txn, node_token: Token) -> bool:
    """Return whether the token's node is listed and has reported since the token was created."""
    peer = txn.peers.get(node_token.peer)
    return peer is not None and peer.heard_at_ms >= node_token.created_at_ms


def set_expiry_on_unused_ephemeral_tokens(txn: Txn) -> None:
    """Give a deadline to the tokens of ephemeral nodes that never registered before `REGISTRATION_DEADLINES` applied.

    Other tokens are not changed: a permanent node is no longer listed after a long outage, but may still return.
    """
    for name, token in sorted(txn.state.tokens.items()):
        if (
            token.bought_with
            and token.ephemeral
            and not token.ended
            and not _has_node_registered_with_token(txn, token)
        ):
            txn.tokens.change(name, expires_at_ms=txn.now_ms + REGISTRATION_MS)


def _is_silent_ephemeral_node(txn: Txn, node: str) -> bool:
    """Return whether an ephemeral node has been dead for so long that any join token may take its ID."""
    peer, token = txn.peers.get(node), find_valid_node_token(txn.state, node)
    if peer is None or not peer.ephemeral or not txn.cluster.supports(SILENT_EPHEMERAL_NODES):
        return False
    # A token that is newer than the last heartbeat belongs to a successor that is still starting.
    active_at_ms = max(peer.heard_at_ms, peer.vouched_at_ms, token.created_at_ms if token else 0)
    return txn.now_ms - active_at_ms >= txn.state.timing.dead_after_ms + EPHEMERAL_RETENTION_MS


def _refuse_node_id_in_use(txn: Txn, join_token: Token, node: str) -> None:
    """Refuse an ID that is in use by a node of another origin, if either side is ephemeral."""
    peer, node_token = txn.peers.get(node), txn.tokens.get(node_token_name(node))
    has_valid_token = node_token is not None and not node_token.ended
    if has_valid_token or (peer is not None and peer.ephemeral):
        raise Refused(
            Code.INELIGIBLE,
            f"join token {join_token.name!r} cannot reclaim the ID of the ephemeral node {node!r}; use another node "
            "ID, or wait until that node has been removed",
        )
    if join_token.ephemeral and (peer is not None or txn.state.host(node) is not None):
        raise Refused(Code.CONFLICT, f"the ID {node!r} belongs to a permanent node; choose another node ID")


def set_whether_node_id_is_reusable(txn: Txn, peer: str, *, reclaimable: bool) -> None:
    """Record whether the join token that a node used may reclaim the node's ID."""
    token = txn.tokens.get(node_token_name(peer))
    if token is None or (reclaimable and token.ended):
        return
    if bool(token.ephemeral) != reclaimable:
        txn.tokens.change(token.name, ephemeral=reclaimable)


def invalidate_ephemeral_node_token(txn: Txn, peer: str, reason: str) -> None:
    """End the token of an ephemeral node that is gone, because its disk may be handed to someone else."""
    token = txn.tokens.get(node_token_name(peer))
    if token is not None and not token.ended:
        _invalidate_token(txn, token, reason)


def revoke_node_tokens(txn: Txn, peer: str, reason: str) -> None:
    """Revoke all tokens of a node."""
    names = [name for name, token in txn.state.tokens.items() if token.peer == peer and not token.ended]
    if txn.cluster.supports(SORTED_TOKEN_REVOCATION):
        names.sort()
    for name in names:
        _invalidate_token(txn, txn.tokens.require(name), reason)


def _invalidate_token(txn: Txn, row: Token, reason: str) -> None:
    txn.tokens.change(row.name, ended=reason, ended_at_ms=txn.now_ms)
    txn.emit("TokenEnded", row.name, scope=row.scope, peer=row.peer, reason=reason)


def handle_token_deadline(txn: Txn, row: Token) -> None:
    """Expire a valid token, or delete an invalid token at the end of its retention period.

    The deadline of a token from a join token is the time by which its node must have registered.
    """
    if row.ended:
        txn.tokens.delete(row.name)
    elif not row.bought_with:
        _invalidate_token(txn, row, "expired")
    elif _has_node_registered_with_token(txn, row):
        txn.tokens.change(row.name, expires_at_ms=0)
    else:
        _invalidate_token(txn, row, NODE_NOT_REGISTERED)
        # The node may try again without another use of its join token, and a full table may evict the row.
        txn.tokens.change(row.name, ephemeral=True)
