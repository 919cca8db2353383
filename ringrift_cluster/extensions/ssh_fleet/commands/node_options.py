"""Parses the options that configure the nodes of an installation: --set, --file, --to and --extra."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from executors.jobs import secrets_file
from executors.text import files as text_files
from executors.text.suggestions import find_similar_names
from ringrift_cluster.cli.core.argument_values import parse_name_value_pairs
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.node_settings import Settings, describe_node_quantity
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.extensions.ssh_fleet.install import InstallSpec
from ringrift_cluster.extensions.ssh_fleet.workflows.carry_over import read_carried_run
from ringrift_cluster.extensions.ssh_fleet.workflows.certificates import read_ca_and_revocation_list
from ringrift_cluster.extensions.ssh_fleet.workflows.install import get_wheel_or_raise
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.fleet.on_machine import format_toml_value

#: Settings that an installation writes for every node.
REQUIRED_SETTINGS = ("node_id", "cluster", "data_dir")


def parse_node_settings(assignments: Sequence[str], *, validate: bool) -> dict[str, Any]:
    """Parse --set arguments. Values are decoded as JSON if possible, and null removes a setting.

    Set `validate` if the node runs this release, whose settings are known. Durations and sizes are then echoed on
    stderr. Raises ValueError or SettingsError.
    """
    values: dict[str, Any] = {}
    for name, text in parse_name_value_pairs(assignments, "--set").items():
        try:
            values[name] = msgspec.json.decode(text)
        except msgspec.DecodeError, RecursionError:
            values[name] = text
        if values[name] is None and name in REQUIRED_SETTINGS:
            raise ValueError(f"--set {name}=null: this setting is required and cannot be removed")
        if values[name] is not None:
            format_toml_value(values[name])
        if validate:
            _check_setting_name("--set", name)
    if validate:
        settings = load_node_settings(values)
        for name in (name for name, value in values.items() if value is not None):
            if mistake := settings.unit_mistakes.get(name):
                raise ValueError(f"--set {mistake}")
            if echo := describe_node_quantity(settings, name):
                print_text(echo, err=True)
    return values


def _check_setting_name(option: str, name: str) -> None:
    """Raise ValueError if `name` is not a node setting."""
    if name not in Settings.model_fields:
        suggestions = find_similar_names(name, Settings.model_fields, 1)
        hint = f" (did you mean {suggestions[0]}?)" if suggestions else ""
        raise ValueError(f"{option} {name}: unknown setting{hint}")


def read_setting_files(assignments: Sequence[str], node: str, ca: Path | None = None) -> dict[str, bytes]:
    """Read the --file arguments and the CA certificate, keyed by setting name.

    Raises ValueError or OSError, so that a node never receives files that would prevent it from starting.
    """
    paths = parse_name_value_pairs(assignments, "--file")
    for name in paths:
        _check_setting_name("--file", name)
    contents = {name: Path(path.replace("{name}", node)).expanduser().read_bytes() for name, path in paths.items()}
    if ca is not None and paths.get("tls_ca", str(ca)) == str(ca):
        contents |= read_ca_and_revocation_list(ca)
    if secrets := contents.get("program_env_file"):
        try:
            secrets_file.parse_secret_variables(text_files.decode_text(secrets))
        except text_files.InvalidTextError as error:
            raise ValueError(f"--file program_env_file={paths['program_env_file']}: {error}") from error
    return contents


def build_voter_install_spec(to: str, extra: str, settings: Sequence[str]) -> InstallSpec:
    """Build the installation parameters of new voters. Raises InvalidFleetInputError if an option is invalid."""
    try:
        overrides = parse_node_settings(settings, validate=not to)
    except ValueError as error:
        raise InvalidFleetInputError.from_error(error) from error
    # `fleet create` has chosen this extra for the other voters, so the operator may not know it.
    carried_run = read_carried_run(SavedClusterDirectory.for_current_user())
    default_extras = carried_run.extra if carried_run else ""
    return InstallSpec(
        get_wheel_or_raise(to), (), extra, overrides, keeps_release=not to, default_extras=default_extras
    )
