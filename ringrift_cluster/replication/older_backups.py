"""Rewrites a backup so that the command lines of 0.6.0 and 0.7.0, which load the whole state, accept it.

Those loaders ignore unknown fields of the header and of rows. They refuse unknown tables and setting groups, and
unknown fields in settings, in pinned templates and in the values that rows share with commands. Each section with such
data is replaced by two sections:

    carrier     a copy of the cluster row, whose additional field has the original section
    stand-in    the rows without the refused data, from which the client selects the files of the backup

Today's loader reads the original and skips the stand-in (see `statemachine.snapshot_format`).
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Raw, Struct

from ringrift_cluster.protocol.wire import drop_unknown_fields, remove_unknown_fields
from statemachine import snapshot_format
from statemachine.feature_levels import BASE_LEVEL
from statemachine.schema import TABLE_LEVELS, TABLES
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.snapshot_format import CARRIER_FIELD, CARRIER_TABLE, END, Section
from statemachine.versioned_structs import struct_type_at_level

#: Key in the ASGI scope extensions for the feature level of a client that loads its backup, or None for other clients.
BACKUP_LOADER_LEVEL = "ringrift.backup_loader_level"
#: An earlier release would restore the stand-ins and silently lose data, and it has no check of the feature level. A
#: restore advances the fencing token, so with this value it fails before it has created a voter.
_LARGEST_ENCODABLE_FENCE = 2**64 - 1

PlainRow = dict[str, Any]


def stream_backup_for_level(path: Path, level: int) -> Iterator[bytes]:
    """Yield a snapshot file in a form that a release of this feature level loads. Raises SnapshotDamaged or OSError."""
    with path.open("rb") as source:
        header, sections = snapshot_format.read_sections(source)
        yield from snapshot_format.encode_file(header, _replace_refused_sections(sections, level))


def _replace_refused_sections(sections: Iterator[Section], level: int) -> Iterator[object]:
    cluster_row: PlainRow = {}
    added_row_count, has_carrier = 0, False

    def build_carrier(original: Section) -> object:
        row = {**cluster_row, "fence": _LARGEST_ENCODABLE_FENCE, CARRIER_FIELD: msgspec.msgpack.encode(original)}
        return CARRIER_TABLE, [row]

    for section in sections:
        name, content = section
        if name == CARRIER_TABLE:
            (cluster_row,) = _remove_refused_data(name, msgspec.msgpack.decode(content), level)
        if name == END and has_carrier:
            yield build_carrier(section)
            yield END, msgspec.msgpack.decode(content) + added_row_count + 1
        elif name == END or _is_accepted(name, content, level):
            yield section
        else:
            rows = msgspec.msgpack.decode(content)
            stand_ins = _remove_refused_data(name, rows, level)
            yield build_carrier(section)
            # Even an empty section must name a table that the client knows.
            yield name if stand_ins else CARRIER_TABLE, stand_ins
            added_row_count += 1 + len(stand_ins) - len(rows)
            has_carrier = True


def _is_accepted(table: str, content: Raw, level: int) -> bool:
    if TABLE_LEVELS.get(table, BASE_LEVEL) > level:
        return False
    row_type: Any = struct_type_at_level(TABLES[table], level)
    try:
        for row in msgspec.msgpack.decode(content, type=list[row_type]):
            if table == "settings":
                settings_codec.decode_setting_json(row.name, row.value, level)
            elif table == "pinned_templates":
                msgspec.json.decode(row.value, type=struct_type_at_level(Template, level))
    except (ValueError, msgspec.ValidationError):
        return False
    return True


def _remove_refused_data(table: str, rows: list[PlainRow], level: int) -> list[PlainRow]:
    if TABLE_LEVELS.get(table, BASE_LEVEL) > level:
        return []
    for row in rows:
        remove_unknown_fields(row, TABLES[table], level)
    if table == "settings":
        known_groups = settings_codec.setting_groups_at_level(level)
        return [
            _remove_later_fields_from_value(row, settings_codec.GROUPS[group], level)
            for row in rows
            if (group := row["name"].partition("/")[0]) in known_groups
        ]
    if table == "pinned_templates":
        return [_remove_later_fields_from_value(row, Template, level) for row in rows]
    return rows


def _remove_later_fields_from_value(row: PlainRow, kind: type[Struct], level: int) -> PlainRow:
    return {**row, "value": drop_unknown_fields(row["value"], kind, level).decode()}
