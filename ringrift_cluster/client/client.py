"""The blocking and the asynchronous client: both perform the steps of the same requests."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import closing
from functools import update_wrapper
from inspect import signature
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar

from ringrift_cluster.client.operations import Operations
from ringrift_cluster.client.operations.operation import Asynchronous, Blocking
from ringrift_cluster.client.session import Answer, Emit, Flow, Next, Open, Send, Session, Step, StreamFlow, Wait
from ringrift_cluster.client.sockets import BrokenSocket, Sockets

if TYPE_CHECKING:
    import ssl

    import httpx

    from ringrift_cluster.client.sockets import SocketResponse
    from ringrift_cluster.client.through_httpx import AsyncResponse, Response, Transported

T = TypeVar("T")

#: a quiet log may say nothing for a long time; the server ends streams itself
QUIET_S = 90.0


def _trust(addresses: str | Sequence[str], ca: Path | None) -> ssl.SSLContext | None:
    """Whom to trust: the cluster's authority, else the public ones; None where no address needs it. Raises TlsError."""
    if ca is not None:
        from ringrift_cluster.security.trust import simple_context

        if (simple := simple_context(ca)) is not None:
            return simple
        from ringrift_cluster.security.tls import client_context

        return client_context(ca)
    if not any("https:" in address for address in ([addresses] if isinstance(addresses, str) else addresses)):
        return None
    from httpx import create_ssl_context

    return create_ssl_context()


def _start(flow: Callable[..., T], client: Client | AsyncClient, *args: Any, **kwargs: Any) -> T:
    """Call a flow. Raises TypeError, which names the known parameters where one is unknown."""
    try:
        return flow(client, *args, **kwargs)
    except TypeError as error:
        _, *known = signature(flow).parameters
        unknown = next((name for name in kwargs if name not in known), None)
        if unknown is None:
            raise
        from executors.text.suggestions import known_names
        from ringrift_cluster.compat.names import FIELDS

        near = known_names(unknown, known, FIELDS.get(unknown, ()))
        raise TypeError(f"{flow.__name__}() has no parameter {unknown!r}{near}") from error


def _stream_method(flow: Callable[..., StreamFlow[Any]]) -> Callable[..., Any]:
    def call(self: Client | AsyncClient, /, *args: Any, **kwargs: Any) -> Any:
        return self.stream(_start(flow, self, *args, **kwargs))

    return update_wrapper(call, flow)


class Client(Operations, Blocking):
    """A cluster, blocking.

        with Client("a:8770,b:8770,c:8770") as cluster:
            cluster.work_add(NewWork(work_type="selfplay", config="hex8_2p"))

    Addresses are URLs or host:port; `ca` is the file of the cluster's authority where it speaks TLS. Calls raise
    ClientError; `timeout_s` bounds a request, `retry_s` a call. HTTP_PROXY and its like are for the web and are not
    used here; a `transport` may go through a proxy, which then reads the token.
    Not to be shared between threads.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        token: str | None = None,
        ca: Path | None = None,
        timeout_s: float = 10.0,
        retry_s: float = 30.0,
        contact_s: float = 10.0,
        transport: httpx.BaseTransport | None = None,
    ) -> None:
        self.session = Session(addresses, token=token, timeout_s=timeout_s, retry_s=retry_s, contact_s=contact_s)
        trust = _trust(addresses, ca)
        self._http: Sockets | Transported = Sockets(trust)
        if transport is not None:
            from ringrift_cluster.client.through_httpx import Transported

            self._http = Transported(transport)

    def close(self) -> None:
        self._http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    @staticmethod
    def method(flow: Callable[..., Flow[Any]]) -> Callable[..., Any]:
        def call(self: Client, /, *args: Any, **kwargs: Any) -> Any:
            return self.run(_start(flow, self, *args, **kwargs))

        return update_wrapper(call, flow)

    stream_method = staticmethod(_stream_method)

    def run(self, flow: Flow[T]) -> T:
        """Perform the steps of a flow and return its result."""
        try:
            step = next(flow)
            while True:
                step = flow.send(self._perform(step))
        except StopIteration as done:
            return done.value  # type: ignore[no-any-return]  # a Flow[T] returns T

    def _perform(self, step: Step) -> object:
        match step:
            case Send():
                try:
                    response = self._http.open(step, step.timeout_s)
                    with closing(response):
                        return Answer(response.status, response.headers, response.read())
                except BrokenSocket as error:
                    return error.failed
            case Wait():
                time.sleep(step.seconds)  # the back-off itself, in the blocking client; nothing is polled
                return None
        raise TypeError(f"{type(step).__name__} is a step of streams")

    def stream(self, flow: StreamFlow[T]) -> Iterator[T]:
        """Perform the steps of a flow and yield what it emits."""
        response: SocketResponse | Response | None = None
        chunks: Iterator[bytes] = iter(())
        reply: object = None
        try:
            while True:
                try:
                    step = flow.send(reply)
                except StopIteration:
                    return
                reply = None
                match step:
                    case Emit():
                        yield step.value
                    case Open(request):
                        if response is not None:
                            response.close()
                        try:
                            response = self._http.open(request, QUIET_S)
                            body = b"" if response.status == 200 else response.read()
                            reply = Answer(response.status, response.headers, body)
                            chunks = response.chunks()
                        except BrokenSocket as error:
                            reply = error.failed
                    case Next():
                        try:
                            reply = next(chunks, None)
                        except BrokenSocket as error:
                            reply = error.failed
                    case _:
                        reply = self._perform(step)
        finally:
            if response is not None:
                response.close()


class AsyncClient(Operations, Asynchronous):
    """The same cluster, awaiting: every method of Client, to be awaited or iterated with `async for`."""

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        token: str | None = None,
        ca: Path | None = None,
        timeout_s: float = 10.0,
        retry_s: float = 30.0,
        contact_s: float = 10.0,
        transport: httpx.AsyncBaseTransport | None = None,
    ) -> None:
        self.session = Session(addresses, token=token, timeout_s=timeout_s, retry_s=retry_s, contact_s=contact_s)
        from ringrift_cluster.client.through_httpx import AsyncRequests

        self._http = AsyncRequests(transport, _trust(addresses, ca))

    async def close(self) -> None:
        await self._http.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    @staticmethod
    def method(flow: Callable[..., Flow[Any]]) -> Callable[..., Any]:
        async def call(self: AsyncClient, /, *args: Any, **kwargs: Any) -> Any:
            return await self.run(_start(flow, self, *args, **kwargs))

        return update_wrapper(call, flow)

    stream_method = staticmethod(_stream_method)

    async def run(self, flow: Flow[T]) -> T:
        """Perform the steps of a flow and return its result."""
        try:
            step = next(flow)
            while True:
                step = flow.send(await self._perform(step))
        except StopIteration as done:
            return done.value  # type: ignore[no-any-return]  # a Flow[T] returns T

    async def _perform(self, step: Step) -> object:
        match step:
            case Send():
                try:
                    response = await self._http.open(step, step.timeout_s)
                    try:
                        return Answer(response.status, response.headers, await response.read())
                    finally:
                        await response.close()
                except BrokenSocket as error:
                    return error.failed
            case Wait():
                import asyncio  # not at the top: the command line uses the blocking client alone and starts faster

                await asyncio.sleep(step.seconds)
                return None
        raise TypeError(f"{type(step).__name__} is a step of streams")

    async def stream(self, flow: StreamFlow[T]) -> AsyncIterator[T]:
        """Perform the steps of a flow and yield what it emits."""
        response: AsyncResponse | None = None
        chunks: AsyncIterator[bytes] | None = None
        reply: object = None
        try:
            while True:
                try:
                    step = flow.send(reply)
                except StopIteration:
                    return
                reply = None
                match step:
                    case Emit():
                        yield step.value
                    case Open(request):
                        if response is not None:
                            await response.close()
                        try:
                            response = await self._http.open(request, QUIET_S)
                            body = b"" if response.status == 200 else await response.read()
                            reply = Answer(response.status, response.headers, body)
                            chunks = response.chunks()
                        except BrokenSocket as error:
                            reply = error.failed
                    case Next():
                        try:
                            reply = await anext(chunks, None) if chunks is not None else None
                        except BrokenSocket as error:
                            reply = error.failed
                    case _:
                        reply = await self._perform(step)
        finally:
            if response is not None:
                await response.close()
