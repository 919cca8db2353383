"""The route from which nodes get the secret values of their programs."""

from __future__ import annotations

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import NODE
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.secrets import SECRETS_PATH, SecretRequest, SecretValues
from statemachine.types import Scope
from statemachine.work.secret_access import list_secret_ids_of_node

router = Router("settings")

#: How long a voter waits for the entry that the caller has already received from another voter.
CATCH_UP_WAIT_S = 2.0


@router.post(SECRETS_PATH, dependencies=[NODE])
async def read_secret_values(call: RequestContext, body: SecretRequest) -> SecretValues:
    """Read the values behind secret references.

    A node's token can read only the values of the programs that the node runs.
    """
    caller = call.caller
    view = View(index=body.index, wait=CATCH_UP_WAIT_S)
    allowed_ids = await read_state(call, lambda state: list_secret_ids_of_node(state, caller.peer), view)
    if caller.scope is not Scope.ADMIN and (refused_ids := set(body.ids) - allowed_ids):
        raise Problem(
            "forbidden",
            f"token {caller.name!r} cannot read the secret {min(refused_ids)}, because no job of node {caller.peer!r} "
            f"uses it; use a token with scope {Scope.ADMIN}",
        )
    return SecretValues(await call.services.replica.read_secrets(body.ids))
