"""Imports the modules that register games written in Python: the user's own game, and those bundled with OpenSpiel.

Only the programs of jobs and the game check call these functions. The node process never runs a user's code.
"""

from __future__ import annotations

import importlib
import importlib.util
import os
import re
import sys
import traceback
from functools import cache
from importlib.machinery import SourceFileLoader
from pathlib import Path

from executors.engines.names import MODULE_VARIABLE

#: The name of each supported Python game that OpenSpiel bundles starts with this prefix.
BUNDLED_PREFIX = "python_"
MISSING_GAME_ADVICE = (
    f"For your own game, add --module FILE to `configs create`, or set {MODULE_VARIABLE}=FILE for other programs."
)
_REGISTRATION = re.compile(rb"(?:^|\r)[^#\r\n]*\bregister_game\b", re.MULTILINE)
_IMPORT = re.compile(rb"^[ \t]*(?:from|import)\b", re.MULTILINE)
_TEST_FILE = re.compile(r"test_.*|.*_test")


class GameModuleError(Exception):
    """A user's game cannot be imported, or does not follow OpenSpiel's interface. The message gives the reason."""


def register_python_games(rules: str) -> None:
    """Import the modules that a game string such as `my_game(size=5)` may need. Raises GameModuleError."""
    if path := os.environ.get(MODULE_VARIABLE):
        import_game_module(Path(path), rules)
    elif uses_bundled_game(rules):
        register_bundled_games()


def uses_bundled_game(rules: str) -> bool:
    """Return whether a game string names one of OpenSpiel's Python games, possibly inside a wrapper."""
    return re.search(rf"\b{BUNDLED_PREFIX}", rules) is not None


def register_bundled_games() -> None:
    importlib.import_module("open_spiel.python.games")


def import_game_module(path: Path, rules: str) -> Path:
    """Import the game in a file or a directory, at most once per process, and return its file.

    Raises GameModuleError.
    """
    path = path.absolute()
    file = find_game_file(path, rules) if path.is_dir() else path
    _import_file(file, path if path.is_dir() else path.parent)
    return file


def find_game_file(directory: Path, rules: str) -> Path:
    """Return the Python file in a directory that registers the game. Raises GameModuleError."""
    files = sorted(file for file in directory.rglob("[!.]*.[pP][yY]") if file.is_file())
    if len(files) == 1:
        return files[0]  # Importing it gives the better error, for example about its encoding.
    sources = {file: source for file in files if _REGISTRATION.search(source := file.read_bytes())}
    if not sources:
        raise GameModuleError(
            "no Python file registers a game; end one with `pyspiel.register_game(GAME_TYPE, YourGameClass)`"
        )
    names = re.findall(r"(\w+)\s*(?:\(|$)", rules)
    quoted_names = [f"{quote}{name}{quote}".encode() for name in names for quote in "'\""]
    not_tests = [file for file in sources if not _TEST_FILE.fullmatch(file.stem)]
    same_name = [file for file in sources if file.stem in names]
    with_name = [file for file in not_tests if any(name in sources[file] for name in quoted_names)]
    for candidates in (list(sources), same_name, not_tests, with_name):
        if len(candidates) == 1:
            return candidates[0]
    # A package with several games usually registers all of them when it is imported.
    package_file = Path(os.path.commonpath(list(sources)), "__init__.py")
    if package_file.is_file() and _IMPORT.search(package_file.read_bytes()):
        return package_file
    listed = ", ".join(str(file.relative_to(directory)) for file in sources)
    raise GameModuleError(
        f"several files call register_game: {listed}; name exactly one of them after the game, or remove the others"
    )


@cache
def _import_file(file: Path, root: Path) -> None:
    """Import a file as `python FILE` would find its imports or, if it is in a package, under its dotted name."""
    import_dir = file.parent
    while (import_dir / "__init__.py").is_file() and import_dir != import_dir.parent:
        import_dir = import_dir.parent
    sys.path[:0] = dict.fromkeys((str(import_dir), str(root)))
    parts = file.relative_to(import_dir).with_suffix("").parts
    try:
        if len(parts) > 1:
            importlib.import_module(".".join(parts).removesuffix(".__init__"))
        else:
            _execute_file_as_module(file)
    except (Exception, SystemExit) as error:  # The user's code can raise anything.
        advice = "; save the file as UTF-8" if re.search("null bytes|'utf-8' codec", str(error)) else ""
        raise GameModuleError(f"the module cannot be imported: {describe_exception(error, root)}{advice}") from error


def _execute_file_as_module(file: Path) -> None:
    # Unlike an import statement, this accepts any file name, such as `game.v2.py`.
    loader = SourceFileLoader(file.stem, str(file))
    spec = importlib.util.spec_from_file_location(file.stem, file, loader=loader)
    assert spec is not None  # It is None only without a loader.
    module = importlib.util.module_from_spec(spec)
    sys.modules.setdefault(file.stem, module)
    loader.exec_module(module)


def describe_exception(error: BaseException, root: Path) -> str:
    """Describe an exception in one line, with its innermost location in the user's files, which are in `root`."""
    frames = [(frame.filename, frame.lineno) for frame in traceback.extract_tb(error.__traceback__)]
    message = str(error)
    if isinstance(error, SyntaxError) and error.filename:
        frames.append((error.filename, error.lineno))
        message = error.msg
    locations = [
        f"{Path(file).relative_to(root)}, line {line}: " for file, line in frames if Path(file).is_relative_to(root)
    ]
    text = " ".join(f"{type(error).__name__}: {message}".split()).rstrip(":.")
    return f"{locations[-1] if locations else ''}{text}"
