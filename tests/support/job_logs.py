"""Writes and checks the logs of jobs."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from executors.jobs.logs import LogFollower, Stream
from executors.process.log_writer import LogWriter
from executors.text.log_gaps import format_gap_marker
from ringrift_cluster.extensions.ssh_hosts.remote import log_mirror


def write_log(folder: Path, output: bytes, max_bytes: int, keywords: Iterable[str] = ()) -> None:
    """Append to a job's stdout as its shim does."""
    folder.mkdir(parents=True, exist_ok=True)
    writer = LogWriter(str(folder), "stdout", max_bytes, [keyword.lower().encode() for keyword in keywords])
    for start in range(0, len(output), 65_536):
        writer.write(output[start : start + 65_536])
    writer.close()


def update_mirror(host: Path, gateway: Path, max_log_bytes: int) -> bool:
    """Copy one update of an SSH host's stdout to its gateway, and return whether more output is waiting."""
    copy = log_mirror.describe_copy(gateway, "stdout")
    header, body = log_mirror.read_update(host, "stdout", copy, max_log_bytes, 1_000_000)
    for _ in range(1 if header.get("is_truncated") else 2):  # Two polls can overlap.
        log_mirror.apply_update(gateway, "stdout", header, body)
    return header["has_more"]


def read_whole_log(folder: Path, stream: Stream = "stdout") -> bytes:
    return b"".join(LogFollower(folder, stream).read_new_chunks())


def read_log_text(folder: Path, stream: Stream = "stdout") -> str:
    """Unlike the file STREAM.log, this also works while the job runs."""
    return read_whole_log(folder, stream).decode(errors="replace")


def assert_log_shows_output(log: bytes, output: bytes) -> list[tuple[int, int]]:
    """Check that a log is exactly the output with a marker in place of each gap, and return the gaps."""
    lines = re.findall(rb"\[ringrift: .*", log)
    gaps = [(int(start), int(end)) for start, end in (re.findall(rb"\d+", line) for line in lines)]
    expected, offset = [], 0
    for start, end in gaps:
        assert offset <= start < end
        expected += [output[offset:start], format_gap_marker(start, end)]
        offset = end
    is_equal = log == b"".join([*expected, output[offset:]])  # pytest would take minutes to show the difference.
    assert is_equal, gaps
    return gaps


#: A program that prints its result through a reopened stdout, and then more than a log retains.
FLOODS_AFTER_RESULT = """
import sys
print("first", flush=True)
open("/dev/stdout", "w").write("games 5\\n")
sys.stdout.write(("x" * 99 + "\\n") * 320_000)
"""
FLOOD_OUTPUT = b"first\ngames 5\n" + (b"x" * 99 + b"\n") * 320_000
FLOOD_SUMMARY = r"^games (?P<games>\d+)"
