"""The files that hold a job's stdout or stderr. The shim imports this module, so its rules apply here too.

    STREAM.OFFSET.log    a segment: the output from byte OFFSET on; the first one grows to the log's limit
    STREAM.log           a link to the newest segment, or the whole output of a log that has no segments
    STREAM.excerpt       lines of the discarded output that contain a keyword, each preceded by its offset
    STREAM.hole          the number of discarded bytes at the start of a log that has no segments; see `direct_log`
    STREAM.log.1         the older part of a log that `direct_log`, or a shim of release 0.5.0 or earlier, has truncated

An offset counts all bytes of the output, including discarded ones. Bytes that no segment holds form a gap. A segment
never changes its offset, so readers need no lock.

The shim copies a pipe with a delay, so it creates the link only after the job's processes have ended. A program that
reads its own log then fails, instead of missing the last lines.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH105, PTH110, PTH114, PTH123, PTH208, PTH211

from __future__ import annotations

import os
import stat

#: A log that has exceeded its size limit discards one of this many parts at a time.
SEGMENTS_PER_LOG = 4
#: A keyword selects about this many lines of one block of output. More matching lines are sampled evenly.
MAX_LINES_PER_KEYWORD = 500
#: The last lines with a keyword are never left out of a sample, so only these can be the last match of a pattern.
UNSAMPLED_LINES = 20
#: Only this much of a line is searched and selected. Patterns match even less of a line.
MAX_LINE_BYTES = 2048
#: The size limit of an excerpt, which must fit into one response of an SSH host.
MAX_EXCERPT_BYTES = 384 * 1024


def compute_retained_bytes(max_bytes: int) -> int:
    """Return how much of its newest output a log keeps when it discards older output."""
    return max_bytes - max_bytes // SEGMENTS_PER_LOG


def build_segment_path(job_dir: str, stream: str, offset: int) -> str:
    return f"{job_dir}/{stream}.{offset}.log"


def build_excerpt_path(job_dir: str, stream: str) -> str:
    return f"{job_dir}/{stream}.excerpt"


def open_for_reading(path: str, flags: int = 0) -> int | None:
    """Open a regular file, or return None. A job can replace the files in its directory, even with a named pipe."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | flags)
    except OSError:
        return None
    if stat.S_ISREG(os.fstat(descriptor).st_mode):
        return descriptor
    os.close(descriptor)
    return None


def open_segment_for_appending(job_dir: str, stream: str, offset: int) -> int:
    """Open or create a segment of a log. Raises OSError."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NONBLOCK
    return os.open(build_segment_path(job_dir, stream, offset), flags, 0o640)


def find_newest_file(job_dir: str, stream: str) -> str:
    """Return the path of the file to which a log's next output goes."""
    offsets = _list_segment_offsets(job_dir, stream)
    return build_segment_path(job_dir, stream, offsets[-1]) if offsets else f"{job_dir}/{stream}.log"


def link_newest_segment(job_dir: str, stream: str, offset: int) -> None:
    """Point STREAM.log at the segment that begins at `offset`, unless the program has a file with that name."""
    log_path = f"{job_dir}/{stream}.log"
    if os.path.exists(log_path) and not os.path.islink(log_path):
        return
    try:
        os.symlink(f"{stream}.{offset}.log", f"{log_path}.link")
        os.replace(f"{log_path}.link", log_path)
    except OSError:
        pass  # The node reads the segments, and does not need the link.


class StoredLog:
    """The stored output of one stream at one moment. Its segments stay readable until it is closed."""

    def __init__(self, job_dir: str, stream: str) -> None:
        #: The start offset, end offset and file descriptor of each segment, oldest first.
        self.segments: list[tuple[int, int, int]] = []
        self._hole_path = _build_hole_path(job_dir, stream)
        #: The descriptor of STREAM.log, unless the log has been split. Its positions are offsets, even after a hole.
        self._unsplit_file = open_for_reading(f"{job_dir}/{stream}.log", os.O_NOFOLLOW)
        for offset in _list_segment_offsets(job_dir, stream):
            self._add_segment(build_segment_path(job_dir, stream, offset), offset)
        if self._unsplit_file is not None and any(end for _, end, _ in self.segments):
            os.close(self._unsplit_file)  # The program has created this file.
            self._unsplit_file = None
        elif self._unsplit_file is not None:
            # An empty segment remains if the program has redirected all of its output to STREAM.log.
            self._close_segments()
            hole_bytes = self._read_hole_size()
            start = hole_bytes if hole_bytes and is_in_hole(self._unsplit_file, 0) else 0
            end = os.fstat(self._unsplit_file).st_size
            self.segments = [(min(start, end), end, self._unsplit_file)]
        self.end = self.segments[-1][1] if self.segments else 0
        self.start = 0
        older_part = open_for_reading(f"{job_dir}/{stream}.log.1")
        if older_part is not None:
            # Its offset is unknown, and output was lost after it. It is therefore placed before a gap of one byte.
            self.start = -os.fstat(older_part).st_size - 1
            self.segments.insert(0, (self.start, -1, older_part))

    def _add_segment(self, path: str, offset: int) -> None:
        descriptor = open_for_reading(path)
        if descriptor is not None:
            self.segments.append((offset, offset + os.fstat(descriptor).st_size, descriptor))

    def _read_hole_size(self) -> int:
        text = read_start_of_file(self._hole_path, 18)
        return int(text) if text.isdigit() else 0

    def __enter__(self) -> StoredLog:
        return self

    def __exit__(self, *exception: object) -> None:
        self._close_segments()

    def _close_segments(self) -> None:
        for _, _, descriptor in self.segments:
            os.close(descriptor)

    def read(self, offset: int, max_bytes: int) -> tuple[int, bytes]:
        """Return the first stored bytes from `offset` on, with their offset, or the end and no bytes."""
        for start, end, descriptor in self.segments:
            position = max(offset, start)
            if position < end:
                is_unsplit = descriptor == self._unsplit_file
                file_position = position if is_unsplit else position - start
                try:
                    data = os.pread(descriptor, min(max_bytes, end - position), file_position)
                except OSError:
                    continue
                if is_unsplit and b"\0" in data and (hole_bytes := self._read_hole_size()) > position:
                    return self.read(hole_bytes, max_bytes)  # The hole has grown since the log was opened.
                if data:
                    return position, data
        return self.end, b""


def is_in_hole(descriptor: int, position: int) -> bool:
    try:
        return os.pread(descriptor, 1, position) == b"\0"
    except OSError:
        return False


def write_hole_size(job_dir: str, stream: str, size_bytes: int) -> None:
    """Raises OSError."""
    replace_file(_build_hole_path(job_dir, stream), b"%d" % size_bytes)


def _build_hole_path(job_dir: str, stream: str) -> str:
    return f"{job_dir}/{stream}.hole"


def _list_segment_offsets(job_dir: str, stream: str) -> list[int]:
    try:
        names = os.listdir(job_dir)
    except OSError:
        return []
    middles = [name[len(stream) + 1 : -4] for name in names if name.startswith(f"{stream}.") and name.endswith(".log")]
    return sorted(int(middle) for middle in middles if middle.isascii() and middle.isdecimal())


def select_lines(output: bytes, keywords: list[bytes]) -> list[tuple[int, bytes]]:
    """Return the position and text of the complete lines that contain a lower-case keyword in any case, in order.

    This runs while the program may be waiting, so its Python code must not visit every line.
    """
    lowered = output.lower() if keywords else b""
    lines_by_position = {}
    for keyword in keywords:
        match_count = lowered.count(keyword)
        stride = len(output) // MAX_LINES_PER_KEYWORD if match_count > MAX_LINES_PER_KEYWORD else 0
        limit, selected_count = len(output), 0
        while match_count and (position := lowered.rfind(keyword, 0, max(limit, 0))) >= 0:
            start, line = _extract_line(output, position)
            if keyword in line.lower():
                lines_by_position[start] = line
                selected_count += 1
            limit = start - (stride if selected_count >= UNSAMPLED_LINES else 0)
    return sorted(lines_by_position.items())


def _extract_line(output: bytes, position: int) -> tuple[int, bytes]:
    """Return the start and the text of the line or progress bar at a position. The text is empty if it is unknown."""
    low = max(position - MAX_LINE_BYTES, 0)
    start = max(output.rfind(b"\n", low, position), output.rfind(b"\r", low, position)) + 1
    if start < low:
        return low, b""
    text = output[start : start + MAX_LINE_BYTES]
    line = text.partition(b"\n")[0].partition(b"\r")[0]
    if len(line) < len(text):
        return start, line
    # A long line loses its last word, which may be cut. The last line of the output may continue elsewhere.
    return start, text.rpartition(b" ")[0] if len(text) == MAX_LINE_BYTES else b""


def read_start_of_file(path: str, max_bytes: int) -> bytes:
    descriptor = open_for_reading(path)
    if descriptor is None:
        return b""
    with open(descriptor, "rb") as file:
        return file.read(max_bytes)


def replace_file(path: str, content: bytes) -> None:
    """Replace a file atomically. Raises OSError."""
    with open(f"{path}.partial", "wb") as file:
        file.write(content)
    os.replace(f"{path}.partial", path)


def read_excerpt(job_dir: str, stream: str) -> bytes:
    return read_start_of_file(build_excerpt_path(job_dir, stream), MAX_EXCERPT_BYTES)


def write_excerpt(job_dir: str, stream: str, excerpt: bytes) -> None:
    """Raises OSError."""
    replace_file(build_excerpt_path(job_dir, stream), excerpt)


def encode_excerpt(lines: list[tuple[int, bytes]]) -> bytes:
    return b"".join([b"%d %s\n" % line for line in lines])


def decode_excerpt(excerpt: bytes) -> list[tuple[int, bytes]]:
    records = (record.partition(b" ") for record in excerpt.split(b"\n"))
    return [(int(offset), line) for offset, _, line in records if offset.isdigit() and len(offset) < 20]
