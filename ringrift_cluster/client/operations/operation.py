"""A request of the API as a method of both clients."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from types import MethodType
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, overload

import msgspec
from msgspec import Struct

from ringrift_cluster.client.errors import Invalid
from ringrift_cluster.client.session import Flow, Session, StreamFlow
from ringrift_cluster.protocol.problems import ProblemDocument
from statemachine.errors import UNDECODABLE

P = ParamSpec("P")
T = TypeVar("T")
N = TypeVar("N", bound=Struct)

#: no line is nearly as long
MAX_LINE_BYTES = 1 << 20
#: before a stream that broke is asked for again
PAUSE_S = 0.2


class Blocking:
    """Marks a client whose operations return their results, for the overloads below."""


class Asynchronous:
    """Marks a client whose operations must be awaited, for the overloads below."""


class operation(Generic[P, T]):  # noqa: N801 - a decorator
    """A method that Client and AsyncClient share: the first returns its result, the second has it awaited."""

    def __init__(self, flow: Callable[Concatenate[Any, P], Flow[T]]) -> None:
        self._flow = flow

    @overload
    def __get__(self, client: None, owner: type) -> Callable[..., Any]: ...
    @overload
    def __get__(self, client: Blocking, owner: type) -> Callable[P, T]: ...
    @overload
    def __get__(self, client: Asynchronous, owner: type) -> Callable[P, Coroutine[Any, Any, T]]: ...
    def __get__(self, client: Any, owner: Any) -> Any:
        method = owner.method(self._flow)
        return method if client is None else MethodType(method, client)


class stream_operation(Generic[P, T]):  # noqa: N801 - a decorator
    """The same for an answer in parts: an iterator of Client, an asynchronous one of AsyncClient."""

    def __init__(self, flow: Callable[Concatenate[Any, P], StreamFlow[T]]) -> None:
        self._flow = flow

    @overload
    def __get__(self, client: None, owner: type) -> Callable[..., Any]: ...
    @overload
    def __get__(self, client: Blocking, owner: type) -> Callable[P, Iterator[T]]: ...
    @overload
    def __get__(self, client: Asynchronous, owner: type) -> Callable[P, AsyncIterator[T]]: ...
    def __get__(self, client: Any, owner: Any) -> Any:
        method = owner.stream_method(self._flow)
        return method if client is None else MethodType(method, client)


class Resource:
    """What one can ask about one kind of thing, one method for a route. Each is written as a flow, see `session`."""

    session: Session

    @staticmethod
    def method(flow: Callable[..., Flow[Any]]) -> Callable[..., Any]:
        """The method that a class has for a flow: here the flow itself."""
        return flow

    stream_method = method


class Lines(Generic[T]):
    """The JSON lines of one stream."""

    def __init__(self, decoder: msgspec.json.Decoder[T], what: str) -> None:
        self._decoder = decoder
        self._what = what
        self._rest = b""

    def take(self, chunk: bytes) -> Iterator[T]:
        """What stands in the lines that `chunk` completes. Raises Invalid."""
        *lines, self._rest = (self._rest + chunk).split(b"\n")
        if len(self._rest) > MAX_LINE_BYTES:
            raise Invalid(ProblemDocument("unexpected", f"{self._what} has no end after {MAX_LINE_BYTES} bytes"))
        for line in filter(None, lines):
            try:
                yield self._decoder.decode(line)
            except UNDECODABLE as error:
                raise Invalid(ProblemDocument("unexpected", f"{self._what} is not understood: {error}")) from error


def with_id(session: Session, new: N, field: str, kind: str) -> N:
    """Give something new an id when it has none, so that a repeat starts it once."""
    return new if getattr(new, field) else msgspec.structs.replace(new, **{field: f"{kind}-{session.new_id()}"})
