"""Counts the records in an output file, as specified by an output rule of a job template.

    lines         lines that are not blank
    rows:TABLE    rows of a SQLite table, after merging the write-ahead log into the database;
                  append :COLUMN=VALUE to count only matching rows
    npz:ARRAY     length of the first axis of an array in an NPZ file, read from its header
    json:KEY      an integer in a JSON object, at any depth; A.B means key B inside key A

Each method applies to the content of a compressed file.

The functions raise RecordCountError with the reason. They never read a large file into memory in full.
"""

from __future__ import annotations

import ast
import contextlib
import json
import shutil
import sqlite3
import tempfile
import zipfile
import zlib
from collections import deque
from collections.abc import Iterator
from pathlib import Path

from executors.game_records.duplicates import quote_identifier
from executors.storage.compression import DecompressionError, detect_file_compression, read_decompressed

CHUNK_BYTES = 1024 * 1024
MAX_JSON_BYTES = 1024 * 1024
MAX_HEADER_BYTES = 64 * 1024
#: In UTF-16, a newline includes a zero byte.
_BLANK_BYTES = b" \t\r\0"
#: Extensions of compression formats that have no reliable signature.
_UNDETECTABLE_SUFFIXES = (".br", ".lzma", ".zz", ".sz", ".snappy")


class RecordCountError(Exception):
    """A file is incomplete, or does not have the format that its output rule specifies."""


def count_records(path: Path, method: str) -> int:
    """Count a file's records with one of the methods in the module docstring. Raises RecordCountError and OSError."""
    kind, _, argument = method.partition(":")
    match kind:
        case "lines":
            return count_lines(path)
        case "rows":
            with decompress_temporarily(path) as plain_path:
                return count_sqlite_rows(plain_path, argument)
        case "npz":
            with decompress_temporarily(path) as plain_path:
                return count_npz_array_rows(plain_path, argument)
        case "json":
            return read_count_from_json_file(path, argument)
    raise RecordCountError(f"unknown count method {method!r}")


def read_content(path: Path) -> Iterator[bytes]:
    """Yield the content of a plain or compressed file in chunks."""
    compression = detect_file_compression(path)
    if compression is None and path.suffix not in _UNDETECTABLE_SUFFIXES:
        with path.open("rb") as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk
        return
    if compression is None or compression.opener is None:
        format_name = compression.name if compression else path.suffix
        raise RecordCountError(
            f"the compression format {format_name} is not supported; use gzip, xz, bzip2 or zstd, or report the count "
            "with `summary`"
        )
    try:
        yield from read_decompressed(path, compression.opener)
    except DecompressionError as error:
        raise RecordCountError(f"the {compression.name} data is truncated or corrupt ({error})") from error


@contextlib.contextmanager
def decompress_temporarily(path: Path) -> Iterator[Path]:
    """Yield a decompressed copy of a file, or the file itself if it has no supported compression."""
    compression = detect_file_compression(path)
    if compression is None or compression.opener is None:
        yield path
        return
    max_bytes = shutil.disk_usage(path.parent).free // 2
    # The system's temporary directory may be in memory.
    with tempfile.TemporaryDirectory(prefix=".decompressed-", dir=path.parent) as folder:
        plain_path = Path(folder, "content")
        with plain_path.open("wb") as file:
            for chunk in read_content(path):
                if file.tell() + len(chunk) > max_bytes:
                    raise RecordCountError(
                        f"the decompressed file exceeds {max_bytes} bytes, which is half of the free disk space; "
                        "write smaller files"
                    )
                file.write(chunk)
        yield plain_path


def count_lines(path: Path) -> int:
    """Count the lines that are not blank. The last line needs no newline, unless it is an unfinished JSON object."""
    line_count, last_line = 0, b""
    for chunk in read_content(path):
        *lines, last_line = (last_line[:MAX_JSON_BYTES] + chunk).split(b"\n")
        line_count += sum(1 for line in lines if line.strip(_BLANK_BYTES))
    last_line = last_line.strip(_BLANK_BYTES)
    return line_count + (bool(last_line) and not _is_unfinished_json_object(last_line))


def _is_unfinished_json_object(line: bytes) -> bool:
    if not line.startswith(b"{"):
        return False
    if len(line) >= MAX_JSON_BYTES:
        return not line.endswith(b"}")  # Only the ends of such a line have been kept.
    try:
        json.loads(line.decode(errors="replace"))
    except ValueError, RecursionError:
        return True
    return False


def truncate_partial_line(path: Path) -> None:
    """Remove an incomplete last line, such as one left by a killed process.

    A compressed file cannot be shortened, so such a line raises RecordCountError.
    """
    if detect_file_compression(path) is not None:
        last_chunks = deque(read_content(path), maxlen=1)
        if last_chunks and not last_chunks[0].endswith(b"\n"):
            raise RecordCountError("the last line of the compressed file is incomplete")
        return
    with path.open("rb+") as file:
        offset = size = file.seek(0, 2)
        while offset > 0:
            start = max(offset - CHUNK_BYTES, 0)
            file.seek(start)
            end = file.read(offset - start).rfind(b"\n")
            if end >= 0:
                if start + end + 1 < size:
                    file.truncate(start + end + 1)
                return
            offset = start
        file.truncate(0)


def count_sqlite_rows(path: Path, spec: str) -> int:
    """Count the rows of a table, after merging any write-ahead log that a killed process left behind."""
    table, _, condition = spec.partition(":")
    column, _, value = condition.partition("=")
    where_clause = f" WHERE CAST({quote_identifier(column)} AS TEXT) = ?" if column else ""
    try:
        with contextlib.closing(sqlite3.connect(path, timeout=5.0)) as database:
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            database.execute("PRAGMA journal_mode=DELETE")
            query = f"SELECT count(*) FROM {quote_identifier(table)}{where_clause}"  # noqa: S608 - names are quoted
            (row_count,) = database.execute(query, (value,) if column else ()).fetchone()
    except sqlite3.Error as error:
        raise RecordCountError(f"SQLite error: {error}") from error
    return int(row_count)


def count_npz_array_rows(path: Path, array: str) -> int:
    """Return the length of an array's first axis, after verifying the archive's checksums."""
    try:
        with zipfile.ZipFile(path) as archive:
            if (corrupt_member := archive.testzip()) is not None:
                raise RecordCountError(f"the archive member {corrupt_member} is corrupt")
            # Like NumPy, accept a member without the extension, as KataGo writes them.
            with archive.open(array if array in archive.namelist() else f"{array}.npy") as member:
                shape = _parse_npy_shape(member.read(MAX_HEADER_BYTES))
    except KeyError as error:
        raise RecordCountError(f"the archive has no array {array!r}") from error
    # NotImplementedError means an unknown compression method. SyntaxError means that the header is not a literal.
    except (zipfile.BadZipFile, zlib.error, EOFError, NotImplementedError, ValueError, SyntaxError) as error:
        raise RecordCountError(f"invalid NPZ file: {error}") from error
    return shape[0] if shape else 1


def _parse_npy_shape(head: bytes) -> tuple[int, ...]:
    """Parse the shape from an NPY header, which consists of magic bytes, version, length and a Python dict literal."""
    if head[:6] != b"\x93NUMPY" or len(head) < 8:
        raise ValueError("the array does not start with NumPy's magic bytes")
    width = 2 if head[6] == 1 else 4
    length = int.from_bytes(head[8 : 8 + width], "little")
    text = head[8 + width : 8 + width + length].decode("latin-1")
    try:
        shape = ast.literal_eval(text.strip()).get("shape")
    except RecursionError, MemoryError, TypeError, AttributeError:  # Deep nesting causes MemoryError.
        raise ValueError("the array header is not a plain dictionary") from None
    if not isinstance(shape, tuple) or not all(isinstance(n, int) and n >= 0 for n in shape):
        raise ValueError("the array header has no valid shape")
    return shape


def read_count_from_json_file(path: Path, key: str) -> int:
    """Return the non-negative integer stored under `key` in a JSON file."""
    raw = b""
    for chunk in read_content(path):
        raw += chunk
        if len(raw) > MAX_JSON_BYTES:
            raise RecordCountError(f"the JSON file exceeds the limit of {MAX_JSON_BYTES} bytes")
    try:
        numbers = {
            key_path: n
            for key_path, n in _find_nested_integers(json.loads(raw), "")
            if key_path == key or key_path.endswith(f".{key}")
        }
    except ValueError as error:
        raise RecordCountError(f"invalid JSON: {error}") from error
    except RecursionError:
        raise RecordCountError("the JSON is nested too deeply") from None
    depth = min((key_path.count(".") for key_path in numbers), default=0)
    shallowest = [key_path for key_path in numbers if key_path.count(".") == depth]
    if not shallowest:
        raise RecordCountError(f"the JSON has no non-negative integer under {key!r}")
    if len(shallowest) > 1 and key not in numbers:
        raise RecordCountError(f"the key {key!r} is ambiguous; specify one of: {', '.join(shallowest[:5])}")
    return numbers[key if key in numbers else shallowest[0]]


def _find_nested_integers(value: object, key_path: str) -> Iterator[tuple[str, int]]:
    """Yield (dotted path, value) for each non-negative integer in nested JSON objects."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from _find_nested_integers(inner, f"{key_path}.{name}" if key_path else name)
    elif isinstance(value, float) and value.is_integer() and value >= 0:
        yield key_path, int(value)
    elif isinstance(value, int) and not isinstance(value, bool) and value >= 0:
        yield key_path, value
