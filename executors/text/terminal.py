"""Makes of a program's output the text that people see in a terminal: no colours, no cursor codes. Pure."""

from __future__ import annotations

import re

_CODES = re.compile(
    r"(?:\x1b\[|\x9b)(?P<values>[0-?]*)[ -/]*(?P<order>[@-~])"  # colours, and orders to the cursor
    r"|\x1b[]PX^_][^\x07\x1b\n]*(?:\x07|\x1b\\)"  # titles and the targets of links
    r"|\x1b[ -/]*[0-~]"  # character sets and the like
    # Other invisible characters: controls but \b, \t and ends of lines, soft hyphens, marks of width and direction.
    r"|[\x00-\x07\x0e-\x1f\x7f-\x9f\u00ad\u200b\u200e\u200f\u202a-\u202e\u2060-\u2069\ufeff]"
)
_LINE_END = re.compile(r"\r\n|[\n\r\v\f]")
#: ends of lines, and orders after which a line is drawn again
_REDRAWN = re.compile(rb"[\n\r]|\x1b\[(?:[0-9;]*[ABEFHdf]|[01]?G|[12][JK])")


def visible(text: str) -> str:
    """A text without terminal codes. What stands before a carriage return is the earlier state of the same line."""
    plain = _CODES.sub(_shown, text)
    return _rubbed_out(plain) if "\b" in plain else plain


def lines(text: str) -> list[str]:
    """The lines that people see, with every state of those that are drawn again, such as a progress bar."""
    return _LINE_END.split(visible(text))


def complete(output: bytes) -> int:
    """How many bytes of an output are lines, or states of a line, to which nothing is added any more."""
    return max((found.end() for found in _REDRAWN.finditer(output)), default=0)


def _shown(code: re.Match[str]) -> str:
    """What an order leaves on the screen: a gap, a line that is begun again, or nothing."""
    order, first = code["order"], (code["values"] or "").partition(";")[0]
    if order == "C" or (order == "G" and first not in ("", "0", "1")):
        return " "
    again = order in ("A", "B", "E", "F", "G", "H", "d", "f") or (order in ("J", "K") and first in ("1", "2"))
    return "\r" if again else ""


def _rubbed_out(text: str) -> str:
    """A text in which each backspace takes away the character before it, in the same line."""
    kept: list[str] = []
    for character in text:
        if character != "\b":
            kept.append(character)
        elif kept and kept[-1] not in "\r\n":
            kept.pop()
    return "".join(kept)
