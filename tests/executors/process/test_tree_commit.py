"""Each job result records the Git commit of its in-place source tree, with few calls to Git."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from executors.process import tree_commit
from executors.storage.file_copies import copy_tree
from statemachine.schema.work import WorkStatus
from statemachine.settings import projects
from tests.executors.agents import GAMES, build_python_template, run_agent_node
from tests.support.waiting import wait_until_async


def git(folder: Path, *words: str) -> str:
    command = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", *words]
    return subprocess.run(command, cwd=folder, check=True, capture_output=True, text=True).stdout.strip()


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A project in a folder of a larger repository."""
    found = tmp_path / "repository" / "project"
    found.mkdir(parents=True)
    (found / "play.py").write_text("print(1)")
    git(found.parent, "init", "-q")
    git(found, "add", ".")
    git(found, "commit", "-qm", "one")
    return found


class Copies:
    """Creates per-job copies of the tree and counts the calls to Git."""

    def __init__(self, tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.tree, self.asked, self._made = tree, 0, 0
        ask = tree_commit._query_git_commit_and_dirty_state

        def counted(tree: str) -> str:
            self.asked += 1
            return ask(tree)

        monkeypatch.setattr(tree_commit, "_query_git_commit_and_dirty_state", counted)

    def commit(self) -> str:
        self._made += 1
        copy = self.tree.with_name(f"copy{self._made}")
        copy_tree(str(self.tree), copy)
        return tree_commit.read_source_tree_commit(str(self.tree), copy)


def test_git_is_asked_again_only_after_a_change(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    copies = Copies(tree, monkeypatch)
    first = git(tree, "rev-parse", "HEAD")
    assert {copies.commit() for _ in range(3)} == {first}
    assert copies.asked == 1
    (tree / "play.py").write_text("print(12)")
    assert {copies.commit() for _ in range(3)} == {first + projects.DIRTY}
    assert copies.asked == 2
    git(tree, "commit", "-qam", "two")
    second = git(tree, "rev-parse", "HEAD")
    assert copies.commit() == second
    git(tree, "checkout", "-q", first)
    assert copies.commit() == first


@pytest.mark.parametrize("lacks", ["a repository", "a commit", "git"])
def test_a_tree_of_which_git_knows_nothing_has_no_commit(
    tmp_path: Path, lacks: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    tree = tmp_path / "tree"
    tree.mkdir()
    if lacks != "a repository":
        git(tree, "init", "-q")
    if lacks == "git":
        monkeypatch.setenv("PATH", str(tree))
    assert Copies(tree, monkeypatch).commit() == ""


async def test_the_result_of_a_job_has_the_commit_of_its_tree(tmp_path: Path, tree: Path) -> None:
    async with run_agent_node(tmp_path / "node") as one:
        one.assign_job(build_python_template(GAMES, tree=str(tree)))
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        assert one.cluster.work("w").metrics[projects.COMMIT] == git(tree, "rev-parse", "HEAD")
