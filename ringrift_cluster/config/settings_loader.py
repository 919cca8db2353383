"""Loads a node's settings from flags, the environment and a TOML file, and explains invalid values."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pydantic import ValidationError

from executors.storage.disk_errors import diagnose_error
from executors.text import files as text_files
from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.config.node_settings import FILE_VALUES, Settings
from ringrift_cluster.config.setting_values import make_path_absolute


def load_node_settings(flags: Mapping[str, Any], config: Path | None = None) -> Settings:
    """Load the settings from flags, the environment and the settings file. Flags that are None count as not set.

    Raises SettingsError with the source, the key and the problem.
    """
    path = config
    if path is None and (configured_path := os.environ.get("RINGRIFT_CONFIG")):
        path = Path(configured_path)
    file: dict[str, Any] = {}
    if path is not None:
        try:
            file = text_files.parse_toml(text_files.read(make_path_absolute(path)))
        except OSError as error:
            raise SettingsError(
                f"The settings file {path} cannot be read ({diagnose_error(path, error)});"
                " check --config-file or RINGRIFT_CONFIG."
            ) from error
        except text_files.InvalidTextError as error:
            raise SettingsError(f"The settings file {path} is not valid TOML: {error}.") from error
        except ValueError as error:
            raise SettingsError(f"The settings file {path} cannot be found: {error}.") from error
        for key in file:
            if key not in Settings.model_fields:
                raise SettingsError(
                    f"Unknown setting {key!r} in the settings file {path};"
                    f" valid settings are {', '.join(sorted(Settings.model_fields))}."
                )
    try:
        explicit_flags = {key: value for key, value in flags.items() if value is not None}
        return Settings(**{**explicit_flags, FILE_VALUES: file})
    except ValidationError as error:
        first_error = error.errors()[0]
        name = str(first_error["loc"][0]) if first_error["loc"] else "setting"
        reason = first_error["msg"].removeprefix("Value error, ")
        invalid_value = str(first_error["input"]) if isinstance(first_error["input"], Path) else first_error["input"]
        value_text = "" if _is_secret_setting_name(name) else f" {invalid_value!r}"
        is_from_file = name in file and name not in explicit_flags and file[name] == first_error["input"]
        source = f" in the settings file {path}" if is_from_file else ""
        raise SettingsError(f"Invalid {name}{value_text}{source}: {_lowercase_first_letter(reason)}.") from error


def _is_secret_setting_name(name: str) -> bool:
    return any(word in name.lower() for word in ("token", "secret", "alert_url", "join"))


def _lowercase_first_letter(message: str) -> str:
    return message[:1].lower() + message[1:]
