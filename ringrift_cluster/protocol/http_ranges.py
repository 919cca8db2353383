"""Serves a file, or the single byte range of it that a request asks for."""

from __future__ import annotations

from http import HTTPStatus

from starlette.datastructures import Headers
from starlette.responses import FileResponse
from starlette.types import Message, Receive, Scope, Send

from ringrift_cluster.protocol.problems import Problem


class SingleRangeFileResponse(FileResponse):
    """Raises Problem for an invalid range, before anything is sent, where Starlette would respond with plain text."""

    #: RFC 9110 lets a server ignore multiple ranges. They are cheap to request, but cost the server many small reads.
    max_ranges = 1

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_unless_refused(message: Message) -> None:
            if message.get("status") == HTTPStatus.BAD_REQUEST:
                raise Problem("invalid", "the Range header is malformed; expected bytes=FIRST-LAST")
            if message.get("status") == HTTPStatus.RANGE_NOT_SATISFIABLE:
                detail = f"the range is outside the file, which has {self.headers['content-length']} bytes"
                content_range = Headers(raw=message["headers"])["content-range"]
                raise Problem("range_not_satisfiable", detail, {"content-range": content_range})
            await send(message)

        await super().__call__(scope, receive, send_unless_refused)
