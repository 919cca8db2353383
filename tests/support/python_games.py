"""Variants of the example games, for the tests of a user's own OpenSpiel game."""

from __future__ import annotations

from pathlib import Path

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/openspiel/domineering.py"
DICE_EXAMPLE = EXAMPLE.with_name("hog.py")
REGISTRATION = "pyspiel.register_game(GAME_TYPE, Game)\n"


def edit_example(*replacements: tuple[str, str], example: Path = EXAMPLE) -> str:
    """Return the example's source with each (old, new) replacement, whose old text must occur exactly once."""
    source = example.read_text()
    for old, new in replacements:
        assert source.count(old) == 1, old
        source = source.replace(old, new)
    return source


#: Edits of the dice example: two events in a row, with 3,000 unequal outcomes each, choose the first player.
RANDOM_START = (
    ("6 * MAX_DICE + 1", "3000"),
    ("        self.player = 0\n", "        self.player, self.draws = 0, 2\n"),
    ("CHANCE if self.dice", "CHANCE if self.draws or self.dice"),
    ("return list_outcomes(self.dice)", "return LOTS if self.draws else list_outcomes(self.dice)"),
    ("class Game(", "LOTS = [(lot, (lot + 1) / 4_501_500) for lot in range(3000)]\nclass Game("),
    ("if self.dice:", "if self.draws: self.player, self.draws = action % 2, self.draws - 1\n        elif self.dice:"),
)


def write_files(directory: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return directory


def find_line_number(source: str, text: str) -> int:
    return source[: source.index(text)].count("\n") + 1
