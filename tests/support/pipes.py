"""Named pipes as the destinations of commands that run in the test's own thread."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def named_pipe(path: Path) -> Iterator[Callable[[], bytes]]:
    """Create a pipe with a reader, and yield a function that returns what has arrived, which must fit in 64 KiB."""
    os.mkfifo(path)
    with os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        yield reader.read
    assert path.is_fifo()
