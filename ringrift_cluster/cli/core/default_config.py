"""Lets a command that changes nothing omit its config if the cluster has only one."""

from __future__ import annotations

import re
from typing import Annotated

from ringrift_cluster.cli.core.config_names import fetch_config_names
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument
from ringrift_cluster.cli.core.unknown_names import NO_CONFIGS
from ringrift_cluster.client import Client

OptionalConfig = Annotated[str, Argument(help="The config, if the cluster has several.", names="config")]
MODEL_NAME = re.compile("g[0-9]+|champion")
DIGEST_PREFIX = re.compile("[0-9a-f]{6,64}")


def choose_config(client: Client, config: str) -> str:
    """Return `config`, or the cluster's only config if it is empty. Exit if there are none or several."""
    if config:
        return config
    names = fetch_config_names(client)
    if not names:
        raise fail(f"{NO_CONFIGS}.", EXIT_NOT_FOUND)
    if len(names) > 1:
        raise fail(f"the cluster has several configs; name one as the first argument: {', '.join(names)}.", EXIT_USAGE)
    return names[0]


def choose_config_and_model(client: Client, config: str, model: str) -> tuple[str, str]:
    """Resolve the arguments `[CONFIG] [MODEL]`, in which a single word is the model if it is not a config.

    Such a word is a generation, as in `g3` or `othello/g3`, or the start of a digest.
    """
    owner, _, name = config.rpartition("/")
    if not model and owner and MODEL_NAME.fullmatch(name) and config not in fetch_config_names(client):
        return owner, name
    if not model and MODEL_NAME.fullmatch(config) and config not in fetch_config_names(client):
        config, model = "", config
    if not model and DIGEST_PREFIX.fullmatch(config) and config not in fetch_config_names(client):
        row = client.model(config).model
        return row.config, row.digest
    return choose_config(client, config), model or "champion"
