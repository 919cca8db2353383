"""Loads an OpenSpiel game and checks that the built-in workloads can learn it. OpenSpiel is imported on demand."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from difflib import get_close_matches
from math import isqrt, prod
from typing import IO, Any

from executors.engines.extras import advise_on_extra
from executors.game_rules import openspiel_defects, openspiel_samples, python_games
from executors.game_rules.openspiel_samples import BrokenGameError
from executors.game_rules.openspiel_strings import WRAPPED_GAME, GameString, parse_game_string

#: A game that reaches this number of plies is a draw. OpenSpiel allows 17,695 plies in chess.
MAX_PLIES = 1_000
#: The same limit in a game with chance, in which each chance event is a ply too.
MAX_PLIES_WITH_CHANCE = 3 * MAX_PLIES
MAX_PLAYERS = 8
#: Number of distinct lines of OpenSpiel's own output that are shown as warnings.
MAX_LIBRARY_WARNINGS = 5
#: The workloads store observations as float16, and add up to this many planes besides one for each seat.
MAX_ADDED_PLANES = 3
#: The further planes of a game with chance.
CHANCE_PLANES = 2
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
    #: Mean number of plies in random games, including chance events.
    plies: int
    #: OpenSpiel's own warnings, and the reasons to expect that the game will be learned badly.
    warnings: tuple[str, ...] = ()
    #: Number of cells in a plane of the observation, or 1 if the observation is no board.
    cells: int = 1
    has_luck: bool = False
    #: Mean number of legal actions in random games.
    choices: int = 1


def load(rules: str) -> Any:
    """Return the `pyspiel.Game` for a game string such as `hex(board_size=7)`. Raises UnsupportedGameError."""
    pyspiel = _import_pyspiel()
    try:
        python_games.register_python_games(rules)
    except python_games.GameModuleError as error:
        raise UnsupportedGameError(f"Cannot load the game {rules}: {error}.") from error
    name = rules.partition("(")[0].strip()
    if name not in pyspiel.registered_names():
        similar = get_close_matches(name.lower(), list_supported_game_names(), 1)
        problem, advice = f"OpenSpiel has no game named {name!r}", python_games.MISSING_GAME_ADVICE
        if similar:
            raise UnsupportedGameError(f"{problem}; did you mean {similar[0]}? {advice}")
        raise UnsupportedGameError(f"{problem}. {advice} Supported games: {', '.join(list_supported_game_names())}.")
    try:
        with _suppress_stderr():
            game = pyspiel.load_game(rules)
            obstacles = _list_unsupported_properties(game.get_type(), game.num_players())
            if not obstacles:
                game.new_initial_state()  # Some parameters make only this call fail.
    except (RuntimeError, ValueError, TypeError, IndexError, MemoryError) as error:
        reason = " ".join(str(error).split()).rstrip(".")
        raise UnsupportedGameError(f"OpenSpiel cannot load {rules!r}: {reason}.") from None
    if obstacles:
        raise UnsupportedGameError(
            f"The OpenSpiel game {rules} is not supported: it has {' and '.join(obstacles)}. The built-in workloads "
            f"need a zero-sum game for 2 to {MAX_PLAYERS} players who take turns, with perfect information. "
            "To train any other game, run your own programs as a project; `ringrift-node init` creates an example."
        )
    return game


def has_luck(game: Any) -> bool:
    """Return whether a `pyspiel.Game` declares chance events. Chess960 does not, although its start is random."""
    return bool(game.get_type().chance_mode.name != "DETERMINISTIC")


def has_chance(game: Any) -> bool:
    return has_luck(game) or game.new_initial_state().is_chance_node()


def limit_plies(game: Any) -> int:
    """Return the number of plies at which a game of a `pyspiel.Game` is cut off as a draw."""
    return MAX_PLIES_WITH_CHANCE if has_chance(game) else MAX_PLIES


def measure_game_properties(rules: str) -> OpenSpielGameProperties:
    """Check a game for a new config, and measure it by playing random games. Raises UnsupportedGameError.

    This is stricter than `load`, which must accept the games of the configs that earlier releases created.
    """
    if defect := openspiel_defects.find_defect(rules):
        raise UnsupportedGameError(f"The OpenSpiel game {rules} is not supported: {defect}.")
    game_string = parse_game_string(rules)
    try:
        _check_start_positions(game_string)
        game = load(str(game_string))
        with _suppress_stderr():
            samples = openspiel_samples.play_sample_games(game, limit_plies(game))
    except BrokenGameError as error:
        raise UnsupportedGameError(f"The OpenSpiel game {rules} is not supported: {error}.") from None
    except RuntimeError as error:
        reason = " ".join(str(error).split()).rstrip(".")
        raise UnsupportedGameError(f"OpenSpiel failed in a random game of {rules}: {reason}.") from None
    if not samples.choices:
        raise UnsupportedGameError(f"The OpenSpiel game {rules} is over before the first move; check its parameters.")
    planes, height, width = infer_observation_shape(game)
    planes += MAX_ADDED_PLANES + CHANCE_PLANES * has_chance(game) + game.num_players()
    warnings = openspiel_samples.list_sample_warnings(game, samples, limit_plies(game))
    return OpenSpielGameProperties(
        str(game),
        game.get_type().long_name,
        game.num_players(),
        game.num_distinct_actions(),
        2 * planes * height * width + CHOICE_BYTES * max(samples.choices),
        round(sum(samples.lengths) / len(samples.lengths)),
        (*_collect_library_warnings(str(game)), *warnings),
        height * width,
        has_luck(game),
        round(sum(samples.choices) / len(samples.choices)),
    )


def _check_start_positions(game_string: GameString) -> None:
    """Check the history of each `start_at` before it is loaded, because an illegal action can crash OpenSpiel."""
    for layer in game_string.list_layers():
        wrapped_game, history = layer.parameters.get(WRAPPED_GAME), layer.parameters.get("history")
        if layer.name == "start_at" and wrapped_game and history:
            # `load` explains these errors later.
            with _suppress_stderr(), suppress(RuntimeError, ValueError):
                game = _import_pyspiel().load_game(str(wrapped_game))
                openspiel_samples.check_opening(game, str(history).split(";"))


def _collect_library_warnings(rules: str) -> list[str]:
    """Return the lines that OpenSpiel prints when it loads a game, including those about a wrapped game."""
    with tempfile.TemporaryFile() as output:
        with _redirect_stderr(output):
            _import_pyspiel().load_game(rules)
        output.seek(0)
        lines = output.read().decode(errors="replace").splitlines()
    texts = dict.fromkeys(line.strip().removeprefix("Warning! ") for line in lines if line.strip())
    return [f"OpenSpiel reports: {text}" for text in texts][:MAX_LIBRARY_WARNINGS]


def infer_observation_shape(game: Any) -> tuple[int, int, int]:
    """Interpret the shape of a game's observation tensor as (planes, height, width)."""
    shape = game.observation_tensor_shape()
    if len(shape) == 3:
        return shape[0], shape[1], shape[2]
    side = isqrt(shape[-1])
    # With luck, such rows are scales, as in Pig, whose length is a square only by coincidence.
    if len(shape) == 2 and side * side == shape[1] and not has_luck(game):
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
        "chance events whose outcomes it does not list": game_type.chance_mode.name == "SAMPLED_STOCHASTIC",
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
            f"OpenSpiel is not installed on this machine; {advise_on_extra('openspiel')}."
        ) from None
    return pyspiel


@contextmanager
def _suppress_stderr() -> Iterator[None]:
    """Discard the output of OpenSpiel's C++ code, which prints each error before it raises the exception."""
    with open(os.devnull, "wb") as sink, _redirect_stderr(sink):  # noqa: PTH123
        yield


@contextmanager
def _redirect_stderr(file: IO[bytes]) -> Iterator[None]:
    original = os.dup(2)
    try:
        os.dup2(file.fileno(), 2)
        yield
    finally:
        os.dup2(original, 2)
        os.close(original)
