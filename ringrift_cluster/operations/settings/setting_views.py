"""Shows the cluster settings, with their defaults filled in."""

from __future__ import annotations

from collections.abc import Collection

import msgspec
from msgspec import Raw

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.settings import SettingList, SettingView
from ringrift_cluster.protocol.wire import drop_unknown_fields
from statemachine import settings as st
from statemachine.errors import Code
from statemachine.feature_levels import NEWEST
from statemachine.schema.cluster import Setting
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.versioned_structs import convert_to_feature_level


def _build_setting_view(setting: Setting, level: int) -> SettingView:
    """Return the API view of a setting, with defaults filled in for omitted fields.

    Only fields that exist at feature level `level` are included, so that the client can decode the value, and any
    node accepts the value if it is written back.
    """
    decoded = settings_codec.decode_setting_json(setting.name, setting.value)
    value = drop_unknown_fields(settings_codec.encode_all_fields(decoded), type(decoded), level)
    return SettingView(setting.name, Raw(value), setting.version, setting.by, setting.at_ms)


def _build_default_view(name: str, level: int, controllers: Collection[str] = ()) -> SettingView | None:
    """Return the default value of a built-in settings group or controller, or None if `name` has no default."""
    group, _, key = name.partition("/")
    if group == "controller" and key in controllers:
        return SettingView(name, Raw(msgspec.json.encode(convert_to_feature_level(st.Controller(), level))), 0, "", 0)
    if name in settings_codec.KEYED or name not in settings_codec.GROUPS:
        return None
    default = convert_to_feature_level(settings_codec.GROUPS[name](), level)
    return SettingView(name, Raw(msgspec.json.encode(default)), 0, "", 0)


def build_setting_list(state: State, client_level: int) -> SettingList:
    level = min(state.cluster.feature_level, client_level)
    defaults = [
        default
        for name in settings_codec.GROUPS
        if name not in state.settings and (default := _build_default_view(name, level))
    ]
    return SettingList(
        [*defaults, *(_build_setting_view(setting, level) for _, setting in sorted(state.settings.items()))]
    )


def require_setting_view(state: State, name: str, controllers: Collection[str], client_level: int) -> SettingView:
    setting, level = state.settings.get(name), min(state.cluster.feature_level, client_level)
    if setting is not None:
        return _build_setting_view(setting, level)
    view = _build_default_view(name, level, controllers)
    if view is None:
        group = name.partition("/")[0]
        if group == "config" and (branch := state.branches.get(name.removeprefix("config/"))) is not None:
            parent = branch.spec.parent
            raise Problem(
                Code.NOT_FOUND,
                f"{branch.branch} is an experiment branch and inherits the settings of config/{parent}; "
                f"run `ringrift-node branch show {parent} {branch.spec.group}` to see its overrides",
            )
        valid_names, groups = settings_codec.describe_setting_names(NEWEST), settings_codec.GROUPS
        suggestion = (
            ""
            if name in groups
            else similar_ids_hint(name, [*groups, *(f"controller/{key}" for key in controllers), *state.settings])
        )
        raise Problem(Code.NOT_FOUND, f"unknown setting {name!r}{suggestion}; valid setting names are {valid_names}")
    return view
