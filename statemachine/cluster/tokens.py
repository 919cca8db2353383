"""State transitions of API tokens.

    valid -> ended      the token was revoked or expired, or its node was removed
    ended -> deleted    after the retention period; until then, requests are rejected with the reason

The state contains only the SHA-256 digest of a secret. Secrets are 256 random bits, so the hash needs no salt.
"""

from __future__ import annotations

from statemachine.commands.tokens import CreateToken, RedeemToken, RevokeToken
from statemachine.errors import Code, Refused
from statemachine.schema.tokens import Token
from statemachine.state import Txn
from statemachine.types import Scope

#: The name of the root token, which comes from the node configuration and is not stored in the state.
ROOT = "root"
#: The permissions that each scope grants.
GRANTS: dict[Scope, frozenset[Scope]] = {
    Scope.READ: frozenset({Scope.READ}),
    Scope.SUBMIT: frozenset({Scope.READ, Scope.SUBMIT}),
    Scope.NODE: frozenset({Scope.READ, Scope.NODE}),
    Scope.ADMIN: frozenset(Scope),
    Scope.JOIN: frozenset({Scope.JOIN}),
}


def node_token_name(peer: str) -> str:
    """Return the name of a node's token."""
    return f"node:{peer}"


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


def _store_token(txn: Txn, row: Token) -> dict[str, str | int]:
    """Store a new token unless an identical one exists. Raises Refused."""
    existing = txn.tokens.get(row.name)
    if existing is not None and not existing.ended:
        requested = (row.scope, row.sha256, row.peer, row.uses, row.bought_with)
        if (existing.scope, existing.sha256, existing.peer, existing.uses, existing.bought_with) != requested:
            raise Refused(Code.CONFLICT, f"token {row.name!r} already exists; revoke it first, or choose another name")
        return {"name": existing.name, "expires_at_ms": existing.expires_at_ms}
    if row.sha256 in txn.state.index.tokens:
        raise Refused(Code.CONFLICT, f"token {row.name!r} has the same secret as another token; generate a new secret")
    if len(txn.tokens) >= txn.state.limits.tokens:
        raise Refused(Code.LIMIT, f"too many tokens ({len(txn.tokens)}); revoke some, or raise limits.tokens")
    txn.tokens.put(row.name, row)
    txn.emit("TokenCreated", row.name, scope=row.scope, peer=row.peer, bought_with=row.bought_with)
    return {"name": row.name, "expires_at_ms": row.expires_at_ms}


def revoke_token(txn: Txn, cmd: RevokeToken) -> bool:
    """Revoke a token. Return False if it has already been revoked or has expired."""
    row = txn.tokens.require(cmd.name)
    if row.ended:
        return False
    _invalidate_token(txn, row, f"revoked: {cmd.reason}" if cmd.reason else "revoked")
    return True


def redeem_join_token(txn: Txn, cmd: RedeemToken) -> dict[str, str | int]:
    """Exchange one use of a join token for a node token. Repeating the command does not consume another use."""
    join_token = txn.tokens.require(cmd.join)
    if join_token.scope is not Scope.JOIN or join_token.ended:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"cannot join with token {cmd.join!r}: {join_token.ended or 'it is not a join token'}",
        )
    name = node_token_name(cmd.peer)
    node_token = txn.tokens.get(name)
    if node_token is not None and not node_token.ended:
        if (node_token.sha256, node_token.bought_with) == (cmd.sha256, cmd.join):
            return {"name": name, "expires_at_ms": node_token.expires_at_ms}
        raise Refused(
            Code.CONFLICT,
            f"node {cmd.peer!r} already has a token; an operator must revoke {name!r} before the node can join again",
        )
    peer = txn.peers.get(cmd.peer)
    is_voter = any(voter.node == cmd.peer for voter in txn.state.voters.voters)
    if is_voter or (peer is not None and peer.role == "voter"):
        raise Refused(Code.CONFLICT, f"{cmd.peer!r} is a voter and cannot use a join token; choose another node ID")
    if join_token.uses and join_token.used >= join_token.uses:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"join token {cmd.join!r} has reached its maximum number of uses ({join_token.used})",
        )
    txn.tokens.change(join_token.name, used=join_token.used + 1)
    return _store_token(txn, Token(name, Scope.NODE, cmd.sha256, txn.now_ms, 0, cmd.peer, bought_with=cmd.join))


def revoke_node_tokens(txn: Txn, peer: str, reason: str) -> None:
    """Revoke all tokens of a node."""
    for name, token in txn.state.tokens.items():
        if token.peer == peer and not token.ended:
            _invalidate_token(txn, txn.tokens.require(name), reason)


def _invalidate_token(txn: Txn, row: Token, reason: str) -> None:
    txn.tokens.change(row.name, ended=reason, ended_at_ms=txn.now_ms)
    txn.emit("TokenEnded", row.name, scope=row.scope, peer=row.peer, reason=reason)


def handle_token_deadline(txn: Txn, row: Token) -> None:
    """Expire a valid token, or delete an invalid token at the end of its retention period."""
    if row.ended:
        txn.tokens.delete(row.name)
    else:
        _invalidate_token(txn, row, "expired")
