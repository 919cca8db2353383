"""Routes that create, list and revoke tokens, and exchange a join token for a node token."""

from __future__ import annotations

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, JOIN, READ
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command
from ringrift_cluster.protocol.base import Cursor, Outcome, build_struct_from_attributes
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.tokens import Joined, Joining, Made, NewToken, OwnToken, Revocation, TokenList, TokenView
from ringrift_cluster.security.secret_text import generate_secret, hash_secret
from statemachine.cluster.tokens import GRANTS, node_token_name
from statemachine.commands.tokens import (
    CreateEphemeralJoinToken,
    CreateToken,
    RedeemToken,
    RevokeJoinToken,
    RevokeToken,
)
from statemachine.errors import Code
from statemachine.schema.tokens import Token
from statemachine.state import State
from statemachine.types import Scope

router = Router("tokens")


@router.get("/tokens", dependencies=[ADMIN])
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


@router.get("/tokens/own", dependencies=[READ])
async def get_caller_token(call: RequestContext) -> OwnToken:
    """Get the name and permissions of the caller's token.

    If the cluster does not require tokens, the name is empty and every caller has all permissions.
    """
    return OwnToken(call.caller.name, call.caller.scope, sorted(GRANTS[call.caller.scope]))


@router.post("/tokens", dependencies=[ADMIN])
async def create_token(call: RequestContext, body: NewToken) -> Made:
    """Create a token.

    The secret appears only in the response and is never logged. If the response is lost, revoke the token and create
    another.
    """
    secret = "" if body.sha256 else generate_secret()
    command: CreateToken | CreateEphemeralJoinToken = CreateToken(
        name=body.name,
        scope=body.scope,
        sha256=body.sha256 or hash_secret(secret),
        peer=body.node_id,
        expires_in_ms=round(body.expires_seconds * 1000),
        uses=body.uses,
    )
    if body.ephemeral:
        if body.scope is not Scope.JOIN or body.node_id:
            raise Problem(Code.INVALID, "`ephemeral` requires the scope `join` and no `node_id`")
        command = CreateEphemeralJoinToken(command.name, command.sha256, command.expires_in_ms, command.uses)
    outcome = await commit_command(call, command)
    return Made(body.name, body.scope, secret, int(outcome.result["expires_at_ms"]), outcome.index)


@router.post("/tokens/revoke", dependencies=[ADMIN])
async def revoke_token(call: RequestContext, body: Revocation) -> Outcome:
    """Revoke a token immediately.

    Each node rejects the token as soon as it has applied the Raft log index in the response. The result is false if the
    token was already invalid. With `nodes`, the result lists the nodes whose tokens were revoked.
    """
    if body.nodes:
        return await commit_command(call, RevokeJoinToken(name=body.name, reason=body.reason))
    return await commit_command(call, RevokeToken(name=body.name, reason=body.reason))


@router.post("/tokens/join", dependencies=[JOIN])
async def redeem_join_token(call: RequestContext, body: Joining) -> Joined:
    """Exchange a join token for a node token.

    Send this request to a voter, with the join token as the bearer token. Repeating the request with the same hash does
    not consume another use of the join token.
    """
    if call.caller.scope is not Scope.JOIN:
        reason = (
            f"token {call.caller.name!r} has a different scope" if call.caller.name else "this node does not use tokens"
        )
        raise Problem(Code.INVALID, f"joining requires a join token, but {reason}")
    outcome = await commit_command(call, RedeemToken(join=call.caller.name, peer=body.node_id, sha256=body.sha256))
    return Joined(node_token_name(body.node_id), outcome.index)
