"""Sends requests with httpx, for the asynchronous client and for a blocking client with a custom transport."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Iterator

import httpx

from ringrift_cluster.client.session import Send
from ringrift_cluster.client.sockets import CONNECT_S, OTHER_USER_ADVICE, HttpTransportError
from ringrift_cluster.connections.owner_transport import OwnerOnlyTransport
from ringrift_cluster.protocol.http_errors import NOT_SENT, safe_error_text


def _convert_httpx_error(error: httpx.HTTPError) -> HttpTransportError:
    return HttpTransportError(safe_error_text(error), sent=not isinstance(error, NOT_SENT))


def _build_request(http: httpx.Client | httpx.AsyncClient, send: Send, read_s: float) -> httpx.Request:
    timeout = httpx.Timeout(send.timeout_s, connect=min(CONNECT_S, send.timeout_s), read=read_s)
    # A token may contain non-ASCII characters, which httpx rejects by default.
    headers = httpx.Headers(dict(send.headers), encoding="utf-8")
    return http.build_request(
        send.method, send.url, params=send.params, content=send.body, headers=headers, timeout=timeout
    )


def _break_reference_cycle(response: httpx.Response) -> None:
    """Let a closed response be freed without the cycle collector, because it keeps the body of its request."""
    response.stream = httpx.ByteStream(b"")


class Response:
    """An HTTP response whose body has not been read yet."""

    def __init__(self, response: httpx.Response) -> None:
        self._response = response
        self.status = response.status_code
        self.headers = response.headers

    def read(self) -> bytes:
        return b"".join(self.iter_body_chunks())

    def iter_body_chunks(self) -> Iterator[bytes]:
        try:
            yield from self._response.iter_bytes()
        except httpx.HTTPError as error:
            raise _convert_httpx_error(error) from error

    def close(self) -> None:
        self._response.close()
        _break_reference_cycle(self._response)


class CustomTransportSender:
    """Sends blocking requests through a custom httpx transport, such as a proxy."""

    def __init__(self, transport: httpx.BaseTransport) -> None:
        self._http = httpx.Client(transport=transport, trust_env=False)

    def open(self, send: Send, read_s: float) -> Response:
        """Send a request. `read_s` limits the time between two chunks of the response. Raises HttpTransportError."""
        try:
            return Response(self._http.send(_build_request(self._http, send, read_s), stream=True))
        except httpx.HTTPError as error:
            raise _convert_httpx_error(error) from error

    def close(self) -> None:
        self._http.close()


class AsyncResponse:
    """An asynchronous HTTP response whose body has not been read yet."""

    def __init__(self, response: httpx.Response) -> None:
        self._response = response
        self.status = response.status_code
        self.headers = response.headers

    async def read(self) -> bytes:
        return b"".join([chunk async for chunk in self.iter_body_chunks()])

    async def iter_body_chunks(self) -> AsyncIterator[bytes]:
        try:
            async for chunk in self._response.aiter_bytes():
                yield chunk
        except httpx.HTTPError as error:
            raise _convert_httpx_error(error) from error

    async def close(self) -> None:
        await self._response.aclose()
        _break_reference_cycle(self._response)


class AsyncRequestSender:
    """Sends the asynchronous client's requests."""

    def __init__(
        self, transport: httpx.AsyncBaseTransport | None, trust: ssl.SSLContext | None, *, allow_other_user: bool
    ) -> None:
        # Loading the public CA certificates is slow, so use an empty TLS context if no address needs them.
        empty_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if transport is None:
            pool = httpx.AsyncHTTPTransport(verify=trust or empty_context, trust_env=False)
            transport = pool if allow_other_user else OwnerOnlyTransport(pool, OTHER_USER_ADVICE)
        self._http = httpx.AsyncClient(transport=transport, trust_env=False)

    async def open(self, send: Send, read_s: float) -> AsyncResponse:
        """Send a request. `read_s` limits the time between two chunks of the response. Raises HttpTransportError."""
        try:
            return AsyncResponse(await self._http.send(_build_request(self._http, send, read_s), stream=True))
        except httpx.HTTPError as error:
            raise _convert_httpx_error(error) from error

    async def close(self) -> None:
        await self._http.aclose()
