"""Reads text, JSON and TOML files that people wrote, with errors that name the place and the fix.

    decode, read               bytes or a file to text: byte order marks, UTF-16 and other line ends are understood
    parse_json, parse_toml     text to a value; parse_json_lines to several

A file in a legacy code page is refused, since nothing in it says which one. No error quotes the text, which may be a
secret.
"""

from __future__ import annotations

import codecs
import json
import re
import tomllib
import unicodedata
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NoReturn

#: byte order marks; UTF-32 comes first, since its mark begins with that of UTF-16
_MARKS = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
#: two ASCII characters in UTF-16 without a mark
_UNMARKED = {
    "utf-16-le": re.compile(rb"[^\0]\0[^\0]\0"),
    "utf-16-be": re.compile(rb"\0[^\0]\0[^\0]"),
}
#: typographic characters that word processors write in place of ASCII ones, beyond what NFKC maps
KEYS = str.maketrans(
    dict.fromkeys("“”„‟«»", '"') | dict.fromkeys("‘’‚‛‹›", "'") | dict.fromkeys("‐‑‒–—−", "-")  # noqa: RUF001
)
_BLANK = re.compile(r"[ \t\n\r]*")
_TOML_PLACE = re.compile(r"line (\d+), column (\d+)")
_DECIMAL_COMMA = re.compile(r"\d,\d")
_LAST_COMMA = re.compile(r",\s*[}\]]")
_PYTHON_WORDS = {"True": "true", "False": "false", "None": "null"}
_PYTHON = re.compile(r"(True|False|None)\b")
_VALUE = 'a value belongs here; text stands in double quotes (")'
#: errors of the parsers, with the text that names the fix
_WORDS = {
    "Expecting property name enclosed in double quotes": 'a name in double quotes (") belongs here',
    "Expecting value": _VALUE,
    "Invalid value": _VALUE,
    "Expecting ',' delimiter": "a comma belongs here, or a closing bracket",
    "Unclosed array": "a comma belongs here, or a closing bracket",
    "Expecting ':' delimiter": "a colon belongs here",
    "Expected '=' after a key in a key/value pair": "= belongs between a name and its value",
    "Unterminated string starting at": "the text that begins here has no closing quote",
    "Illegal character '\\n'": "a text has no closing quote",
    "Invalid control character at": r"a text goes on over a line end or has a tab in it; write \n or \t",
    "Invalid \\escape": "a backslash in a text is written twice",
    "Unescaped '\\' in a string": "a backslash in a text is written twice",
    "Invalid hex value": "a backslash in a text is written twice",
    "Extra data": "the value has ended before this",
    "Cannot overwrite a value": "this name stands twice; take one out",
}


def is_marked(data: bytes) -> bool:
    """Whether a file begins with a byte order mark, as Windows editors write it."""
    return data.startswith(tuple(_MARKS))


class BadText(ValueError):  # noqa: N818 - an answer
    """Why a text cannot be read: where, and what to change."""


def read(path: Path) -> str:
    """The text of a file. Raises OSError and BadText."""
    return decode(path.read_bytes())


def encoding_of(data: bytes) -> str:
    """The encoding of a text that begins so."""
    marked = next((name for mark, name in _MARKS.items() if data.startswith(mark)), "")
    return marked or next((name for name, form in _UNMARKED.items() if form.match(data)), "utf-8")


def decode(data: bytes, errors: str = "strict") -> str:
    """Decode bytes and normalize line ends. Raises BadText unless `errors` is lenient."""
    encoding = encoding_of(data)
    try:
        text = data.decode(encoding, errors)
    except UnicodeDecodeError as error:
        before = error.object[: error.start].decode(encoding, "replace")
        name = encoding[:6].rstrip("-").upper()
        raise BadText(f"{_place(before, len(before))} is not in {name}; save the file as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def parse_json(text: str) -> Any:
    """The value of a JSON text. Raises BadText."""
    return parse_json_lines(text, most=1)[0]


def parse_json_lines(text: str, most: int | None = None) -> list[Any]:
    """The values that follow each other in a JSON text, one a line or otherwise. Raises BadText."""
    try:
        return list(_values(text, most))
    except json.JSONDecodeError as error:
        _refuse(text, error.pos, error.msg, "JSON")
    except RecursionError:
        raise BadText("its brackets are nested too deeply") from None
    except BadText:
        raise
    except ValueError:
        raise BadText("one of its numbers has thousands of digits") from None


def _values(text: str, most: int | None) -> Iterator[Any]:
    decoder = json.JSONDecoder(object_pairs_hook=_object, parse_constant=_no_number)
    at = count = 0
    while at < len(text) or not count:
        if count == most:
            raise json.JSONDecodeError("Extra data", text, at)
        value, at = decoder.raw_decode(text, at + _blanks(text, at))
        at += _blanks(text, at)
        count += 1
        yield value


def _blanks(text: str, at: int) -> int:
    """How many blanks stand at a place."""
    found = _BLANK.match(text, at)
    return len(found[0]) if found else 0


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        if found.setdefault(name, value) != value:
            raise BadText(f"{name!r} stands twice in one object, with two values; take one out")
    return found


def _no_number(word: str) -> NoReturn:
    raise BadText(f"{word} is no number that JSON has")


def parse_toml(text: str) -> dict[str, Any]:
    """The table of a TOML text. Raises BadText."""
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise BadText("its brackets are nested too deeply") from None
    except tomllib.TOMLDecodeError as error:
        message, _, place = str(error).removesuffix(")").rpartition(" (at ")
        line, column = map(int, found.groups()) if (found := _TOML_PLACE.fullmatch(place)) else (0, 0)
        starts = [0, *(end.end() for end in re.finditer("\n", text))]
        _refuse(text, starts[line - 1] + column - 1 if line else len(text.rstrip()), message, "TOML")


def _refuse(text: str, at: int, message: str, form: str) -> NoReturn:
    """Raise BadText about the place at which a parser gave up."""
    if not text.strip():
        raise BadText("it is empty")
    cause = _cause(text, at, form)
    if not cause:
        cause = _WORDS.get(message, message[:1].lower() + message[1:])
        line = text[text.rfind("\n", 0, at) + 1 :].partition("\n")[0]
        odd = next((column for column, one in enumerate(line, 1) if KEYS.get(ord(one)) in ('"', "'")), 0)
        if odd:
            cause += f" (the typographic quote in column {odd} begins and ends no text; type a plain one)"
    raise BadText(f"{_place(text, at)}: {cause}")


def _cause(text: str, at: int, form: str) -> str:
    """The explanation of a common mistake at this place; empty when it is none."""
    one = text[at : at + 1]
    if not one.isascii():
        name = f"{unicodedata.name(one, 'a character').lower()} (U+{ord(one):04X})"
        key = KEYS.get(ord(one)) or unicodedata.normalize("NFKC", one)
        if len(key) == 1 and key.isascii():
            return f"{name} stands where {'a plain space' if key == ' ' else key} belongs"
        if unicodedata.category(one) in ("Cf", "Zl", "Zp"):
            return f"{name} cannot be seen; take it out"
    if _DECIMAL_COMMA.search(text[max(at - 2, 0) : at + 2]):
        return "a number has a decimal point, no comma"
    if text.startswith("```", at):
        return "a fence of Markdown is no part of the file; take the line out"
    if text.startswith(("//", "/*", "#", ";"), at):
        return "JSON has no comments; take it out" if form == "JSON" else "a comment begins with #"
    if form == "JSON":
        # Newer parsers stop at the comma, older ones behind it.
        comma = at if one == "," else len(text[:at].rstrip()) - 1
        if _LAST_COMMA.match(text, max(comma, 0)):
            return "no comma stands before a closing bracket; take it out"
        if one == "'":
            return 'names and texts stand in double quotes ("), not in single ones'
    word = _PYTHON.match(text, at)
    return f"write {_PYTHON_WORDS[word[0]]} in place of {word[0]}" if word else ""


def _place(text: str, at: int) -> str:
    return f"line {text.count(chr(10), 0, at) + 1}, column {at - text.rfind(chr(10), 0, at)}"
