"""How much is in a file, as the rule of a template counts it.

    lines         complete lines
    rows:TABLE    rows of a SQLite table, after its write-ahead log was merged into the file;
                  with :COLUMN=VALUE those of them that have this value
    npz:ARRAY     the first axis of an array of an NPZ file, from its header
    json:KEY      a whole number in a JSON object, at any depth; A.B is the B in an A

The functions raise Uncountable with the reason; none reads a whole file into memory.
"""

from __future__ import annotations

import ast
import contextlib
import json
import sqlite3
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path

from executors.game_records.duplicates import quoted

CHUNK_BYTES = 1024 * 1024
MAX_JSON_BYTES = 1024 * 1024
MAX_HEADER_BYTES = 64 * 1024


class Uncountable(Exception):  # noqa: N818
    """A file has another format than its rule says, or is incomplete."""


def count(path: Path, how: str) -> int:
    """Count in a file as a rule says (see above). Raises Uncountable and OSError."""
    kind, _, what = how.partition(":")
    match kind:
        case "lines":
            return count_lines(path)
        case "rows":
            return count_rows(path, what)
        case "npz":
            return count_axis(path, what)
        case "json":
            return read_number(path, what)
    raise Uncountable(f"{how!r} is no way to count")


def count_lines(path: Path) -> int:
    """Complete lines; a last line without a newline does not count."""
    total = 0
    with path.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            total += chunk.count(b"\n")
    return total


def cut_torn_line(path: Path) -> None:
    """Remove an incomplete last line, which a killed program leaves."""
    with path.open("rb+") as file:
        at = size = file.seek(0, 2)
        while at > 0:
            start = max(at - CHUNK_BYTES, 0)
            file.seek(start)
            end = file.read(at - start).rfind(b"\n")
            if end >= 0:
                if start + end + 1 < size:
                    file.truncate(start + end + 1)
                return
            at = start
        file.truncate(0)


def count_rows(path: Path, what: str) -> int:
    """Rows of a table. The write-ahead log that a killed program leaves is merged into the file first."""
    table, _, condition = what.partition(":")
    column, _, wanted = condition.partition("=")
    which = f" WHERE CAST({quoted(column)} AS TEXT) = ?" if column else ""
    try:
        with contextlib.closing(sqlite3.connect(path, timeout=5.0)) as database:
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            database.execute("PRAGMA journal_mode=DELETE")
            query = f"SELECT count(*) FROM {quoted(table)}{which}"  # noqa: S608 - names are quoted
            (found,) = database.execute(query, (wanted,) if column else ()).fetchone()
    except sqlite3.Error as error:
        raise Uncountable(f"SQLite says: {error}") from error
    return int(found)


def count_axis(path: Path, array: str) -> int:
    """The length of an array's first axis. The checksums of the archive are verified."""
    try:
        with zipfile.ZipFile(path) as archive:
            if (torn := archive.testzip()) is not None:
                raise Uncountable(f"its member {torn} is torn")
            with archive.open(f"{array}.npy") as member:
                shape = _shape(member.read(MAX_HEADER_BYTES))
    except KeyError as error:
        raise Uncountable(f"it has no array {array!r}") from error
    # NotImplementedError: unknown compression; SyntaxError: the header is no literal.
    except (zipfile.BadZipFile, zlib.error, EOFError, NotImplementedError, ValueError, SyntaxError) as error:
        raise Uncountable(f"it is no NPZ file: {error}") from error
    return shape[0] if shape else 1


def _shape(head: bytes) -> tuple[int, ...]:
    """The shape in an NPY header: magic, version, length, a Python dict as text."""
    if head[:6] != b"\x93NUMPY" or len(head) < 8:
        raise ValueError("an array without NumPy's magic bytes")
    width = 2 if head[6] == 1 else 4
    length = int.from_bytes(head[8 : 8 + width], "little")
    text = head[8 + width : 8 + width + length].decode("latin-1")
    try:
        shape = ast.literal_eval(text.strip()).get("shape")
    except (RecursionError, MemoryError, TypeError, AttributeError):  # the parser raises MemoryError for deep nesting
        raise ValueError("an array whose header is not a plain dictionary") from None
    if not isinstance(shape, tuple) or not all(isinstance(n, int) and n >= 0 for n in shape):
        raise ValueError("an array without a shape")
    return shape


def read_number(path: Path, key: str) -> int:
    """A whole number in a JSON object."""
    with path.open("rb") as file:
        raw = file.read(MAX_JSON_BYTES + 1)
    if len(raw) > MAX_JSON_BYTES:
        raise Uncountable(f"it is larger than the {MAX_JSON_BYTES} bytes that are read")
    try:
        numbers = {where: n for where, n in _numbers(json.loads(raw), "") if where == key or where.endswith(f".{key}")}
    except ValueError as error:
        raise Uncountable(f"it is no JSON: {error}") from error
    except RecursionError:
        raise Uncountable("its JSON is nested too deeply") from None
    depth = min((where.count(".") for where in numbers), default=0)
    highest = [where for where in numbers if where.count(".") == depth]
    if not highest:
        raise Uncountable(f"it holds no whole number under {key!r}")
    if len(highest) > 1 and key not in numbers:
        raise Uncountable(f"it holds {key!r} in several places; say which: {', '.join(highest[:5])}")
    return numbers[key if key in numbers else highest[0]]


def _numbers(value: object, where: str) -> Iterator[tuple[str, int]]:
    """The counts in nested JSON objects, with the dotted path of each."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from _numbers(inner, f"{where}.{name}" if where else name)
    elif isinstance(value, float) and value.is_integer() and value >= 0:
        yield where, int(value)
    elif isinstance(value, int) and not isinstance(value, bool) and value >= 0:
        yield where, value
