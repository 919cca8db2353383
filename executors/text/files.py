"""Reads user-written text, JSON and TOML files, with errors that give the line and the column.

    decode_text, read, read_lines    convert bytes or a file to text, whatever its byte order mark and line endings
    parse_json, parse_toml           parse text into a value; parse_json_lines parses several values

`json.detect_encoding` tells UTF-8, UTF-16 and UTF-32 apart in any text that has a byte order mark or starts with ASCII.
A legacy code page cannot be detected, so `read_lines` preserves its bytes, and the other functions reject it. Errors
never quote the file's values, which may be secrets.
"""

from __future__ import annotations

import codecs
import io
import json
import re
import tomllib
import unicodedata
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, NoReturn, cast

#: ASCII replacements for typographic characters that word processors insert and that NFKC does not normalize.
ASCII_REPLACEMENTS = str.maketrans(
    dict.fromkeys("“”„‟«»", '"') | dict.fromkeys("‘’‚‛‹›", "'") | dict.fromkeys("‐‑‒–—−", "-")  # noqa: RUF001
)
#: Limits the memory for a text, which is read as a whole. The largest valid one is a sweep's list of commands.
MAX_TEXT_BYTES = 128 << 20
_NOT_WHITESPACE = re.compile(r"[^ \t\n\r]")
_INVALID_BYTE = re.compile("[\udc80-\udcff]")
#: An error handler that leaves a mark in the text, because a stream's decoding error has no line number.
_MARK_INVALID = "ringrift-mark-invalid"
codecs.register_error(_MARK_INVALID, lambda error: ("\udc80", cast(UnicodeDecodeError, error).end))


class InvalidTextError(ValueError):
    """A text cannot be decoded or parsed. The message gives the location and the cause."""


def read(path: Path) -> str:
    """Read and decode a text file. Raises OSError and InvalidTextError."""
    with path.open("rb") as file:
        return read_stream(file)


def read_stream(stream: BinaryIO) -> str:
    """Read and decode a stream, which may be endless. Raises OSError and InvalidTextError."""
    data = bytearray()
    while chunk := stream.read(1 << 20):
        data += chunk
        if len(data) > MAX_TEXT_BYTES:
            raise InvalidTextError(
                f"it is larger than the limit of {MAX_TEXT_BYTES >> 20} MiB; check its name, or split it"
            )
    return decode_text(bytes(data))


def read_lines(path: Path) -> Iterator[str]:
    """Yield the lines of a file of any size. Raises OSError and InvalidTextError.

    A byte that is not UTF-8 becomes a surrogate, which the error handler `surrogateescape` writes unchanged. Damaged
    UTF-16 and UTF-32 have no such form, and are rejected.
    """
    with path.open("rb") as file:
        encoding = json.detect_encoding(file.peek(4))
        is_utf8 = encoding.startswith("utf-8")
        with io.TextIOWrapper(file, encoding, "surrogateescape" if is_utf8 else _MARK_INVALID) as lines:
            for number, line in enumerate(lines, 1):
                text = line.lstrip("\ufeff")  # Joining files can leave a byte order mark at the start of any line.
                if not is_utf8:
                    reject_invalid_bytes(text, number, encoding)
                yield text


def reject_invalid_bytes(line: str, number: int, encoding: str = "utf-8") -> None:
    """Raise InvalidTextError if a line from `read_lines` has a byte that could not be decoded."""
    if not line.isascii() and (invalid := _INVALID_BYTE.search(line)):
        raise _build_encoding_error(number, invalid.start() + 1, encoding)


def replace_invalid_bytes(text: str) -> str:
    """Return the lines from `read_lines` in a form that can be displayed."""
    return _INVALID_BYTE.sub("\ufffd", text)


def _build_encoding_error(line: int, column: int, encoding: str) -> InvalidTextError:
    return InvalidTextError(f"line {line}, column {column} is not valid {encoding.upper()}; save the file as UTF-8")


def is_binary(head: bytes) -> bool:
    """Return whether the first bytes of a file contain zeros that are not part of valid UTF-16 or UTF-32 text."""
    text = decode_text(head, "replace")
    # The last character may be incomplete.
    return "\0" in text or (b"\0" in head and "\ufffd" in text[:-1])


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode bytes and normalize line endings. Raises InvalidTextError unless `errors` tolerates invalid bytes."""
    encoding = json.detect_encoding(data)
    try:
        text = data.decode(encoding, errors)
    except UnicodeDecodeError as error:
        valid_lines = error.object[: error.start].decode(encoding, "replace").split("\n")
        raise _build_encoding_error(len(valid_lines), len(valid_lines[-1]) + 1, error.encoding) from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def parse_json(text: str) -> Any:
    """Parse a single JSON value. Raises InvalidTextError."""
    with _translate_parser_errors():
        return _JSON_DECODER.decode(text)


def parse_json_lines(text: str) -> list[Any]:
    """Parse one or more JSON values, which need not be one per line. Raises InvalidTextError."""
    values, end = [], 0
    with _translate_parser_errors():
        while start := _NOT_WHITESPACE.search(text, end):
            value, end = _JSON_DECODER.raw_decode(text, start.start())
            values.append(value)
    if not values:
        raise InvalidTextError("the input is empty")
    return values


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a TOML document. Raises InvalidTextError."""
    with _translate_parser_errors():
        return tomllib.loads(text)


@contextmanager
def _translate_parser_errors() -> Iterator[None]:
    try:
        yield
    except (json.JSONDecodeError, tomllib.TOMLDecodeError) as error:
        message = f"{error.msg}: line {error.lineno}, column {error.colno}"
        character = error.doc[error.pos : error.pos + 1]
        if not character.isascii():
            # A typographic quote or a no-break space looks like the character that the parser expects.
            message += f", which has U+{ord(character):04X} {unicodedata.name(character, '')}".rstrip()
        raise InvalidTextError(message) from None
    except RecursionError:
        raise InvalidTextError("brackets are nested too deeply") from None
    except InvalidTextError:
        raise
    except ValueError:
        raise InvalidTextError("a number has too many digits") from None


def _build_dict_rejecting_key_conflicts(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members: dict[str, Any] = {}
    for name, value in pairs:
        if members.setdefault(name, value) != value:
            raise InvalidTextError(f"the key {name!r} appears twice in one object with different values; remove one")
    return members


def _reject_nan_or_infinity(word: str) -> NoReturn:
    raise InvalidTextError(f"{word} is not a valid JSON number")


_JSON_DECODER = json.JSONDecoder(
    object_pairs_hook=_build_dict_rejecting_key_conflicts, parse_constant=_reject_nan_or_infinity
)
