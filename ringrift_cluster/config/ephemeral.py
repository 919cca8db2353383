"""Resolves the settings of an ephemeral node: its join value, and defaults that let several nodes share a host."""

from __future__ import annotations

import os
import secrets
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

from ringrift_cluster.config.members import SettingsError, read_setting_file
from ringrift_cluster.config.node_settings import Role, Settings
from ringrift_cluster.security.join_value import (
    LABELS_VARIABLE,
    VARIABLE,
    JoinValue,
    VoterJoinValue,
    decode_join_value,
    parse_join_variables,
)
from ringrift_cluster.security.secret_text import clean_secret

#: The environment variable in which a node tells itself, across a restart, that it chose its data directory.
_TEMPORARY_DIR_VARIABLE = "_RINGRIFT_TEMPORARY_DIR"
_BYTE_ORDER_MARK = "\ufeff"


class JoinDetails(NamedTuple):
    """A join value, and the comma-separated labels that `nodes join-command --env` printed with it."""

    value: JoinValue | VoterJoinValue
    labels: str


def read_join_details(settings: Settings) -> JoinDetails | None:
    """Return the node's join value, or None. Raises SettingsError if it is damaged or contradicts another setting."""
    if settings.join:
        text = settings.join.get_secret_value()
    elif settings.join_file:
        text = read_setting_file(settings.join_file, "join_file")  # Untrimmed, so that errors have the right lines.
    else:
        return None
    for name in ("auth_token", "auth_token_file", "join_token", "join_token_file", "tls_ca"):
        if getattr(settings, name) is not None:
            raise SettingsError(f"The join value already provides the credentials and the CA; remove {name}.")
    try:
        variables = parse_join_variables(text.replace(_BYTE_ORDER_MARK, ""))
        value = decode_join_value(clean_secret(variables[VARIABLE]))
    except ValueError as error:
        source = VARIABLE if settings.join else f"join_file {settings.join_file}"
        raise SettingsError(f"Invalid {source}: {error}.") from None
    if isinstance(value, JoinValue) and "ephemeral" in settings.model_fields_set and not settings.ephemeral:
        raise SettingsError("A join value admits only ephemeral nodes; remove the setting `ephemeral = false`.")
    return JoinDetails(value, variables.get(LABELS_VARIABLE, ""))


def derive_settings_from_join_details(settings: Settings, details: JoinDetails) -> dict[str, Any]:
    """Return the settings that a join value implies, except for the CA and the credentials of a voter.

    An explicit voter list takes precedence, and the labels are added to the node's other labels.
    """
    value = details.value
    labels = tuple(dict.fromkeys([*settings.labels, *details.labels.replace(",", " ").split()]))
    if isinstance(value, VoterJoinValue):
        return {"cluster": settings.cluster or value.cluster, "labels": labels}
    voters = settings.cluster or tuple(f"{node}={address}" for node, address in value.voters.items())
    return {"cluster": voters, "join_token": value.token, "ephemeral": True, "labels": labels}


def check_ephemeral_settings(settings: Settings) -> None:
    """Raise SettingsError if a setting for ephemeral nodes would have no effect or leaves no time to run."""
    if not settings.ephemeral:
        for name in ("ends_at", "exit_when_idle", "handover_s"):
            if getattr(settings, name) != Settings.model_fields[name].default:
                raise SettingsError(f"--{name.replace('_', '-')} applies only to an ephemeral node; add --ephemeral.")
        return
    if settings.ends_at is not None and (settings.ends_at - datetime.now(UTC)).total_seconds() <= settings.handover_s:
        raise SettingsError(
            f"--ends-at {settings.ends_at:%Y-%m-%dT%H:%M:%SZ} leaves no time to run; it must be more than"
            f" --handover-s ({settings.handover_s:g} s) in the future."
        )
    if (settings.data_dir / "raft").exists() and "data_dir" in settings.model_fields_set:
        raise SettingsError(
            f"The data directory {settings.data_dir} contains a voter's Raft log, and a voter cannot be ephemeral; use"
            " a different --data-dir."
        )


def choose_ephemeral_node_defaults(settings: Settings) -> dict[str, Any]:
    """Return the values of the settings that an ephemeral node has not configured. Raises SettingsError."""
    if not settings.ephemeral:
        return {}
    defaults: dict[str, Any] = {}
    if settings.role is Role.AUTO:
        defaults["role"] = Role.FOLLOWER
    if settings.port is None:
        defaults["port"] = 0
    if "data_dir" not in settings.model_fields_set:
        try:
            defaults["data_dir"] = Path(tempfile.gettempdir(), f"ringrift-{secrets.token_hex(8)}")
        except FileNotFoundError:
            raise SettingsError(
                "No temporary directory is writable; set --data-dir (or RINGRIFT_DATA_DIR) to a writable directory."
            ) from None
    return defaults


def keep_temporary_dir_across_restart(data_dir: Path) -> None:
    """Make this process use the same temporary data directory after it has re-executed itself."""
    os.environ["RINGRIFT_DATA_DIR"] = str(data_dir)
    os.environ[_TEMPORARY_DIR_VARIABLE] = f"{os.getpid()}:{data_dir}"


def has_inherited_temporary_data_dir(settings: Settings) -> bool:
    """Return whether this process chose the data directory before a restart.

    A restart keeps the process ID. A child process that inherits the variable has another ID.
    """
    return settings.ephemeral and os.environ.get(_TEMPORARY_DIR_VARIABLE) == f"{os.getpid()}:{settings.data_dir}"
