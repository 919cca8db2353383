"""Lists, creates and revokes API tokens."""

from __future__ import annotations

from ringrift_cluster.operations.planning import Planner, Proposal
from ringrift_cluster.protocol.base import Cursor, build_struct_from_attributes
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.tokens import Made, NewToken, Revocation, TokenList, TokenView
from ringrift_cluster.security.secret_text import generate_secret, hash_secret
from statemachine.commands.tokens import CreateEphemeralJoinToken, CreateToken, RevokeJoinToken, RevokeToken
from statemachine.errors import Code
from statemachine.schema.tokens import Token
from statemachine.state import State
from statemachine.types import Scope


def list_tokens(state: State, query: Cursor) -> TokenList:
    """List the tokens, sorted by name.

    Tokens that are no longer valid remain listed for a week. The root token from the node configuration is not listed.
    """
    names = sorted(name for name in state.tokens if name > query.after)
    page = [_build_token_view(state, state.tokens[name]) for name in names[: query.limit]]
    return TokenList(page, len(state.tokens), state.now_ms, page[-1].name if len(names) > query.limit else "")


def _build_token_view(state: State, token: Token) -> TokenView:
    # A token from a join token expires only if its node fails to register, but its row keeps the deadline until then.
    peer = state.peers.get(token.peer) if token.bought_with and not token.ended else None
    has_registered = peer is not None and peer.heard_at_ms >= token.created_at_ms
    expires_at_ms = 0 if has_registered else token.expires_at_ms
    return build_struct_from_attributes(TokenView, token, node_id=token.peer, expires_at_ms=expires_at_ms)


@Planner
def create_token(request: NewToken) -> Proposal[Made]:
    secret = "" if request.sha256 else generate_secret()
    command: CreateToken | CreateEphemeralJoinToken = CreateToken(
        name=request.name,
        scope=request.scope,
        sha256=request.sha256 or hash_secret(secret),
        peer=request.node_id,
        expires_in_ms=round(request.expires_seconds * 1000),
        uses=request.uses,
    )
    if request.ephemeral:
        if request.scope is not Scope.JOIN or request.node_id:
            raise Problem(Code.INVALID, "`ephemeral` requires the scope `join` and no `node_id`")
        command = CreateEphemeralJoinToken(command.name, command.sha256, command.expires_in_ms, command.uses)
    return Proposal(
        command,
        lambda outcome: Made(request.name, request.scope, secret, int(outcome.result["expires_at_ms"]), outcome.index),
    )


@Planner
def revoke_token(request: Revocation) -> RevokeToken | RevokeJoinToken:
    kind = RevokeJoinToken if request.nodes else RevokeToken
    return kind(name=request.name, reason=request.reason)
