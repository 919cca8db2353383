"""Keeps the number of players of a registered config, which its models and games depend on."""

from __future__ import annotations

import re

from msgspec.structs import replace

from executors.jobs.templates import parse_config_key
from ringrift_cluster.projects.setting_changes import Settings, find_config, find_registered_config
from statemachine.settings.game_configs import GameConfig


def keep_registered_player_count(settings: Settings, key: str, config: GameConfig) -> GameConfig:
    """Return a project's config with the players that it has in the cluster, unless its name has a suffix such as _3p.

    A stored config can have the number that a release up to 0.4.0 read from a name such as `ludo_4`.
    """
    registered_config = find_registered_config(settings, key, config)
    if registered_config is None or parse_config_key(key):
        return config
    return replace(config, players=registered_config.players)


def list_player_count_warnings(settings: Settings, key: str, players: int) -> list[str]:
    """Warn if a config that is stored with `players` had another number, or if its new name suggests another."""
    if old := find_config(settings, key):
        if old.players != players:
            return [f"the number of players of {key} changes from {old.players} to {players} to match its name"]
    elif match := re.search(r"_([3-8])$", key):
        return [f"{key} has {players} players; if the game has {match[1]}, name the config {key}p instead"]
    return []
