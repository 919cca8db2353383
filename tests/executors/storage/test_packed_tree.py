"""Packing and unpacking a project as a tar archive preserves its files and never escapes the folder."""

from __future__ import annotations

import gzip
import io
import os
import re
import tarfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from executors.storage.packed_tree import pack_source_tree, unpack_source_tree
from executors.storage.tar_extraction import TreeArchiveError


def files_below(folder: Path) -> list[str]:
    return [str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_symlink() or not path.is_dir()]


def packed(folder: Path, *paths: str) -> bytes:
    file = io.BytesIO()
    pack_source_tree(folder, paths or files_below(folder), file)
    return file.getvalue()


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = tmp_path / "project"
    (folder / "src").mkdir(parents=True)
    (folder / "src/größe.py").write_text("print(1)")
    (folder / "play").write_text("#!/bin/sh\n")
    (folder / "play").chmod(0o755)
    (folder / "latest").symlink_to("src/größe.py")
    (folder / "absolute").symlink_to(folder / "src")
    (folder / "made-later").symlink_to("data/model.pt")
    os.mkfifo(folder / "not-asked-for")
    return folder


def unpacked(data: bytes, tmp_path: Path) -> Path:
    (tmp_path / "packed").write_bytes(data)
    unpack_source_tree(tmp_path / "packed", tmp_path / "deep/unpacked")
    return tmp_path / "deep/unpacked"


def test_files_modes_and_links_come_back(project: Path, tmp_path: Path) -> None:
    paths = [path for path in files_below(project) if path != "not-asked-for"]
    copy = unpacked(packed(project, *paths), tmp_path)
    assert sorted(files_below(copy)) == sorted(paths)
    assert (copy / "latest").read_text() == "print(1)"
    assert (copy / "absolute").resolve() == copy / "src"
    assert str((copy / "made-later").readlink()) == "data/model.pt"
    assert os.access(copy / "play", os.X_OK)
    assert not os.access(copy / "src/größe.py", os.X_OK)


def test_the_same_files_give_the_same_bytes_wherever_and_whenever_they_were_written(tmp_path: Path) -> None:
    made = []
    for name, names in (("a", "xyz"), ("longer/b", "zyx")):
        folder = tmp_path / name
        folder.mkdir(parents=True)
        for number, one in enumerate(names):
            (folder / one).write_text(one)
            (folder / one).chmod(0o664 if name == "a" else 0o600)
            os.utime(folder / one, (number, number))
        made.append(packed(folder))
    assert made[0] == made[1]
    (tmp_path / "a/x").chmod(0o755)
    assert packed(tmp_path / "a") != made[0]


@pytest.mark.parametrize("target", ["../secret", "/etc/hostname", "inner/../../secret"])
def test_a_link_out_of_the_folder_is_not_packed(project: Path, target: str) -> None:
    (project / "inner").mkdir()
    (project / "out").symlink_to(target)
    with pytest.raises(TreeArchiveError, match=re.escape(target)):
        packed(project, "play", "out")


def test_special_files_are_not_packed(project: Path) -> None:
    with pytest.raises(TreeArchiveError, match="not-asked-for"):
        packed(project, "not-asked-for")


def member(name: str, link: str = "", kind: bytes = tarfile.SYMTYPE) -> tarfile.TarInfo:
    made = tarfile.TarInfo(name)
    made.type, made.linkname = (kind, link) if link else (tarfile.REGTYPE, "")
    return made


def archive(*members: tarfile.TarInfo) -> bytes:
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w:gz") as tar:
        for one in members:
            tar.addfile(one)
    return file.getvalue()


@pytest.mark.parametrize(
    "members",
    [
        [member("../evil")],
        [member("/tmp/evil")],
        [member("a/../../evil")],
        [member(".")],
        [member("out", "..")],
        [member("out", ".."), member("out/evil")],
        [member("out", ".."), member("out/evil", "target")],
        [member("here", "."), member("out", "here/..")],
        # The first link escapes the folder only after the second link exists.
        [member("out", "later/.."), member("later", "."), member("out/evil", "target")],
        [member("twice"), member("twice")],
        [member("file"), member("file/below")],
        [member("hard", "/etc/hostname", tarfile.LNKTYPE)],
        [member("device", "x", tarfile.CHRTYPE)],
    ],
    ids=lambda members: ",".join(f"{one.name}>{one.linkname}" for one in members),
)
def test_an_archive_that_leaves_its_folder_or_contradicts_itself_leaves_nothing(members, tmp_path: Path) -> None:
    with pytest.raises(TreeArchiveError):
        unpacked(archive(*members), tmp_path)
    assert files_below(tmp_path) == ["packed"]


@pytest.mark.system
@given(at=st.floats(0, 1, exclude_max=True), flip=st.integers(0, 255), cut=st.booleans(), whole=st.booleans())
def test_a_damaged_archive_is_unpacked_or_refused_and_then_leaves_nothing(tmp_path_factory, at, flip, cut, whole):
    place = tmp_path_factory.mktemp("damaged")
    good = archive(member("a"), member("b/c", "../a"))
    data = bytearray(good if whole else gzip.decompress(good))
    place_of_damage = int(at * len(data))
    data[place_of_damage] ^= flip
    damaged = bytes(data[:place_of_damage] if cut else data)
    try:
        unpacked(damaged if whole else gzip.compress(damaged), place)
    except TreeArchiveError:
        assert files_below(place) == ["packed"]


def test_a_folder_that_exists_is_left_alone(project: Path, tmp_path: Path) -> None:
    (tmp_path / "packed").write_bytes(packed(project, "play"))
    with pytest.raises(FileExistsError):
        unpack_source_tree(tmp_path / "packed", project)
    assert (project / "src/größe.py").exists()
