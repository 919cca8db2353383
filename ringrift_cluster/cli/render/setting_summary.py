"""Summarizes a setting in one line for `settings list`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from ringrift_cluster.protocol.unit_fields import format_setting_units
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template


def summarize_setting(name: str, text: str) -> str:
    """Return a template's command, a project's version, or the fields of another setting that are not the default."""
    try:
        setting = settings_codec.decode_setting_json(name, text)
    except ValueError:
        return text  # The setting is from a newer release.
    if isinstance(setting, Template):
        return " ".join(setting.argv)
    if isinstance(setting, ProjectVersions):
        return f"version {setting.selected[:12]} from {setting.checkout}"
    values = format_setting_units(name, msgspec.json.decode(settings_codec.encode(setting)))
    # Top-level fields, such as `enabled`, come first, because a narrow table cuts off the end.
    fields = sorted(_format_changed_fields(setting, values), key=lambda text: "." in text.partition("=")[0])
    return " ".join(fields) or "(defaults)"


def _format_changed_fields(setting: msgspec.Struct, values: dict[str, Any], prefix: str = "") -> Iterator[str]:
    """Yield FIELD=VALUE, as `settings change` takes it, for each field that differs from its default."""
    for field in msgspec.structs.fields(setting):
        value = getattr(setting, field.name)
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        if value == default or field.encode_name not in values:
            continue
        if isinstance(value, msgspec.Struct):
            yield from _format_changed_fields(value, values[field.encode_name], f"{prefix}{field.encode_name}.")
        else:
            yield from _format_field(prefix + field.encode_name, values[field.encode_name])


def _format_field(path: str, value: Any) -> Iterator[str]:
    if isinstance(value, dict) and value:
        for key, child in value.items():
            yield from _format_field(f"{path}.{key}", child)
    else:
        yield f"{path}={value if isinstance(value, str) else msgspec.json.encode(value).decode()}"
