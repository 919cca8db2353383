"""Alternative spellings that the command line accepts but does not list in its help."""

from __future__ import annotations

from collections.abc import Sequence

#: Alias to standard path. An alias can be in any group, and names that group by its standard path.
COMMANDS = {
    # Names from earlier releases.
    "backup": "cluster backup",
    "branch end": "branch cancel",
    "branch take-back": "branch rollback",
    "branch take-over": "branch promote",
    "certs": "cluster certs",
    "channels": "cluster channels",
    "cluster tokens create": "cluster tokens add",
    "cost": "cluster cost",
    "dev": "demo",
    "drain": "nodes drain",
    "examples": "cluster examples",
    "feature-level": "cluster feature-level",
    "fleet forget": "fleet remove",
    "fleet give-back": "fleet terminate",
    "games create": "configs create",
    "gauntlet results": "gauntlet list",
    "gauntlet run": "gauntlet start",
    "gpus": "nodes gpus",
    "history": "cluster history",
    "join-command": "nodes join-command",
    "leader": "cluster leader",
    "models keep": "models pin",
    "models release": "models unpin",
    "models undo": "models rollback",
    "peers": "nodes",
    "pipeline": "configs show",
    "projects adopt": "projects add",
    "raft": "cluster raft",
    "restart": "nodes restart",
    "restore": "cluster restore",
    "retire": "nodes retire",
    "schedule": "configs schedule",
    "settings get": "settings show",
    "shutdown": "nodes shutdown",
    "ssh-tournament": "tournament ssh",
    "token": "cluster tokens",
    "tournament ssh run": "tournament ssh start",
    "tournament ssh status": "tournament ssh show",
    "undrain": "nodes undrain",
    "voters": "cluster voters",
    "workload": "projects",
    # A resource can be named in the singular or the plural.
    "abtests": "abtest",
    "artifact": "artifacts",
    "branches": "branch",
    "config": "configs",
    "game": "games",
    "gauntlets": "gauntlet",
    "gpu": "nodes gpus",
    "job": "jobs",
    "model": "models",
    "node": "nodes",
    "peer": "nodes",
    "project": "projects",
    "searches": "search",
    "ssh-tournaments": "tournament ssh",
    "template": "templates",
    "tokens": "cluster tokens",
    "tournaments": "tournament",
    "voter": "cluster voters",
}
#: Path to (module in `cli.commands`, attribute), for commands that no help lists and that are not an alias, because
#: their arguments or output differ from those of every standard command.
HIDDEN_COMMANDS = {
    "abtest": ("legacy.abtests", "app"),
    "gauntlet": ("legacy.gauntlets", "app"),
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


def standardize_command(words: Sequence[str]) -> tuple[str, ...]:
    """Return a command line in which each alias is replaced by its standard path."""
    standard: list[str] = []
    for word in words:
        path = " ".join([*standard, word])
        standard = COMMANDS[path].split() if path in COMMANDS else [*standard, word]
    return tuple(standard)


def setting_storage_key(name: str) -> str:
    """Return the key under which a setting is stored."""
    return STORED_SETTINGS.get(name, name)


def setting_display_name(key: str) -> str:
    """Return the name under which a stored setting is displayed."""
    return next((name for name, stored in STORED_SETTINGS.items() if stored == key), key)
