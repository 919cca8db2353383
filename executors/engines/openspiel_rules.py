"""Loads an OpenSpiel game and checks that the built-in workloads can learn it. OpenSpiel is imported on demand."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from difflib import get_close_matches
from math import isqrt, prod
from typing import Any

#: A game that reaches this number of plies is a draw. OpenSpiel allows 17,695 plies in chess.
MAX_PLIES = 1_000
MAX_PLAYERS = 8
SAMPLE_GAMES = 20
#: The workloads store observations as float16, and add up to this many planes besides one for each seat.
MAX_ADDED_PLANES = 3
#: Training holds an int32 action and a float32 probability for each legal action, padded to the widest position.
CHOICE_BYTES = 8


class UnsupportedGameError(Exception):
    """A game cannot be loaded or cannot be learned by self-play. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class OpenSpielGameProperties:
    """The properties of a game from which its default settings are derived."""

    #: OpenSpiel's game string in its canonical spelling, and the game's full name.
    rules: str
    title: str
    players: int
    actions: int
    #: Estimated memory of one position in a training window.
    position_bytes: int
    #: Mean number of plies in random games.
    plies: int


def load(rules: str) -> Any:
    """Return the `pyspiel.Game` for a game string such as `hex(board_size=7)`. Raises UnsupportedGameError."""
    pyspiel = _import_pyspiel()
    name = rules.partition("(")[0].strip()
    if name not in pyspiel.registered_names():
        similar = get_close_matches(name.lower(), list_supported_game_names(), 1)
        hint = (
            f"did you mean {similar[0]}?" if similar else f"supported games: {', '.join(list_supported_game_names())}."
        )
        raise UnsupportedGameError(f"OpenSpiel has no game named {name!r}; {hint}")
    try:
        with _suppress_stderr():
            game = pyspiel.load_game(rules)
            obstacles = _list_unsupported_properties(game.get_type(), game.num_players())
            if not obstacles:
                game.new_initial_state()
    except (RuntimeError, ValueError, TypeError, IndexError, MemoryError) as error:
        reason = " ".join(str(error).split()).rstrip(".")
        raise UnsupportedGameError(f"OpenSpiel cannot load {rules!r}: {reason}.") from None
    if obstacles:
        raise UnsupportedGameError(
            f"The OpenSpiel game {rules} is not supported: it has {' and '.join(obstacles)}. The built-in workloads "
            f"need a zero-sum game for 2 to {MAX_PLAYERS} players who take turns, "
            "with perfect information and no chance."
        )
    return game


def measure_game_properties(rules: str) -> OpenSpielGameProperties:
    """Load a game and measure it by playing random games. Raises UnsupportedGameError."""
    game = load("".join(rules.split()) if "fen=" not in rules else rules)
    generator, plies, most_choices = random.Random(0), 0, 0
    try:
        with _suppress_stderr():
            for _ in range(SAMPLE_GAMES):
                state = game.new_initial_state()
                while state.move_number() < MAX_PLIES and (actions := state.legal_actions()):
                    state.observation_tensor(state.current_player())
                    most_choices = max(most_choices, len(actions))
                    state.apply_action(generator.choice(actions))
                plies += state.move_number()
    except RuntimeError as error:
        raise UnsupportedGameError(f"OpenSpiel failed in a random game of {rules}: {error}") from None
    if not plies:
        raise UnsupportedGameError(f"The OpenSpiel game {rules} is over before the first move; check its parameters.")
    planes, height, width = infer_observation_shape(game)
    return OpenSpielGameProperties(
        str(game),
        game.get_type().long_name,
        game.num_players(),
        game.num_distinct_actions(),
        2 * (planes + MAX_ADDED_PLANES + game.num_players()) * height * width + CHOICE_BYTES * most_choices,
        round(plies / SAMPLE_GAMES),
    )


def infer_observation_shape(game: Any) -> tuple[int, int, int]:
    """Interpret the shape of a game's observation tensor as (planes, height, width)."""
    shape = game.observation_tensor_shape()
    if len(shape) == 3:
        return shape[0], shape[1], shape[2]
    side = isqrt(shape[-1])
    if len(shape) == 2 and side * side == shape[1]:
        return shape[0], side, side
    return prod(shape), 1, 1


def list_supported_game_names() -> list[str]:
    """Return the names of the installed OpenSpiel's games that are supported. Raises UnsupportedGameError."""
    return sorted(
        game_type.short_name
        for game_type in _import_pyspiel().registered_games()
        if game_type.default_loadable and not _list_unsupported_properties(game_type, min(game_type.max_num_players, 2))
    )


def _list_unsupported_properties(game_type: Any, players: int) -> list[str]:
    """Return the properties of a game that the search or the network cannot handle."""
    has_property = {
        "chance events": game_type.chance_mode.name != "DETERMINISTIC",
        "hidden information": game_type.information.name == "IMPERFECT_INFORMATION",
        "simultaneous moves": game_type.dynamics.name != "SEQUENTIAL",
        "only one player" if players == 1 else f"{players} players": not 2 <= players <= MAX_PLAYERS,
        "payoffs that are not zero-sum": players > 1 and game_type.utility.name not in ("ZERO_SUM", "CONSTANT_SUM"),
        "no observation tensor": not game_type.provides_observation_tensor,
    }
    return [name for name, is_present in has_property.items() if is_present]


def _import_pyspiel() -> Any:
    try:
        import pyspiel
    except ImportError:
        raise UnsupportedGameError(
            "OpenSpiel is not installed on this machine; run pip install '.[openspiel]' in a checkout, "
            "or add the extra to the nodes with ringrift-node fleet install --extra openspiel."
        ) from None
    return pyspiel


@contextmanager
def _suppress_stderr() -> Iterator[None]:
    """Discard the output of OpenSpiel's C++ code, which prints each error before it raises the exception."""
    original = os.dup(2)
    try:
        with open(os.devnull, "wb") as sink:  # noqa: PTH123
            os.dup2(sink.fileno(), 2)
        yield
    finally:
        os.dup2(original, 2)
        os.close(original)
