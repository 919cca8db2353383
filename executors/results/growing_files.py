"""Counts the lines of a plain or compressed file while a program is writing it."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import BinaryIO

from executors.storage.compression import (
    DAMAGED_DATA_ERRORS,
    SIGNATURE_BYTES,
    Compression,
    Decompressor,
    detect_compression,
)

_CHUNK_BYTES = 64 * 1024


class GrowingLineCount:
    """Reads only the bytes that were added since the last update."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._restart()

    def _restart(self) -> None:
        self._offset = 0
        self._line_count = 0
        #: Exists only within a stream, so that a finished file needs no memory.
        self._decompressor: Decompressor | None = None
        #: Zstandard reports an error after repeated calls without input or output.
        self._may_have_buffered_content = False

    def update_count(self, max_bytes: int) -> int:
        """Read about `max_bytes` more content at most, and return the number of complete lines so far. Blocks."""
        # A damaged file is reported when the job's outputs are collected.
        with contextlib.suppress(OSError, *DAMAGED_DATA_ERRORS), self._path.open("rb") as file:
            # The format is certain only when the whole signature has been written.
            if file.seek(0, os.SEEK_END) < self._offset or self._offset < SIGNATURE_BYTES:
                self._restart()
            file.seek(0)
            compression = detect_compression(file.read(SIGNATURE_BYTES))
            file.seek(self._offset)
            while max_bytes > 0:
                content = self._decompress_chunk(file, compression) if compression else file.read(_CHUNK_BYTES)
                self._offset = file.tell()
                if not content:
                    break
                self._line_count += content.count(b"\n")
                max_bytes -= len(content)
        return self._line_count

    def _decompress_chunk(self, file: BinaryIO, compression: Compression) -> bytes:
        """Return the next content, which is empty at the current end of the file."""
        if compression.create_decompressor is None:
            return b""
        while True:
            decompressor = self._decompressor or compression.create_decompressor()
            content = decompressor.decompress(b"", _CHUNK_BYTES) if self._may_have_buffered_content else b""
            if not content and not decompressor.eof:
                data = file.read(_CHUNK_BYTES)
                if not data:
                    self._may_have_buffered_content = False
                    return b""
                content = decompressor.decompress(data, _CHUNK_BYTES)
            self._decompressor = None if decompressor.eof else decompressor
            self._may_have_buffered_content = bool(content) and not decompressor.eof
            if decompressor.eof:
                file.seek(-len(decompressor.unused_data), os.SEEK_CUR)  # Another stream may follow.
            if content:
                return content
