"""Names that differ between the command line and the cluster state."""

from __future__ import annotations

#: Standard setting name to the key in the cluster state, which nodes of every release read.
STORED_SETTINGS = {"controller/selfplay": "controller/population"}
#: Standard field name in `--needs` to the field name in the API.
STORED_NEEDS = {"node": "peers"}


def setting_storage_key(name: str) -> str:
    """Return the key under which a setting is stored."""
    return STORED_SETTINGS.get(name, name)


def setting_display_name(key: str) -> str:
    """Return the name under which a stored setting is displayed."""
    return next((name for name, stored in STORED_SETTINGS.items() if stored == key), key)
