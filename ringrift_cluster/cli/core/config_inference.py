"""Finds the config that a command means when the user has named only players."""

from __future__ import annotations

import re
from collections.abc import Sequence

from executors.text.plurals import format_names
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.lookups import fetch_if_exists
from ringrift_cluster.cli.core.unknown_names import NO_CONFIGS
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.models import ModelQuery

#: The start of a player that is a model: the champion, a generation, which may belong to a branch, or a digest prefix.
MODEL = re.compile(r"(champion|(?:[^/@,:]+/)?g[0-9]+|[0-9a-f]{6,64})(?:[@,].*)?", re.DOTALL)
#: Maximum number of configs that an error lists.
MAX_LISTED = 10


def list_root_configs(client: Client) -> list[str]:
    """Return the names of all configs, without their branches."""
    names = (row.name for row in client.settings().settings)
    return [name.removeprefix("config/") for name in names if name.startswith("config/")]


def infer_config(client: Client, configs: Sequence[str], players: Sequence[str]) -> str:
    """Return the only config, or the only one that has all the models among `players`. Otherwise, exit."""
    if not configs:
        raise fail(f"{NO_CONFIGS}.", EXIT_NOT_FOUND)
    if len(configs) == 1:
        return configs[0]
    models = [match[1] for player in players if (match := MODEL.fullmatch(player))]
    candidates = [config for config in configs if all(_has_model(client, config, model) for model in models)]
    if len(candidates) == 1:
        return candidates[0]
    if not candidates:
        raise fail(f"no config has {' and '.join(models)}; see `ringrift-node models list`.", EXIT_NOT_FOUND)
    listed = format_names(candidates, MAX_LISTED)
    example = " ".join([candidates[0], *players])
    raise fail(f"several configs fit: {listed}. Name the config before the players, as in `{example}`.", EXIT_USAGE)


def _has_model(client: Client, config: str, name: str) -> bool:
    return fetch_if_exists(lambda: client.model(name, ModelQuery(config=config))) is not None
