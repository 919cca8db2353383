"""Keeps the lines with a keyword from discarded output. The shim imports this module, so its rules apply here too."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from executors.process import log_files
else:
    import log_files

#: Stored output is searched in blocks of this size, which limits the shim's memory.
BLOCK_BYTES = 4 * 1024 * 1024


class LogExcerpt:
    """Continues the stored excerpt of a log."""

    def __init__(self, job_dir: str, stream: str, keywords: list[bytes]) -> None:
        self._job_dir = job_dir
        self._stream = stream
        self._keywords = keywords
        self._lines = log_files.decode_excerpt(log_files.read_excerpt(job_dir, stream))
        self._is_saved = True

    def add_stored_output(self, start: int, end: int) -> None:
        """Save the lines of a part of the log that is about to be discarded."""
        if not self._keywords:
            return
        with log_files.StoredLog(self._job_dir, self._stream) as log:
            while start < end:
                offset, block = log.read(start, min(end - start, BLOCK_BYTES))
                if offset != start or not block:
                    break
                self.add_output(start, block)
                start += max(block.rfind(b"\n"), block.rfind(b"\r")) + 1 or len(block)
        self.save()

    def clear(self) -> None:
        self._lines = []
        self._is_saved = False
        self.save()

    def add_output(self, offset: int, output: bytes) -> None:
        new_lines = [(offset + position, line) for position, line in log_files.select_lines(output, self._keywords)]
        if not new_lines:
            return
        lines = sorted(self._lines + new_lines)
        # Each keyword has its own share, so that frequent lines cannot displace a single result.
        share_bytes = log_files.MAX_EXCERPT_BYTES // len(self._keywords)
        retained_lines = set()
        for keyword in self._keywords:
            lines_with_keyword = [(position, line) for position, line in lines if keyword in line.lower()]
            retained_lines.update(_thin_out_lines(lines_with_keyword, share_bytes))
        self._lines = sorted(retained_lines)
        self._is_saved = False

    def save(self) -> None:
        if self._is_saved:
            return
        try:
            log_files.write_excerpt(self._job_dir, self._stream, log_files.encode_excerpt(self._lines))
        except OSError:
            return
        self._is_saved = True


def _thin_out_lines(lines: list[tuple[int, bytes]], max_bytes: int) -> list[tuple[int, bytes]]:
    """Drop every second line, except the last ones, until the lines fit into `max_bytes`."""
    while len(lines) > log_files.UNSAMPLED_LINES + 1 and len(log_files.encode_excerpt(lines)) > max_bytes:
        older_count = len(lines) - log_files.UNSAMPLED_LINES
        lines = lines[:older_count:2] + lines[older_count:]
    return lines
