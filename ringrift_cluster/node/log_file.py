"""Limits the size of `node.log`, to which `train` and `fleet` redirect the output of a node."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import TextIO

LOG_FILE = "node.log"
MAX_LOG_BYTES = 64 << 20


def find_log_file(stream: TextIO, folders: Iterable[Path]) -> Path | None:
    """Return the `node.log` in one of these directories to which a stream writes, if there is one."""
    for folder in folders:
        path = (folder / LOG_FILE).absolute()
        with suppress(OSError):
            if os.path.samestat(path.lstat(), os.fstat(stream.fileno())):
                return path
    return None


class RotatingStreamHandler(logging.StreamHandler[TextIO]):
    """Renames a full log to `node.log.1`.

    Unlike `RotatingFileHandler`, it redirects the stream's file descriptor, so that the output of a crash also reaches
    the new file.
    """

    def __init__(self, stream: TextIO, path: Path) -> None:
        super().__init__(stream)
        self._path = path

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(OSError):  # On a full disk, the next record tries again.
            status = os.fstat(self.stream.fileno())
            if status.st_size >= MAX_LOG_BYTES:
                self._start_new_file(status.st_mode)
        super().emit(record)

    def _start_new_file(self, mode: int) -> None:
        new_path = self._path.with_suffix(".new")
        descriptor = os.open(new_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, mode)
        try:
            with suppress(FileNotFoundError):  # A user has deleted the log.
                self._path.replace(f"{self._path}.1")
            new_path.replace(self._path)
            os.dup2(descriptor, self.stream.fileno())
        finally:
            os.close(descriptor)
