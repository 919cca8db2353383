"""Tests of which files of a checkout are uploaded."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ringrift_cluster.projects import checkout_files
from ringrift_cluster.projects.manifest import BadProject
from tests.support.checkouts import git, write
from tests.support.messages import raises_with


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    folder = tmp_path / "othello"
    write(folder, "play.py", "größe.py", "removed.py", "venv/tracked")
    write(folder, ".gitignore", text="data/\n")
    git(folder, "init", "-q")
    git(folder, "add", "-A")
    git(folder, "commit", "-qm", "1")
    return folder


def test_ignored_and_machine_generated_files_are_not_uploaded(repository: Path) -> None:
    found = checkout_files.list_files_to_pack(repository)
    assert sorted(found.paths) == [".gitignore", "größe.py", "play.py", "removed.py", "venv/tracked"]
    assert (found.commit, found.clean) == (git(repository, "rev-parse", "HEAD"), True)
    (repository / "removed.py").unlink()
    write(repository, "data/games.db", "new/step.py", ".venv/bin/python", "new/__pycache__/step.pyc", ".env")
    (repository / "latest").symlink_to("new")
    found = checkout_files.list_files_to_pack(repository)
    assert sorted(found.paths) == [".gitignore", "größe.py", "play.py", "venv/tracked"]
    assert found.untracked == (".env", "latest", "new/step.py")
    git(repository, "add", "latest", "new/step.py")
    found = checkout_files.list_files_to_pack(repository)
    assert sorted(found.paths) == [".gitignore", "größe.py", "latest", "new/step.py", "play.py", "venv/tracked"]
    assert not found.clean


def test_submodules_are_uploaded_and_empty_ones_are_reported(repository: Path, tmp_path: Path, monkeypatch) -> None:
    git(tmp_path, "clone", "-q", str(repository), "engine")
    git(repository, "submodule", "add", "-q", str(tmp_path / "engine"), "lib/engine")
    git(repository, "commit", "-qm", "2")
    write(repository, "lib/engine/patch.py", "lib/engine/untracked.py", "lib/engine/data/left-here")
    git(repository / "lib/engine", "add", "patch.py")
    found = checkout_files.list_files_to_pack(repository)
    assert {"lib/engine/play.py", "lib/engine/patch.py", ".gitmodules"} < set(found.paths)
    assert not {"lib/engine/untracked.py", "lib/engine/data/left-here"} & set(found.paths)
    assert not found.clean
    git(tmp_path, "clone", "-q", str(repository), "fresh")
    with monkeypatch.context() as hook:
        hook.setenv("GIT_DIR", str(repository / ".git"))
        hook.setenv("GIT_INDEX_FILE", str(repository / ".git/index"))
        assert checkout_files.list_files_to_pack(repository) == found
    fresh = checkout_files.list_files_to_pack(tmp_path / "fresh")
    assert fresh.empty_submodules == ("lib/engine/",)
    assert not fresh.clean


def test_links_outside_the_checkout_are_skipped_and_reported(repository: Path, tmp_path: Path) -> None:
    write(tmp_path, "elsewhere/openings.txt")
    for name, end in (
        ("gone.py", "/Users/a/gone.py"),
        ("far", "../elsewhere/openings.txt"),
        ("in", "play.py"),
    ):
        (repository / name).symlink_to(end)
    git(repository, "add", "-A")
    found = checkout_files.list_files_to_pack(repository)
    assert {*found.external_links} == {"far", "gone.py"}
    assert "in" in found.paths
    assert not {*found.external_links} & {*found.paths}


def test_subdirectory_is_uploaded_without_the_rest_of_the_repository(repository: Path) -> None:
    write(repository, "engines/a/play.py", "engines/b/play.py")
    git(repository, "add", "-A")
    git(repository, "commit", "-qm", "2")
    write(repository, "engines/b/new.py")
    found = checkout_files.list_files_to_pack(repository / "engines/a")
    assert found.paths == ("play.py",)
    assert found.clean


def test_directory_without_git_respects_its_gitignore(tmp_path: Path) -> None:
    write(tmp_path, "play.py", "sub/a.py", "sub/out/x", "data/x", "logs/x", ".venv/x", "sub/.pytest_cache/x", "a.log")
    write(tmp_path, ".gitignore", text="# made\n\n*.log\n/data/\nsub/out\nlogs\n!kept\n")
    (tmp_path / "link").symlink_to("sub")
    os.mkfifo(tmp_path / "pipe")
    found = checkout_files.list_files_to_pack(tmp_path)
    assert sorted(found.paths) == [".gitignore", "link", "play.py", "sub/a.py"]
    assert (found.commit, found.clean) == ("", True)


def test_ignored_directory_is_uploaded_like_one_without_git(repository: Path) -> None:
    write(repository, "data/project/play.py")
    assert checkout_files.list_files_to_pack(repository / "data/project").paths == ("play.py",)


def test_a_new_project_in_which_git_tracks_nothing_is_uploaded(repository: Path) -> None:
    write(repository, "new/play.py", "new/data/ignored")
    found = checkout_files.list_files_to_pack(repository / "new")
    assert (found.paths, found.untracked, found.clean) == (("play.py",), (), False)


def test_untracked_files_do_not_make_a_version_differ_from_its_commit(repository: Path) -> None:
    write(repository, "notes.txt")
    assert checkout_files.list_files_to_pack(repository).clean


def test_too_large_a_version_is_refused_with_what_makes_it_so(repository: Path) -> None:
    write(repository, "models/old/a.pt", "models/old/b.pt", *"cde")
    git(repository, "add", "-A")
    for name in "ab":
        os.truncate(repository / f"models/old/{name}.pt", checkout_files.MAX_BYTES * 6 // 10)
    with raises_with(BadProject, "600 500 models/old"):
        checkout_files.list_files_to_pack(repository)
    for name in "cde":
        os.truncate(repository / name, checkout_files.MAX_BYTES)
    with raises_with(BadProject, "models 600"):
        checkout_files.list_files_to_pack(repository)


def test_what_git_says_is_passed_on_when_it_lists_nothing(repository: Path, monkeypatch) -> None:
    (repository / ".git/config").write_text("[broken")
    with pytest.raises(BadProject, match="fatal: bad config"):
        checkout_files.list_files_to_pack(repository)
    monkeypatch.setenv("PATH", "")
    with raises_with(BadProject, "git"):
        checkout_files.list_files_to_pack(repository)
