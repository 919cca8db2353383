"""Players with options, such as ``current,Hash=64``. Their full names are ``PLAYER/options:1a2b3c4d5e6f``.

Options are arbitrary text, so a name contains only their hash. The match plan stores the options themselves.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

import msgspec

SEPARATOR = "/options:"
#: Maximum number of options per player, and maximum length of an option's name and of all options as JSON.
MAX_OPTIONS, MAX_NAME_CHARS, MAX_JSON_CHARS = 128, 256, 4096


def parse_player(text: str) -> tuple[str, dict[str, str]]:
    """Split `PLAYER,NAME=VALUE,...` into the player and its options. Raises ValueError."""
    player, *assignments = (part.strip() for part in text.split(","))
    options: dict[str, str] = {}
    for assignment in assignments:
        name, equals, value = (part.strip() for part in assignment.partition("="))
        if not (name and equals and assignment.isprintable()) or len(name) > MAX_NAME_CHARS:
            raise ValueError(f"invalid option {assignment[:80]!r}; expected NAME=VALUE, as in {player},Hash=64")
        if name in options:
            raise ValueError(f"the option {name!r} is set twice")
        options[name] = value
    if len(options) > MAX_OPTIONS or len(encode_options_as_json(options)) > MAX_JSON_CHARS:
        raise ValueError(f"too many options; the limit is {MAX_OPTIONS} options and {MAX_JSON_CHARS} characters")
    return player, options


def rejoin_players_with_options(parts: tuple[str, ...]) -> list[str]:
    """Return the players of a list that was split at every comma, with each option attached to its player again."""
    players: list[str] = []
    for part in parts:
        if "=" in part and players:
            players[-1] += f",{part}"
        else:
            players.append(part)
    return players


def encode_options_as_json(options: Mapping[str, str]) -> str:
    """Return the JSON object that the evaluation program receives."""
    return msgspec.json.encode(options, order="sorted").decode()


def format_player_with_options(player: str, options: Mapping[str, str]) -> str:
    """Return the full name of a player with options. The order of the options does not matter."""
    digest = hashlib.sha256(encode_options_as_json(options).encode()).hexdigest()
    return f"{player}{SEPARATOR}{digest[:12]}" if options else player


def strip_player_options(player: str) -> str:
    return player.partition(SEPARATOR)[0]
