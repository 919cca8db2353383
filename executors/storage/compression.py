"""Recognizes compressed files by their first bytes, and decompresses gzip, xz, bzip2 and Zstandard."""

from __future__ import annotations

import bz2
import gzip
import lzma
import zlib
from collections.abc import Callable, Iterator
from compression import zstd as zstd
from dataclasses import dataclass
from functools import partial
from io import BufferedIOBase
from pathlib import Path
from typing import Any, Protocol

#: The number of bytes that `detect_compression` needs.
SIGNATURE_BYTES = 6
_CHUNK_BYTES = 1024 * 1024
#: The errors for truncated or corrupt data. gzip and bz2 also raise an OSError without an error number.
DAMAGED_DATA_ERRORS = (EOFError, zlib.error, lzma.LZMAError, zstd.ZstdError)
#: Accept the files of `zstd --long=31`. A reader needs only the window that the file's writer also had in memory.
_ZSTD_OPTIONS: dict[int, int] = {zstd.DecompressionParameter.window_log_max: 31}


class DecompressionError(Exception):
    """Compressed data is truncated or corrupt."""


class Decompressor(Protocol):
    """Decompresses one stream incrementally, and keeps the input that it has not processed yet."""

    @property
    def eof(self) -> bool: ...

    @property
    def unused_data(self) -> bytes: ...

    def decompress(self, data: bytes, max_length: int) -> bytes: ...


class _GzipDecompressor:
    """Adapts zlib, which returns unprocessed input to its caller."""

    def __init__(self) -> None:
        self._stream = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)

    @property
    def eof(self) -> bool:
        return self._stream.eof

    @property
    def unused_data(self) -> bytes:
        return self._stream.unused_data

    def decompress(self, data: bytes, max_length: int) -> bytes:
        return self._stream.decompress(self._stream.unconsumed_tail + data, max_length)


@dataclass(frozen=True)
class Compression:
    """A compression format."""

    name: str
    signatures: tuple[bytes, ...]
    #: The command with which a user decompresses a file.
    command: str
    #: Opens a path or a binary file for reading its decompressed content. None if the format is not supported.
    opener: Callable[[Any], BufferedIOBase] | None = None
    create_decompressor: Callable[[], Decompressor] | None = None


_COMPRESSIONS = (
    Compression("gzip", (b"\x1f\x8b",), "gzip -d", gzip.open, _GzipDecompressor),
    Compression("xz", (b"\xfd7zXZ\0",), "xz -d", lzma.LZMAFile, lzma.LZMADecompressor),
    Compression(
        "bzip2", tuple(b"BZh%d" % level for level in range(1, 10)), "bzip2 -d", bz2.BZ2File, bz2.BZ2Decompressor
    ),
    Compression(
        "Zstandard",
        (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18"),  # pzstd starts a file with a skippable frame.
        "zstd -d",
        partial(zstd.ZstdFile, options=_ZSTD_OPTIONS),
        partial(zstd.ZstdDecompressor, options=_ZSTD_OPTIONS),
    ),
    Compression("ZIP", (b"PK\x03\x04",), "unzip"),
    Compression("LZ4", (b"\x04\x22\x4d\x18",), "lz4 -d"),
    Compression("lzip", (b"LZIP\x01",), "lzip -d"),
    Compression("compress", (b"\x1f\x9d",), "uncompress"),
    Compression("7-Zip", (b"7z\xbc\xaf\x27\x1c",), "7z x"),
)


def detect_compression(head: bytes) -> Compression | None:
    """Return the format of a file that starts with these bytes, or None if the file is not compressed."""
    return next((compression for compression in _COMPRESSIONS if head.startswith(compression.signatures)), None)


def detect_file_compression(path: Path) -> Compression | None:
    with path.open("rb") as file:
        return detect_compression(file.read(SIGNATURE_BYTES))


def read_decompressed(path: Path, opener: Callable[[Path], BufferedIOBase]) -> Iterator[bytes]:
    """Yield the decompressed content of a file in chunks. Raises DecompressionError and OSError."""
    try:
        with opener(path) as source:
            while chunk := source.read(_CHUNK_BYTES):
                yield chunk
    except DAMAGED_DATA_ERRORS as error:
        raise DecompressionError(str(error)) from error
    except OSError as error:
        if error.errno is not None:
            raise
        raise DecompressionError(str(error)) from error
