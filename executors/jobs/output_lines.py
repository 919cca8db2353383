"""Reads the lines of a job's output that can hold its result, progress or losses, however much else the job prints."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from pathlib import Path

from executors.process import log_files
from executors.text import terminal

#: Older output is searched in blocks of this size, because other threads cannot run during one search.
BLOCK_BYTES = 1024 * 1024


def read_output_since(
    folder: Path,
    stream: str,
    offset: int | None,
    keywords: Iterable[str],
    window_bytes: int,
    *,
    has_ended: bool = False,
    omitted_bytes: int = 0,
) -> tuple[bytes, int]:
    """Return the output from `offset` on, or all of it for None, and the offset at which the next call continues.

    The last `window_bytes` are returned whole. Of older and of discarded output, only the lines with a keyword are
    returned. An unfinished last line is left for the next call, unless the job `has_ended`. The last `omitted_bytes`
    of the output are ignored.
    """
    encoded_keywords = [keyword.encode().lower() for keyword in keywords]
    parts = []
    with log_files.StoredLog(str(folder), stream) as log:
        end = log.end - omitted_bytes
        position = log.start if offset is None else offset
        if position > log.end:
            position = 0  # A log that the program writes directly can be truncated.
        unfinished_line = b""
        while position < end:
            start, data = log.read(position, BLOCK_BYTES)
            if start > position or not data:
                parts += _read_excerpt_lines(folder, stream, position - len(unfinished_line), min(start, end))
                position, unfinished_line = max(start, position + 1), b""
                continue
            data = data[: end - start]
            position = start + len(data)
            lines, unfinished_line = _split_off_unfinished_line(unfinished_line + data)
            older_bytes = max(end - window_bytes - (position - len(unfinished_line) - len(lines)), 0)
            parts += _select_from_older_lines(lines, older_bytes, encoded_keywords)
    if has_ended:
        return b"".join([*parts, unfinished_line]), position
    # A progress bar can also be redrawn with an escape code.
    redrawn_bytes = terminal.count_bytes_of_complete_lines(unfinished_line)
    return b"".join([*parts, unfinished_line[:redrawn_bytes]]), position - len(unfinished_line) + redrawn_bytes


def iter_output_newest_first(folder: Path, stream: str, keywords: Iterable[str]) -> Generator[bytes]:
    """Yield a finished job's output in blocks of whole lines, from the last block to the first.

    All stored lines are yielded, and of discarded output the last lines with each keyword. No line is yielded if a
    later one with the same keyword is unknown, so the first match of a pattern is the last one that the job printed.
    """
    with log_files.StoredLog(str(folder), stream) as log:
        position = log.end
        for start, end, _ in [*reversed(log.segments), (log.start, log.start, -1)]:
            is_before_gap = end < position
            if is_before_gap and position > 0:
                lines, is_complete = _read_last_excerpt_lines(folder, stream, keywords, end, position)
                yield lines
                if not is_complete:
                    return
            yield from _iter_segment_newest_first(log, start, end, is_last_line_cut=is_before_gap)
            position = start


def _iter_segment_newest_first(
    log: log_files.StoredLog, start: int, end: int, *, is_last_line_cut: bool
) -> Iterator[bytes]:
    while end > start:
        block_start = max(end - BLOCK_BYTES, start)
        _, block = log.read(block_start, end - block_start)
        first_line_bytes = block.find(b"\n", 0, -1) + 1 if block_start > start else 0
        lines = block[first_line_bytes:]
        yield _split_off_unfinished_line(lines)[0] if is_last_line_cut else lines
        end, is_last_line_cut = block_start + first_line_bytes, False


def _read_last_excerpt_lines(
    folder: Path, stream: str, keywords: Iterable[str], start: int, end: int
) -> tuple[bytes, bool]:
    """Return those lines of a gap that are among a keyword's last ones, and whether the excerpt lacks no line."""
    excerpt = log_files.decode_excerpt(log_files.read_excerpt(str(folder), stream))
    last_lines: set[tuple[int, bytes]] = set()
    line_counts = []
    for keyword in keywords:
        lines = [(offset, line) for offset, line in excerpt if keyword.encode().lower() in line.lower()]
        last_lines.update(lines[-log_files.UNSAMPLED_LINES :])
        line_counts.append(len(lines))
    text = b"".join(line + b"\n" for offset, line in sorted(last_lines) if start <= offset + len(line) < end)
    return text, bool(line_counts) and max(line_counts) <= log_files.UNSAMPLED_LINES


def has_discarded_output(folder: Path) -> bool:
    for stream in ("stdout", "stderr"):
        with log_files.StoredLog(str(folder), stream) as log:
            if sum(end - start for start, end, _ in log.segments) < log.end - log.start:
                return True
    return False


def _split_off_unfinished_line(data: bytes) -> tuple[bytes, bytes]:
    end = max(data.rfind(b"\n"), data.rfind(b"\r")) + 1
    # Only the end of an endless line is kept, so that it cannot fill the memory.
    return data[:end], data[end:][-BLOCK_BYTES:]


def _select_from_older_lines(lines: bytes, older_bytes: int, keywords: list[bytes]) -> list[bytes]:
    """Return the lines, but of those that end within the first `older_bytes` only the ones with a keyword."""
    older_lines, _ = _split_off_unfinished_line(lines[:older_bytes])
    selected_lines = [line + b"\n" for _, line in log_files.select_lines(older_lines, keywords)]
    return [*selected_lines, lines[len(older_lines) :]]


def _read_excerpt_lines(folder: Path, stream: str, start: int, end: int) -> list[bytes]:
    excerpt = log_files.decode_excerpt(log_files.read_excerpt(str(folder), stream))
    return [line + b"\n" for offset, line in excerpt if start <= offset and offset + len(line) < end]
