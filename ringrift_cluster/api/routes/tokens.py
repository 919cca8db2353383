"""Tokens: create, list and revoke them, and exchange a join token for a node's own."""

from __future__ import annotations

from fastapi import APIRouter

from ringrift_cluster.api.dependencies import ADMIN, JOIN, READ, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit
from ringrift_cluster.protocol.base import Outcome, Page, answer_from
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.tokens import Joined, Joining, Made, NewToken, OwnToken, Revocation, TokenList, TokenView
from ringrift_cluster.security.secret_text import fresh_secret, hash_of
from statemachine.cluster.tokens import GRANTS, node_token_name
from statemachine.commands.tokens import CreateToken, RedeemToken, RevokeToken
from statemachine.errors import Code
from statemachine.types import Scope

router = APIRouter(tags=["tokens"], route_class=ApiRoute)


@router.get("/tokens", dependencies=[ADMIN])
def listing(state: CurrentState, query: Query[Page]) -> TokenList:
    """All tokens.

    Those that are over stay for a week. The configured token, which is the root of all, is not among them.
    """
    rows = [row for _, row in sorted(state.tokens.items())]
    return TokenList(
        [answer_from(TokenView, row, node_id=row.peer) for row in rows[: query.limit]], len(rows), state.now_ms
    )


@router.get("/tokens/own", dependencies=[READ])
async def own(call: CurrentCall) -> OwnToken:
    """What the token of this request is good for.

    Its name is empty where the cluster asks for no tokens; there everybody may do everything.
    """
    return OwnToken(call.caller.name, call.caller.scope, sorted(GRANTS[call.caller.scope]))


@router.post("/tokens", dependencies=[ADMIN])
async def make(call: CurrentCall, body: Body[NewToken]) -> Made:
    """Make a token.

    The secret of the answer is in no log. An answer that was lost is lost: revoke the token, make another.
    """
    secret = "" if body.sha256 else fresh_secret()
    command = CreateToken(
        name=body.name,
        scope=body.scope,
        sha256=body.sha256 or hash_of(secret),
        peer=body.node_id,
        expires_in_ms=round(body.expires_seconds * 1000),
        uses=body.uses,
    )
    outcome = await commit(call, command)
    return Made(body.name, body.scope, secret, int(outcome.result["expires_at_ms"]), outcome.index)


@router.post("/tokens/revoke", dependencies=[ADMIN])
async def revoke(call: CurrentCall, body: Body[Revocation]) -> Outcome:
    """End a token at once.

    Every node refuses it as soon as it has applied the answer's index. False: it was over already.
    """
    return await commit(call, RevokeToken(name=body.name, reason=body.reason))


@router.post("/tokens/join", dependencies=[JOIN])
async def join(call: CurrentCall, body: Body[Joining]) -> Joined:
    """Trade a join token for a node's own.

    Sent to a voter, with the join token as the bearer. A repeat with the same hash takes no second use.
    """
    if call.caller.scope is not Scope.JOIN:
        said = f"token {call.caller.name!r} is none" if call.caller.name else "no token is asked for here"
        raise Problem(Code.INVALID, f"a node joins with a join token, and {said}")
    outcome = await commit(call, RedeemToken(join=call.caller.name, peer=body.node_id, sha256=body.sha256))
    return Joined(node_token_name(body.node_id), outcome.index)
