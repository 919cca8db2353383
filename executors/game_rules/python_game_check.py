"""Checks a user's game in its own process: ``python -m executors.game_rules.python_game_check MODE DIR RULES REPORT``.

The process writes a `GameReport` to the file REPORT. A crash or an endless loop in the game thus cannot affect the
command that started the check, and what the game prints cannot mix with the report.
"""

from __future__ import annotations

import faulthandler
import importlib.util
import os
import random
import re
import signal
import sys
import time
from pathlib import Path
from typing import Any, NoReturn

import msgspec

from executors.engines.names import MODULE_VARIABLE
from executors.game_rules import openspiel_defects, openspiel_rules, python_games
from executors.game_rules.openspiel_rules import OpenSpielGameProperties, UnsupportedGameError
from executors.game_rules.openspiel_strings import parse_game_string
from executors.game_rules.python_games import GameModuleError

#: `FULL` checks everything. `SUMMARY` only describes the game, for a comparison with another process or version.
FULL, SUMMARY = "full", "summary"
TIME_LIMIT_S = 60
TIMED_MOVES = 500
#: The modules that the built-in programs import, besides the standard library.
_LIBRARIES = frozenset(
    {"executors", "statemachine", "msgspec", "numpy", "onnx", "onnxruntime", "open_spiel", "pyspiel", "torch"}
)


class GameReport(msgspec.Struct, frozen=True):
    """The result of a check. If `error` is set, the other fields are not."""

    error: str = ""
    #: The properties that a model depends on, by name.
    interface: dict[str, str] = {}
    fingerprint: str = ""
    #: These fields are set only by a full check.
    properties: OpenSpielGameProperties | None = None
    moves_per_second: int = 0


class TimeLimitExceeded(BaseException):
    """The check took too long. This is not an `Exception`, so that the game's own handlers do not catch it."""


def check_game_module(directory: Path, rules: str, mode: str) -> GameReport:
    """Import and check the game in an unpacked code version. The game stays registered in this process."""
    try:
        return _build_report(directory, rules, mode)
    except (GameModuleError, UnsupportedGameError) as error:
        return GameReport(error=str(error).rstrip(".") + _suggest_fix(error))
    except (Exception, SystemExit, TimeLimitExceeded) as error:  # noqa: BLE001 - the user's code can raise anything.
        return GameReport(error=python_games.describe_exception(error, directory) + _suggest_fix(error))


def _build_report(directory: Path, rules: str, mode: str) -> GameReport:
    if defect := openspiel_defects.find_defect(rules):
        raise GameModuleError(defect)
    rules = str(parse_game_string(rules))
    if importlib.util.find_spec("pyspiel") is None:
        openspiel_rules.load(rules)  # This raises the error that explains how to install OpenSpiel.
    # These imports need the `openspiel` extra, which a process that only reads a report may lack.
    import pyspiel

    from executors.game_rules import python_game_rules

    _reject_shadowed_modules(directory)
    names = _import_and_list_games(pyspiel, directory, rules)
    if names.isdisjoint(re.findall(r"\w+", rules)):
        raise GameModuleError(
            f"the module registers {', '.join(sorted(names))}, but not {rules.partition('(')[0].strip()!r}; "
            "give --openspiel the `short_name` of the GameType"
        )
    # `openspiel_rules.load` makes the same calls, but would report an exception in them without its line.
    initial_state = pyspiel.load_game(rules).new_initial_state()
    python_game_rules.reject_hidden_methods(initial_state)
    initial_state.is_chance_node()
    game = openspiel_rules.load(rules)
    _check_game_string(pyspiel, game, rules)
    if mode == FULL:
        python_game_rules.check_game_rules(game)
    fingerprint = python_game_rules.compute_rules_fingerprint(game)
    interface = {
        "game string": str(game),
        "number of players": str(game.num_players()),
        "number of actions": str(game.num_distinct_actions()),
        "observation shape": str(game.observation_tensor_shape()),
    }
    if mode != FULL:
        return GameReport("", interface, fingerprint)
    properties = openspiel_rules.measure_game_properties(rules)
    return GameReport("", interface, fingerprint, properties, measure_moves_per_second(game))


def _reject_shadowed_modules(directory: Path) -> None:
    for file in sorted((*directory.glob("*.py"), *directory.glob("*/__init__.py"))):
        path = file.parent if file.name == "__init__.py" else file
        if path.stem in sys.stdlib_module_names | _LIBRARIES:
            raise GameModuleError(f"{path.name} would hide the Python module {path.stem!r} from training; rename it")


def _import_and_list_games(pyspiel: Any, directory: Path, rules: str) -> set[str]:
    """Import the user's module, and return the names of the games that it registers. Raises GameModuleError."""
    if python_games.uses_bundled_game(rules):
        python_games.register_bundled_games()
    built_in_names = set(pyspiel.registered_names())
    names: set[str] = set()
    register_game = pyspiel.register_game

    def record_and_register_game(game_type: Any, creator: Any) -> None:
        # The module may import OpenSpiel's own Python games, for example to extend one.
        is_bundled = sys._getframe(1).f_globals.get("__name__", "").startswith("open_spiel.")
        (built_in_names if is_bundled else names).add(game_type.short_name)
        register_game(game_type, creator)

    # OpenSpiel silently replaces a game of the same name, so only the call itself reveals a clash.
    pyspiel.register_game = record_and_register_game
    try:
        file = python_games.import_game_module(directory, rules)
    finally:
        pyspiel.register_game = register_game
    if not names:
        raise GameModuleError(
            f"importing {file.relative_to(directory)} registers no game; call "
            "`pyspiel.register_game(GAME_TYPE, YourGameClass)` at the top level of the file, not in a function or "
            'under `if __name__ == "__main__"`'
        )
    if clashes := names & built_in_names:
        raise GameModuleError(f"OpenSpiel already has a game named {min(clashes)!r}; choose another `short_name`")
    return names


def _check_game_string(pyspiel: Any, game: Any, rules: str) -> None:
    """Check that jobs can load the same game from its canonical game string."""
    requested = pyspiel.game_parameters_from_string(rules)
    reported = pyspiel.game_parameters_from_string(str(game))
    if lost := [name for name in requested if name not in reported]:
        raise GameModuleError(
            f"the game calls itself {game}, without the parameter {lost[0]!r}; "
            "pass `params` to `super().__init__(GAME_TYPE, game_info, params)`"
        )
    if str(pyspiel.load_game(str(game))) != str(game):
        raise GameModuleError(f"the game string {game} loads another game; pass `params` on without changing it")


def measure_moves_per_second(game: Any) -> int:
    """Measure the calls that a search makes for each position, in CPU time."""
    from open_spiel.python.observation import make_observation

    generator, observer = random.Random(0), make_observation(game)
    initial = state = game.new_initial_state()
    max_plies = openspiel_rules.limit_plies(game)
    start_s = time.process_time()
    for _ in range(TIMED_MOVES):
        observer.set_from(state, max(state.current_player(), 0))  # Chance has a negative number.
        state = state.child(_choose_random_action(state, generator))
        if state.is_terminal() or state.move_number() >= max_plies:
            state = initial
    return round(TIMED_MOVES / max(time.process_time() - start_s, 1e-6))


def _choose_random_action(state: Any, generator: random.Random) -> Any:
    if not state.is_chance_node():
        return generator.choice(state.legal_actions())
    outcomes, probabilities = zip(*state.chance_outcomes(), strict=True)
    return generator.choices(outcomes, probabilities)[0]


def _suggest_fix(error: BaseException) -> str:
    if "Unable to cast Python instance" in str(error):
        return "; a method returned the wrong type: `_legal_actions` and `returns` must return lists of numbers"
    if "pure virtual function" in str(error):
        return "; define this method in your class"
    return "".join(f"; {note}" for note in getattr(error, "__notes__", ()))


def _raise_time_limit_exceeded(*_: object) -> NoReturn:
    raise TimeLimitExceeded(f"the check was still running here after {TIME_LIMIT_S} s; look for an endless loop")


def main(mode: str, directory: str, rules: str, report_file: str) -> NoReturn:
    faulthandler.enable()
    os.environ[MODULE_VARIABLE] = directory
    signal.signal(signal.SIGALRM, _raise_time_limit_exceeded)
    signal.alarm(TIME_LIMIT_S)
    report = check_game_module(Path(directory), rules, mode)
    Path(report_file).write_bytes(msgspec.json.encode(report))
    os._exit(0)  # Do not wait for threads that the game has started.


if __name__ == "__main__":
    main(*sys.argv[1:])
