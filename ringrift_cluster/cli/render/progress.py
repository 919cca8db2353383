"""Shows the current step of a long operation without leaving lines behind."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ringrift_cluster.cli.render.format import escape_to_one_line
from ringrift_cluster.cli.render.live_area import LIVE_AREA

BAR_WIDTH = 30


@contextmanager
def show_progress(*first_lines: str) -> Iterator[Callable[..., None]]:
    """Show temporary lines if stderr is a terminal, and yield a function that replaces them."""
    owner = object()

    def replace_lines(*lines: str) -> None:
        LIVE_AREA.set_lines(owner, [escape_to_one_line(line) for line in lines], sys.stderr)

    replace_lines(*first_lines)
    try:
        yield replace_lines
    finally:
        replace_lines()


def format_progress_bar(done: int, total: int, width: int = BAR_WIDTH) -> str:
    share = min(done / max(total, 1), 1)
    return f"[{'#' * round(width * share):{width}}] {share:4.0%}"
