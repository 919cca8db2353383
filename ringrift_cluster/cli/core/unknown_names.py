"""Reports that a node, work item, config or filter value does not exist, and suggests existing names."""

from __future__ import annotations

import re
from collections.abc import Iterable

from executors.text.suggestions import known_names_hint, similar_ids_hint
from ringrift_cluster.cli.core.config_names import fetch_config_names
from ringrift_cluster.cli.render.output import print_notice
from ringrift_cluster.client import Client, ClientError, NotFound

#: The command that lists each kind of resource.
LIST_COMMANDS = {"node": "nodes", "item": "work list"}
#: Shown when the training pipeline has no game configs.
NO_CONFIGS = "no configs exist; run `ringrift-node train GAME`, or `ringrift-node train DIRECTORY` for your own code"


def suggest_similar_resource_names(client: Client, name: str, *kinds: str) -> str:
    """Return a suffix for a "not found" error that suggests similar names, or the commands that list all names."""
    from ringrift_cluster.cli.core import resource_names

    try:
        existing_names = [str(entry) for kind in kinds for entry in resource_names.KINDS[kind](client, "")]
    except ClientError:
        existing_names = []
    return (
        similar_ids_hint(name, existing_names)
        or f"; see {' and '.join(f'`ringrift-node {LIST_COMMANDS[kind]}`' for kind in kinds)}"
    )


def suggest_names_for_not_found_error(client: Client, error: NotFound) -> str:
    if str(error).startswith("unknown path"):
        return "; the node probably runs an earlier release, which lacks this command"
    match = re.match("no (peer|node|work item|job) '(.+?)' is known", str(error))
    if match is None:
        return ""
    kind = "node" if match[1] in ("peer", "node") else "item"
    return suggest_similar_resource_names(client, match[2], kind)


def exit_if_config_is_unknown(client: Client, config: str) -> None:
    """Raise NotFound, whose message lists the existing configs, if `config` is given and does not exist."""
    if config:
        fetch_config_names(client, config)


def warn_unknown_filter(field_name: str, value: str, names: Iterable[str]) -> None:
    """Print a warning with the existing values to stderr if the filter `value` is not among `names`."""
    existing_values = dict.fromkeys(names)
    if value not in existing_values:
        print_notice(f"no results for the {field_name} {value!r}{known_names_hint(value, existing_values)}")
