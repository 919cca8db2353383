"""Converts a program's output to the plain text that a terminal shows, without color or cursor escape codes."""

from __future__ import annotations

import re

_CODES = re.compile(
    r"(?:\x1b\[|\x9b)(?P<values>[0-?]*)[ -/]*(?P<order>[@-~])"  # Colors and cursor movement.
    r"|\x1b[]PX^_][^\x07\x1b\n]*(?:\x07|\x1b\\)"  # Window titles and hyperlink targets.
    r"|\x1b[ -/]*[0-~]"  # Character set selection and similar codes.
    # Other invisible characters: control characters except \b, \t and line endings; soft hyphens; zero-width and text
    # direction marks.
    r"|[\x00-\x07\x0e-\x1f\x7f-\x9f\u00ad\u200b\u200e\u200f\u202a-\u202e\u2060-\u2069\ufeff]"
)
_LINE_ENDING = re.compile(r"\r\n|[\n\r\v\f]")
#: Line endings, and escape sequences that start redrawing a line.
_REDRAWN = re.compile(rb"[\n\r]|\x1b\[(?:[0-9;]*[ABEFHdf]|[01]?G|[12][JK])")


def strip_escape_codes(text: str) -> str:
    """Remove terminal escape codes. In the result, text before a carriage return is an earlier state of that line."""
    plain = _CODES.sub(_replace_escape_code, text)
    return _apply_backspaces(plain) if "\b" in plain else plain


def render_final_text(text: str) -> str:
    """Remove terminal escape codes, and keep only the final state of each redrawn line."""
    plain = strip_escape_codes(text)
    if "\r" not in plain:
        return plain
    return "\n".join(line.rstrip("\r").rpartition("\r")[2] for line in plain.split("\n"))


def split_visible_lines(text: str) -> list[str]:
    """Split output into visible lines, including every state of a redrawn line such as a progress bar."""
    return _LINE_ENDING.split(strip_escape_codes(text))


def count_bytes_of_complete_lines(output: bytes) -> int:
    """Return the number of leading bytes that form complete lines or complete states of a redrawn line."""
    return max((match.end() for match in _REDRAWN.finditer(output)), default=0)


def _replace_escape_code(code: re.Match[str]) -> str:
    """Return the replacement for an escape code: a space, a carriage return for a redraw, or an empty string."""
    command, first_argument = code["order"], (code["values"] or "").partition(";")[0]
    if command == "C" or (command == "G" and first_argument not in ("", "0", "1")):
        return " "
    redraws = command in ("A", "B", "E", "F", "G", "H", "d", "f") or (
        command in ("J", "K") and first_argument in ("1", "2")
    )
    return "\r" if redraws else ""


def _apply_backspaces(text: str) -> str:
    """Apply backspaces, each of which deletes the preceding character on the same line."""
    characters: list[str] = []
    for character in text:
        if character != "\b":
            characters.append(character)
        elif characters and characters[-1] not in "\r\n":
            characters.pop()
    return "".join(characters)
