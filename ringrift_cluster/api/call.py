"""The per-request context that a route receives: the node's services, the caller and the request body."""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Any

from ringrift_cluster.api.authorizer import ANONYMOUS
from ringrift_cluster.api.context import Services
from ringrift_cluster.operations.permissions.authorization import Caller
from ringrift_cluster.protocol.problems import ClientDisconnected, Problem
from statemachine.replica import caller_authorization
from statemachine.types import Scope

#: ASGI scope key for the error of a request that lacks the local token. Routes without a scope ignore it.
AUTHORIZATION_PROBLEM = "ringrift.authorization_problem"


class RequestContext:
    """The context of one HTTP request. A route receives it as `call`."""

    __slots__ = (
        "caller",
        "close_connection",
        "headers",
        "index",
        "may_be_stale",
        "needs",
        "receive",
        "scope",
        "sent_status",
        "services",
        "status",
    )

    def __init__(self, services: Services, scope: MutableMapping[str, Any], receive: Any) -> None:
        self.services = services
        self.scope = scope
        self.receive = receive
        self.headers: dict[bytes, bytes] = dict(scope["headers"])
        #: The applied index at which the response was computed. None means the replica's current index.
        self.index: int | None = None
        #: Whether the request has read the state of a node that is not following a leader closely.
        self.may_be_stale = False
        #: The response status. 0 means the status that the route declares.
        self.status = 0
        #: The status that was sent, or 0 until the response headers have been sent.
        self.sent_status = 0
        #: Whether to close the connection after the response, because much of the request body may be unread.
        self.close_connection = False
        #: The identity of the request's token.
        self.caller: Caller = ANONYMOUS
        #: The scope that the route requires, or None if it requires no token.
        self.needs: Scope | None = None

    def header(self, name: bytes) -> str:
        """Return the request header with this lower-case name, or an empty string."""
        return self.headers.get(name, b"").decode("latin-1")

    def authorize(self, needs: Scope) -> None:
        """Authenticate the caller. Raises Problem if the token does not grant the scope `needs`."""
        if AUTHORIZATION_PROBLEM in self.scope:
            raise self.scope[AUTHORIZATION_PROBLEM]
        authorizer = self.services.authorizer
        if authorizer is not None:
            self.caller = authorizer.authenticate(self, needs, format_route_name(self.scope))
            caller_authorization.set(self.header(b"authorization"))
        self.needs = needs

    def is_token_still_valid(self) -> bool:
        """Return whether the caller's token is still valid. Long-running responses check this periodically."""
        authorizer = self.services.authorizer
        if authorizer is not None and self.needs is not None:
            try:
                authorizer.authenticate(self, self.needs, format_route_name(self.scope))
            except Problem:
                return False
        return True

    async def read_body(self) -> bytes:
        """Read the whole body. Raises Problem if it is too large, and ClientDisconnected if the client disconnects."""
        limit_bytes = self.services.limits.body_bytes
        content_length = self.headers.get(b"content-length", b"0")
        if content_length.isdigit() and int(content_length) > limit_bytes:
            raise Problem(
                "too_large", f"the request body is {int(content_length)} bytes; the limit is {limit_bytes} bytes"
            )
        message = await self.receive()
        if message["type"] == "http.disconnect":
            raise ClientDisconnected
        body: bytes = message.get("body", b"")
        if not message.get("more_body", False) and len(body) <= limit_bytes:
            return body
        return await self._read_chunked_body(message, limit_bytes)

    async def _read_chunked_body(self, message: Any, limit_bytes: int) -> bytes:
        """Read a body that arrives in chunks, enforcing both the per-request and the node-wide size limit."""
        services = self.services
        parts: list[bytes] = []
        size = 0
        try:
            while True:
                part = message.get("body", b"")
                parts.append(part)
                size += len(part)
                services.load.buffered_body_bytes += len(part)
                if size > limit_bytes:
                    raise Problem(
                        "too_large", f"the request body exceeds {limit_bytes} bytes; split it into smaller requests"
                    )
                if services.load.buffered_body_bytes > services.limits.bodies_bytes:
                    text = "this node is receiving too many large requests; retry later or use another node"
                    raise Problem("busy", text)
                if not message.get("more_body", False):
                    return b"".join(parts)
                message = await self.receive()
                if message["type"] == "http.disconnect":
                    raise ClientDisconnected
        finally:
            services.load.buffered_body_bytes -= size


def format_route_name(scope: MutableMapping[str, Any]) -> str:
    """Return the route name that metrics and the authorizer use, such as `GET /work/{work_id}`."""
    method = "GET" if scope["method"] == "HEAD" else scope["method"]
    return f"{method} {scope['route'].path_format}"
