"""Routes that list tokens, and exchange a join token for a node token."""

from __future__ import annotations

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command
from ringrift_cluster.operations.permissions.tokens import list_tokens
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.tokens import Joined, Joining, OwnToken
from statemachine.cluster.tokens import GRANTS, node_token_name
from statemachine.commands.tokens import RedeemToken
from statemachine.errors import Code
from statemachine.types import Scope

router = Router("tokens")
router.get("/tokens", dependencies=[ADMIN])(list_tokens)


@router.get("/tokens/own", dependencies=[READ])
async def get_caller_token(call: RequestContext) -> OwnToken:
    """Get the name and permissions of the caller's token.

    If the cluster does not require tokens, the name is empty and every caller has all permissions.
    """
    return OwnToken(call.caller.name, call.caller.scope, sorted(GRANTS[call.caller.scope]))


@router.write
async def redeem_join_token(call: RequestContext, body: Joining) -> Joined:
    if call.caller.scope is not Scope.JOIN:
        reason = (
            f"token {call.caller.name!r} has a different scope" if call.caller.name else "this node does not use tokens"
        )
        raise Problem(Code.INVALID, f"joining requires a join token, but {reason}")
    outcome = await commit_command(call, RedeemToken(join=call.caller.name, peer=body.node_id, sha256=body.sha256))
    return Joined(node_token_name(body.node_id), outcome.index)
