"""Generates the reference of the REST API from its OpenAPI document."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from ringrift_cluster.protocol.problems import ERROR_KINDS
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.docs.reference.markdown import (
    Row,
    code,
    docstring,
    escape,
    find_shared_rows,
    format_anchor,
    paragraph,
    render_rows,
    table,
)
from tests.docs.reference.sample_node import read_openapi_document
from tests.docs.reference.schemas import Schema, field_description, literal, type_name

JSON = "application/json"
#: A query parameter that at least this many operations share is described only once.
COMMON_PARAMETER_USES = 4
#: The end of an operation's description, which the page shortens.
SCOPE_SENTENCE = "Requires the `{}` scope if authentication is enabled."
HEADINGS = ("Query parameter", "Type", "Default", "Description")
COMMON_LINK = "[Common parameters](#common-query-parameters)"


def _query_rows(operation: Schema) -> Iterator[Row]:
    for parameter in operation.get("parameters", ()):
        if parameter["in"] == "query":
            schema = parameter["schema"]
            description = parameter.get("description") or field_description(schema)
            default = "" if schema.get("default") in ("", None) else literal(schema["default"])
            kind = "string" if "$ref" in schema else type_name(schema)
            yield code(parameter["name"]), kind, default, description


def _join_alternatives(descriptions: list[str]) -> str:
    if all(text.startswith("`") for text in descriptions):
        return " or ".join(text.removesuffix(".") for text in descriptions) + "."
    later_descriptions = [text[0].lower() + text[1:] for text in descriptions[1:]]
    return " Alternatively, ".join([*descriptions[:1], *later_descriptions])


def _describe_json(schema: Schema) -> str:
    """Name the type of a JSON body, or describe a body that has no named type."""
    if "anyOf" in schema:
        return _join_alternatives([_describe_json(alternative) for alternative in schema["anyOf"]])
    if "$ref" in schema:
        return f"{code(type_name(schema))}."
    if "$ref" in schema.get("items", ()):
        return f"{code(f'list[{type_name(schema["items"])}]')}."
    return escape(schema.get("description", f"A JSON {type_name(schema)}."))


def _describe_content(content: Schema) -> str:
    descriptions = []
    for media_type, media in content.items():
        if media_type == JSON:
            descriptions.append(_describe_json(media["schema"]))
        else:
            description = escape(media["schema"].get("description", "")).removesuffix(".")
            contents, separator, notes = description.partition(". ")
            label = f"{contents} ({code(media_type)})" if contents else code(media_type)
            descriptions.append(f"{label}{separator}{notes}.")
    return _join_alternatives(descriptions)


def _operation_blocks(title: str, operation: Schema, common: list[Row]) -> Iterator[str]:
    yield f"### {title}"
    summary = operation["summary"]
    rows = list(_query_rows(operation))
    if alias := re.fullmatch(r"Alias of `(.+)`", summary):
        original = f"{title.partition(' ')[0]} {alias[1]}"
        yield f"Alias of [{code(original)}]({format_anchor(original)})."
        yield from render_rows(HEADINGS, rows, rows, f"[Parameters]({format_anchor(original)})")
        return
    # The description omits the summary, unless the endpoint's docstring has only one line.
    details = operation["description"].removeprefix(f"{summary}.").removeprefix(summary)
    details = details.removesuffix(SCOPE_SENTENCE.format(operation.get("x-scope")))
    yield docstring(f"{summary}.\n\n{details.strip()}".strip(), title)
    facts = [f"Scope: {code(operation['x-scope']) if 'x-scope' in operation else 'none'}."]
    body = operation.get("requestBody", {}).get("content", {})
    if body:
        facts.append(f"Request body: {_describe_content(body)}")
    successes = (response for status, response in operation["responses"].items() if status.startswith("2"))
    if content := next(successes, {}).get("content"):
        facts.append(f"Response: {_describe_content(content)}")
    yield paragraph(" ".join(facts))
    yield from render_rows(HEADINGS, rows, common, COMMON_LINK)
    if example := body.get(JSON, {}).get("example"):
        yield f"```json\n{json.dumps(example)}\n```"


def page() -> Iterator[str]:
    document = read_openapi_document()
    by_tag: dict[str, dict[str, Any]] = defaultdict(dict)
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            by_tag[operation["tags"][0]][f"{method.upper()} {path}"] = operation
    rows = (row for group in by_tag.values() for operation in group.values() for row in _query_rows(operation))
    common = find_shared_rows(rows, COMMON_PARAMETER_USES)
    yield "# REST API reference"
    yield paragraph(
        "Every node serves this API on its HTTP port, and forwards writes to the leader. If "
        "[authentication](../operations/security.md) is enabled, send a token with the route's scope in the header "
        "`Authorization: Bearer TOKEN`. The JSON under a route is an example of its request body."
    )
    yield paragraph(
        "A write that has a `Request-Id` header takes effect [only once](guarantees.md), even if you repeat it. "
        "The `Ringrift-Index` header of a response is its Raft log index. If an ID equals the name of an endpoint, "
        "prefix the ID with a tilde, as in `/work/~pending`. Large JSON responses are compressed if the request "
        "accepts gzip."
    )
    yield paragraph(
        "A read has the header `Ringrift-Stale: true` if the node has no leader, is catching up, or has not heard from "
        "its leader for 15 seconds. Until a restarted node has replayed its Raft log, it responds to reads of the "
        "cluster state with 503 `not_ready`. `/health`, `/metrics` and the status of Raft still work."
    )
    yield paragraph(
        f"A program that sends the header `Ringrift-Feature-Level: {SUPPORTED_FEATURE_LEVEL}` does not receive the "
        "fields that later releases add to settings and job templates, and its writes keep those fields. A request "
        "without the header receives all fields, and its writes keep the omitted fields that "
        "[`PUT /settings/{name}`](#put-settingsname) lists."
    )
    yield "## Types"
    yield paragraph(
        "This page names the type of each request body and response. To read about the fields of a type, open `/docs` "
        "on any node, which needs no token. For example, a local node describes `NewWork` at "
        "<http://127.0.0.1:8770/docs#schema-NewWork>. `GET /openapi.json` returns the same content as an OpenAPI "
        "document, and requires the `read` scope."
    )
    yield paragraph(
        "The type names are also those of the [Python client](python-client.md); they do not appear in the JSON. "
        "In names, a peer is a node and a gauntlet is a gating test."
    )
    yield paragraph(
        "Fields that end in `_ms` are in milliseconds. Unless stated otherwise, a field that ends in `at_ms` is a time "
        "on the cluster clock, whose current value is `clock_ms` in `GET /status`. In a request, a field that is not "
        "marked as required can be omitted. In a response, an unset field is absent, and nested objects such as "
        "`needs` omit the fields that have their default values."
    )
    yield "## Common query parameters"
    yield "An endpoint accepts only the common parameters that its section names."
    yield table(HEADINGS, common)
    yield "## Errors"
    yield "An error response is a `ProblemDocument` (RFC 9457) with one of these codes."
    errors = sorted(ERROR_KINDS.items(), key=lambda entry: (entry[1].status, entry[0]))
    yield table(("Status", "Code", "Meaning"), ((str(kind.status), code(name), kind.title) for name, kind in errors))
    for tag, operations in sorted(by_tag.items()):
        yield f"## Endpoints: {tag}"
        for title, operation in operations.items():
            yield from _operation_blocks(title, operation, common)
