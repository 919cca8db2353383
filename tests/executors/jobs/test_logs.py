from __future__ import annotations

import asyncio
import os
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from executors.jobs import logs
from executors.jobs.log_search import BLOCK_BYTES
from executors.jobs.logs import (
    REPEAT_BYTES,
    TAIL_LIMIT_NOTE,
    JobLogReader,
    JobLogsNotFound,
    LogFollower,
    read_last_output_lines,
)
from executors.process.kill_evidence import EVIDENCE_FILE
from executors.text.log_gaps import ROTATED_PART_MARKER, LogPosition, is_gap_marker
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.schema.jobs import Restarts
from tests.support.job_logs import write_log
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import join_node


def folder(data: Path, name: str, stdout: str = "", ended_s: float | None = None) -> Path:
    path = data / "jobs" / name
    path.mkdir(parents=True)
    (path / "stdout.log").write_text(stdout)
    if ended_s is not None:
        (path / "exit.json").write_text("{}")
        os.utime(path / "exit.json", (ended_s, ended_s))
    return path


def test_the_last_lines_are_shown(tmp_path: Path) -> None:
    folder(tmp_path, "a.1-3", "".join(f"line {i}\n" for i in range(1000)))
    assert JobLogReader(tmp_path).find_log("a.1").tail(lines=2) == "line 998\nline 999\n"
    assert JobLogReader(tmp_path).find_log("a.1").tail(lines=0) == ""


def test_a_tail_reaches_into_the_older_half(tmp_path: Path) -> None:
    path = folder(tmp_path, "a.1-3", "new\n")
    (path / "stdout.log.1").write_text("older\nold\n")
    assert JobLogReader(tmp_path).find_log("a.1").tail(lines=2) == "old\nnew\n"


def test_following_marks_the_rotated_part_of_an_earlier_release_and_resumes_exactly(tmp_path: Path) -> None:
    path = folder(tmp_path, "a.1-3", "new\n")
    (path / "stdout.log.1").write_text("old\n")
    follower = LogFollower(path, "stdout")
    chunks = list(follower.read_new_chunks())
    assert chunks == [ROTATED_PART_MARKER, b"new\n"]
    assert list(follower.read_new_chunks()) == []
    position = LogPosition()
    for chunk in chunks:
        position.advance(chunk)
    assert position.offset == len(b"new\n")


def test_a_job_with_slashes_has_a_folder_and_the_highest_fence_wins(tmp_path: Path) -> None:
    folder(tmp_path, "x%2Fy.1-9", "nine\n")
    folder(tmp_path, "x%2Fy.1-10", "ten\n")
    assert JobLogReader(tmp_path).find_log("x/y.1").tail() == "ten\n"


@pytest.mark.parametrize("data_dir", ["", "hosts/h1"])
@pytest.mark.parametrize(("restart_count", "expected"), [(0, "first\n"), (2, "third\n"), (3, "third\n")])
def test_the_row_of_a_job_names_its_directory_without_a_listing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, data_dir: str, restart_count: int, expected: str
) -> None:
    replica = MemoryReplica()
    replica.commit_commands(join_node("a"), AddWork("w", "selfplay"), ClaimWork("c1", "a"))
    (job,) = replica.machine.state.jobs.values()
    job = replace(job, restarts=Restarts(restart_count, 0, "user", "failed"))
    for suffix, text in {"": "first\n", ".2": "third\n", "0": "another fencing token\n"}.items():
        folder(tmp_path / data_dir, f"{job.job}-{job.fence}{suffix}", text)
    monkeypatch.delattr(logs, "_search_job_directories")
    assert JobLogReader(tmp_path).find_log(job.job, job).tail() == expected
    with pytest.raises(JobLogsNotFound):
        JobLogReader(tmp_path).find_log(job.job, replace(job, fence=job.fence + 1))


def test_a_job_that_was_never_here_is_named(tmp_path: Path) -> None:
    folder(tmp_path, "a.11-3")
    with pytest.raises(JobLogsNotFound, match=r"a\.1"):
        JobLogReader(tmp_path).find_log("a.1").tail()


def test_following_shows_everything_until_the_attempt_has_ended(tmp_path: Path) -> None:
    path = folder(tmp_path, "a.1-3", "one\n")

    async def go() -> bytes:
        seen = b""
        async for chunk in JobLogReader(tmp_path).find_log("a.1").follow():
            seen += chunk
            if seen == b"one\n":
                with (path / "stdout.log").open("a") as file:
                    file.write("two\n")
            elif seen == b"one\ntwo\n":
                with (path / "stdout.log").open("a") as file:
                    file.write("three\n")
                (path / "exit.json").write_text("{}")
        return seen

    assert asyncio.run(asyncio.wait_for(go(), 10)) == b"one\ntwo\nthree\n"


LARGE_BYTES, LIMIT_BYTES = 400_000, 200_000


def write_large_file(path: Path) -> None:
    """Write data that occupies its size on a file system with compression too."""
    with path.open("wb") as file:
        file.write(os.urandom(LARGE_BYTES))
        file.flush()
        os.fsync(file.fileno())


def test_old_folders_go_first_and_kept_ones_stay(tmp_path: Path) -> None:
    now = tmp_path.stat().st_mtime
    old = folder(tmp_path, "old-1", "x" * 10, ended_s=now - 1000)
    big = folder(tmp_path, "big-2", ended_s=now - 50)
    new = folder(tmp_path, "new-3", "x" * 10, ended_s=now - 10)
    live = folder(tmp_path, "live-4", ended_s=now - 5000)
    write_large_file(big / "stdout.log")
    write_large_file(live / "stdout.log")
    assert JobLogReader(tmp_path).delete_old_job_directories([live], 500, LIMIT_BYTES) == [old, big]
    assert new.exists()
    assert live.exists()


def test_the_limit_counts_disk_blocks_instead_of_file_sizes(tmp_path: Path) -> None:
    directory = folder(tmp_path, "a-1")
    os.truncate(directory / "stdout.log", 100 * LIMIT_BYTES)
    reader = JobLogReader(tmp_path)
    assert reader.delete_old_job_directories([], 500, LIMIT_BYTES) == []
    for number in range(100):
        (directory / f"stderr.{number}.log").write_text("x" * 300)
    (directory / "stdout.log").unlink()
    assert reader.delete_old_job_directories([], 500, max_bytes=40_000) == [directory]


def test_links_and_plain_files_are_neither_counted_nor_deleted(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    write_large_file(outside / "model")
    directory = folder(tmp_path, "a-1")
    (directory / "checkpoint").symlink_to(outside)
    (directory / "model").symlink_to(outside / "model")
    (tmp_path / "jobs/link-2").symlink_to(outside)
    write_large_file(tmp_path / "jobs/file-3")
    reader = JobLogReader(tmp_path)
    assert reader.delete_old_job_directories([], 500, LIMIT_BYTES) == []
    assert reader.delete_old_job_directories([], max_age_s=-1, max_bytes=0) == [directory]
    assert (outside / "model").exists()


def test_an_unchanged_directory_is_measured_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = folder(tmp_path, "a-1", ended_s=tmp_path.stat().st_mtime)
    write_large_file(directory / "stdout.log")
    os.utime(directory, (1, 1))
    walk = Mock(wraps=os.walk)
    monkeypatch.setattr(os, "walk", walk)
    reader = JobLogReader(tmp_path)
    for _ in range(3):
        assert reader.delete_old_job_directories([], 500, 2 * LARGE_BYTES) == []
    assert walk.call_count == 1
    assert reader.delete_old_job_directories([], 500, LIMIT_BYTES) == [directory]


@pytest.mark.parametrize("condition", ["modified", "recent", "active again"])
def test_an_outdated_size_deletes_no_directory(tmp_path: Path, condition: str) -> None:
    directory = folder(tmp_path, "a-1", ended_s=tmp_path.stat().st_mtime)
    write_large_file(directory / "stdout.log")
    if condition != "recent":
        os.utime(directory, (1, 1))
    reader = JobLogReader(tmp_path)
    assert reader.delete_old_job_directories([], 500, 2 * LARGE_BYTES) == []
    os.truncate(directory / "stdout.log", 0)
    if condition == "modified":
        os.utime(directory, (2, 2))
    if condition == "active again":
        assert reader.delete_old_job_directories([directory], 500, max_bytes=0) == []
    assert reader.delete_old_job_directories([], 500, LIMIT_BYTES) == []


def test_log_truncated_while_unread_repeats_only_its_tail(tmp_path: Path) -> None:
    folder(tmp_path, "a.1-3", "x" * (REPEAT_BYTES + 10) + "end\n", ended_s=1.0)

    async def rest(offset: int) -> bytes:
        return b"".join([chunk async for chunk in JobLogReader(tmp_path).find_log("a.1").follow(offset=offset)])

    assert asyncio.run(rest(REPEAT_BYTES + 10)) == b"end\n"
    assert asyncio.run(rest(10 * REPEAT_BYTES)) == b"x" * (REPEAT_BYTES - 4) + b"end\n"


def test_final_output_has_no_colors_and_one_line_per_progress_bar(tmp_path: Path) -> None:
    path = folder(tmp_path, "a.1-3")
    bar = "".join(f"\r\x1b[32m{n}%\x1b[0m |###" for n in range(100))
    (path / "stderr.log").write_bytes(f"begun\r\n{bar}\n\x1b]0;title\x07\x1b[1;31mKeyError\x1b[0m: \0'x'\n".encode())
    assert read_last_output_lines(path, 3) == "begun\n99% |###\nKeyError: 'x'\n"
    assert read_last_output_lines(path, 2) == "99% |###\nKeyError: 'x'\n"


@pytest.mark.parametrize(("line_bytes", "is_complete"), [(100, True), (100_000, False)])
def test_a_long_tail_says_if_it_has_fewer_lines(tmp_path: Path, line_bytes: int, is_complete: bool) -> None:
    line, line_count = "x" * (line_bytes - 1) + "\n", 2_000_000 // line_bytes
    folder(tmp_path, "a.1-3", line * (line_count + 1))
    text = JobLogReader(tmp_path).find_log("a.1").tail(lines=line_count)
    lines = text.removeprefix(TAIL_LIMIT_NOTE).splitlines(keepends=True)
    assert set(lines) == {line}
    assert (len(lines) == line_count, text.startswith(TAIL_LIMIT_NOTE)) == (is_complete, not is_complete)


async def test_following_ends_after_a_shim_was_killed(tmp_path: Path) -> None:
    (folder(tmp_path, "a.1-3", "last\n") / EVIDENCE_FILE).write_text("{}")
    async with asyncio.timeout(60):
        assert [chunk async for chunk in JobLogReader(tmp_path).find_log("a.1").follow()] == [b"last\n"]


def test_a_search_shows_the_gaps_that_it_could_not_search(tmp_path: Path) -> None:
    write_log(tmp_path / "jobs/a.1-3", b"needle 1\n" + b"noise\n" * 1_000 + b"needle 2\n", max_bytes=1_000)
    marker, match = JobLogReader(tmp_path).find_log("a.1").search("stdout", "needle", 10).splitlines(keepends=True)
    assert (is_gap_marker(marker.encode()), match) == (True, "needle 2\n")


def test_a_search_finds_text_at_the_boundary_of_two_chunks(tmp_path: Path) -> None:
    line = "needle" + "x" * (BLOCK_BYTES - 4) + "\n"
    write_log(tmp_path / "jobs/a.1-3", line.encode(), max_bytes=10**7)
    assert JobLogReader(tmp_path).find_log("a.1").search("stdout", "needle", 10) == line


def test_a_search_reads_only_the_final_state_of_a_long_progress_bar(tmp_path: Path) -> None:
    write_log(tmp_path / "jobs/a.1-3", b"step 1 of 2\r" * 20_000 + b"step \x1b[1m2\x1b[0m of 2\n", max_bytes=10**7)
    log = JobLogReader(tmp_path).find_log("a.1")
    assert (log.search("stdout", "step 1", 10), log.search("stdout", "step 2", 10)) == ("", "step 2 of 2\n")
