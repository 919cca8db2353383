"""Derives each route's entry in /openapi.json from the route's types and behavior.

A route declares only what cannot be derived:

    responses=declare_response_media({"text/plain": "The log."})    a response that is not JSON
    responses=declare_error_codes(Code.PAUSED)                      an error that is specific to this route

`complete_openapi_document` adds everything else to the document that FastAPI generates.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec
from msgspec import Struct

from ringrift_cluster.api import examples
from ringrift_cluster.api.field_descriptions import add_field_descriptions
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.protocol import problems
from ringrift_cluster.protocol.base import Cursor, View, to_plain_data
from ringrift_cluster.protocol.problems import ProblemDocument
from statemachine.errors import Code

JSON = "application/json"
Responses = dict[int | str, dict[str, Any]]

_REF = "#/components/schemas/{name}"
_PROBLEM = {problems.MEDIA_TYPE: {"schema": {"$ref": _REF.format(name=ProblemDocument.__name__)}}}
_MEDIA_SCHEMAS = {
    JSON: {"type": "object"},
    **{f"application/{name}": {"type": "string", "format": "binary"} for name in ("octet-stream", "msgpack", "zip")},
}
_HEADERS = {
    "Ringrift-Index": {
        "description": "The applied Raft log index at which the response was computed.",
        "schema": {"type": "integer"},
    },
    "Ringrift-Leader": {"description": "The ID of the current leader, if known.", "schema": {"type": "string"}},
    "Ringrift-Stale": {
        "description": "Present if the state may be old, because the node has no leader or is catching up.",
        "schema": {"type": "boolean"},
    },
}


def declare_error_codes(*codes: str) -> Responses:
    """Return a `responses=` value that declares the error codes of a route."""
    responses: Responses = {}
    for code in codes:
        responses.setdefault(problems.ERROR_KINDS[code].status, {"codes": []})["codes"].append(code)
    return responses


def declare_response_media(media: dict[str, str], *codes: str, statuses: Sequence[int] = (200,)) -> Responses:
    """Return a `responses=` value for a non-Struct response. `media` maps media types to descriptions.

    `codes` are the error codes of the route.
    """
    content = {
        name: {"schema": {**_MEDIA_SCHEMAS.get(name, {"type": "string"}), "description": text}}
        for name, text in media.items()
    }
    return {**declare_error_codes(*codes), **{status: {"content": content} for status in statuses}}


def declare_binary_body(media: str) -> dict[str, Any]:
    """Return an `openapi_extra=` value that declares a binary request body, which the route reads itself."""
    content = {media: {"schema": {"type": "string", "format": "binary"}}}
    return {"requestBody": {"required": True, "content": content}}


def complete_openapi_document(document: dict[str, Any], routes: Iterable[ApiRoute]) -> dict[str, Any]:
    """Add the Struct schemas and the error responses to the OpenAPI document that FastAPI generated."""
    documented_routes = [route for route in routes if route.include_in_schema]
    schemas, components = _build_type_schemas(documented_routes)
    for route in documented_routes:
        for method in route.methods:
            operation = document["paths"][route.path_format][method.lower()]
            operation |= {
                "operationId": _build_operation_id(route),
                "parameters": [
                    *operation.get("parameters", ()),
                    *_build_parameter_specs(route.query, schemas, components),
                ],
                "responses": _build_route_responses(route, schemas),
            }
            if route.request_body_types:
                content = {
                    "schema": _build_union_schema(route.request_body_types, schemas),
                    "example": build_request_body_example(route),
                }
                operation["requestBody"] = {"required": True, "content": {JSON: content}}
            if route.scope is not None:
                operation |= {"security": [{}, {"token": []}], "x-scope": route.scope}
                operation["description"] += f"\n\nRequires the `{route.scope}` scope if authentication is enabled."
    for kind in {route.query for route in documented_routes if route.query is not None}:
        # The query Struct's fields are listed as parameters, so nothing refers to its schema.
        del components[_extract_schema_name_from_ref(schemas[kind])]
    body_types = [kind for route in documented_routes for kind in (*route.request_body_types, *route.response_types)]
    add_field_descriptions(components, [ProblemDocument, *body_types])
    _simplify_tuple_schemas(components)
    document["components"]["schemas"] = components
    return document


def _simplify_tuple_schemas(schema: Any) -> None:
    """Remove `"items": false` from tuple schemas, which client generators reject. `maxItems` has the same effect."""
    if isinstance(schema, dict):
        if schema.get("items") is False:
            del schema["items"]
        for child in schema.values():
            _simplify_tuple_schemas(child)
    elif isinstance(schema, list):
        for child in schema:
            _simplify_tuple_schemas(child)


def build_request_body_example(route: ApiRoute) -> Any:
    """Return the example request body of a route as plain data."""
    return to_plain_data(examples.get_request_example(route.request_body_types[0]))


def build_success_media_types_by_status(route: ApiRoute) -> dict[int, dict[str, Any]]:
    """Return the media types of a route's successful responses, by status."""
    declared: dict[int, dict[str, Any]] = {int(k): v for k, v in route.responses.items() if "codes" not in v}
    if not route.response_types:
        return {status: response["content"] for status, response in declared.items()}
    example = to_plain_data(examples.build_example_response(route.response_types[0], route.request_body_types))
    return {status: {JSON: {"example": example}} for status in (route.status_code or 200, *declared)}


def _list_possible_error_codes(route: ApiRoute) -> Iterator[str]:
    """Yield the error codes that a route can return, based on its method, scope and parameters."""
    yield from ("request_timeout", "uri_too_long", "headers_too_large", "stale", "halted", "unexpected")
    if route.scope is not None:
        yield from ("unauthorized", "token_over", "forbidden", "not_ready")
    if route.methods != {"GET"}:
        yield from ("too_large", "no_leader", "busy", "outcome_unknown", "read_only")
        yield from (Code.INVALID, Code.NOT_FOUND, Code.CONFLICT, Code.ILLEGAL_TRANSITION, Code.LIMIT)
    if any("fence" in getattr(body, "__struct_fields__", ()) for body in route.request_body_types):
        yield Code.STALE_FENCE
    if route.streams:
        yield "too_many_streams"
    fields = set(route.query.__struct_fields__) if route.query is not None else set()
    if fields or route.param_convertors:
        yield Code.INVALID
    if fields - {*Cursor.__struct_fields__} or route.param_convertors:
        yield Code.NOT_FOUND
    if fields >= {*View.__struct_fields__}:
        yield "too_many_waits"
    if fields >= {*Cursor.__struct_fields__}:
        yield Code.EXPIRED
    for response in route.responses.values():
        yield from response.get("codes", ())


def _build_route_responses(route: ApiRoute, schemas: dict[Any, Any]) -> dict[str, Any]:
    responses: dict[int, dict[str, Any]] = {}
    for status, content in build_success_media_types_by_status(route).items():
        if route.response_types:
            content = {JSON: {"schema": _build_union_schema(route.response_types, schemas), **content[JSON]}}
        responses[status] = {"description": route.summary, "headers": _HEADERS, "content": {**content}}
    by_status: dict[int, dict[str, None]] = {}
    for code in _list_possible_error_codes(route):
        by_status.setdefault(problems.ERROR_KINDS[code].status, {})[str(code)] = None
    for status, codes in by_status.items():
        text = "; ".join(f"`{code}`: {problems.ERROR_KINDS[code].title}" for code in codes)
        # A probe also has a 503 response with its own body, so the status may already be listed.
        responses.setdefault(status, {"description": text, "content": {}})["content"] |= _PROBLEM
    return {str(status): response for status, response in sorted(responses.items())}


def _build_operation_id(route: ApiRoute) -> str:
    name = f"{' '.join(sorted(route.methods))} {route.path_format}"
    return re.sub(r"[^a-z0-9]+", "_", name.lower()).strip("_")


def _build_type_schemas(routes: Iterable[ApiRoute]) -> tuple[dict[Any, Any], dict[str, Any]]:
    """Return the schema of each type, and the named components that the schemas refer to."""
    kinds: dict[Any, None] = {ProblemDocument: None}
    for route in routes:
        kinds |= dict.fromkeys(
            (*route.request_body_types, *route.response_types, *((route.query,) if route.query is not None else ()))
        )
    schemas, components = msgspec.json.schema_components(list(kinds), ref_template=_REF)
    for schema in components.values():
        # If the body is a single command, the path identifies the command, so its `kind` tag is optional.
        if "kind" in schema.get("required", ()) and "enum" in schema["properties"]["kind"]:
            schema["required"] = [name for name in schema["required"] if name != "kind"]
    return dict(zip(kinds, schemas, strict=True)), components


def _build_union_schema(kinds: Sequence[Any], schemas: dict[Any, Any]) -> Any:
    return schemas[kinds[0]] if len(kinds) == 1 else {"anyOf": [schemas[kind] for kind in kinds]}


def _extract_schema_name_from_ref(reference: dict[str, Any]) -> str:
    return str(reference["$ref"].rpartition("/")[2])


def _build_parameter_specs(
    kind: type[Struct] | None, schemas: dict[Any, Any], components: dict[str, Any]
) -> list[dict[str, Any]]:
    if kind is None:
        return []
    parameters = []
    for name, schema in components[_extract_schema_name_from_ref(schemas[kind])]["properties"].items():
        parameter: dict[str, Any] = {"name": name, "in": "query", "required": False, "schema": schema}
        if "description" in schema:
            parameter["description"] = schema["description"]
        parameters.append(parameter)
    return parameters
