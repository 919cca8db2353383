"""Looks up the names, such as `g12`, under which commands print models and players."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress

from ringrift_cluster.cli.render.format import shorten_digest
from ringrift_cluster.client import Client, ClientError

#: The part of a player or a name before its engine and options.
_MODEL_PART = re.compile("^[^@,/]*")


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


def fetch_rated_player_names(client: Client, config: str, generations: Mapping[str, int]) -> dict[str, str]:
    """Return the name of each player, given the generation of its model in `config`, or -1.

    A long run has too many players to look up. Their names differ only in the generation, so the cluster names one
    player for each engine, and the players that their generation does not identify.
    """
    models = {(generation, player[:64]) for player, generation in generations.items()}
    model_counts = Counter(generation for generation, _ in models)
    engines = {
        player: _MODEL_PART.sub("", player)
        for player, generation in generations.items()
        if generation >= 0 and model_counts[generation] == 1
    }
    samples = {engine: player for player, engine in engines.items()}
    others = generations.keys() - engines.keys()
    names = fetch_player_names(client, ((config, player) for player in (*samples.values(), *others)))
    suffixes = {engine: _MODEL_PART.sub("", names[config, player]) for engine, player in samples.items()}
    return {
        player: names[config, player] if player in others else f"g{generation}{suffixes[engines[player]]}"
        for player, generation in generations.items()
    }


def fetch_model_name(client: Client, config: str, digest: str) -> str:
    return fetch_player_names(client, [(config, digest)])[config, digest]
