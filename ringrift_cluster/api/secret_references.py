"""Shows administrators the secret values in responses."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

import msgspec

from ringrift_cluster.api.call import RequestContext
from statemachine import secret_values
from statemachine.replica import ReplicaError
from statemachine.types import Scope

_PREFIX = secret_values.REFERENCE_PREFIX.encode()
#: A follower that reaches no voter in this time responds with the references, so that it can still be inspected.
VOTER_TIMEOUT_S = 2.0


def has_references_for_administrator(call: RequestContext, body: bytes) -> bool:
    # The caller of a route that needs no token has not been authenticated.
    return call.caller.scope is Scope.ADMIN and call.needs is not None and _PREFIX in body


async def resolve_references(call: RequestContext, body: bytes) -> bytes:
    """Return a JSON response with the values of its variables and of the provider command."""
    ids = secret_values.find_secret_ids([body.decode()])
    try:
        values = await call.services.replica.read_secrets(ids, timeout_s=VOTER_TIMEOUT_S)
    except ReplicaError:
        return body
    data = msgspec.json.decode(body)
    _resolve_nested_references(data, values)
    return msgspec.json.encode(data)


def _resolve_nested_references(data: object, values: Mapping[str, str]) -> None:
    """Leave references in other fields, where a job or a token could have put them for a client to copy elsewhere."""
    if isinstance(data, dict):
        secret_values.replace_secret_fields(data, partial(secret_values.resolve_reference, values=values))
    for child in data.values() if isinstance(data, dict) else data if isinstance(data, list) else ():
        if isinstance(child, dict | list):
            _resolve_nested_references(child, values)
