"""Searches a job's log as it is displayed, which is without escape codes and the earlier states of redrawn lines.

Rendering is much slower than a search for bytes, so only the lines that may contain the text are rendered.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import accumulate, islice

from executors.process.log_files import StoredLog
from executors.text.log_gaps import format_gap_marker, is_gap_marker
from executors.text.terminal import render_final_text

MAX_RESULT_CHARS = 1024 * 1024
LIMIT_NOTE = "[ringrift: earlier matches are omitted, because a result is limited to 1 MiB; narrow the search]\n"
#: A block is small, because the node's other threads wait for the interpreter lock while it is filtered.
BLOCK_BYTES = 128 * 1024

_ASCII = bytes(range(128))
_LOWER_CASE = bytes(range(256)).lower()
_IGNORED_BYTES = bytes([*range(32), *range(127, 256)]).replace(b"\n", b"")
#: U+009B and each character that folds to ASCII have one of these bytes, unlike the blocks of a progress bar.
_BYTES_OF_SPECIAL_CHARACTERS = b"\xc2\xc3\xc4\xc5\xc7\xe1\xef\xaa"
#: The escape codes that never display a character: all cursor and color codes, except for moves to the right.
_INVISIBLE_CODES = re.compile(rb"\x1b\[[0-9;?]*+[ABD-FH-Za-z]")
_BACKSPACES_BEFORE_REDRAW = re.compile(rb"\x08\x08*+\r")


def search_log(log: StoredLog, text: str, max_lines: int) -> str:
    """Return the last lines that contain `text`, ignoring case. LIMIT_NOTE precedes a result that was cut."""
    matches: list[str] = []
    size = 0
    for line in islice(_find_lines_backwards(log, text.casefold()), max_lines):
        size += len(line) + 1
        if size > MAX_RESULT_CHARS:
            matches.append(LIMIT_NOTE)
            break
        matches.append(f"{line}\n")
    return "".join(reversed(matches))


def _find_lines_backwards(log: StoredLog, needle: str) -> Iterator[str]:
    needle_filter = _NeedleFilter(needle)
    for block in _read_blocks_backwards(log):
        if is_gap_marker(block):
            yield block.decode().strip()  # The discarded output may have contained the text.
        elif candidates := needle_filter.select_lines(block):
            lines = render_final_text(candidates.decode("utf-8", "replace")).split("\n")
            yield from (line for line in reversed(lines) if needle in line.casefold())


class _NeedleFilter:
    """Rules out the lines that cannot display a case-folded text, without any Python code per line."""

    def __init__(self, needle: str) -> None:
        self._ascii_part = needle.encode().translate(None, _IGNORED_BYTES)
        # Any invalid byte is displayed as the replacement character.
        self._other_characters = {character for character in needle if not character.isascii()} - {"\ufffd"}

    def select_lines(self, block: bytes) -> bytes:
        """Return the lines that may display the text, which are all lines if only rendering can tell."""
        output = _remove_invisible_codes(block)
        if b"\x1b" in output or (b"\x08" in output and b"\x08" in _BACKSPACES_BEFORE_REDRAW.sub(b"", output)):
            return block
        other_text = ""
        if self._other_characters or any(byte in output for byte in _BYTES_OF_SPECIAL_CHARACTERS):
            other_text = output.translate(None, _ASCII).decode("utf-8", "ignore").casefold()
        # U+009B starts an escape code, and a few letters fold to ASCII, such as the German sharp s.
        if "\x9b" in other_text or other_text.encode("ascii", "ignore"):
            return block
        if not all(character in other_text for character in self._other_characters):
            return b""
        if not self._ascii_part:
            return block
        *texts_before_matches, _ = output.translate(_LOWER_CASE, _IGNORED_BYTES).split(self._ascii_part)
        line_numbers = dict.fromkeys(accumulate(text.count(b"\n") for text in texts_before_matches))
        lines = block.split(b"\n", max(line_numbers) + 1) if line_numbers else []
        return b"\n".join(lines[number] for number in line_numbers)


def _remove_invisible_codes(output: bytes) -> bytes:
    # Most logs repeat a few codes, which `replace` removes twice as fast as a regular expression.
    for _ in range(4):
        if b"\x1b" not in output or not (code := _INVISIBLE_CODES.search(output)):
            return output
        output = output.replace(code[0], b"")
    return _INVISIBLE_CODES.sub(b"", output)


def _read_blocks_backwards(log: StoredLog) -> Iterator[bytes]:
    """Yield blocks that start with a line, unless that line is too long for a result, and a marker for each gap."""
    position, line_end = log.end, b""
    for segment_start, segment_end, _ in (*reversed(log.segments), (log.start, log.start, 0)):
        if segment_end < position:
            yield line_end
            if segment_end >= 0:
                yield format_gap_marker(segment_end, position)
            position, line_end = segment_end, b""
        while position > segment_start:
            start = max(position - BLOCK_BYTES, segment_start)
            data = log.read(start, position - start)[1] + line_end
            position = start
            split_at = data.find(b"\n") + 1 or len(data)
            if split_at > MAX_RESULT_CHARS // 2:
                split_at = 0
            line_end = data[:split_at]
            yield data[split_at:]
    yield line_end
