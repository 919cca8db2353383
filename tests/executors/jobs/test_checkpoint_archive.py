"""Links in packed checkpoints, and copies of a checkpoint directory that its program is writing to."""

from __future__ import annotations

import io
import os
import shutil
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
from executors.jobs.checkpoint_contents import hash_archive_contents, hash_directory_contents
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


def moved(directory: Path) -> Path:
    packed, destination = directory.parent / "packed", directory.parent / "other node/w"
    with packed.open("wb") as file:
        assert pack_checkpoint_directory(directory, file, "w")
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
    assert sorted(path.name for path in restored.iterdir()) == ["model", "step1"]
    assert not (restored / "model").is_symlink()
    assert (restored / "model").read_text() == "outside"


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
    checkpoint_archive.record_base_digest(directory, "digest")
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


@pytest.mark.parametrize(
    ("log", "save"),
    [("train.log", "net.bin"), ("stdout.txt", "state.txt"), ("nohup.out", "log.pt"), ("gpu.csv", "step")],
)
def test_a_file_that_is_open_for_writing_blocks_snapshots_unless_it_is_a_log(
    directory: Path, tmp_path: Path, log: str, save: str
) -> None:
    with (directory / log).open("w"), (directory / "step1/net.pt").open():
        with (directory / save).open("w"):
            assert save in take_snapshot(tmp_path, "w", "").problem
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


def list_tree(directory: Path) -> list[str]:
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*"))


@pytest.mark.parametrize("text", ["", "mine", "a" * 64])
def test_the_restored_directory_has_exactly_what_the_program_wrote(directory: Path, text: str) -> None:
    checkpoint_archive.move_old_marker(directory)  # As before the program starts.
    (directory / "empty/below").mkdir(parents=True)
    (directory / ".saved").write_text(text)
    (directory / "step1/.saved").write_text("nested")
    written = list_tree(directory)
    restored = moved(directory)
    assert list_tree(restored) == list_tree(directory) == written
    assert (restored / ".saved").read_text() == text
    assert is_directory_as_new_as_archive(restored, "digest")


@pytest.mark.parametrize("attribute", ["st_mtime_ns", "st_ctime_ns"])
def test_saves_keep_their_order_in_time(directory: Path, attribute: str) -> None:
    names = ["step1", "z.pt", "step900", "step1000", "last.ckpt", "a.pt"]
    for number, name in enumerate(names):
        path, time_s = directory / name, 1_700_000_000 + number / 1000
        if name == "last.ckpt":
            path.symlink_to("z.pt")
        elif name.startswith("step"):
            path.mkdir(exist_ok=True)
            (path / "net.pt").touch()
            os.utime(path / "net.pt", (time_s, time_s))
        else:
            path.touch()
        os.utime(path, (time_s, time_s), follow_symlinks=False)
    restored = moved(directory)
    times = [getattr((restored / name).lstat(), attribute) for name in names]
    assert times == sorted(set(times))
    first_archive = (directory.parent / "packed").read_bytes()
    moved(restored)
    assert (restored.parent / "packed").read_bytes() == first_archive, "an unchanged checkpoint keeps its digest"


def test_a_stored_archive_without_directories_dates_each_directory_by_its_newest_file(directory: Path) -> None:
    packed, restored = directory.parent / "packed", directory.parent / "restored"
    with tarfile.open(packed, "w") as tar:
        tar.add(directory / "step1/net.pt", "step1/net.pt")
    unpack_checkpoint_archive(packed, restored, "digest")
    assert (restored / "step1/net.pt").read_text() == "weights"
    assert (restored / "step1").stat().st_mtime == 1_000


@pytest.mark.parametrize(
    "use",
    [
        lambda directory: is_directory_as_new_as_archive(directory, "other"),
        lambda directory: take_snapshot(directory.parent, "w", ""),
        lambda directory: pack_checkpoint_directory(directory, io.BytesIO(), "w"),
    ],
)
def test_the_marker_of_release_0_4_0_leaves_the_directory(directory: Path, use: Callable[[Path], object]) -> None:
    (directory / ".saved").write_text("ab" * 32)
    use(directory)
    assert list_tree(directory) == ["step1", "step1/net.pt"]
    assert is_directory_as_new_as_archive(directory, "ab" * 32)


def test_a_marker_without_files_does_not_replace_the_archive(directory: Path) -> None:
    restored = moved(directory)
    (restored / "step1/net.pt").unlink()
    assert not is_directory_as_new_as_archive(restored, "digest")


def test_discarding_a_directory_spares_other_items_and_the_targets_of_links(tmp_path: Path) -> None:
    for name in ("w", "w2"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "net.pt").touch()
        checkpoint_archive.record_base_digest(tmp_path / name, "digest")
    (tmp_path / "w/link").symlink_to(tmp_path / "w2")
    checkpoint_archive.discard_checkpoint_directory(tmp_path / "w")
    assert list_tree(tmp_path) == ["w2", "w2%saved", "w2/net.pt"]


def test_a_directory_that_cannot_be_discarded_is_not_continued(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    restored = moved(directory)
    monkeypatch.setattr(checkpoint_archive, "remove_tree", lambda path: None)
    with pytest.raises(OSError, match=restored.name):
        checkpoint_archive.discard_checkpoint_directory(restored)
    assert not is_directory_as_new_as_archive(restored, "digest")


def test_a_marker_is_deleted_only_with_its_directory(tmp_path: Path) -> None:
    for name in ("old", "recent", "used", "gone"):
        checkpoint_archive.record_base_digest(tmp_path / name, "digest")
        os.utime(tmp_path / f"{name}%saved", (1_000, 1_000))
    for name in ("old", "recent", "used"):
        (tmp_path / name).mkdir()
    for name in ("old", "used"):
        os.utime(tmp_path / name, (1_000, 1_000))
    assert checkpoint_archive.delete_old_checkpoints(tmp_path, {"used"}, 3_600) == [tmp_path / "old"]
    assert list_tree(tmp_path) == ["recent", "recent%saved", "used", "used%saved"]


@pytest.mark.parametrize("vanished", ["ending", "ending/step", "ending/step/net.pt"])
def test_a_checkpoint_that_vanishes_during_the_scan_does_not_end_the_cleanup(
    vanished: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "ending/step").mkdir(parents=True)
    (tmp_path / "ending/step/net.pt").touch()
    (tmp_path / "old").mkdir()
    os.utime(tmp_path / "old", (1_000, 1_000))
    read_status = Path.lstat

    def delete_and_read_status(path: Path) -> os.stat_result:
        if path == tmp_path / vanished:
            shutil.rmtree(tmp_path / "ending")
        return read_status(path)

    monkeypatch.setattr(Path, "lstat", delete_and_read_status)
    assert checkpoint_archive.delete_old_checkpoints(tmp_path, (), 3_600) == [tmp_path / "old"]


@pytest.mark.parametrize(
    ("name", "data", "changed"),
    [
        ("train.log", b"started", (False, False)),
        ("train_log.txt", b"started", (False, False)),
        ("step1/events.out.tfevents.1", b"started", (False, False)),
        ("step1/net.pt", b"weights", (False, False)),
        ("args.json", b"{}", (True, False)),
        ("attempts", b"2", (True, False)),
        ("step1/net.pt", b"WEIGHTS", (True, True)),
        ("large.bin", bytes(20_000), (True, True)),
        ("log_model.pt", b"", (True, True)),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_hashes_tell_a_save_from_logs_and_text_files(
    directory: Path, name: str, data: bytes, changed: tuple[bool, bool]
) -> None:
    (directory / "large.bin").write_bytes(bytes(20_000))
    os.utime(directory / "large.bin", ns=(1_700_000_000_123_456_789,) * 2)
    restored = moved(directory)
    before = hash_archive_contents(directory.parent / "packed")
    assert before == hash_directory_contents(directory) == hash_directory_contents(restored)
    (restored / name).write_bytes(data)
    assert tuple(old != new for old, new in zip(before, hash_directory_contents(restored), strict=True)) == changed


def test_a_moved_checkpoint_keeps_its_executable_bits(directory: Path) -> None:
    for path in (directory / "engine", directory.parent / "outside"):
        path.write_text("#!/bin/sh\n")
        path.chmod(0o6777)
    (directory / "hard").hardlink_to(directory / "engine")
    (directory / "latest").symlink_to("engine")
    (directory / "copied").symlink_to(directory.parent / "outside")
    restored = moved(directory)
    modes = {path.name: path.stat().st_mode for path in checkpoint_archive.list_files_and_links(restored)}
    assert {name for name, mode in modes.items() if mode & 0o100} == {"engine", "hard", "latest", "copied"}
    assert not any(mode & 0o7022 for mode in modes.values())
    with tarfile.open(directory.parent / "packed") as tar:
        assert {member.mode for member in tar} == {0o644, 0o755}


def test_a_changed_executable_bit_is_a_new_snapshot_but_no_evidence_of_a_save(directory: Path) -> None:
    archive = directory.parent / SNAPSHOT
    first = take_snapshot(directory.parent, "w", "")
    first_bytes, first_hashes = archive.read_bytes(), hash_archive_contents(archive)
    (directory / "step1/net.pt").chmod(0o700)
    assert take_snapshot(directory.parent, "w", first.fingerprint).size_bytes
    assert archive.read_bytes() != first_bytes
    assert hash_archive_contents(archive) == hash_directory_contents(directory) == first_hashes
