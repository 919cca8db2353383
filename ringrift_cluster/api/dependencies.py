"""What the function of a route asks for: the call, a query, a body, and what the caller's token must be good for."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, TypeVar

from fastapi import Depends, Security
from fastapi.dependencies.models import Dependant
from fastapi.security import HTTPBearer

from ringrift_cluster.api.call import Call
from ringrift_cluster.api.context import Services
from ringrift_cluster.protocol.problems import Problem
from statemachine.state import State
from statemachine.types import Scope

T = TypeVar("T")


def _given() -> None:
    """FastAPI leaves a parameter with this dependency alone; `ApiRoute` gives it."""


#: `call: CurrentCall`, the first parameter of a route
CurrentCall = Annotated[Call, Depends(_given)]
#: `state: CurrentState` in its place, for a route that only reads: a short pure function of the rows. It runs on the
#: view that the query asks for, perhaps on the thread that applies entries.
CurrentState = Annotated[State, Depends(_given)]
#: `query: Query[WorkFilter]`: the parameters of the query as a Struct
Query = Annotated[T, Depends(_given)]
#: `body: Body[Cancel]`: the body, JSON or msgpack, as a Struct
Body = Annotated[T, Depends(_given)]

_token = HTTPBearer(scheme_name="token", auto_error=False)
#: `dependencies=[READ]`: the token must be good for reading. Without tokens in the cluster everybody may.
READ = Security(_token, scopes=[Scope.READ])
NODE = Security(_token, scopes=[Scope.NODE])
SUBMIT = Security(_token, scopes=[Scope.SUBMIT])
ADMIN = Security(_token, scopes=[Scope.ADMIN])
JOIN = Security(_token, scopes=[Scope.JOIN])
#: `dependencies=[READ, STREAM]`: one of the bounded number of streams, until the answer is over
STREAM = Depends(_given)


def unsupported_dependencies(dependant: Dependant) -> list[str]:
    """Name the dependencies of a route that `ApiRoute` does not implement. FastAPI's resolver never runs them."""
    calls = (dependency.call for dependency in dependant.dependencies)
    return [getattr(call, "__name__", repr(call)) for call in calls if call is not _given and call is not _token]


@contextmanager
def open_stream(services: Services) -> Iterator[None]:
    """Raises Problem when there are too many."""
    bound = services.limits.streams
    if services.load.streams >= bound:
        raise Problem("too_many_streams", f"{bound} streams are open here; ask another node or come back")
    services.load.streams += 1
    try:
        yield
    finally:
        services.load.streams -= 1
