"""Carries the values that users have set with `configs set` over to a project's new definition of a config."""

from __future__ import annotations

from typing import NamedTuple

import msgspec
from msgspec import Raw

from ringrift_cluster.protocol.configs import ConfigView
from ringrift_cluster.protocol.setting_fields import find_parent_object
from statemachine.settings import codec as settings_codec
from statemachine.settings.branches import apply_config_overrides


class MergedConfig(NamedTuple):
    value: Raw
    #: A line for each override that differs from the project's value.
    notes: list[str]


def merge_overrides(view: ConfigView, wanted: Raw) -> MergedConfig | None:
    """Return the project's config with the users' values applied.

    Return None if the setting has other changes too, or if the values no longer fit, for example because their stage
    has been removed. The setting is then treated like any other setting that a user has changed.
    """
    if not view.follows_project:
        return None
    text = bytes(wanted).decode()
    try:
        merged = settings_codec.decode_setting_json(
            f"config/{view.config}", apply_config_overrides(text, view.overrides)
        )
    except ValueError:
        return None
    project_data = msgspec.json.decode(text)
    notes = []
    for path, override in view.overrides.items():
        project_value = (find_parent_object(project_data, path) or {}).get(path.rpartition(".")[2])
        if project_value != msgspec.json.decode(override):
            notes.append(
                f"{view.config} keeps {path} = {override} from `configs set` and ignores the project's value "
                f"{msgspec.json.encode(project_value).decode()}; to use the project's value, run "
                "`ringrift-node projects add` with --reset"
            )
    return MergedConfig(Raw(settings_codec.encode(merged).encode()), notes)
