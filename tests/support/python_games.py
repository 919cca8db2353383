"""Variants of the example game, for the tests of a user's own OpenSpiel game."""

from __future__ import annotations

from pathlib import Path

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/openspiel/domineering.py"
REGISTRATION = "pyspiel.register_game(GAME_TYPE, Game)\n"


def edit_example(*replacements: tuple[str, str]) -> str:
    """Return the example's source with each (old, new) replacement, whose old text must occur exactly once."""
    source = EXAMPLE.read_text()
    for old, new in replacements:
        assert source.count(old) == 1, old
        source = source.replace(old, new)
    return source


def write_files(directory: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return directory


def find_line_number(source: str, text: str) -> int:
    return source[: source.index(text)].count("\n") + 1
