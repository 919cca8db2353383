"""Generates the reference of the REST API from its OpenAPI document."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any

from ringrift_cluster.protocol.problems import ERROR_KINDS
from tests.docs.reference.api_types import api_types, summarize_type, type_blocks
from tests.docs.reference.markdown import Row, code, docstring, escape, paragraph, table
from tests.docs.reference.sample_node import responses
from tests.docs.reference.schemas import Schema, field_description, literal, type_name

JSON = "application/json"
#: A query parameter that at least this many operations share is described only once.
COMMON_PARAMETER_USES = 12
HEADINGS = ("Query parameter", "Type", "Default", "Description")


def _query_rows(operation: Schema) -> Iterator[Row]:
    for parameter in operation.get("parameters", ()):
        if parameter["in"] == "query":
            schema = parameter["schema"]
            description = parameter.get("description") or field_description(schema)
            default = "" if schema.get("default") in ("", None) else literal(schema["default"])
            kind = "string" if "$ref" in schema else type_name(schema)
            yield code(parameter["name"]), kind, default, description


def _describe_json(schema: Schema) -> str:
    """Summarize a JSON body, and link to the section with its fields."""
    if "anyOf" in schema:
        return " Alternatively: ".join(map(_describe_json, schema["anyOf"]))
    if kind := api_types().get(type_name(schema)):
        return f"{summarize_type(kind)} See {type_name(schema, link=True)}."
    return escape(schema.get("description", f"A JSON {type_name(schema, link=True)}."))


def _describe_content(content: Schema) -> str:
    descriptions = []
    for media_type, media in content.items():
        if media_type == JSON:
            descriptions.append(_describe_json(media["schema"]))
        else:
            description = escape(media["schema"].get("description", "Binary data."))
            descriptions.append(f"{description} The media type is {code(media_type)}.")
    return " Alternatively: ".join(descriptions)


def _operation_blocks(title: str, operation: Schema, common: list[Row]) -> Iterator[str]:
    yield f"### {title}"
    # The description omits the summary, unless the endpoint's docstring has only one line.
    summary = operation["summary"]
    details = operation["description"].removeprefix(f"{summary}.").removeprefix(summary)
    yield docstring(f"{summary}.\n\n{details.strip()}".strip(), title)
    if rows := [row for row in _query_rows(operation) if row not in common]:
        yield table(HEADINGS, rows)
    if body := operation.get("requestBody", {}).get("content"):
        yield paragraph(f"Request body: {_describe_content(body)}")
        if example := body.get(JSON, {}).get("example"):
            yield f"```json\n{json.dumps(example)}\n```"
    successes = (response for status, response in operation["responses"].items() if status.startswith("2"))
    if content := next(successes, {}).get("content"):
        yield paragraph(f"Response: {_describe_content(content)}")


def page() -> Iterator[str]:
    document = json.loads(responses()["/openapi.json"])
    by_tag: dict[str, dict[str, Any]] = defaultdict(dict)
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            by_tag[operation["tags"][0]][f"{method.upper()} {path}"] = operation
    uses = Counter(row for group in by_tag.values() for operation in group.values() for row in _query_rows(operation))
    common = [row for row, count in uses.items() if count >= COMMON_PARAMETER_USES]
    yield "# REST API reference"
    yield paragraph(
        "Every node serves this API on its HTTP port, and forwards writes to the leader. If "
        "[authentication](../operations/security.md) is enabled, send a token in the header "
        "`Authorization: Bearer TOKEN`. [Types](#types) describes the fields of the JSON bodies, and `/openapi.json` "
        "has their complete schemas."
    )
    yield "## Common query parameters"
    yield "Endpoints that read the cluster state, or that return a list, accept these parameters."
    yield table(HEADINGS, common)
    yield "## Errors"
    yield "An error response is a [problem document](#problemdocument) (RFC 9457) with one of these codes."
    errors = sorted(ERROR_KINDS.items(), key=lambda entry: (entry[1].status, entry[0]))
    yield table(("Status", "Code", "Meaning"), ((str(kind.status), code(name), kind.title) for name, kind in errors))
    for tag, operations in sorted(by_tag.items()):
        yield f"## Endpoints: {tag}"
        for title, operation in operations.items():
            yield from _operation_blocks(title, operation, common)
    yield "## Types"
    yield paragraph(
        "These are the JSON objects and enumerations of request bodies and responses. The type names are also those "
        "of `/openapi.json` and of the [Python client](python-client.md); they do not appear in the JSON. "
        "In names, a peer is a node and a gauntlet is a gating match."
    )
    yield paragraph(
        "Fields that end in `_ms` are in milliseconds. Unless stated otherwise, a field that ends in `at_ms` is a time "
        "on the cluster clock, whose current value is `clock_ms` in `GET /status`. In a request, a field that is not "
        "marked as required can be omitted. In a response, an unset field is absent."
    )
    for name, kind in sorted(api_types().items()):
        yield from type_blocks(kind, document["components"]["schemas"][name])
