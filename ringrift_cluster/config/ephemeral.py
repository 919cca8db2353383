"""Checks the settings of an ephemeral node, and chooses the defaults that let several such nodes share a host."""

from __future__ import annotations

import secrets
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.config.node_settings import Role, Settings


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


def ephemeral_defaults(settings: Settings) -> dict[str, Any]:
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
