"""Decorators that expose an API request as a method of both the blocking and the asynchronous client."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from functools import cached_property, wraps
from inspect import signature
from types import MethodType
from typing import Any, Concatenate, overload

import msgspec
from msgspec import Struct

from ringrift_cluster.client.errors import Invalid
from ringrift_cluster.client.session import Flow, Session, StreamFlow
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.wire import decode_response
from statemachine.errors import UNDECODABLE

#: Maximum length of a line in a stream, far above that of any valid line.
MAX_LINE_BYTES = 1 << 20
#: Delay before reconnecting an interrupted stream.
PAUSE_S = 0.2


class BlockingClientMarker:
    """Marks a client whose operations return their results, for the overloads below."""


class AsyncClientMarker:
    """Marks a client whose operations must be awaited, for the overloads below."""


def wrap_with_public_signature(flow: Callable[..., Any], iterator: str = "Iterator") -> Callable[..., Any]:
    """Wrap a flow function so that `inspect.signature` and `help` show the result type of the client's method."""

    @wraps(flow)
    def start_flow(*args: Any, **kwargs: Any) -> Any:
        return flow(*args, **kwargs)

    declared = signature(flow)
    result = re.sub(r"^Flow\[(.*)\]$", r"\1", declared.return_annotation).replace("StreamFlow", iterator)
    start_flow.__signature__ = declared.replace(return_annotation=result)  # type: ignore[attr-defined]
    return start_flow


class operation[**P, T]:  # noqa: N801  # Lowercase because it is used as a decorator.
    """Defines a method that returns its result on Client, and returns a coroutine on AsyncClient."""

    def __init__(self, flow: Callable[Concatenate[Any, P], Flow[T]]) -> None:
        self._declared = flow

    @cached_property
    def _flow(self) -> Callable[..., Any]:
        return wrap_with_public_signature(self._declared)

    @overload
    def __get__(self, client: None, owner: type) -> Callable[..., Any]: ...
    @overload
    def __get__(self, client: BlockingClientMarker, owner: type) -> Callable[P, T]: ...
    @overload
    def __get__(self, client: AsyncClientMarker, owner: type) -> Callable[P, Coroutine[Any, Any, T]]: ...
    def __get__(self, client: Any, owner: Any) -> Any:
        method = owner.method(self._flow)
        return method if client is None else MethodType(method, client)


class stream_operation[**P, T]:  # noqa: N801  # Lowercase because it is used as a decorator.
    """Defines a streaming method that returns an iterator on Client, and an async iterator on AsyncClient."""

    def __init__(self, flow: Callable[Concatenate[Any, P], StreamFlow[T]]) -> None:
        self._declared = flow

    @cached_property
    def _flow(self) -> Callable[..., Any]:
        return wrap_with_public_signature(self._declared)

    @overload
    def __get__(self, client: None, owner: type) -> Callable[..., Any]: ...
    @overload
    def __get__(self, client: BlockingClientMarker, owner: type) -> Callable[P, Iterator[T]]: ...
    @overload
    def __get__(self, client: AsyncClientMarker, owner: type) -> Callable[P, AsyncIterator[T]]: ...
    def __get__(self, client: Any, owner: Any) -> Any:
        flow = (
            wrap_with_public_signature(self._declared, "AsyncIterator")
            if issubclass(owner, AsyncClientMarker)
            else self._flow
        )
        method = owner.stream_method(flow)
        return method if client is None else MethodType(method, client)


class OperationGroup:
    """Base class for the operations on one resource type, with one flow method (see `session`) per route."""

    session: Session

    @staticmethod
    def method(flow: Callable[..., Flow[Any]]) -> Callable[..., Any]:
        """Convert a flow function into a method. The clients override this; the default returns the flow unchanged."""
        return flow

    stream_method = method


class JsonLinesDecoder[T]:
    """An incremental decoder for a stream of JSON lines."""

    def __init__(self, kind: Any, what: str) -> None:
        self._kind = kind
        self._description = what
        self._partial_line = b""

    def decode_chunk(self, chunk: bytes) -> Iterator[T]:
        """Decode and yield each line that `chunk` completes. Raises Invalid."""
        *lines, self._partial_line = (self._partial_line + chunk).split(b"\n")
        if len(self._partial_line) > MAX_LINE_BYTES:
            raise Invalid(
                ProblemDocument("unexpected", f"{self._description} exceeds the limit of {MAX_LINE_BYTES} bytes")
            )
        for line in filter(None, lines):
            try:
                yield decode_response(line, self._kind)
            except UNDECODABLE as error:
                raise Invalid(ProblemDocument("unexpected", f"cannot decode {self._description}: {error}")) from error


def fill_in_missing_id[N: Struct](session: Session, new: N, field: str, kind: str) -> N:
    """Fill in a generated ID if the request has none, so that retrying the request is idempotent."""
    return new if getattr(new, field) else msgspec.structs.replace(new, **{field: f"{kind}-{session.new_id()}"})
