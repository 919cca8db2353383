"""Annotations with which a route declares its request context, query, body and required token scope."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, TypeVar

from fastapi import Depends, Security
from fastapi.dependencies.models import Dependant
from fastapi.security import HTTPBearer

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import Services
from ringrift_cluster.protocol.problems import Problem
from statemachine.state import State
from statemachine.types import Scope

T = TypeVar("T")


def _placeholder_dependency() -> None:
    """Mark a parameter as supplied by `ApiRoute`, so that FastAPI does not interpret it."""


#: `call: CurrentCall` is the first parameter of a route.
CurrentCall = Annotated[RequestContext, Depends(_placeholder_dependency)]
#: `state: CurrentState` replaces `call` in a read-only route, which must be a short, pure function of the state. It
#: runs at the consistency that the query requests, possibly on the thread that applies Raft log entries.
CurrentState = Annotated[State, Depends(_placeholder_dependency)]
#: `query: Query[WorkFilter]` receives the query parameters as a Struct.
Query = Annotated[T, Depends(_placeholder_dependency)]
#: `body: Body[Cancel]` receives the JSON or msgpack request body as a Struct.
Body = Annotated[T, Depends(_placeholder_dependency)]

_token = HTTPBearer(scheme_name="token", auto_error=False)
#: `dependencies=[READ]` requires a token with the read scope. A cluster without tokens allows every request.
READ = Security(_token, scopes=[Scope.READ])
NODE = Security(_token, scopes=[Scope.NODE])
SUBMIT = Security(_token, scopes=[Scope.SUBMIT])
ADMIN = Security(_token, scopes=[Scope.ADMIN])
JOIN = Security(_token, scopes=[Scope.JOIN])
#: `dependencies=[READ, STREAM]` counts the request against the limit on open streams until the response ends.
STREAM = Depends(_placeholder_dependency)


def find_unsupported_dependencies(dependant: Dependant) -> list[str]:
    """Return the dependencies of a route that `ApiRoute` does not implement. FastAPI's resolver never runs them."""
    calls = (dependency.call for dependency in dependant.dependencies)
    return [
        getattr(call, "__name__", repr(call))
        for call in calls
        if call is not _placeholder_dependency and call is not _token
    ]


@contextmanager
def reserve_stream_slot(services: Services) -> Iterator[None]:
    """Count an open stream for the duration of the context. Raises Problem if the limit is reached."""
    limit = services.limits.streams
    if services.load.streams >= limit:
        raise Problem(
            "too_many_streams", f"too many open streams on this node (limit {limit}); retry later or use another node"
        )
    services.load.streams += 1
    try:
        yield
    finally:
        services.load.streams -= 1
