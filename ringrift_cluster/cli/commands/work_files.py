"""Reads the file of `work add --file`, whose entries override the item that the options define."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import UNSET, Struct, UnsetType

from executors.text import files as text_files
from ringrift_cluster.cli.core.argument_values import read_text_argument
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.protocol.decoding import coerce_values_to_type, drop_nulls_and_convert_whole_floats
from ringrift_cluster.protocol.unit_fields import parse_units
from ringrift_cluster.protocol.work import NewWork
from statemachine.types import Needs

EXAMPLE_LINE = '{"params": {"lr": 0.01}}'


def _define_partial_struct(kind: type[Struct], **field_types: Any) -> Any:
    """Return a type like `kind` that records which fields are present, even those that have their default values."""
    fields = msgspec.structs.fields(kind)
    return msgspec.defstruct(
        kind.__name__,
        [(field.name, field_types.get(field.name, field.type) | UnsetType, UNSET) for field in fields],
        rename={field.name: field.encode_name for field in fields},
        forbid_unknown_fields=True,
    )


_Entry = _define_partial_struct(NewWork, needs=_define_partial_struct(Needs))


def read_work_items(file: str, base_item: NewWork) -> list[NewWork]:
    """Return one item for each entry of a file, or exit with a usage error.

    Exported tables are accepted, which have null for empty cells and 60.0 or "60" for 60.
    """
    source = "stdin" if file == "-" else file.lstrip("@")
    try:
        documents = drop_nulls_and_convert_whole_floats(text_files.parse_json_lines(read_text_argument(file)))
    except ValueError as error:
        advice = f"Write one JSON object per line, such as {EXAMPLE_LINE}, or use --each for shell commands"
        raise fail(f"invalid work items in {source}: {error}. {advice}.", EXIT_USAGE) from error
    try:
        values = _unwrap_entries(documents)
        entries = coerce_values_to_type(parse_units(values, list[NewWork]), list[_Entry])  # type: ignore[valid-type]
        base_fields = msgspec.to_builtins(base_item)
        merged_entries = [
            _override_fields(base_fields, msgspec.to_builtins(entry), number) for number, entry in enumerate(entries, 1)
        ]
        return coerce_values_to_type(merged_entries, list[NewWork])
    except ValueError as error:
        raise fail(f"invalid work items in {source}: {error}.", EXIT_USAGE) from error


def _unwrap_entries(documents: list[Any]) -> list[Any]:
    """Return the entries of JSON Lines, of an array, or of an object with an `items` array. Raises ValueError."""
    entries = documents
    if len(documents) == 1:
        (document,) = documents
        array = document["items"] if isinstance(document, dict) and list(document) == ["items"] else document
        entries = array if isinstance(array, list) else documents
    if not entries:
        raise ValueError(f"there is no item; write one JSON object per line, such as {EXAMPLE_LINE}")
    return entries


def _override_fields(base: dict[str, Any], entry: dict[str, Any], number: int) -> dict[str, Any]:
    """Return the fields of the item with the given position in the file. Raises ValueError."""
    fields = base | entry
    if base["work_id"] and "work_id" not in entry:
        fields["work_id"] = f"{base['work_id']}-{number}"
    if "board_type" in entry and "config" not in entry:
        fields["config"] = ""  # The board names the entry's config, but a config would take precedence.
    fields["work_type"] = fields["work_type"] or fields["template"]
    if not fields["work_type"]:
        raise ValueError(f"item {number} has no `work_type`; add that field, the argument WORK_TYPE or --template")
    fields["params"] = base["params"] | entry.get("params", {})
    if base["needs"] and "needs" in entry:
        fields["needs"] = base["needs"] | entry["needs"]
    fields["depends_on"] = list(dict.fromkeys([*base["depends_on"], *entry.get("depends_on", ())]))
    return fields
