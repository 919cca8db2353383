"""Under any order of writes, disk failures and reads, a reader gets each byte once, or a marker in its place."""

from __future__ import annotations

import errno
import os
import random
from pathlib import Path

import pytest

from executors.jobs.logs import LogFollower, tail_file
from executors.jobs.output_lines import read_output_since
from executors.process import log_files, log_writer
from executors.process.log_writer import LogWriter
from executors.text.log_gaps import LogPosition, format_gap_marker
from ringrift_cluster.extensions.ssh_hosts.remote import log_mirror
from tests.support.job_logs import assert_log_shows_output, read_whole_log, update_mirror, write_log

MAX_BYTES = 2_000


class FailingDisk:
    """Replaces `os.write`. While the disk is full, a write stores a part of its data or fails."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._write = os.write
        self.is_full = False

    def write(self, descriptor: int, data: bytes) -> int:
        if not self.is_full:
            return self._write(descriptor, data)
        if self._rng.random() < 0.1:
            return self._write(descriptor, data[: self._rng.randint(1, 5)])
        raise OSError(errno.ENOSPC, "the disk is full")


@pytest.mark.system
@pytest.mark.parametrize("is_mirrored", [False, True])
@pytest.mark.parametrize("seed", range(15))
def test_readers_get_each_byte_once_or_a_marker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, is_mirrored: bool
) -> None:
    rng = random.Random(seed)
    disk = FailingDisk(rng)
    monkeypatch.setattr(os, "write", disk.write)
    monkeypatch.setattr(log_writer, "MAX_PENDING_BYTES", 1_000)
    host, folder = tmp_path / "host", tmp_path / ("gateway" if is_mirrored else "host")
    for path in (host, folder):
        path.mkdir(exist_ok=True)
    writer = LogWriter(str(host), "stdout", MAX_BYTES, [b"rare"])
    output = received = lines = b""
    position, lines_offset = LogPosition(), 0

    def read_log() -> None:
        """Each read is a new request, which resumes from the offset that the client has computed."""
        nonlocal received, lines, lines_offset
        text = b"".join(LogFollower(folder, "stdout", position.offset).read_new_chunks())
        received += text
        split = rng.randint(0, len(text))
        position.advance(text[:split])
        position.advance(text[split:])
        new_lines, lines_offset = read_output_since(folder, "stdout", lines_offset, ["RARE"], 300)
        lines += new_lines

    for number in range(150):
        rare_line = b"Rare %d\n" % number if rng.random() < 0.2 else b""
        data = b"noise\n" * rng.choice((1, 10, 100)) + rare_line
        output += data
        writer.write(data)
        disk.is_full ^= seed % 3 > 0 and rng.random() < 0.1
        if is_mirrored and rng.random() < 0.5:
            update_mirror(host, folder, rng.randint(1, 2_000))
        if rng.random() < 0.15:
            read_log()
    writer.close()
    while is_mirrored and update_mirror(host, folder, 500):
        pass
    read_log()

    assert_log_shows_output(received, output)
    assert_log_shows_output(read_whole_log(folder), output)
    assert read_whole_log(folder) == read_whole_log(host)
    assert position.offset == len(output)
    assert sum(path.lstat().st_size for path in folder.glob("*.log")) < 1.5 * MAX_BYTES
    assert [line for line in lines.splitlines() if line != b"noise"] == [
        line for line in output.splitlines() if line != b"noise"
    ]


@pytest.mark.parametrize("size_bytes", range(500, 3 * MAX_BYTES, 250))
def test_the_log_file_is_whole_up_to_the_limit_and_the_log_then_keeps_its_end(tmp_path: Path, size_bytes: int) -> None:
    output = b"".join(b"%09d\n" % number for number in range(size_bytes // 10))
    write_log(tmp_path, output, MAX_BYTES)
    assert ((tmp_path / "stdout.log").read_bytes() == output) is (size_bytes <= MAX_BYTES)
    gaps = assert_log_shows_output(read_whole_log(tmp_path), output)
    stored_bytes = size_bytes - sum(end - start for start, end in gaps)
    assert min(size_bytes, 0.75 * MAX_BYTES) <= stored_bytes <= 1.75 * MAX_BYTES


@pytest.mark.parametrize(
    "files",
    [{"stdout.log.1": "one\n", "stdout.log": "two\n"}, {"stdout.0.log": "one\n", "stdout.4.log": "two\n"}],
    ids=["0.5.0", "0.6.0"],
)
def test_the_log_of_a_released_shim_is_read_whole(tmp_path: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    if "stdout.log" not in files:
        (tmp_path / "stdout.log").symlink_to("stdout.4.log")
    assert tail_file(tmp_path, "stdout", 5) == "one\ntwo\n"
    assert read_output_since(tmp_path, "stdout", None, [], 100)[0] == b"one\ntwo\n"


def test_a_marker_that_a_job_prints_does_not_move_the_position() -> None:
    position, text = LogPosition(), b"first\n" + format_gap_marker(100, 5_000) + format_gap_marker(0, 5_000)
    position.advance(text)
    assert position.offset == len(text)


@pytest.mark.system
def test_frequent_lines_are_sampled_and_displace_no_rare_line(tmp_path: Path) -> None:
    frequent_lines = b"".join(b"step %d loss 0.5\n" % step for step in range(200_000))
    write_log(tmp_path, b"result 7\n" + frequent_lines + b"noise\n" * 50_000, 200_000, ["loss", "result"])
    excerpt = log_files.read_excerpt(str(tmp_path), "stdout")
    first_line, *lines = [line for _, line in log_files.decode_excerpt(excerpt)]
    assert (first_line, lines[-1]) == (b"result 7", b"step 199999 loss 0.5")
    assert 1_000 < len(lines) < 20_000
    assert len(excerpt) < log_files.MAX_EXCERPT_BYTES


@pytest.mark.parametrize("line_count", [1, 7, 100, 250, 10_000])
def test_a_tail_has_the_requested_lines_or_starts_with_a_marker(tmp_path: Path, line_count: int) -> None:
    lines = [b"%05d\n" % number for number in range(5_000)]
    write_log(tmp_path, b"".join(lines), MAX_BYTES)
    expected = b"".join(lines[-line_count:]) if line_count < 5_000 else read_whole_log(tmp_path)
    assert tail_file(tmp_path, "stdout", line_count).encode() == expected


def test_the_mirror_follows_a_log_that_the_program_truncates(tmp_path: Path) -> None:
    host, gateway = tmp_path / "host", tmp_path / "gateway"
    for path in (host, gateway):
        path.mkdir()
    for text in ("the older line\n", "newer\n"):
        (host / "stdout.log").write_text(text)
        copy = log_mirror.describe_copy(gateway, "stdout")
        log_mirror.apply_update(gateway, "stdout", *log_mirror.read_update(host, "stdout", copy, 100, 100))
    assert tail_file(gateway, "stdout", 5) == "the older line\nnewer\n"


def test_only_the_segments_of_the_stream_are_deleted(tmp_path: Path) -> None:
    other_names = {"stderr.0.log", "stdout.log.1", "stdout.old.log", "stdout.0.txt"}
    for name in other_names:
        (tmp_path / name).write_text("text\n")
    write_log(tmp_path, b"noise\n" * 5_000, MAX_BYTES)
    assert other_names < {path.name for path in tmp_path.iterdir()}
    assert not (tmp_path / "stdout.0.log").exists()
