"""The one kind of route: a typed function, declared with FastAPI's decorators.

    router = APIRouter(tags=["work"], route_class=ApiRoute)

    @router.post("/work/cancel", dependencies=[SUBMIT])
    async def cancel(call: CurrentCall, body: Body[Cancel]) -> Outcome: ...

FastAPI keeps the routes and describes them in /openapi.json. Requests are read and answered here, with msgspec: every
node of a large cluster sends its heartbeat to a few voters, and FastAPI's own way takes several times as long.
FastAPI's dependency injection therefore does not run, and a route that declares its own dependency fails at import.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, nullcontext
from dataclasses import dataclass
from functools import reduce
from inspect import cleandoc
from itertools import chain
from operator import or_
from types import UnionType
from typing import Annotated, Any, Union, cast, get_args, get_origin, get_type_hints
from urllib.parse import parse_qsl

import msgspec
from fastapi import Response
from fastapi.params import Security
from fastapi.routing import APIRoute
from msgspec import Struct
from starlette.convertors import PathConvertor, register_url_convertor
from starlette.responses import StreamingResponse
from starlette.types import Send

from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import STREAM, open_stream, unsupported_dependencies
from ringrift_cluster.api.examples import EXAMPLES
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.compat.reports import OldReport, names_item
from ringrift_cluster.protocol import decoding
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.replica import Consistency
from statemachine.types import Scope

MSGPACK = b"application/msgpack"
#: how often the token of a stream that goes on is looked at again
LOOK_S = 1.0

_encode = msgspec.json.Encoder().encode


class _Any(PathConvertor):
    """`{name:any}`: the rest of a path, line breaks too, so that the route can say what is wrong with the name.

    No name begins with a tilde: /work/~pending is the item, /work/pending the page. A second slash does the same, but
    proxies make one of both.
    """

    regex = "(?s:.*)"

    def convert(self, value: str) -> str:
        return value[1:] if value.startswith(("/", "~")) else value


register_url_convertor("any", _Any())


@dataclass(frozen=True, slots=True)
class DecodedBy:
    """`Body[Annotated[A | list[A], DecodedBy(decode)]]`: JSON whose type depends on its shape."""

    decode: Callable[[bytes], object]


def members(hint: Any) -> tuple[Any, ...]:
    """The Structs, and lists of them, of an annotation."""
    kind = get_args(hint)[0] if get_origin(hint) is Annotated else hint
    kinds = get_args(kind) if get_origin(kind) in (Union, UnionType) else (kind,)
    return tuple(one for one in kinds if not (isinstance(one, type) and issubclass(one, Response)))


def read_query(raw: bytes, kind: type[Struct]) -> Struct:
    """Raises Problem, which names the parameter."""
    try:
        given = parse_qsl(raw.decode("latin-1"), keep_blank_values=True, max_num_fields=64)
        pairs = dict(given)
        if len(pairs) < len(given):
            raise ValueError("a parameter is given twice")
        return decoding.decode_values(pairs, kind)
    except ValueError as error:  # Undecodable is one
        raise Problem(Code.INVALID, f"the query: {error}") from None


class _BodyReader:
    """Reads the body of one route. An error names the field, and shows the example where something is missing."""

    def __init__(self, hint: Any) -> None:
        marks = {type(mark): mark for mark in hint.__metadata__}
        own: DecodedBy | None = marks.get(DecodedBy)
        self.kinds = members(hint)
        self._kind: Any = reduce(or_, self.kinds)
        self._old: OldReport | None = marks.get(OldReport)
        self._decode_json = own.decode if own else msgspec.json.Decoder(self._kind).decode
        self._decode_msgpack = None if own else msgspec.msgpack.Decoder(self._kind).decode

    async def read(self, call: Call) -> object:
        """Raises Problem."""
        raw = await call.body()
        media = call.headers.get(b"content-type")
        if not raw and media != MSGPACK:
            # Nothing is an object that leaves everything out, so `curl -X POST` needs no body.
            raw = b"{}"
        try:
            if media == MSGPACK and self._decode_msgpack is not None:
                return decoding.decode_msgpack(self._decode_msgpack, raw, self._kind)
            return decoding.decode_json(self._decode_json, raw, self._kind)
        except decoding.Undecodable as error:
            given = decoding.decode_plain(raw) if self._old is not None else None
            if self._old is None or not names_item(given):
                raise self._unreadable(error) from None
            meant = await _translated(call, self._old, given)
        try:
            return decoding.decode_json(self._decode_json, _encode(meant), self._kind)
        except decoding.Undecodable as error:
            raise self._unreadable(error) from None

    def _unreadable(self, error: decoding.Undecodable) -> Problem:
        missing = "missing required field" in str(error)
        shown = f"; for example {_encode(EXAMPLES[self.kinds[0]]).decode()}" if missing else ""
        return Problem(Code.INVALID, f"the body: {error}{shown}")


async def _translated(call: Call, old: OldReport, given: dict[str, Any]) -> dict[str, Any]:
    """The report of an older worker as it is today. Raises Refused."""
    node = str(given.get("node_id") or call.caller.peer)
    # The claim may have gone through another node.
    view = View(consistency=Consistency.LINEARIZABLE)
    return old.body(await read_state(call, lambda state: old.job(state, given["work_id"], node), view), given)


class ApiRoute(APIRoute):
    """Looks at the caller's token, reads query and body, calls the function and writes what it returns.

    The first line of the function's docstring is the summary of the route.
    """

    methods: set[str]

    def __init__(self, path: str, endpoint: Callable[..., Any], **options: Any) -> None:
        text = cleandoc(endpoint.__doc__ or "")
        if not options.get("summary"):
            first, _, text = text.partition("\n")
            options["summary"] = first.removesuffix(".")
        # The answer is no model of pydantic's.
        options |= {"description": text.strip() or options["summary"], "response_model": None}
        super().__init__(path, endpoint, **options)
        hints = get_type_hints(endpoint, include_extras=True)
        unknown = hints.keys() - {"call", "state", "query", "body", "return", *self.param_convertors}
        if unknown:
            raise TypeError(
                f"{path}: a route takes call or state, query, body and the names in its path, not {unknown}"
            )
        if unsupported := unsupported_dependencies(self.dependant):
            raise TypeError(
                f"{path}: the dependency {unsupported[0]} would never run; use only those of `api.dependencies`, "
                "and call other checks from the route's function"
            )
        scopes = {Scope(s) for d in self.dependencies if isinstance(d, Security) for s in d.scopes or ()}
        if len(scopes) > 1:
            raise TypeError(f"{path}: a route can require one scope, but declares {', '.join(sorted(scopes))}")
        #: the scope that the caller's token needs; None if the route needs no token
        self.scope = next(iter(scopes), None)
        self.reads = "state" in hints
        self.streams = any(one is STREAM for one in self.dependencies)
        self.query: type[Struct] | None = members(hints["query"])[0] if "query" in hints else None
        #: types of the JSON that is answered
        self.answers = members(hints["return"])
        self._body = _BodyReader(hints["body"]) if "body" in hints else None

    def under(self, path: str) -> ApiRoute:
        """The same route under another path."""
        return ApiRoute(
            path,
            self.endpoint,
            methods=self.methods,
            summary=f"Another name for `{self.path}`",
            tags=self.tags,
            dependencies=self.dependencies,
            responses=self.responses,
            status_code=self.status_code,
            openapi_extra=self.openapi_extra,
        )

    @property
    def bodies(self) -> tuple[Any, ...]:
        """The types that the body may have."""
        return self._body.kinds if self._body is not None else ()

    async def answer(self, call: Call, send: Send) -> None:
        """Raises Problem, and whatever the function raises."""
        scope, bound = call.scope, call.services.limits.header_bytes
        if sum(map(len, chain(*scope["headers"]))) > bound:
            raise Problem("headers_too_large", f"the headers are over {bound} bytes together")
        if self.scope is not None:
            call.authorize(self.scope)
        arguments: dict[str, Any] = {**scope["path_params"]}
        if self.query is not None:
            arguments["query"] = read_query(scope["query_string"], self.query)
        if self._body is not None:
            arguments["body"] = await self._body.read(call)
        with open_stream(call.services) if self.streams else nullcontext():
            if self.reads:
                view = arguments.get("query", View())
                answer = await read_state(call, lambda state: self.endpoint(state, **arguments), view)
            else:
                answer = await self.endpoint(call, **arguments)
            if isinstance(answer, StreamingResponse):
                answer.body_iterator = while_admitted(call, cast(AsyncGenerator[Any, None], answer.body_iterator))
            if isinstance(answer, Response):
                await answer(scope, call.receive, send)
                return
        body = _encode(answer)
        headers = [(b"content-length", b"%d" % len(body)), (b"content-type", b"application/json")]
        status = call.status or self.status_code or 200
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})


async def while_admitted(call: Call, parts: AsyncGenerator[Any, None]) -> AsyncIterator[Any]:
    """The parts of a stream, until the token that it was opened with is good no longer."""
    looked_s = call.services.monotonic_s()
    async with aclosing(parts):
        async for part in parts:
            now_s = call.services.monotonic_s()
            if now_s - looked_s >= LOOK_S:
                looked_s = now_s
                if not call.admitted():
                    return  # the answer's head is out, so it can only end
            yield part
