"""The dependencies with which a route declares its required token scope, or that its response is a stream."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from fastapi import Depends, Security
from fastapi.dependencies.models import Dependant
from fastapi.security import HTTPBearer

from ringrift_cluster.api.context import Services
from ringrift_cluster.protocol.problems import Problem
from statemachine.types import Scope

_token = HTTPBearer(scheme_name="token", auto_error=False)


def require_scope(scope: Scope) -> Any:
    """Return the dependency that requires a token with a scope. A cluster without tokens allows every request."""
    return Security(_token, scopes=[scope])


def _mark_stream() -> None:
    """Do nothing. `ApiRoute` recognizes the dependency."""


READ = require_scope(Scope.READ)
NODE = require_scope(Scope.NODE)
SUBMIT = require_scope(Scope.SUBMIT)
ADMIN = require_scope(Scope.ADMIN)
JOIN = require_scope(Scope.JOIN)
#: `dependencies=[READ, STREAM]` counts the request against the limit on open streams until the response ends.
STREAM = Depends(_mark_stream)


def find_unsupported_dependencies(dependant: Dependant) -> list[str]:
    """Return the dependencies of a route that `ApiRoute` does not implement. FastAPI's resolver never runs them."""
    calls = (dependency.call for dependency in dependant.dependencies)
    return [getattr(call, "__name__", repr(call)) for call in calls if call is not _mark_stream and call is not _token]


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
