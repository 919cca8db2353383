"""A log that the program writes directly stays within its limit, and readers get each byte once or a marker."""

from __future__ import annotations

import errno
import os
import random
from pathlib import Path

import pytest

from executors.jobs.logs import LogFollower, tail_file
from executors.jobs.output_lines import iter_output_newest_first, read_output_since
from executors.process import direct_log
from executors.process.direct_log import DirectLog
from executors.process.log_files import StoredLog
from tests.support.job_logs import assert_log_shows_output, read_whole_log, update_mirror

MAX_BYTES = 20_000
LINES = b"".join(b"%09d\n" % number for number in range(5_000))


@pytest.fixture
def log(tmp_path: Path) -> DirectLog:
    (tmp_path / "gateway").mkdir()
    return DirectLog(str(tmp_path), "stdout", MAX_BYTES, [b"rare"])


def print_output(log: DirectLog, data: bytes) -> None:
    os.write(log.write_end, data)
    log.discard_excess_output()


@pytest.mark.system
@pytest.mark.parametrize("copy", [".", "gateway"])
@pytest.mark.parametrize("seed", range(6))
def test_readers_get_each_byte_once_or_a_marker(tmp_path: Path, log: DirectLog, seed: int, copy: str) -> None:
    rng = random.Random(seed)
    output = b"".join(b"noise\n" * rng.choice((1, 100, 1_000)) + b"Rare %d\n" % number for number in range(100))
    folder = tmp_path / copy
    follower = LogFollower(folder, "stdout")
    received, lines, lines_offset = b"", b"", 0
    while log.total_bytes < len(output):
        print_output(log, output[log.total_bytes :][: rng.randint(1, 5_000)])
        has_ended = log.total_bytes == len(output)
        if has_ended or rng.random() < (0.2, 0.9)[seed % 2]:
            while update_mirror(tmp_path, tmp_path / "gateway", rng.randint(1, 9_000)):
                pass
        if has_ended or rng.random() < 0.15:
            received += b"".join(follower.read_new_chunks())
            new_lines, lines_offset = read_output_since(folder, "stdout", lines_offset, ["rare"], 300)
            lines += new_lines
        assert len(read_whole_log(folder)) < 2.5 * MAX_BYTES

    assert_log_shows_output(received, output)
    assert read_whole_log(folder).endswith(output[-14_900:])
    assert lines.replace(b"noise\n", b"") == output.replace(b"noise\n", b"")
    blocks = iter_output_newest_first(folder, "stdout", ["rare"])
    assert {line for block in blocks for line in block.splitlines()} <= set(output.splitlines())
    assert (tmp_path / "stdout.log").stat().st_blocks * 512 < 2 * MAX_BYTES


def test_nothing_is_discarded_up_to_the_limit(tmp_path: Path, log: DirectLog) -> None:
    output = b"\0" * 10 + LINES[: MAX_BYTES - 10]
    print_output(log, output)
    assert (tmp_path / "stdout.log").read_bytes() == read_whole_log(tmp_path) == output


def test_a_reader_skips_a_hole_that_has_grown_since_it_opened_the_log(tmp_path: Path, log: DirectLog) -> None:
    os.write(log.write_end, LINES)
    with StoredLog(str(tmp_path), "stdout") as stored:
        log.discard_excess_output()
        offset, data = stored.read(0, len(LINES))
    assert 0 < offset < len(LINES)
    assert data == LINES[offset:]


def test_a_log_starts_again_after_the_program_has_truncated_it(tmp_path: Path, log: DirectLog) -> None:
    print_output(log, b"rare\n" + LINES)
    update_mirror(tmp_path, tmp_path / "gateway", MAX_BYTES)
    (tmp_path / "stdout.log").write_bytes(b"new\n")
    assert read_whole_log(tmp_path) == b"new\n"
    update_mirror(tmp_path, tmp_path / "gateway", MAX_BYTES)
    assert tail_file(tmp_path / "gateway", "stdout", 2) == "000004999\nnew\n"
    print_output(log, LINES)
    assert len(assert_log_shows_output(read_whole_log(tmp_path), b"new\n" + LINES)) == 1
    assert b"rare" not in read_output_since(tmp_path, "stdout", None, ["rare"], 100)[0]


def test_a_file_that_has_replaced_the_log_is_not_changed(tmp_path: Path, log: DirectLog) -> None:
    (tmp_path / "stdout.log").unlink()
    (tmp_path / "stdout.log").write_bytes(LINES)
    print_output(log, LINES)
    assert read_whole_log(tmp_path) == LINES


def test_a_log_is_limited_without_holes(tmp_path: Path, log: DirectLog, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse_hole(descriptor: int, size_bytes: int) -> None:
        raise OSError(errno.EOPNOTSUPP, "no holes")

    monkeypatch.setattr(direct_log, "punch_hole", refuse_hole)
    for data in (LINES, LINES, b"last\n"):
        print_output(log, data)
    assert tail_file(tmp_path, "stdout", 2) == "000004999\nlast\n"
    assert sum(path.stat().st_size for path in tmp_path.glob("stdout.*")) <= MAX_BYTES
    assert log.total_bytes == 2 * len(LINES) + 5
