"""Links in packed checkpoints, and copies of a checkpoint directory that its program is writing to."""

from __future__ import annotations

import io
import os
import tarfile
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import IO

import pytest

from executors.jobs import checkpoint_archive, checkpoint_snapshot
from executors.jobs.checkpoint_archive import (
    BadCheckpoint,
    is_directory_as_new_as_archive,
    pack_checkpoint_directory,
    unpack_checkpoint_archive,
)
from executors.jobs.checkpoint_snapshot import SNAPSHOT, take_snapshot


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The checkpoint directory of the job in `tmp_path`, with one old file."""
    monkeypatch.setattr(checkpoint_snapshot, "QUIET_PERIOD_S", 0)
    path = tmp_path / "shared"
    (path / "step1").mkdir(parents=True)
    (path / "step1/net.pt").write_text("weights")
    os.utime(path / "step1/net.pt", (1_000, 1_000))
    (tmp_path / "checkpoint").symlink_to(path)
    return path


def moved(directory: Path, *, links: bool = True) -> Path:
    packed, destination = directory.parent / "packed", directory.parent / "other node/w"
    with packed.open("wb") as file:
        assert pack_checkpoint_directory(directory, file, "w", links=links)
    unpack_checkpoint_archive(packed, destination, "digest")
    return destination


def zipped() -> bytes:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as archive:
        archive.writestr("data.pkl", "weights" * 100)
    return data.getvalue()


def test_hard_links_and_inner_symbolic_links_stay_links(directory: Path, tmp_path: Path) -> None:
    os.link(directory / "step1/net.pt", directory / "best.pt")
    (directory / "latest.pt").symlink_to("step1/net.pt")
    (directory / "latest").symlink_to("step1")
    (directory / "step1/absolute.pt").symlink_to(tmp_path / "checkpoint/best.pt")
    restored = moved(directory)
    assert (restored / "best.pt").samefile(restored / "step1/net.pt")
    links = {name: str((restored / name).readlink()) for name in ("latest.pt", "latest", "step1/absolute.pt")}
    assert links == {"latest.pt": "step1/net.pt", "latest": "step1", "step1/absolute.pt": "../best.pt"}
    assert (restored / "latest/net.pt").read_text() == "weights"


def test_a_link_to_a_file_elsewhere_is_copied_and_other_links_are_left_out(directory: Path, tmp_path: Path) -> None:
    (tmp_path / "model").write_text("outside")
    for name, target in {"model": "../model", "folder": "..", "dangling": "gone", "loop": "loop"}.items():
        (directory / name).symlink_to(target)
    restored = moved(directory)
    assert sorted(path.name for path in restored.iterdir()) == [".saved", "model", "step1"]
    assert not (restored / "model").is_symlink()
    assert (restored / "model").read_text() == "outside"


def test_links_become_copies_for_nodes_of_earlier_releases(directory: Path) -> None:
    os.link(directory / "step1/net.pt", directory / "best.pt")
    (directory / "latest.pt").symlink_to("best.pt")
    restored = moved(directory, links=False)
    with tarfile.open(directory.parent / "packed") as tar:
        assert all(member.isreg() for member in tar)
    assert [(restored / name).read_text() for name in ("best.pt", "latest.pt")] == ["weights"] * 2


@pytest.mark.parametrize(
    "members",
    [
        [("link", tarfile.SYMTYPE, "..")],
        [("link", tarfile.LNKTYPE, "../packed")],
        [("link", tarfile.SYMTYPE, ".."), ("link/file", tarfile.REGTYPE, "")],
        [("here", tarfile.SYMTYPE, "."), ("up", tarfile.SYMTYPE, "here/..")],
        [("file", tarfile.REGTYPE, ""), ("file/below", tarfile.REGTYPE, "")],
    ],
)
def test_an_archive_with_bad_links_changes_nothing(directory: Path, members: list[tuple[str, bytes, str]]) -> None:
    packed = directory.parent / "packed"
    with tarfile.open(packed, "w") as tar:
        for name, kind, target in members:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, target
            tar.addfile(member)
    before = sorted(directory.parent.rglob("*"))
    with pytest.raises(BadCheckpoint):
        unpack_checkpoint_archive(packed, directory, "digest")
    assert sorted(directory.parent.rglob("*")) == before


def test_a_snapshot_is_taken_only_of_a_changed_directory(directory: Path, tmp_path: Path) -> None:
    first = take_snapshot(tmp_path, "w", "")
    assert first.size_bytes == (tmp_path / SNAPSHOT).stat().st_size
    (directory / ".saved").write_text("digest")
    assert take_snapshot(tmp_path, "w", first.fingerprint) == (first.fingerprint, 0, "")
    (directory / "step1/net.pt").write_text("WEIGHTS")
    assert take_snapshot(tmp_path, "w", first.fingerprint).size_bytes


def test_an_empty_directory_has_no_snapshot(directory: Path, tmp_path: Path) -> None:
    (directory / "step1/net.pt").unlink()
    assert take_snapshot(tmp_path, "w", "earlier") == ("", 0, "")


@pytest.mark.parametrize(
    "change",
    [
        lambda directory: (directory / "step1/net.pt").write_text("WEIGHTS"),
        lambda directory: (directory / "step1/net.pt").unlink(),
        lambda directory: (directory / "optimizer.pt").write_text("new"),
    ],
)
def test_a_change_during_the_copy_discards_it(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: Callable[[Path], object]
) -> None:
    def pack_and_change(source: Path, file: IO[bytes], comment: str) -> None:
        pack_checkpoint_directory(source, file, comment)
        change(directory)

    monkeypatch.setattr(checkpoint_archive, "pack_checkpoint_directory", pack_and_change)
    assert take_snapshot(tmp_path, "w", "").problem
    assert not (tmp_path / SNAPSHOT).exists()


@pytest.mark.parametrize(("name", "data"), [("net.pt.tmp", b"x"), ("step2.tmp/net", b"x"), ("net.pt", zipped()[:-30])])
def test_a_half_written_file_blocks_snapshots_until_a_later_save(directory: Path, name: str, data: bytes) -> None:
    path = directory / name
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)
    os.utime(path, (2_000, 2_000))
    assert name in take_snapshot(directory.parent, "w", "").problem
    (directory / "later.pt").write_bytes(zipped())
    assert take_snapshot(directory.parent, "w", "").size_bytes


def test_a_file_that_is_open_for_writing_blocks_snapshots_unless_it_is_a_log(directory: Path, tmp_path: Path) -> None:
    with (directory / "train.log").open("w"), (directory / "step1/net.pt").open():
        with (directory / "net.bin").open("w"):
            assert "net.bin" in take_snapshot(tmp_path, "w", "").problem
        assert take_snapshot(tmp_path, "w", "").size_bytes


def test_a_checkpoint_above_the_limit_is_a_problem(directory: Path, tmp_path: Path) -> None:
    (directory / "huge").touch()
    os.truncate(directory / "huge", checkpoint_archive.MAX_BYTES + 1)
    assert str(checkpoint_archive.MAX_BYTES) in take_snapshot(tmp_path, "w", "").problem
    assert not (tmp_path / SNAPSHOT).exists()


def test_a_directory_that_was_left_half_written_is_not_continued(directory: Path) -> None:
    restored = moved(directory)
    (restored / "net.pt").write_bytes(zipped())
    assert is_directory_as_new_as_archive(restored, "digest")
    (restored / "net.pt").write_bytes(zipped()[:-30])
    assert not is_directory_as_new_as_archive(restored, "digest")
