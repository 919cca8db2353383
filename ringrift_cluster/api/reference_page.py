"""Renders the OpenAPI document as one HTML page, which needs no scripts and no other files."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from html import escape
from typing import Any

Json = Mapping[str, Any]

STYLE = """
:root { color-scheme: light dark; --line: #c8ccd2; --shade: #f3f4f6; --link: #0b57d0 }
@media (prefers-color-scheme: dark) { :root { --line: #4a4f57; --shade: #22252a; --link: #8ab4f8 } }
body { font: 16px/1.5 system-ui, sans-serif; max-width: 62rem; margin: auto; padding: 1rem; overflow-wrap: anywhere }
a { color: var(--link) }
code, pre { font: 0.9em ui-monospace, monospace }
pre { background: var(--shade); padding: 0.75rem; white-space: pre-wrap }
nav ul { columns: 9rem; list-style: none; padding: 0 }
nav li { padding: 0.15rem 0 }
h2 { margin-top: 2.5rem }
h3 { font-size: 1rem; margin-bottom: 0.25rem }
details { border: 1px solid var(--line); border-radius: 4px; margin: 0.4rem 0 }
details > div { padding: 0 0.75rem 0.75rem; scroll-margin-top: 4rem }
summary { background: var(--shade); padding: 0.4rem 0.75rem; cursor: pointer }
summary code { font-weight: bold; margin-right: 0.5rem }
dl { display: grid; grid-template-columns: fit-content(40%) 1fr; margin: 0 }
dt, dd { border-top: 1px solid var(--line); margin: 0; padding: 0.25rem 0.75rem 0.25rem 0 }
"""
_STYLE_DIGEST = base64.b64encode(hashlib.sha256(STYLE.encode()).digest()).decode()
CONTENT_SECURITY_POLICY = f"default-src 'none'; style-src 'sha256-{_STYLE_DIGEST}'; frame-ancestors 'none'"
#: The JSON Schema keywords that are shown after a field's type, and their labels.
CONSTRAINTS = {"default": "default", "minimum": "at least", "exclusiveMinimum": "above", "maximum": "at most"}
#: Larger maximums only reflect the width of an integer.
MAX_SHOWN_LIMIT = 10**9


def render_reference_page(document: Json) -> str:
    """Return the page, with the operations grouped by tag and followed by the schemas."""
    operations = [
        (method.upper(), path, operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    ]
    tags = document["tags"]
    title = f"{escape(document['info']['title'])} REST API"
    links = "".join(f'<li><a href="#{name}">{name}</a></li>' for name in (*(tag["name"] for tag in tags), "schemas"))
    parts = [
        '<!doctype html><html lang="en"><meta charset="utf-8">',
        f'<meta name="viewport" content="width=device-width, initial-scale=1"><title>{title}</title>',
        f"<style>{STYLE}</style><header><h1>{title}</h1>{_render_paragraphs(document['info']['description'])}",
        "<p>In the examples, <code>$API</code> is the URL of a node. If authentication is enabled, add ",
        '<code>-H "Authorization: Bearer $TOKEN"</code>. See also the <a href="openapi.json">OpenAPI document</a> ',
        f'and the <a href="./">dashboard</a>.</p></header><nav><ul>{links}</ul></nav><main>',
    ]
    for tag in tags:
        parts.append(f'<h2 id="{tag["name"]}">{tag["name"]}</h2>{_render_paragraphs(tag["description"])}')
        parts += (_render_api_operation_html(*entry) for entry in operations if tag["name"] in entry[2]["tags"][:1])
    parts.append('<h2 id="schemas">schemas</h2>')
    for name, schema in sorted(document["components"]["schemas"].items()):
        content = _render_paragraphs(schema.get("description", "")) + (
            _render_schema_fields(schema) or f"<p>{_render_type(schema)}</p>"
        )
        parts.append(_render_collapsible_section(f"schema-{name}", f"<code>{escape(name)}</code>", content))
    return "\n".join([*parts, "</main></html>"])


def _render_collapsible_section(anchor: str, summary: str, content: str) -> str:
    # Browsers open a closed element when a link targets its content.
    return f'<details><summary>{summary}</summary><div id="{escape(anchor)}">{content}</div></details>'


def _render_api_operation_html(method: str, path: str, operation: Json) -> str:
    parts = [_render_paragraphs(operation["description"])]
    if parameters := operation["parameters"]:
        rows = (_render_field(entry["name"], entry["schema"], required=entry["required"]) for entry in parameters)
        parts.append(f"<h3>Parameters</h3>{_render_definition_list(rows)}")
    body = operation.get("requestBody", {}).get("content", {})
    if body:
        parts.append(f"<h3>Request body</h3><p>{_render_media_types(body)}</p>")
    responses = operation["responses"].items()
    rows = (
        (
            status,
            _render_media_types(response["content"])
            if status < "300"
            else _render_inline_code(response["description"]),
        )
        for status, response in responses
    )
    parts.append(f"<h3>Responses</h3>{_render_definition_list(rows)}")
    parts.append(f"<h3>Example</h3><pre>{escape(_build_curl_example(method, path, body))}</pre>")
    examples = (media.get("example") for _, response in responses for media in response["content"].values())
    if example := next(filter(None, examples), None):
        parts.append(f"<pre>{escape(json.dumps(example))}</pre>")
    summary = f"<code>{method} {escape(path)}</code> {_render_inline_code(operation['summary'])}"
    return _render_collapsible_section(operation["operationId"], summary, "".join(parts))


def _build_curl_example(method: str, path: str, body: Json) -> str:
    url = "$API" + re.sub(r"\{(\w+)\}", lambda match: match[1].upper(), path)
    words = ["curl", url] if method == "GET" else ["curl", "-X", method, url]
    for media in list(body.values())[:1]:
        words += ["-d", shlex.quote(json.dumps(media["example"]))] if "example" in media else ["--data-binary @FILE"]
    return " ".join(words)


def _render_media_types(content: Json) -> str:
    lines = []
    for name, media in content.items():
        schema = media["schema"]
        description = _render_inline_code(schema.get("description", ""))
        lines.append(f"{_render_type(schema)} (<code>{escape(name)}</code>) {description}")
    return "<br>".join(lines)


def _render_schema_fields(schema: Json) -> str:
    required: Sequence[str] = schema.get("required", ())
    properties = schema.get("properties", {}).items()
    return _render_definition_list(_render_field(name, field, required=name in required) for name, field in properties)


def _render_field(name: str, schema: Json, *, required: bool) -> tuple[str, str]:
    facts = [_render_type(schema), *(["required"] if required else []), *_describe_constraints(schema)]
    description = f"<br>{_render_inline_code(schema['description'])}" if "description" in schema else ""
    return f"<code>{escape(name)}</code>", ", ".join(facts) + description


def _describe_constraints(schema: Json) -> Iterator[str]:
    for keyword, label in CONSTRAINTS.items():
        if keyword in schema and (keyword != "maximum" or schema[keyword] <= MAX_SHOWN_LIMIT):
            yield f"{label} {_render_json_literal(schema[keyword])}"


def _render_type(schema: Json) -> str:
    """Describe a schema's type, with links to named schemas."""
    if "$ref" in schema:
        name = escape(schema["$ref"].rpartition("/")[2])
        return f'<a href="#schema-{name}">{name}</a>'
    if "enum" in schema:
        return " or ".join(map(_render_json_literal, schema["enum"]))
    if alternatives := schema.get("anyOf") or schema.get("oneOf"):
        return " or ".join(map(_render_type, alternatives))
    if "prefixItems" in schema:
        return f"[{', '.join(map(_render_type, schema['prefixItems']))}]"
    if schema.get("items"):
        return f"array of {_render_type(schema['items'])}"
    if schema.get("additionalProperties"):
        return f"map of {_render_type(schema['additionalProperties'])}"
    return escape(schema.get("type", "any"))


def _render_json_literal(value: object) -> str:
    return f"<code>{escape(json.dumps(value))}</code>"


def _render_definition_list(rows: Iterable[tuple[str, str]]) -> str:
    content = "".join(f"<dt>{term}</dt><dd>{definition}</dd>" for term, definition in rows)
    return f"<dl>{content}</dl>" if content else ""


def _render_paragraphs(text: str) -> str:
    return "".join(_render_paragraph(paragraph) for paragraph in text.split("\n\n") if paragraph)


def _render_paragraph(paragraph: str) -> str:
    if code_block := re.fullmatch(r"```\w*\n(.*)\n```", paragraph, re.DOTALL):
        return f"<pre>{escape(code_block[1])}</pre>"
    return f"<p>{_render_inline_code(paragraph)}</p>"


def _render_inline_code(text: str) -> str:
    return re.sub("`([^`]+)`", r"<code>\1</code>", escape(text))
