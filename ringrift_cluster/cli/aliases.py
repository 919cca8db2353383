"""The other spellings of commands. A word that is neither here nor in `cli.tree` runs nothing."""

from __future__ import annotations

_PLURAL_GROUPS = ("artifacts", "configs", "games", "jobs", "models", "nodes", "projects", "templates", "tests")
_LISTING_GROUPS = (*_PLURAL_GROUPS, "branch", "fleet", "matches", "search", "settings", "tournament", "work")

#: Maps the first words of a command line to the standard path of a command. The manual lists every entry.
ALIASES = {
    **{group.removesuffix("s"): group for group in _PLURAL_GROUPS},
    "branches": "branch",
    "searches": "search",
    "tournaments": "tournament",
    **{f"{group} ls": f"{group} list" for group in _LISTING_GROUPS},
    **{f"get {group}": f"{group} list" for group in _LISTING_GROUPS},
    "ps": "jobs list",
    "cluster tokens create": "cluster tokens add",
    "models undo": "models rollback",
    "settings get": "settings show",
    "tournament ssh run": "tournament ssh start",
    "tournament ssh status": "tournament ssh show",
    "certs": "cluster certs",
    "join-command": "nodes join-command",
}


def expand_aliases(words: list[str]) -> list[str]:
    """Replace the aliases at the start of a command line. Shorter aliases apply first, so `job ls` is `jobs list`."""
    for length in (1, 2, 3):
        if path := ALIASES.get(" ".join(words[:length])):
            words = [*path.split(), *words[length:]]
    return words
