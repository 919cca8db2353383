"""Alternative spellings that the command line accepts but does not list in its help."""

from __future__ import annotations

#: Alias to standard command. Both are in the same command group.
COMMANDS = {
    # Names from earlier releases.
    "dev": "demo",
    "peers": "nodes",
    "branch end": "branch cancel",
    "branch take-back": "branch rollback",
    "branch take-over": "branch promote",
    "fleet forget": "fleet remove",
    "fleet give-back": "fleet terminate",
    "gauntlet results": "gauntlet list",
    "gauntlet run": "gauntlet start",
    "models undo": "models rollback",
    "settings get": "settings show",
    "ssh-tournament run": "ssh-tournament start",
    "ssh-tournament status": "ssh-tournament show",
    "token create": "token add",
    # A resource can be named in the singular or the plural.
    "abtests": "abtest",
    "artifact": "artifacts",
    "branches": "branch",
    "game": "games",
    "gauntlets": "gauntlet",
    "gpu": "gpus",
    "job": "jobs",
    "model": "models",
    "node": "nodes",
    "peer": "nodes",
    "searches": "search",
    "ssh-tournaments": "ssh-tournament",
    "tokens": "token",
    "tournaments": "tournament",
    "voter": "voters",
}
#: For each command, the option name from an earlier release and the standard name.
OPTIONS = {
    "doctor": {"--config": "--config-file"},
    "jobs list": {"--peer": "--node"},
    "serve": {"--config": "--config-file"},
}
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
