"""A destination receives complete data or nothing, and only a regular file is ever replaced."""

from __future__ import annotations

import errno
import fcntl
import socket
from pathlib import Path
from unittest.mock import Mock

import pytest

from ringrift_cluster.client.destinations import DRAFT_SUFFIX, write_via_draft_file
from tests.support.pipes import named_pipe


def write(path: Path, content: bytes = b"new") -> None:
    with write_via_draft_file(path) as draft:
        draft.write_bytes(content)


def write_and_fail(path: Path) -> None:
    with write_via_draft_file(path) as draft:
        draft.write_bytes(b"half")
        raise InterruptedError


@pytest.mark.parametrize("target_exists", [False, True])
def test_a_chain_of_links_is_followed(tmp_path: Path, target_exists: bool) -> None:
    (storage := tmp_path / "mounts" / "storage").mkdir(parents=True)
    if target_exists:
        (tmp_path / "mounts" / "file").write_bytes(b"old")
    (tmp_path / "alias").symlink_to("mounts/storage")
    (storage / "second").symlink_to("../file")
    (link := tmp_path / "first").symlink_to("alias/second")
    write(link)
    assert link.is_symlink()
    assert (storage / "second").is_symlink()
    assert (tmp_path / "mounts" / "file").read_bytes() == b"new"
    assert not list(tmp_path.rglob("*.part"))


def test_a_failure_leaves_the_destination_unchanged(tmp_path: Path) -> None:
    write(file := tmp_path / "file", b"old")
    with named_pipe(pipe := tmp_path / "pipe") as read_pipe:
        for path in (file, pipe):
            with pytest.raises(InterruptedError):
                write_and_fail(path)
        assert (file.read_bytes(), read_pipe()) == (b"old", b"")
    assert set(tmp_path.iterdir()) == {file, pipe}


def test_a_leftover_draft_is_never_delivered_or_written_through(tmp_path: Path) -> None:
    write(other := tmp_path / "other", b"other")
    (tmp_path / f"file{DRAFT_SUFFIX}").symlink_to(other)
    with write_via_draft_file(tmp_path / "file"):
        pass
    assert [(path, path.read_bytes()) for path in tmp_path.iterdir()] == [(other, b"other")]


def test_a_second_writer_is_refused_and_leaves_the_draft_of_the_first(tmp_path: Path) -> None:
    (tmp_path / f"file{DRAFT_SUFFIX}.lock").touch()  # A killed writer has left this file.
    with write_via_draft_file(file := tmp_path / "file") as draft, draft.open("wb") as first:
        for _ in range(2):
            with pytest.raises(OSError, match=str(file)):
                write(file, b"second")
        first.write(b"first")
    assert [(path, path.read_bytes()) for path in tmp_path.iterdir()] == [(file, b"first")]


def test_a_file_system_without_locks_is_usable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fcntl, "flock", Mock(side_effect=OSError(errno.ENOLCK, "no locks")))
    write(file := tmp_path / "file")
    assert [(path, path.read_bytes()) for path in tmp_path.iterdir()] == [(file, b"new")]


def test_a_pipe_behind_a_link_receives_the_data(tmp_path: Path) -> None:
    (link := tmp_path / "link").symlink_to("pipe")
    with named_pipe(tmp_path / "pipe") as read_pipe:
        write(link)
        assert read_pipe() == b"new"
    assert link.is_symlink()


def test_a_link_to_a_descriptor_appends_to_the_open_file(tmp_path: Path) -> None:
    with (tmp_path / "file").open("a+b", buffering=0) as file:
        file.write(b"old ")
        (link := tmp_path / "link").symlink_to(f"/dev/fd/{file.fileno()}")
        write(link)
        file.seek(0)
        assert file.read() == b"old new"


def test_a_link_to_stdout_is_written_to_stdout(tmp_path: Path, capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    (link := tmp_path / "stdout").symlink_to("/dev/fd/1")
    write(link)
    assert capfdbinary.readouterr().out == b"new"
    assert link.is_symlink()


@pytest.mark.parametrize("name", ["directory", "loop", "socket", "disk"])
def test_an_unusable_destination_is_refused_before_the_work_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("directory").mkdir()
    Path("loop").symlink_to("loop")
    monkeypatch.setattr(Path, "is_block_device", lambda path: path.name == "disk")
    with socket.socket(socket.AF_UNIX) as server, named_pipe(Path("disk")):
        server.bind("socket")
        before = {path: path.lstat().st_ino for path in tmp_path.iterdir()}
        with pytest.raises(OSError, match=name), write_via_draft_file(Path(name)):
            pytest.fail("the destination was accepted")
        assert {path: path.lstat().st_ino for path in tmp_path.iterdir()} == before
