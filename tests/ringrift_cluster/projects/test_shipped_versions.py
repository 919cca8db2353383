"""Tests that a code version is complete and correctly labelled, and that its jobs use the built environment."""

from __future__ import annotations

import random
import subprocess
import sys
from pathlib import Path

import pytest

from executors.agent.interactive.trial import Trial
from executors.process import tree_commit
from ringrift_cluster.projects import checkout_files, code_versions, ignore_files, manifest, packing_rules
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.stage_trials import StageResult
from tests.support.checkouts import FILE, git, write
from tests.support.messages import mentions, raises_with

pytestmark = pytest.mark.system


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    root = tmp_path / "othello"
    write(root, "play.py", "book/a.txt")
    write(root, manifest.FILE, text=FILE)
    git(root, "init", "-q")
    git(root, "add", "-A")
    git(root, "commit", "-qm", "1")
    return root


def test_without_git_the_same_files_are_listed_as_with_git(tmp_path: Path) -> None:
    rng = random.Random(1)
    files = [f"{folder}{name}" for folder in ("", "a/", "a/b/", "a/runs/", "runs/") for name in ("x.cfg", "y.py")]
    patterns = "* */ *.cfg *.py x.cfg /x.cfg a a/ /a b/ a/b a/* a/** **/runs **/runs/ a/**/y.py y.py/ ?.c[a-f]g **"
    for case in range(60):
        write(tmp_path / str(case), *files)
        for folder in ("", "a/"):
            lines = [rng.choice(("", "!")) + pattern for pattern in rng.sample(patterns.split(), 4)]
            write(tmp_path / str(case), f"{folder}.gitignore", text="\n".join(lines))
    listed = sorted(ignore_files.walk_unignored_files(tmp_path, ()))
    git(tmp_path, "init", "-q")
    assert listed == sorted(git(tmp_path, "ls-files", "--others", "--exclude-per-directory=.gitignore").split())


def test_an_unresolved_merge_is_refused(repository: Path) -> None:
    for branch in ("ours", "theirs"):
        git(repository, "checkout", "-qb", branch, "HEAD" if branch == "ours" else "HEAD~1")
        write(repository, "play.py", text=branch)
        git(repository, "commit", "-qam", branch)
    with pytest.raises(subprocess.CalledProcessError):
        git(repository, "merge", "ours")
    with raises_with(BadProject, "play.py"):
        checkout_files.list_files_to_pack(repository)


def labels(repository: Path) -> tuple[bool, bool]:
    """Return whether a packed version and a directory on a node are labelled as the clean commit."""
    return checkout_files.list_files_to_pack(repository).clean, not tree_commit.read_source_tree_commit(
        str(repository), repository
    ).endswith(tree_commit.DIRTY)


@pytest.mark.parametrize("flag", ["--assume-unchanged", "--skip-worktree"])
def test_changes_that_git_status_hides_are_found(repository: Path, flag: str) -> None:
    git(repository, "update-index", flag, "book/a.txt")
    write(repository, ".venv/bin/python")
    assert labels(repository) == (True, True)
    write(repository, "book/a.txt", text="changed")
    assert labels(repository) == (False, False)
    (repository / "book/a.txt").unlink()
    assert labels(repository) == (False, False)
    assert mentions(" ".join(checkout_files.list_files_to_pack(repository).notices), "book/a.txt")


def test_an_untracked_file_changes_a_directory_even_if_git_status_omits_it(repository: Path) -> None:
    git(repository, "config", "status.showUntrackedFiles", "no")
    write(repository, "new.py")
    assert labels(repository) == (True, False)


def test_a_version_with_an_empty_submodule_is_not_the_clean_commit(repository: Path) -> None:
    git(repository, "update-index", "--add", "--cacheinfo", f"160000,{'1' * 40},rules")
    (repository / "rules").mkdir()
    git(repository, "commit", "-qm", "2")
    files = checkout_files.list_files_to_pack(repository)
    assert (files.clean, files.empty_submodules) == (False, ("rules/",))


def test_a_git_lfs_pointer_is_refused_unless_it_is_excluded(repository: Path) -> None:
    write(repository, "book/a.txt", text="version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 9\n")
    git(repository, "commit", "-qam", "2")
    with pytest.raises(BadProject, match=r"book/a\.txt"):
        checkout_files.list_files_to_pack(repository)
    write(repository, packing_rules.FILE, text="book/a.txt\n")
    assert "book/a.txt" not in checkout_files.list_files_to_pack(repository).paths


def test_a_tracked_directory_may_be_replaced_by_a_link(repository: Path, tmp_path: Path) -> None:
    (repository / "book").rename(repository / "books")
    (repository / "book").symlink_to("books")
    write(repository, ".ringriftignore", text="!book\n!books/")
    project = manifest.load_project(repository, "")
    copy = code_versions.unpack_project(
        project, code_versions.pack_project(project, tmp_path), tmp_path / "node"
    ).checkout
    assert (copy / "book").is_symlink()
    assert (copy / "book/a.txt").read_text() == "x"


@pytest.mark.parametrize(
    ("error", "hint"),
    [("No such file or directory: 'logs/run.txt'", "logs/.gitkeep"), ("fatal: not a git repository", "packed")],
)
def test_a_failure_names_what_is_not_packed(error: str, hint: str, tmp_path: Path) -> None:
    write(tmp_path / "othello", manifest.FILE, text=FILE.replace("{each:games}", "{inputs:games}"))
    (tmp_path / "othello/logs").mkdir()
    project = manifest.load_project(tmp_path / "othello", "")
    assert mentions(" ".join(code_versions.pack_project(project, tmp_path).notes), "logs/")
    (result,) = code_versions.add_failure_hints([StageResult("export", "t", error)], project, tmp_path / "copy")
    assert hint in result.problem
    assert "{each:games}" not in result.problem


def test_jobs_run_as_if_the_built_environment_were_activated(repository: Path, tmp_path: Path) -> None:
    script = "echo $VIRTUAL_ENV; for python in python python3 .venv/bin/python; do $python -c 'import mine'; done"
    write(repository, "init.sh", text=script)
    site = f".venv/lib/python3.{sys.version_info.minor}/site-packages"
    build = f'[build]\nrun = ["{sys.executable} -m venv --without-pip .venv", "echo \'print(1)\' > {site}/mine.py"]'
    write(repository, manifest.FILE, text=FILE.replace("python init.py", "sh init.sh") + build)
    git(repository, "add", "init.sh")
    project = manifest.load_project(repository, "")
    built = code_versions.unpack_project(project, code_versions.pack_project(project, tmp_path), tmp_path / "node")
    command = Trial(tmp_path / "job", built.stages[0].program, {}, {}).rendered
    output = subprocess.check_output(command.argv, cwd=command.cwd, env=command.env, text=True)
    assert output.split() == [str(built.checkout / ".venv"), "1", "1", "1"]
