"""Identifies the format of a game file from its content, and finds the output rule that describes such files."""

from __future__ import annotations

import re
import stat
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path, PurePath

from executors.storage.compression import DecompressionError, detect_compression, read_decompressed
from executors.text import files as text_files
from statemachine.settings.templates import OutputRule

#: Number of bytes to read from the start of a file to detect its format.
HEAD_BYTES = 4096
JSON_SUFFIXES = (".jsonl", ".ndjson", ".json")
#: Text formats that have no header, so that a file can be split between two games.
STREAM_SUFFIXES = (".jsonl", ".ndjson", ".pgn", ".sgf", ".sgfs", ".epd", ".txt")
COMPRESSED_SUFFIXES = (".gz", ".bz2", ".xz", ".zst")
#: The start of a JSON object or array, unlike a PGN tag, or an object that follows a truncated first line.
_JSON_START = re.compile(r'\s*(?:\{|\[\s*(?:[-\d"\[\]{]|$)|[^\n]*\n\{")')


class GameImportError(Exception):
    """A file cannot be imported. The message gives the reason and has no final period."""


class GameFileFormat(StrEnum):
    SQLITE = "a SQLite database"
    ZIP = "a ZIP or NPZ archive"
    JSON = "JSON"
    TEXT = "text other than JSON"
    BINARY = "binary data"


_FORMAT_BY_SUFFIX = {
    **dict.fromkeys(JSON_SUFFIXES, GameFileFormat.JSON),
    **dict.fromkeys((".pgn", ".sgf", ".sgfs", ".epd"), GameFileFormat.TEXT),
    **dict.fromkeys((".sqlite", ".sqlite3"), GameFileFormat.SQLITE),
    ".npz": GameFileFormat.ZIP,
}


def read_first_bytes(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(HEAD_BYTES)


def describe_unusable_file_type(path: Path) -> str:
    """Return why a pipe or a device cannot be imported, or "". An import reads the start of a file several times."""
    try:
        mode = path.stat().st_mode
    except OSError:
        return ""  # Opening the file reports the same error.
    if stat.S_ISREG(mode) or stat.S_ISDIR(mode):
        return ""
    return "pipes and devices cannot be imported; save the games to a file, and add that file"


def describe_unusable_content(head: bytes) -> str:
    """Return the reason why a file that starts with these bytes cannot hold games or a model, or ""."""
    if not head.strip() and len(head) < HEAD_BYTES:
        return "the file is empty"
    if head.startswith(b"version https://git-lfs.github.com/spec/"):
        return "the file is a Git LFS pointer; run `git lfs pull` to download its content"
    return ""


def detect_format(head: bytes) -> GameFileFormat:
    if head.startswith(b"SQLite format 3\0"):
        return GameFileFormat.SQLITE
    if head.startswith(b"PK\x03\x04"):
        return GameFileFormat.ZIP
    if text_files.is_binary(head):
        return GameFileFormat.BINARY
    text = text_files.decode_text(head, "replace")
    return GameFileFormat.JSON if _JSON_START.match(text) else GameFileFormat.TEXT


def decompress(path: Path, head: bytes, folder: Path, max_bytes: int) -> Path:
    """Return a decompressed copy of a file in `folder`, or the file itself if it is not compressed."""
    compression = detect_compression(head)
    if compression is None or compression.opener is None:
        return path
    copy = folder / "decompressed" / (path.stem if path.suffix.lower() in COMPRESSED_SUFFIXES else path.name)
    copy.parent.mkdir(exist_ok=True)
    try:
        with copy.open("wb") as output:
            for chunk in read_decompressed(path, compression.opener):
                output.write(chunk)
                check_file_size_limit(output.tell(), max_bytes, "the decompressed file")
    except DecompressionError as error:
        raise GameImportError(f"cannot decompress the file: {error}") from error
    return copy


def check_file_size_limit(size: int, max_bytes: int, subject: str = "the file") -> None:
    if size > max_bytes:
        raise GameImportError(f"{subject} exceeds the limit of {max_bytes:,} bytes; split the file")


def get_output_rule_extension(rule: OutputRule) -> str:
    """Return the extension that all files of a rule have, in lower case, or "" if the pattern leaves it open."""
    suffix = PurePath(rule.glob).suffix.lower()
    return "" if {*"*?[]"} & {*suffix} else suffix


def infer_output_rule_format(rule: OutputRule) -> GameFileFormat | None:
    """Return the format of a rule's files, if its count method or its extension implies one."""
    by_method = {"rows": GameFileFormat.SQLITE, "npz": GameFileFormat.ZIP, "json": GameFileFormat.JSON}
    return by_method.get(rule.count.partition(":")[0]) or _FORMAT_BY_SUFFIX.get(get_output_rule_extension(rule))


def find_output_rule_for_file(name: str, file_format: GameFileFormat, rules: Sequence[OutputRule]) -> OutputRule | None:
    """Return the rule that describes files like this one, or None. A matching name is preferred."""

    def has_suffix(rule: OutputRule) -> bool:
        return name.lower().endswith(get_output_rule_extension(rule))

    def matches_file_format(rule: OutputRule) -> bool:
        expected = infer_output_rule_format(rule)
        if expected is None:
            return has_suffix(rule) and (
                rule.count != "lines" or file_format in (GameFileFormat.JSON, GameFileFormat.TEXT)
            )
        # The content identifies the other formats, but does not distinguish PGN from SGF, for example.
        return expected is file_format and (has_suffix(rule) or expected is not GameFileFormat.TEXT)

    def rank_by_name_match(rule: OutputRule) -> tuple[bool, bool]:
        return PurePath(name).match(PurePath(rule.glob).name or "*"), has_suffix(rule)

    return max(filter(matches_file_format, rules), key=rank_by_name_match, default=None)
