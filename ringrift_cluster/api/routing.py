"""The route class that all API routes use. A route is a typed function, declared with FastAPI's decorators.

    router = Router("status")

    @router.get("/status", dependencies=[READ])
    async def get_status(call: RequestContext, query: View) -> Status: ...

Its parameters are `call`, `query`, `body` and those of the path. A function that takes `state` instead of `call` must
be short and pure. It runs at the consistency that the query requests, possibly on the thread that applies log entries.

FastAPI only registers the routes and describes them in /openapi.json. This module decodes requests and encodes
responses with msgspec, because a few voters receive the heartbeats of every node, and FastAPI's request handling is
several times slower. FastAPI's dependency injection therefore does not run, and a route that declares a custom
dependency fails at import.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, nullcontext
from dataclasses import dataclass
from functools import reduce
from inspect import Parameter, Signature, cleandoc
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
from starlette.routing import compile_path
from starlette.types import Message, Send

from ringrift_cluster.api import compression, older_clients, secret_references
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import STREAM, find_unsupported_dependencies, reserve_stream_slot
from ringrift_cluster.api.errors import Header, build_cluster_response_headers
from ringrift_cluster.api.examples import get_request_example
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.compat.reports import LegacyReport, is_legacy_report
from ringrift_cluster.connections.limits import RESPONSE_WRITER, LimitedHttpConnection
from ringrift_cluster.protocol import decoding
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem, StreamInterrupted
from statemachine.errors import Code
from statemachine.replica import Consistency
from statemachine.types import Scope

MSGPACK = b"application/msgpack"
#: Interval at which the token of an open stream is checked again.
TOKEN_CHECK_INTERVAL_S = 1.0

_encode = msgspec.json.Encoder().encode


class _AnyPathConvertor(PathConvertor):
    """The `{name:any}` path converter. It matches the rest of the path, even newlines, so the route can validate it.

    A leading tilde, which no valid name has, escapes a name: /work/~pending is the item called `pending`, while
    /work/pending is the list of pending items. A second slash has the same effect, but proxies merge double slashes.
    """

    regex = "(?s:.*)"

    def convert(self, value: str) -> str:
        return value[1:] if value.startswith(("/", "~")) else value


register_url_convertor("any", _AnyPathConvertor())


@dataclass(frozen=True, slots=True)
class CustomBodyDecoder:
    """Sets a custom decoder for JSON whose type depends on its shape.

    Usage: `body: Annotated[A | list[A], CustomBodyDecoder(f)]`.
    """

    decode: Callable[[bytes], object]


class UnitsCheckedByRoute:
    """Marks a body whose route checks the ranges of durations and sizes itself, because it exempts stored numbers."""


def list_annotation_member_types(hint: Any) -> tuple[Any, ...]:
    """Return the Struct types and list types in an annotation, excluding Response classes."""
    kind = get_args(hint)[0] if get_origin(hint) is Annotated else hint
    kinds = get_args(kind) if get_origin(kind) in (Union, UnionType) else (kind,)
    return tuple(member for member in kinds if not (isinstance(member, type) and issubclass(member, Response)))


def decode_query_string(raw: bytes, kind: type[Struct]) -> Struct:
    """Decode a query string into a Struct. Raises Problem, naming the parameter, if the query is invalid."""
    try:
        parameters = parse_qsl(raw.decode("latin-1"), keep_blank_values=True, max_num_fields=64)
        pairs = dict(parameters)
        if len(pairs) < len(parameters):
            raise ValueError("a parameter is specified more than once")
        return decoding.coerce_values_to_type(pairs, kind)
    except ValueError as error:  # Includes RequestDecodeError.
        raise Problem(Code.INVALID, f"invalid query: {error}") from None


class _RequestBodyReader:
    """Decodes the request bodies of one route. Errors name the field, and include an example if it is missing."""

    def __init__(self, hint: Any) -> None:
        annotations = {type(annotation): annotation for annotation in getattr(hint, "__metadata__", ())}
        custom_decoder: CustomBodyDecoder | None = annotations.get(CustomBodyDecoder)
        self.kinds = list_annotation_member_types(hint)
        self._kind: Any = reduce(or_, self.kinds)
        self._legacy_format: LegacyReport | None = annotations.get(LegacyReport)
        unit_kind = None if UnitsCheckedByRoute in annotations else self._kind
        decode_json = custom_decoder.decode if custom_decoder else msgspec.json.Decoder(self._kind).decode
        self._decode_json = decoding.wrap_decoder_with_units(decode_json, unit_kind, msgspec.json)
        self._decode_msgpack = None
        if not custom_decoder:
            decode_msgpack = msgspec.msgpack.Decoder(self._kind).decode
            self._decode_msgpack = decoding.wrap_decoder_with_units(decode_msgpack, unit_kind, msgspec.msgpack)

    async def read(self, call: RequestContext) -> object:
        """Read and decode the request body. Raises Problem if it is invalid."""
        raw = await call.read_body()
        media = call.headers.get(b"content-type")
        if not raw and media != MSGPACK:
            # Treat an empty body as an empty object, so that `curl -X POST` works without a body.
            raw = b"{}"
        try:
            if media == MSGPACK and self._decode_msgpack is not None:
                return decoding.decode_msgpack(self._decode_msgpack, raw, self._kind)
            return decoding.decode_json(self._decode_json, raw, self._kind)
        except decoding.RequestDecodeError as error:
            payload = decoding.decode_untyped_json(raw) if self._legacy_format is not None else None
            if self._legacy_format is None or not is_legacy_report(payload):
                raise self._build_invalid_body_error(error) from None
            translated = await _translate_legacy_report(call, self._legacy_format, payload)
        try:
            return decoding.decode_json(self._decode_json, _encode(translated), self._kind)
        except decoding.RequestDecodeError as error:
            raise self._build_invalid_body_error(error) from None

    def _build_invalid_body_error(self, error: decoding.RequestDecodeError) -> Problem:
        is_field_missing = "missing required field" in str(error)
        example = f"; for example {_encode(get_request_example(self.kinds[0])).decode()}" if is_field_missing else ""
        return Problem(Code.INVALID, f"invalid request body: {error}{example}")


async def _translate_legacy_report(
    call: RequestContext, legacy_format: LegacyReport, report: dict[str, Any]
) -> dict[str, Any]:
    """Convert a report in the legacy worker format to the current format. Raises Refused."""
    node = str(report.get("node_id") or call.caller.peer)
    # Use a linearizable read, because the worker may have claimed the item through another node.
    view = View(consistency=Consistency.LINEARIZABLE)
    return legacy_format.convert_body(
        await read_state(call, lambda state: legacy_format.find_job(state, report["work_id"], node), view), report
    )


def _build_path_parameter_stub(path: str) -> Callable[..., None]:
    """Return the function from which FastAPI describes a route. FastAPI cannot interpret the other parameters."""

    def stub() -> None: ...

    parameters = [Parameter(name, Parameter.KEYWORD_ONLY, annotation=str) for name in compile_path(path)[2]]
    stub.__signature__ = Signature(parameters)  # type: ignore[attr-defined]
    return stub


class ApiRoute(APIRoute):
    """A route that checks the token, decodes the query and body, calls the endpoint and encodes its result.

    The first line of the endpoint's docstring becomes the route's OpenAPI summary.
    """

    methods: set[str]

    def __init__(self, path: str, endpoint: Callable[..., Any], **options: Any) -> None:
        text = cleandoc(endpoint.__doc__ or "")
        if not options.get("summary"):
            first, _, text = text.partition("\n")
            options["summary"] = first.removesuffix(".")
        # Responses are msgspec Structs, not pydantic models.
        options |= {"description": text.strip() or options["summary"], "response_model": None}
        super().__init__(path, _build_path_parameter_stub(path), **options)
        self.function = endpoint
        hints = get_type_hints(endpoint, include_extras=True)
        unknown = hints.keys() - {"call", "state", "query", "body", "return", *self.param_convertors}
        if unknown:
            raise TypeError(
                f"{path}: unsupported parameters {unknown}; "
                "a route accepts call or state, query, body and path parameters"
            )
        if unsupported := find_unsupported_dependencies(self.dependant):
            raise TypeError(
                f"{path}: the dependency {unsupported[0]} would never run; use only those of `api.dependencies`, "
                "and call other checks from the route's function"
            )
        scopes = {Scope(s) for d in self.dependencies if isinstance(d, Security) for s in d.scopes or ()}
        if len(scopes) > 1:
            raise TypeError(f"{path}: a route can require one scope, but declares {', '.join(sorted(scopes))}")
        #: The scope that the caller's token must grant, or None if the route requires no token.
        self.scope = next(iter(scopes), None)
        self.reads = "state" in hints
        self.streams = any(dependency is STREAM for dependency in self.dependencies)
        self.query: type[Struct] | None = list_annotation_member_types(hints["query"])[0] if "query" in hints else None
        #: The types of the JSON response.
        self.response_types = list_annotation_member_types(hints["return"])
        self._body = _RequestBodyReader(hints["body"]) if "body" in hints else None

    def create_alias_at_path(self, path: str) -> ApiRoute:
        """Return an alias of this route at another path."""
        return ApiRoute(
            path,
            self.function,
            methods=self.methods,
            summary=f"Alias of `{self.path}`",
            tags=self.tags,
            dependencies=self.dependencies,
            responses=self.responses,
            status_code=self.status_code,
            openapi_extra=self.openapi_extra,
        )

    @property
    def request_body_types(self) -> tuple[Any, ...]:
        """The accepted types of the request body."""
        return self._body.kinds if self._body is not None else ()

    async def serve_request(self, call: RequestContext, send: Send) -> None:
        """Handle one request and send the response. Raises Problem, or any exception that the endpoint raises."""
        scope, max_header_bytes = call.scope, call.services.limits.header_bytes
        if sum(map(len, chain(*scope["headers"]))) > max_header_bytes:
            raise Problem(
                "headers_too_large", f"the total size of the request headers exceeds {max_header_bytes} bytes"
            )
        if self.scope is not None:
            call.authorize(self.scope)
        client_level = older_clients.read_client_level(call)
        arguments: dict[str, Any] = {**scope["path_params"]}
        if self.query is not None:
            arguments["query"] = decode_query_string(scope["query_string"], self.query)
        elif self._body is not None and scope["query_string"]:
            # Otherwise, a write with a parameter such as `dry_run` in its URL would take effect.
            raise Problem(Code.INVALID, "invalid query: this request takes no query; send its fields in the body")
        if self._body is not None:
            arguments["body"] = await self._body.read(call)
        with reserve_stream_slot(call.services) if self.streams else nullcontext():
            if self.reads:
                view = arguments.get("query", View())
                result = await read_state(call, lambda state: self.function(state, **arguments), view)
            else:
                result = await self.function(call, **arguments)
            if isinstance(result, StreamingResponse):
                result.body_iterator = stream_while_authorized(call, cast(AsyncGenerator[Any], result.body_iterator))
                await result(scope, call.receive, send)
                return
            if isinstance(result, Response):
                await result(scope, call.receive, _send_while_authorized(call, send))
                return
        body = older_clients.encode_response(result, client_level)
        if secret_references.has_references_for_administrator(call, body):
            body = await secret_references.resolve_references(call, body)
        status = call.status or self.status_code or 200
        if len(body) >= compression.MIN_BYTES:
            response = compression.CompressibleResponse(body, status, media_type="application/json")
            await response(scope, call.receive, send)
            return
        headers = [(b"content-length", b"%d" % len(body)), (b"content-type", b"application/json")]
        if not _try_send_directly(call, status, headers, body):
            await send({"type": "http.response.start", "status": status, "headers": headers})
            await send({"type": "http.response.body", "body": body})


def _try_send_directly(call: RequestContext, status: int, headers: list[Header], body: bytes) -> bool:
    """Send a small response without ASGI messages, which are costly. Return False if that is impossible."""
    connection: LimitedHttpConnection | None = call.scope.get("extensions", {}).get(RESPONSE_WRITER)
    if connection is None or call.close_connection:
        return False
    if not connection.try_send_response(call.scope, status, headers + build_cluster_response_headers(call, ()), body):
        return False
    call.sent_status = status
    return True


def _create_periodic_token_check(call: RequestContext) -> Callable[[], bool]:
    """Return a function that tells whether the caller's token is valid, and checks at most once per interval."""
    checked_s = call.services.monotonic_s()

    def is_token_valid() -> bool:
        nonlocal checked_s
        now_s = call.services.monotonic_s()
        if now_s - checked_s < TOKEN_CHECK_INTERVAL_S:
            return True
        checked_s = now_s
        return call.is_token_still_valid()

    return is_token_valid


async def stream_while_authorized(call: RequestContext, parts: AsyncGenerator[Any]) -> AsyncIterator[Any]:
    """Yield the chunks of a stream for as long as the caller's token remains valid."""
    is_token_valid = _create_periodic_token_check(call)
    async with aclosing(parts):
        async for part in parts:
            if not is_token_valid():
                return  # The response headers have already been sent, so the stream can only be ended.
            yield part


def _send_while_authorized(call: RequestContext, send: Send) -> Send:
    """Return a `send` that raises StreamInterrupted once the caller's token has ended, as during a slow download."""
    is_token_valid = _create_periodic_token_check(call)

    async def send_if_authorized(message: Message) -> None:
        if message.get("more_body") and not is_token_valid():
            raise StreamInterrupted(f"the token {call.caller.name!r} is no longer valid")
        await send(message)

    return send_if_authorized
