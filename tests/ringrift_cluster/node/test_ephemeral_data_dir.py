"""An ephemeral node reuses the directory of a killed predecessor, and never that of a running node."""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

import pytest

from executors.storage.store import BlobStore
from ringrift_cluster.config.derived_config import load_node_config
from ringrift_cluster.node import ephemeral_data_dir
from ringrift_cluster.node.ephemeral_data_dir import (
    CLAIM_FILE,
    LOCK_FILE,
    claim_data_dir,
    delete_data_dir_after_handover,
)

REUSED_FILES = ("artifacts/ab/model", "environments/cd/package", "projects/build/program", LOCK_FILE)
FILES = (*REUSED_FILES, "node-id", "node-token", "jobs/old/log")


@pytest.fixture(autouse=True)
def _isolated_directories(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path / "home")})
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "tmp"))


def start_node(cluster: str = "v1=127.0.0.1:1") -> Path:
    return claim_data_dir(load_node_config({"cluster": cluster, "ephemeral": True}))


def fill(directory: Path) -> Path:
    for name in FILES:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).touch()
    return directory


def kill(directory: Path) -> Path:
    """A new file has no lock."""
    (directory / CLAIM_FILE).unlink()
    (directory / CLAIM_FILE).touch()
    return directory


def list_files(directory: Path) -> set[str]:
    return {str(file.relative_to(directory)) for file in directory.rglob("*") if file.is_file()} - {CLAIM_FILE}


def test_one_successor_gets_the_builds_and_artifacts_but_not_the_identity() -> None:
    directory = kill(fill(start_node()))
    assert start_node() == directory
    assert list_files(directory) == set(REUSED_FILES)
    assert start_node() != directory


@pytest.mark.parametrize(("has_files", "has_joined", "is_kept"), [(1, 0, True), (1, 1, False), (0, 0, False)])
def test_stored_files_stay_until_a_node_has_joined(has_files: bool, has_joined: bool, is_kept: bool) -> None:
    directory = start_node()
    if has_files:
        BlobStore(directory / "artifacts").add(b"last copy")
    delete_data_dir_after_handover(directory, has_joined=has_joined)
    assert directory.exists() == is_kept


def test_a_node_that_is_restarting_itself_keeps_its_directory() -> None:
    directory = fill(start_node())
    assert start_node() != directory
    assert list_files(directory) == set(FILES)


def test_a_node_that_an_operator_has_started_in_the_directory_keeps_it() -> None:
    directory = kill(fill(start_node()))
    with (directory / LOCK_FILE).open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert start_node() != directory
    assert list_files(directory) == set(FILES)


def test_a_directory_in_which_no_node_has_run_yet_is_left_alone() -> None:
    directory = kill(start_node())
    assert start_node() != directory


@pytest.mark.parametrize("difference", ["cluster", "user", "network", "link"])
def test_a_directory_that_may_belong_to_another_node_is_left_alone(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, difference: str
) -> None:
    os.environ["TMPDIR"] = str(tmp_path / "tmp")
    directory, other_user = kill(fill(start_node())), os.getuid() + 1
    if difference == "user":
        monkeypatch.setattr(os, "getuid", lambda: other_user)
    elif difference == "network":
        monkeypatch.setattr(ephemeral_data_dir, "find_mount", lambda _: ("nfs4", []))
    elif difference == "link":
        directory.symlink_to(directory.rename(tmp_path / "elsewhere"))
    assert start_node("v1=127.0.0.1:2" if difference == "cluster" else "v1=127.0.0.1:1") != directory
    assert list_files(directory) == set(FILES)


def test_a_link_in_the_directory_is_not_followed(tmp_path: Path) -> None:
    directory, other = kill(fill(start_node())), fill(tmp_path / "other")
    (directory / "link").symlink_to(other)
    assert start_node() == directory
    assert list_files(other) == set(FILES)


@pytest.mark.parametrize(
    ("situation", "parent"), [("usual", "home"), ("TMPDIR", "tmp"), ("no home", "tmp"), ("network home", "tmp")]
)
def test_the_location(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, situation: str, parent: str) -> None:
    if situation == "TMPDIR":
        os.environ["TMPDIR"] = str(tmp_path / "tmp")
    elif situation == "no home":
        (tmp_path / "home").touch()
    elif situation == "network home":
        monkeypatch.setattr(ephemeral_data_dir, "find_mount", lambda _: ("nfs4", []))
    assert start_node().is_relative_to(tmp_path / parent)
