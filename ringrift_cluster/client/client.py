"""The blocking and asynchronous clients. Both execute the same request flows (see `session`)."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import closing
from functools import update_wrapper
from inspect import signature
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from ringrift_cluster.client.operations.lazy_groups import LazyOperations
from ringrift_cluster.client.operations.operation import AsyncClientMarker, BlockingClientMarker
from ringrift_cluster.client.session import (
    EmitValueStep,
    Finish,
    Flow,
    HttpReply,
    Next,
    Open,
    RequestFailure,
    Send,
    Session,
    Start,
    Step,
    StreamFlow,
    Wait,
)
from ringrift_cluster.client.sockets import HttpConnectionPool, HttpTransportError

if TYPE_CHECKING:
    import asyncio
    import ssl

    import httpx

    from ringrift_cluster.client.sockets import SocketResponse
    from ringrift_cluster.client.through_httpx import AsyncResponse, CustomTransportSender, Response


#: Read timeout for streams. It is long because a job log can be idle for a while, and the server closes streams itself.
QUIET_S = 90.0


def _create_tls_context(addresses: str | Sequence[str], ca: Path | None) -> ssl.SSLContext | None:
    """Return a TLS context that trusts the cluster CA if `ca` is given, and the public CAs otherwise.

    Returns None if there is no `ca` and no address uses HTTPS. Raises TlsError.
    """
    if ca is not None:
        from ringrift_cluster.security.trust import make_client_context_without_crl

        if (context := make_client_context_without_crl(ca)) is not None:
            return context
        from ringrift_cluster.security.tls import client_context

        return client_context(ca)
    address_list = [addresses] if isinstance(addresses, str) else addresses
    if not any("https:" in address for address in address_list):
        return None
    from httpx import create_ssl_context

    from ringrift_cluster.security.trust import accept_private_authorities

    return accept_private_authorities(create_ssl_context())


def _create_request_generator[T](flow: Callable[..., T], client: Client | AsyncClient, *args: Any, **kwargs: Any) -> T:
    """Call a flow function. For an unknown keyword argument, raise a TypeError that suggests valid parameters."""
    try:
        return flow(client, *args, **kwargs)
    except TypeError as error:
        _, *parameters = signature(flow).parameters
        unknown_name = next((name for name in kwargs if name not in parameters), None)
        if unknown_name is None:
            raise
        from executors.text.suggestions import known_names_hint
        from ringrift_cluster.compat.names import FIELDS

        suggestion = known_names_hint(unknown_name, parameters, FIELDS.get(unknown_name, ()))
        raise TypeError(f"{flow.__name__}() has no parameter {unknown_name!r}{suggestion}") from error


def _make_streaming_client_method(flow: Callable[..., StreamFlow[Any]]) -> Callable[..., Any]:
    def call_streaming_operation(self: Client | AsyncClient, /, *args: Any, **kwargs: Any) -> Any:
        return self.stream(_create_request_generator(flow, self, *args, **kwargs))

    return update_wrapper(call_streaming_operation, flow)


class Client(LazyOperations, BlockingClientMarker):
    """A blocking client for the cluster API.

        with Client("a:8770,b:8770,c:8770") as cluster:
            cluster.work_add(NewWork(work_type="selfplay", config="connect-four"))

    Each address is a URL or host:port. If the cluster uses TLS, `ca` is the path of its CA certificate. `timeout_s`
    limits a single request, and `retry_s` limits a call including its retries. Methods raise ClientError.

    Without TLS, the client sends nothing to a loopback port of a Unix user other than its own and root, unless
    `allow_other_user` is true.

    Proxy variables such as HTTP_PROXY are ignored. To use a proxy, pass a `transport`; the proxy can then read the
    token, and its user is not checked. The client is not thread-safe.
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
        allow_other_user: bool = False,
    ) -> None:
        self.session = Session(addresses, token=token, timeout_s=timeout_s, retry_s=retry_s, contact_s=contact_s)
        tls_context = _create_tls_context(addresses, ca)
        self._http: HttpConnectionPool | CustomTransportSender = HttpConnectionPool(
            tls_context, allow_other_user=allow_other_user
        )
        if transport is not None:
            from ringrift_cluster.client.through_httpx import CustomTransportSender

            self._http = CustomTransportSender(transport)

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
        def call_operation(self: Client, /, *args: Any, **kwargs: Any) -> Any:
            return self.run(_create_request_generator(flow, self, *args, **kwargs))

        return update_wrapper(call_operation, flow)

    stream_method = staticmethod(_make_streaming_client_method)

    def run[T](self, flow: Flow[T]) -> T:
        """Execute the steps of a request flow and return its result."""
        try:
            step = next(flow)
            while True:
                step = flow.send(self._perform_io_step(step))
        except StopIteration as done:
            return done.value  # type: ignore[no-any-return]  # a Flow[T] returns T

    def _perform_io_step(self, step: Step) -> object:
        match step:
            case Send():
                return self._send(step)
            case Start(request):
                return self._send_in_background(request)
            case Finish(replies):
                if isinstance(reply := replies.get(), Exception):
                    raise reply
                return reply
            case Wait():
                time.sleep(step.seconds)  # This is the retry backoff, not a polling loop.
                return None
        raise TypeError(f"{type(step).__name__} steps are valid only in streaming flows")

    def _send(self, request: Send) -> HttpReply | RequestFailure:
        try:
            with closing(self._http.open(request, request.timeout_s)) as response:
                return HttpReply(response.status, response.headers, response.read())
        except HttpTransportError as error:
            return error.failed

    def _send_in_background(self, request: Send) -> SimpleQueue[HttpReply | RequestFailure | Exception]:
        def send_and_queue_reply() -> None:
            try:
                replies.put(self._send(request))
            except Exception as error:  # noqa: BLE001 - `Finish` raises the error in the caller's thread
                replies.put(error)

        replies: SimpleQueue[HttpReply | RequestFailure | Exception] = SimpleQueue()
        # Python waits for the threads of an executor at exit, so Ctrl-C would wait for a slow node.
        Thread(target=send_and_queue_reply, name="request", daemon=True).start()
        return replies

    def stream[T](self, flow: StreamFlow[T]) -> Iterator[T]:
        """Execute the steps of a streaming flow and yield the values that it emits."""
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
                try:
                    match step:
                        case EmitValueStep():
                            yield step.value
                        case Open(request):
                            if response is not None:
                                response.close()
                            response = self._http.open(request, QUIET_S)
                            body = b"" if response.status == 200 else response.read()
                            reply = HttpReply(response.status, response.headers, body)
                            chunks = response.iter_body_chunks()
                        case Next():
                            reply = next(chunks, None)
                        case _:
                            reply = self._perform_io_step(step)
                except HttpTransportError as error:
                    reply = error.failed
        finally:
            if response is not None:
                response.close()


class AsyncClient(LazyOperations, AsyncClientMarker):
    """An asynchronous client with the same methods as Client. Await them, or iterate over streams with `async for`."""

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
        allow_other_user: bool = False,
    ) -> None:
        self.session = Session(addresses, token=token, timeout_s=timeout_s, retry_s=retry_s, contact_s=contact_s)
        from ringrift_cluster.client.through_httpx import AsyncRequestSender

        self._http = AsyncRequestSender(
            transport, _create_tls_context(addresses, ca), allow_other_user=allow_other_user
        )
        self._background_requests: set[asyncio.Task[HttpReply | RequestFailure]] = set()

    async def close(self) -> None:
        import asyncio

        for task in self._background_requests:
            task.cancel()
        await asyncio.gather(*self._background_requests, return_exceptions=True)
        await self._http.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    @staticmethod
    def method(flow: Callable[..., Flow[Any]]) -> Callable[..., Any]:
        async def call_operation(self: AsyncClient, /, *args: Any, **kwargs: Any) -> Any:
            return await self.run(_create_request_generator(flow, self, *args, **kwargs))

        return update_wrapper(call_operation, flow)

    stream_method = staticmethod(_make_streaming_client_method)

    async def run[T](self, flow: Flow[T]) -> T:
        """Execute the steps of a request flow and return its result."""
        try:
            step = next(flow)
            while True:
                step = flow.send(await self._perform_io_step(step))
        except StopIteration as done:
            return done.value  # type: ignore[no-any-return]  # a Flow[T] returns T

    async def _perform_io_step(self, step: Step) -> object:
        import asyncio  # Imported lazily to speed up the CLI, which uses only the blocking client.

        match step:
            case Send():
                return await self._send(step)
            case Start(request):
                self._background_requests.add(task := asyncio.create_task(self._send(request)))
                task.add_done_callback(self._background_requests.discard)
                return task
            case Finish(handle):
                return await handle
            case Wait():
                await asyncio.sleep(step.seconds)
                return None
        raise TypeError(f"{type(step).__name__} steps are valid only in streaming flows")

    async def _send(self, request: Send) -> HttpReply | RequestFailure:
        try:
            response = await self._http.open(request, request.timeout_s)
            try:
                return HttpReply(response.status, response.headers, await response.read())
            finally:
                await response.close()
        except HttpTransportError as error:
            return error.failed

    async def stream[T](self, flow: StreamFlow[T]) -> AsyncIterator[T]:
        """Execute the steps of a streaming flow and yield the values that it emits."""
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
                try:
                    match step:
                        case EmitValueStep():
                            yield step.value
                        case Open(request):
                            if response is not None:
                                await response.close()
                            response = await self._http.open(request, QUIET_S)
                            body = b"" if response.status == 200 else await response.read()
                            reply = HttpReply(response.status, response.headers, body)
                            chunks = response.iter_body_chunks()
                        case Next():
                            reply = await anext(chunks, None) if chunks is not None else None
                        case _:
                            reply = await self._perform_io_step(step)
                except HttpTransportError as error:
                    reply = error.failed
        finally:
            if response is not None:
                await response.close()
