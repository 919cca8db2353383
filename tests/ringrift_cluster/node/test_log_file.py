"""A node rotates its own `node.log`, and no other file."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

import pytest

from ringrift_cluster.node import log_file
from ringrift_cluster.node.log_file import RotatingStreamHandler, find_log_file


@pytest.fixture
def stream(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TextIO]:
    monkeypatch.setattr(log_file, "MAX_LOG_BYTES", 4)
    (tmp_path / "node.log").touch(0o600)
    with (tmp_path / "node.log").open("a") as file:
        yield file


def write_records(stream: TextIO, folder: Path, messages: str) -> None:
    handler = RotatingStreamHandler(stream, folder / "node.log")
    for message in messages:
        handler.handle(logging.makeLogRecord({"msg": message}))


def read_files(folder: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in folder.iterdir() if path.is_file()}


def test_only_the_two_newest_files_remain(stream: TextIO, tmp_path: Path) -> None:
    write_records(stream, tmp_path, "abcde")
    print("crash", file=stream, flush=True)
    assert read_files(tmp_path) == {"node.log.1": "c\nd\n", "node.log": "e\ncrash\n"}
    assert (tmp_path / "node.log").stat().st_mode & 0o777 == 0o600


def test_no_record_is_lost_if_the_new_file_cannot_be_created(stream: TextIO, tmp_path: Path) -> None:
    (tmp_path / "node.new").mkdir()
    write_records(stream, tmp_path, "abc")
    assert read_files(tmp_path) == {"node.log": "a\nb\nc\n"}


def test_a_deleted_log_is_created_again(stream: TextIO, tmp_path: Path) -> None:
    (tmp_path / "node.log").unlink()
    write_records(stream, tmp_path, "abc")
    assert read_files(tmp_path) == {"node.log": "c\n"}


def test_only_the_file_of_the_stream_is_found(stream: TextIO, tmp_path: Path) -> None:
    other, linked = tmp_path / "other", tmp_path / "linked"
    other.mkdir()
    (other / "node.log").touch()
    linked.mkdir()
    (linked / "node.log").symlink_to(tmp_path / "node.log")
    folders = [other, linked, tmp_path / "missing"]
    assert find_log_file(stream, folders) is None
    assert find_log_file(stream, [*folders, tmp_path]) == tmp_path / "node.log"
