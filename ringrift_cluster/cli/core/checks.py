"""Checks that commands run against the cluster before they change it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated

from executors.text.suggestions import find_similar_names, known_names_hint
from ringrift_cluster.cli.core.config_names import fetch_config_names
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.client import Client, ClientError, Unavailable, Unreachable

ForceConfig = Annotated[
    bool, Option("--force", help="Accept an unknown config even if its name resembles an existing one.")
]
#: The similarity (0 to 1) from which an unknown config is treated as a typing error.
TYPO_SIMILARITY = 0.8


def refuse_mistyped_configs(client: Client, configs: Iterable[str], *, force: bool) -> None:
    """Exit with a usage error if a game config is unknown and resembles an existing one, unless `force` is set."""
    names = sorted(set(configs) - {""})
    if force or not names:
        return
    known = _fetch_game_config_names(client)
    for name in names:
        if name not in known and (matches := find_similar_names(name, known, least=TYPO_SIMILARITY)):
            raise fail(
                f"the config {name!r} does not exist. Did you mean {' or '.join(matches)}? "
                "Pass --force to use the name anyway.",
                EXIT_USAGE,
            )


def refuse_unknown_config(client: Client, config: str) -> None:
    """Exit with a usage error if the cluster has game configs, but not this one."""
    known = _fetch_game_config_names(client)
    if known and config not in known:
        raise fail(
            f"the config {config!r} does not exist (pass --force to use the name anyway)"
            f"{known_names_hint(config, known)}",
            EXIT_USAGE,
        )


def _fetch_game_config_names(client: Client) -> Sequence[str]:
    try:
        return fetch_config_names(client)
    except Unreachable, Unavailable:
        raise
    except ClientError:
        return ()  # The token may be allowed to submit but not to read.
