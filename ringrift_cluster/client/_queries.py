"""The query parameters of a read request, and the pages of its response."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import astuple


def count_page_rows(page: Any) -> int:
    """Count the records in a page. If the page has several lists, the last one before `next` is paginated."""
    values = astuple(page)[: page.__struct_fields__.index("next")]
    return len([value for value in values if isinstance(value, list)][-1])


def merge_pages(first: Any, second: Any) -> Any:
    """Merge two consecutive pages into one."""
    merged_fields: list[Any] = []
    for first_value, second_value in zip(astuple(first), astuple(second), strict=True):
        if isinstance(first_value, list):
            merged_fields.append(first_value + second_value)
        elif isinstance(first_value, dict):
            merged_fields.append(first_value | second_value)
        else:
            merged_fields.append(second_value)
    return type(first)(*merged_fields)


def build_query_params(query: Struct | None, params: Mapping[str, Any]) -> dict[str, str]:
    """Return the query parameters that differ from their defaults, formatted as strings."""
    values = {name: value for name, value in params.items() if value not in (None, "", False)}
    if query is not None:
        fields = msgspec.structs.fields(query)
        values |= {f.encode_name: getattr(query, f.name) for f in fields if getattr(query, f.name) != f.default}
    return {name: _format_param(value) for name, value in values.items() if value not in (None, "")}


def _format_param(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
