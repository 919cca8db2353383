"""Recognizes compressed files by their first bytes, and decompresses the formats of the standard library."""

from __future__ import annotations

import bz2
import gzip
import lzma
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from io import BufferedIOBase
from pathlib import Path
from typing import Any

#: The number of bytes that `detect_compression` needs.
SIGNATURE_BYTES = 6
_CHUNK_BYTES = 1024 * 1024


class DecompressionError(Exception):
    """Compressed data is truncated or corrupt."""


@dataclass(frozen=True)
class Compression:
    """A compression format."""

    name: str
    signatures: tuple[bytes, ...]
    #: The command with which a user decompresses a file.
    command: str
    #: Opens a path or a binary file for reading its decompressed content. None if the standard library cannot.
    opener: Callable[[Any], BufferedIOBase] | None = None


# pzstd starts a file with a skippable frame.
ZSTANDARD = Compression("Zstandard", (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18"), "zstd -d")
_COMPRESSIONS = (
    Compression("gzip", (b"\x1f\x8b",), "gzip -d", gzip.open),
    Compression("xz", (b"\xfd7zXZ\0",), "xz -d", lzma.LZMAFile),
    Compression("bzip2", tuple(b"BZh%d" % level for level in range(1, 10)), "bzip2 -d", bz2.BZ2File),
    ZSTANDARD,
    Compression("ZIP", (b"PK\x03\x04",), "unzip"),
    Compression("LZ4", (b"\x04\x22\x4d\x18",), "lz4 -d"),
    Compression("7-Zip", (b"7z\xbc\xaf\x27\x1c",), "7z x"),
)


def detect_compression(head: bytes) -> Compression | None:
    """Return the format of a file that starts with these bytes, or None if the file is not compressed."""
    return next((compression for compression in _COMPRESSIONS if head.startswith(compression.signatures)), None)


def read_decompressed(path: Path, opener: Callable[[Path], BufferedIOBase]) -> Iterator[bytes]:
    """Yield the decompressed content of a file in chunks. Raises DecompressionError and OSError."""
    try:
        with opener(path) as source:
            while chunk := source.read(_CHUNK_BYTES):
                yield chunk
    except (EOFError, zlib.error, lzma.LZMAError) as error:
        raise DecompressionError(str(error)) from error
    except OSError as error:
        # gzip and bz2 report invalid data as an OSError without an error number.
        if error.errno is not None:
            raise
        raise DecompressionError(str(error)) from error
