"""Parses OpenSpiel's game strings, such as `misere(game=hex(board_size=7))`, without importing OpenSpiel.

OpenSpiel's own parser drops text that it does not understand, and then loads another game than the one that was meant.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

#: The parameter through which a wrapper, such as `misere`, receives the game that it wraps.
WRAPPED_GAME = "game"
MAX_NESTING = 16


class InvalidGameStringError(ValueError):
    """A game string is malformed. The message gives the reason, without a final period."""


@dataclass(frozen=True, slots=True)
class GameString:
    """The name of a game and its parameters. The value of a parameter is its text or another game."""

    name: str
    parameters: Mapping[str, str | GameString]

    def __str__(self) -> str:
        assignments = ",".join(f"{name}={value}" for name, value in self.parameters.items())
        return f"{self.name}({assignments})"

    def list_layers(self) -> list[GameString]:
        """Return the innermost game, followed by the wrappers around it. The last entry is this game."""
        wrapped_game = self.parameters.get(WRAPPED_GAME)
        inner_layers = wrapped_game.list_layers() if isinstance(wrapped_game, GameString) else []
        return [*inner_layers, self]

    def get_integer(self, name: str, default: int) -> int:
        """Return an integer parameter. A value of another type counts as absent, because OpenSpiel rejects it."""
        text = str(self.parameters.get(name, ""))
        return int(text) if re.fullmatch(r"[+-]?[0-9]{1,18}", text) else default

    def is_enabled(self, name: str) -> bool:
        return self.parameters.get(name) in ("true", "True")


def parse_game_string(text: str) -> GameString:
    """Parse a game string, ignoring spaces around its parts. Raises InvalidGameStringError."""
    name, opening, rest = text.strip().partition("(")
    name = name.strip()
    if re.search(r"[,=)]", name):
        raise InvalidGameStringError(
            f"{name!r} is not the name of a game; put parameters in parentheses after the name"
        )
    if not opening:
        return GameString(name, {})
    parameters: dict[str, str | GameString] = {}
    for assignment in _split_assignments(name, rest):
        parameter, value = _parse_assignment(name, assignment)
        if parameter in parameters:
            raise InvalidGameStringError(f"the parameter {parameter} is given twice; specify it once")
        parameters[parameter] = value
    return GameString(name, parameters)


def _split_assignments(name: str, text: str) -> Iterator[str]:
    """Yield the parts between the commas of a parameter list. `text` starts after the opening parenthesis."""
    depth, start = 1, 0
    for index, character in enumerate(text):
        depth += (character == "(") - (character == ")")
        if depth > MAX_NESTING:
            raise InvalidGameStringError(f"the parentheses are nested more than {MAX_NESTING} levels deep")
        if depth == 0 or (depth == 1 and character == ","):
            if assignment := text[start:index].strip():
                yield assignment
            start = index + 1
        if depth == 0:
            if trailing_text := text[start:].strip():
                raise InvalidGameStringError(
                    f"{trailing_text!r} follows the closing parenthesis of {name}; "
                    "put all parameters inside one pair of parentheses"
                )
            return
    raise InvalidGameStringError(f"the closing parenthesis of {name} is missing")


def _parse_assignment(name: str, assignment: str) -> tuple[str, str | GameString]:
    match = re.fullmatch(r"(\w+)\s*=\s*(.*)", assignment, re.DOTALL)
    if match is None:
        example = f"{name}({WRAPPED_GAME if '(' in assignment else 'PARAMETER'}={assignment.lstrip('=')})"
        raise InvalidGameStringError(f"{assignment!r} is not of the form PARAMETER=VALUE; write {example}")
    parameter, value = match.groups()
    if parameter == "name":
        raise InvalidGameStringError(f"the parameter `name` would replace the game {name}; remove it")
    if parameter == WRAPPED_GAME or "(" in value:
        return parameter, parse_game_string(value)
    if "=" in value:
        raise InvalidGameStringError(f"{assignment!r} has more than one `=`; separate parameters with commas")
    return parameter, re.sub(r"\s*;\s*", ";", value)
