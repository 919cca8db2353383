"""Looks up the names, such as `g12`, under which commands print models and players."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from ringrift_cluster.cli.render.format import shorten_digest
from ringrift_cluster.client import Client, ClientError


def fetch_player_names(client: Client, players: Iterable[tuple[str, str]]) -> dict[tuple[str, str], str]:
    """Return the name of each (config, player). A player that the cluster cannot name keeps its abbreviated digest."""
    names = {(config, player): shorten_digest(player) for config, player in players}
    # Names are a convenience, and a token may lack the scope.
    with suppress(ClientError):
        for config in {config for config, _ in names}:
            config_players = [player for player_config, player in names if player_config == config]
            for player, name in client.player_names(config_players, config).items():
                names[config, player] = shorten_digest(name)
    return names


def fetch_model_name(client: Client, config: str, digest: str) -> str:
    return fetch_player_names(client, [(config, digest)])[config, digest]
