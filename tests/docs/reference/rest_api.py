"""Generates the reference of the REST API from its OpenAPI document."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any

from ringrift_cluster.protocol.problems import ERROR_KINDS
from tests.docs.reference.markdown import Row, code, docstring, paragraph, table
from tests.docs.reference.sample_node import responses
from tests.docs.reference.schemas import Schema, literal, type_name

JSON = "application/json"
#: A query parameter that at least this many operations share is described only once.
COMMON_PARAMETER_USES = 12
HEADINGS = ("Query parameter", "Type", "Default", "Description")


def _query_rows(operation: Schema) -> Iterator[Row]:
    for parameter in operation.get("parameters", ()):
        if parameter["in"] == "query":
            schema = parameter["schema"]
            variants = (parameter, schema, *schema.get("anyOf", ()))
            description = next((variant["description"] for variant in variants if "description" in variant), "")
            default = "" if schema.get("default") in ("", None) else literal(schema["default"])
            yield code(parameter["name"]), type_name(schema), default, description


def _fields(schema: Schema, components: Schema) -> str:
    """List the top-level fields of a JSON body."""
    if "anyOf" in schema:
        return "; or ".join(_fields(variant, components) for variant in schema["anyOf"])
    name = type_name(schema)
    fields = components.get(name, {}).get("properties", ())
    return f"{name} ({', '.join(map(code, fields))})" if fields else name


def _content(content: Schema, components: Schema) -> str:
    return "; or ".join(
        _fields(media["schema"], components) if name == JSON else code(name) for name, media in content.items()
    )


def _operation_blocks(title: str, operation: Schema, components: Schema, common: list[Row]) -> Iterator[str]:
    yield f"### {title}"
    yield docstring(operation.get("description"), title)
    if rows := [row for row in _query_rows(operation) if row not in common]:
        yield table(HEADINGS, rows)
    if body := operation.get("requestBody", {}).get("content"):
        yield paragraph(f"Request body: {_content(body, components)}.")
        if example := body.get(JSON, {}).get("example"):
            yield f"```json\n{json.dumps(example)}\n```"
    successes = (response for status, response in operation["responses"].items() if status.startswith("2"))
    if content := next(successes, {}).get("content"):
        yield paragraph(f"Response: {_content(content, components)}.")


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
        "`Authorization: Bearer TOKEN`. `/openapi.json` has the complete schemas of all bodies."
    )
    yield "## Common query parameters"
    yield "Endpoints that read the cluster state, or that return a list, accept these parameters."
    yield table(HEADINGS, common)
    yield "## Errors"
    yield "An error response is a problem document (RFC 9457) with one of these codes."
    errors = sorted(ERROR_KINDS.items(), key=lambda entry: (entry[1].status, entry[0]))
    yield table(("Status", "Code", "Meaning"), ((str(kind.status), code(name), kind.title) for name, kind in errors))
    for tag, operations in sorted(by_tag.items()):
        yield f"## Endpoints: {tag}"
        for title, operation in operations.items():
            yield from _operation_blocks(title, operation, document["components"]["schemas"], common)
