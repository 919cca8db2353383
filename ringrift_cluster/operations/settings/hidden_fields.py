"""Hides the fields that a client's release would refuse, and keeps those fields when the client writes a setting."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, get_args, get_type_hints

import msgspec
from msgspec import UNSET, Struct

from ringrift_cluster.protocol.base import to_plain_data
from ringrift_cluster.protocol.decoding import decode_untyped_json
from ringrift_cluster.protocol.setting_fields import find_parent_object
from ringrift_cluster.protocol.wire import drop_unknown_fields
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.versioned_structs import read_field_default, struct_type_at_level


@cache
def has_refused_fields(hint: Any, level: int) -> bool:
    if not isinstance(hint, msgspec.StructMeta):
        return any(has_refused_fields(part, level) for part in get_args(hint))
    kind: Any = hint
    if kind.__struct_config__.forbid_unknown_fields:
        return struct_type_at_level(kind, level) is not kind
    return any(has_refused_fields(part, level) for part in get_type_hints(kind).values())


def hide_later_overrides(overrides: Mapping[str, str], config_json: str, level: int) -> dict[str, str]:
    """Return a config's overrides without later fields, which a client could not apply to its project's config."""
    text = settings_codec.encode_all_fields(msgspec.json.decode(config_json, type=GameConfig))
    all_data = msgspec.json.decode(text)
    visible_data = msgspec.json.decode(drop_unknown_fields(text, GameConfig, level))
    visible_overrides = {}
    for path, override in overrides.items():
        name = path.rpartition(".")[2]
        stored_value = (find_parent_object(all_data, path) or {}).get(name, UNSET)
        visible_value = (find_parent_object(visible_data, path) or {}).get(name, UNSET)
        if visible_value == stored_value:
            visible_overrides[path] = override
        elif visible_value is not UNSET:
            visible_overrides[path] = msgspec.json.encode(visible_value, order="sorted").decode()
    return visible_overrides


def restore_hidden_fields(state: State, name: str, text: str, level: int) -> str:
    """Return the new JSON value of a setting with the stored fields that a client of this level could not see.

    `state` must be current, because a stale replica would restore the fields of an older version.
    """
    if not has_refused_fields(settings_codec.GROUPS.get(name.partition("/")[0]), level):
        return text
    setting = state.settings.get(name)
    data = decode_untyped_json(text.encode())
    if setting is None or data is None:
        return text
    _copy_later_fields(settings_codec.decode_setting_json(name, setting.value), data, level)
    return msgspec.json.encode(data).decode()


def _copy_later_fields(stored: object, data: object, level: int) -> None:
    """Add the stored fields above a level to a request's plain data, unless the request sets them itself."""
    if isinstance(stored, Struct) and isinstance(data, dict):
        known_names = struct_type_at_level(type(stored), level).__struct_fields__
        for info in msgspec.structs.fields(stored):
            value = getattr(stored, info.name)
            if info.name in known_names:
                _copy_later_fields(value, data.get(info.encode_name), level)
            elif value != read_field_default(info):
                data.setdefault(info.encode_name, to_plain_data(value))
    elif isinstance(stored, dict) and isinstance(data, dict):
        for key, value in stored.items():
            _copy_later_fields(value, data.get(str(key)), level)
    elif isinstance(stored, tuple) and isinstance(data, list):
        unmatched = [element for element in data if isinstance(element, dict)]
        for value in stored:
            _copy_later_fields(value, _pop_matching_element(value, unmatched), level)


def _pop_matching_element(stored: object, elements: list[dict[str, Any]]) -> dict[str, Any] | None:
    """Find a stored element in a list that may be reordered. Its first field identifies it, such as a step's name."""
    if isinstance(stored, Struct):
        name = stored.__struct_fields__[0]
        for position, element in enumerate(elements):
            if element.get(name) == getattr(stored, name):
                return elements.pop(position)
    return None
