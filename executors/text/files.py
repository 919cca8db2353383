"""Reads user-written text, JSON and TOML files, with errors that give the location and the fix.

    decode_text, read          convert bytes or a file to text, handling byte order marks, UTF-16 and line endings
    parse_json, parse_toml     parse text into a value; parse_json_lines parses several values

Files in a legacy code page are rejected, because the code page cannot be detected. Errors never quote the file's text,
which may contain secrets.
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

#: Encodings by byte order mark. UTF-32 is checked first, because its mark starts with the UTF-16 mark.
_BYTE_ORDER_MARKS = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
#: Patterns that detect UTF-16 without a byte order mark from two leading ASCII characters.
_UNMARKED = {
    "utf-16-le": re.compile(rb"[^\0]\0[^\0]\0"),
    "utf-16-be": re.compile(rb"\0[^\0]\0[^\0]"),
}
#: ASCII replacements for typographic characters that word processors insert and that NFKC does not normalize.
ASCII_REPLACEMENTS = str.maketrans(
    dict.fromkeys("“”„‟«»", '"') | dict.fromkeys("‘’‚‛‹›", "'") | dict.fromkeys("‐‑‒–—−", "-")  # noqa: RUF001
)
_WHITESPACE = re.compile(r"[ \t\n\r]*")
_TOML_PLACE = re.compile(r"line (\d+), column (\d+)")
_DECIMAL_COMMA = re.compile(r"\d,\d")
_TRAILING_COMMA = re.compile(r",\s*[}\]]")
_PYTHON_WORDS = {"True": "true", "False": "false", "None": "null"}
_PYTHON = re.compile(r"(True|False|None)\b")
_VALUE = 'expected a value; strings must be enclosed in double quotes (")'
#: Maps error messages from the JSON and TOML parsers to messages that explain the fix.
_PARSER_MESSAGES = {
    "Expecting property name enclosed in double quotes": 'expected a key in double quotes (")',
    "Expecting value": _VALUE,
    "Invalid value": _VALUE,
    "Expecting ',' delimiter": "expected a comma or a closing bracket",
    "Unclosed array": "expected a comma or a closing bracket",
    "Expecting ':' delimiter": "expected a colon",
    "Expected '=' after a key in a key/value pair": "expected = between a key and its value",
    "Unterminated string starting at": "the string that starts here has no closing quote",
    "Illegal character '\\n'": "a string has no closing quote",
    "Invalid control character at": r"a string contains a line break or a tab; write \n or \t instead",
    "Invalid \\escape": "a backslash in a string must be written twice",
    "Unescaped '\\' in a string": "a backslash in a string must be written twice",
    "Invalid hex value": "a backslash in a string must be written twice",
    "Extra data": "unexpected text after the end of the value",
    "Cannot overwrite a value": "this key is defined twice; remove one definition",
}


def has_byte_order_mark(data: bytes) -> bool:
    """Return whether data starts with a byte order mark, which Windows editors often add."""
    return data.startswith(tuple(_BYTE_ORDER_MARKS))


class InvalidTextError(ValueError):
    """A text cannot be decoded or parsed. The message gives the location and the fix."""


def read(path: Path) -> str:
    """Read and decode a text file. Raises OSError and InvalidTextError."""
    return decode_text(path.read_bytes())


def detect_encoding(data: bytes) -> str:
    """Detect a text's encoding from its first bytes."""
    marked = next((name for mark, name in _BYTE_ORDER_MARKS.items() if data.startswith(mark)), "")
    return marked or next((name for name, pattern in _UNMARKED.items() if pattern.match(data)), "utf-8")


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode bytes and normalize line endings. Raises InvalidTextError unless `errors` tolerates invalid bytes."""
    encoding = detect_encoding(data)
    try:
        text = data.decode(encoding, errors)
    except UnicodeDecodeError as error:
        valid_prefix = error.object[: error.start].decode(encoding, "replace")
        name = encoding[:6].rstrip("-").upper()
        raise InvalidTextError(
            f"{_format_location(valid_prefix, len(valid_prefix))} is not valid {name}; save the file as UTF-8"
        ) from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def parse_json(text: str) -> Any:
    """Parse a single JSON value. Raises InvalidTextError."""
    return parse_json_lines(text, most=1)[0]


def parse_json_lines(text: str, most: int | None = None) -> list[Any]:
    """Parse a sequence of JSON values, which need not be one per line. Raises InvalidTextError."""
    try:
        return list(_parse_json_values(text, most))
    except json.JSONDecodeError as error:
        _raise_parse_error(text, error.pos, error.msg, "JSON")
    except RecursionError:
        raise InvalidTextError("brackets are nested too deeply") from None
    except InvalidTextError:
        raise
    except ValueError:
        raise InvalidTextError("a number has too many digits") from None


def _parse_json_values(text: str, max_values: int | None) -> Iterator[Any]:
    decoder = json.JSONDecoder(
        object_pairs_hook=_build_dict_rejecting_key_conflicts, parse_constant=_reject_nan_or_infinity
    )
    position = count = 0
    while position < len(text) or not count:
        if count == max_values:
            raise json.JSONDecodeError("Extra data", text, position)
        value, position = decoder.raw_decode(text, position + _count_whitespace_at_position(text, position))
        position += _count_whitespace_at_position(text, position)
        count += 1
        yield value


def _count_whitespace_at_position(text: str, position: int) -> int:
    """Return the number of consecutive whitespace characters at a position."""
    match = _WHITESPACE.match(text, position)
    return len(match[0]) if match else 0


def _build_dict_rejecting_key_conflicts(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members: dict[str, Any] = {}
    for name, value in pairs:
        if members.setdefault(name, value) != value:
            raise InvalidTextError(f"the key {name!r} appears twice in one object with different values; remove one")
    return members


def _reject_nan_or_infinity(word: str) -> NoReturn:
    raise InvalidTextError(f"{word} is not a valid JSON number")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document. Raises InvalidTextError."""
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise InvalidTextError("brackets are nested too deeply") from None
    except tomllib.TOMLDecodeError as error:
        message, _, location = str(error).removesuffix(")").rpartition(" (at ")
        position = len(text.rstrip())  # An error at the end of the document has no line number.
        if match := _TOML_PLACE.fullmatch(location):
            line, column = map(int, match.groups())
            line_starts = [0, *(end.end() for end in re.finditer("\n", text))]
            position = line_starts[line - 1] + column - 1
        _raise_parse_error(text, position, message, "TOML")


def _raise_parse_error(text: str, position: int, message: str, file_format: str) -> NoReturn:
    """Raise InvalidTextError with the location and the likely cause of a parser error."""
    if not text.strip():
        raise InvalidTextError("the input is empty")
    cause = _explain_syntax_mistake(text, position, file_format)
    if not cause:
        cause = _PARSER_MESSAGES.get(message, message[:1].lower() + message[1:])
        line = text[text.rfind("\n", 0, position) + 1 :].partition("\n")[0]
        quote_column = next(
            (
                column
                for column, character in enumerate(line, 1)
                if ASCII_REPLACEMENTS.get(ord(character)) in ('"', "'")
            ),
            0,
        )
        if quote_column:
            cause += (
                f" (the typographic quote in column {quote_column} does not delimit a string; use a straight quote)"
            )
    raise InvalidTextError(f"{_format_location(text, position)}: {cause}")


def _explain_syntax_mistake(text: str, position: int, file_format: str) -> str:
    """Return an explanation of a common mistake at this position, or an empty string if none is recognized."""
    character = text[position : position + 1]
    if not character.isascii():
        name = f"{unicodedata.name(character, 'a character').lower()} (U+{ord(character):04X})"
        replacement = ASCII_REPLACEMENTS.get(ord(character)) or unicodedata.normalize("NFKC", character)
        if len(replacement) == 1 and replacement.isascii():
            return f"found {name}; replace it with {'a plain space' if replacement == ' ' else replacement}"
        if unicodedata.category(character) in ("Cf", "Zl", "Zp"):
            return f"found the invisible character {name}; remove it"
    if _DECIMAL_COMMA.search(text[max(position - 2, 0) : position + 2]):
        return "use a decimal point in numbers, not a comma"
    if text.startswith("```", position):
        return "found a Markdown code fence; remove this line"
    if text.startswith(("//", "/*", "#", ";"), position):
        return (
            "JSON does not allow comments; remove the comment"
            if file_format == "JSON"
            else "comments must start with #"
        )
    if file_format == "JSON":
        # Newer JSON parsers report the position of a trailing comma, and older parsers the position after it.
        comma = position if character == "," else len(text[:position].rstrip()) - 1
        if _TRAILING_COMMA.match(text, max(comma, 0)):
            return "a trailing comma before a closing bracket is not allowed; remove it"
        if character == "'":
            return 'keys and strings must be enclosed in double quotes ("), not single quotes'
    word = _PYTHON.match(text, position)
    return f"write {_PYTHON_WORDS[word[0]]} instead of {word[0]}" if word else ""


def _format_location(text: str, position: int) -> str:
    return f"line {text.count(chr(10), 0, position) + 1}, column {position - text.rfind(chr(10), 0, position)}"
