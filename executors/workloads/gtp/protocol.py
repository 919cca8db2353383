"""The message format of GTP 2, and the arguments that are the same in every game."""

from __future__ import annotations

import inspect
import math
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping

BLACK, WHITE = 0, 1
COLOR_NAMES = ("black", "white")
SYNTAX_ERROR, ILLEGAL_MOVE = "syntax error", "illegal move"
_CONTROL_CHARACTERS = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_INTEGER = re.compile(r"[0-9]{1,10}")

#: Takes a command's arguments as strings, and returns the text of the response or None.
Command = Callable[..., str | None]


class CommandError(Exception):
    """A command failed and changed nothing.

    Controllers compare ``response`` with the phrases of the specification, so the ``reason`` goes to stderr.
    """

    def __init__(self, response: str, reason: str = "") -> None:
        super().__init__(f"{response}: {reason}" if reason else response)
        self.response = response


def serve_commands(commands: Mapping[str, Command], lines: Iterable[str]) -> Iterator[str]:
    """Yield the response to each line that has a command, until `quit`."""
    for line in lines:
        words = _CONTROL_CHARACTERS.sub("", line).partition("#")[0].split()
        if not words:
            continue
        command_id = words.pop(0) if _INTEGER.fullmatch(words[0]) else ""
        try:
            text = _run_command(commands, words)
        except CommandError as error:
            print(f"{' '.join(words)}: {error}", file=sys.stderr)
            yield f"?{command_id} {error.response}\n\n"
            continue
        yield f"={command_id} {text or ''}\n\n"
        if words[0] == "quit":
            return


def _run_command(commands: Mapping[str, Command], words: list[str]) -> str | None:
    command = commands.get(words[0]) if words else None
    if command is None:
        raise CommandError("unknown command")
    try:
        inspect.signature(command).bind(*words[1:])
    except TypeError as error:
        raise CommandError(SYNTAX_ERROR, str(error)) from None
    return command(*words[1:])


def parse_color(word: str) -> int:
    for color, name in enumerate(COLOR_NAMES):
        if word.lower() in (name, name[0]):
            return color
    raise CommandError(SYNTAX_ERROR, f"{word!r} is not a color; expected black or white")


def parse_integer(word: str) -> int:
    if not _INTEGER.fullmatch(word):
        raise CommandError(SYNTAX_ERROR, f"{word!r} is not a non-negative integer")
    return int(word)


def parse_number(word: str) -> float:
    try:
        number = float(word)
    except ValueError:
        number = math.nan
    if not math.isfinite(number):
        raise CommandError(SYNTAX_ERROR, f"{word!r} is not a number")
    return number


def print_warning(text: str) -> None:
    print(f"warning: {text}", file=sys.stderr)
