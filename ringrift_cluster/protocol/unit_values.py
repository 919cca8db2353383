"""Finds the durations and sizes in what a user wrote, so that a command can echo and check them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from executors.text import units
from ringrift_cluster.protocol import setting_units
from ringrift_cluster.protocol.configs import LIMIT_NAMES, match_parameter_paths
from ringrift_cluster.protocol.unit_warnings import Dimension, UnitValue
from statemachine.commands.configs import LimitKind
from statemachine.errors import UNDECODABLE

_DURATION_LIMIT = LIMIT_NAMES[LimitKind.DURATION]
_GIGABYTE = 10**9


def list_unit_values(written: Any, kind: Any, path: str = "") -> list[UnitValue]:
    """Return the durations and sizes in plain data of the type `kind`. Invalid values are left to the decoder."""
    values = []
    for field, field_path, given in setting_units.list_integer_fields(written, kind, path):
        try:
            amount = setting_units.parse_quantity(field, field_path, given)
        except ValueError:
            continue
        if not isinstance(amount, int) or not 0 <= amount < 2**64:
            continue
        if setting_units.is_duration_field(field):
            values.append(UnitValue(field_path, Dimension.DURATION, str(given), amount))
        elif setting_units.is_size_field(field):
            values.append(UnitValue(field_path, Dimension.SIZE, str(given), amount))
        elif field.endswith("_gb"):
            values.append(UnitValue(field_path, Dimension.SIZE, str(given), amount * _GIGABYTE, _GIGABYTE))
    return values


def list_assigned_setting_values(name: str, stored: Any, assignments: Mapping[str, str]) -> list[UnitValue]:
    """Return the durations and sizes that FIELD=VALUE arguments set. `stored` is the setting's new plain data."""
    spellings = _expand_assignments(assignments)
    values = list_unit_values(stored, setting_units.get_setting_type(name))
    return [value._replace(written=spellings[value.name]) for value in values if value.name in spellings]


def list_assigned_config_values(texts: Mapping[str, str | None], assignments: Mapping[str, str]) -> list[UnitValue]:
    """Return the durations and sizes that NAME=VALUE arguments set. `texts` has the stored values by full path."""
    values = []
    for name, written in _expand_assignments(assignments).items():
        full_name = name.replace("-", "_").replace(f"{_DURATION_LIMIT}_duration", _DURATION_LIMIT)
        paths = [full_name] if full_name in texts else match_parameter_paths(name, texts)
        if len(paths) == 1 and (value := parse_config_text(paths[0], texts[paths[0]])):
            values.append(value._replace(written=written))
    return values


def parse_config_text(path: str, text: str | None) -> UnitValue | None:
    """Parse a config's value as the API displays it. Return None unless the value is a duration or a size."""
    *parents, field = path.split(".")
    # The unit of a job parameter is known only to its program.
    if text is None or "params" in parents or "params_by_games" in parents:
        return None
    try:
        if setting_units.is_duration_field(field) or path == _DURATION_LIMIT:
            return UnitValue(path, Dimension.DURATION, text, 0 if text == "0" else units.parse_duration_ms(text))
        if setting_units.is_size_field(field):
            size = units.parse_size(text, base=1024)
            return UnitValue(path, Dimension.SIZE, text, size.amount * size.bytes_per_unit)
    except ValueError:
        return None
    return None


def _expand_assignments(assignments: Mapping[str, str]) -> dict[str, str]:
    """Return the spelling of each assigned value by path, including the values inside a JSON object or list."""
    spellings: dict[str, str] = {}
    for path, text in assignments.items():
        try:
            value = msgspec.json.decode(text) if text.lstrip().startswith(("{", "[", '"')) else text
        except UNDECODABLE:
            value = text
        spellings.update(_iter_leaves(path, value))
    return spellings


def _iter_leaves(path: str, value: Any) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, child in value.items():
            yield from _iter_leaves(f"{path}.{key}", child)
    elif isinstance(value, list):
        for element in value:
            yield from _iter_leaves(setting_units.build_element_path(path, element), element)
    else:
        yield path, str(value)
