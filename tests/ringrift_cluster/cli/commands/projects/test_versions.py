"""Tests of adopting a project, uploading a new version and rolling back."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.projects import manifest
from statemachine.commands.artifacts import DropHolder
from statemachine.settings.projects import ProjectVersions
from statemachine.state import State
from tests.support.checkouts import FILE, PROGRAMS, git, write
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.messages import mentions

pytestmark = pytest.mark.system


class Shell:
    """The commands of an operator, and the state that they change."""

    def __init__(self, url: str, voter: FakeVoter) -> None:
        self._url = url
        self.voter = voter

    @property
    def state(self) -> State:
        return self.voter.machine.state

    def run(self, *words: object, code: int = 0) -> str:
        result = CliRunner().invoke(app, ["projects", *map(str, words)], env={"RINGRIFT_API": self._url})
        assert result.exit_code == code, f"{words}: {result.output} {result.exception}"
        return result.output

    def adopt(self, checkout: Path, *words: str, code: int = 0) -> str:
        return self.run("add", checkout, "--no-gpus", *words, code=code)

    def project(self, name: str = "othello") -> ProjectVersions:
        found = self.state.project(name)
        assert found is not None
        return found


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    voter = FakeVoter("a", tmp_path / "voter")
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:
        yield Shell(url, voter)


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    made = tmp_path / "othello"
    for name, text in {**PROGRAMS, manifest.FILE: FILE, ".gitignore": "data/"}.items():
        write(made, name, text=text)
    git(made, "init", "-q")
    committed(made)
    return made


def test_projects_are_listed_and_shown(shell: Shell, checkout: Path) -> None:
    shell.run("show", code=5)
    shell.adopt(checkout, "--no-try")
    (project,) = json.loads(shell.run("--json"))["projects"]
    assert (project["name"], project["configs"]) == ("othello", [*shell.state.configs()])
    assert json.loads(shell.run("show", "--json")) == project
    for words in (["list"], ["show", "othello"]):
        assert shell.project().selected[:12] in shell.run(*words)
    assert "othello" in shell.run("show", "otello", code=5)


def committed(checkout: Path) -> str:
    git(checkout, "add", "-A")
    git(checkout, "commit", "-qm", "more")
    return git(checkout, "rev-parse", "HEAD")


def test_all_stages_follow_version_update_and_rollback(
    checkout: Path, shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = git(checkout, "rev-parse", "HEAD")
    assert mentions(shell.adopt(checkout), first[:10])
    templates = shell.state.templates()
    assert {(one.project, one.tree) for one in templates.values()} == {("othello", "")}
    assert not any("python" in one.defaults for one in templates.values())
    old = shell.project()
    assert (old.versions[0].commit, old.versions[0].clean, old.checkout) == (first, True, str(checkout))
    before = {name: row.version for name, row in shell.state.settings.items()}
    shell.run("update", checkout)
    assert {name: row.version for name, row in shell.state.settings.items()} == before
    write(checkout, "play.py", text=PROGRAMS["play.py"] + "\n")
    assert f"{first[:10]}-dirty" in shell.run("update", checkout)
    second = committed(checkout)
    assert mentions(shell.run("update", checkout), second[:10])
    changed = {name for name, row in shell.state.settings.items() if row.version != before.get(name)}
    assert changed == {"project/othello"}
    assert len(shell.project().versions) == 2, "the same files are one version, now known by their commit"
    said = shell.run("use", first[:7])
    assert f"projects use {shell.project().versions[1].digest[:12]}" in said
    assert shell.project().selected == old.selected
    git(checkout, "tag", "good", second)
    monkeypatch.chdir(checkout)
    assert second[:10] in shell.run("use", "good")
    assert first[:10] in shell.run("use", "HEAD~1")
    listed = shell.run("versions").splitlines()
    assert mentions(listed[0], "othello", checkout)
    assert [line.split()[1] for line in listed[2:]] == [second[:10], first[:10]]
    assert json.loads(shell.run("versions", "othello", "--json"))["projects"][0]["versions"][1]["selected"]
    shell.run("versions", "otello", code=5)
    shell.run("use", "nothing", code=5)


def test_changed_stages_are_adopted_again_and_keep_what_the_team_has_set(checkout: Path, shell: Shell) -> None:
    shell.adopt(checkout, "--config", "hex8_3p", "--no-try")
    write(checkout, manifest.FILE, text=FILE.replace("temperature = 0.5", "temperature = 0.7"))
    said = shell.run("update", checkout)
    assert manifest.FILE in said
    assert list(shell.state.configs()) == ["hex8_3p"]
    assert shell.state.configs()["hex8_3p"].selfplay.stage.params == {"temperature": "0.7"}
    selected = shell.project().selected
    write(checkout, manifest.FILE, text=FILE.replace("play.py", "pley.py"))
    said = shell.run("update", checkout, code=1)
    assert mentions(said, "selfplay pley.py", selected[:12])
    assert shell.project().selected == selected


def test_an_update_elsewhere_names_the_projects_and_their_checkouts(
    checkout: Path, tmp_path: Path, shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell.adopt(checkout, "--no-try")
    monkeypatch.chdir(tmp_path)
    said = shell.run("update", code=2)
    assert mentions(said, tmp_path, "ringrift.toml othello", checkout)


def test_a_template_is_tried_in_the_selected_version_of_its_project(checkout: Path, shell: Shell) -> None:
    shell.adopt(checkout, "--no-try")
    write(checkout, "match.py", text="raise SystemExit('this is newer')")
    tried = ("try", "othello-evaluation", "--param", "a=x", "--param", "b=y")
    assert mentions(shell.run(*tried), "completed")
    assert "--node" in shell.run(*tried, "--node", "a", code=2)


def test_another_clone_brings_versions_of_a_project_that_it_names(checkout: Path, tmp_path: Path, shell: Shell) -> None:
    shell.adopt(checkout, "--no-try")
    clone = tmp_path / "builds/17/clone"
    git(tmp_path, "clone", "-q", str(checkout), str(clone))
    write(clone, "play.py", text=PROGRAMS["play.py"] + "\n")
    shell.run("update", clone, "--project", "othello")
    write(clone, manifest.FILE, text=FILE.replace("temperature = 0.5", "temperature = 0.7"))
    shell.run("update", clone, "--project", "othello", "--no-try")
    assert list(shell.state.projects()) == ["othello"]
    assert (len(shell.project().versions), shell.project().checkout) == (3, str(checkout))
    assert shell.state.configs()["hex8_2p"].selfplay.stage.params == {"temperature": "0.7"}


def test_a_credential_stops_add_and_update_before_anything_is_sent(checkout: Path, shell: Shell) -> None:
    write(checkout, ".env")
    git(checkout, "add", ".env")
    assert mentions(shell.run("add", checkout, "--no-try", code=2), "/.env", checkout / ".ringriftignore")
    assert not shell.state.artifacts
    git(checkout, "rm", "-q", "--cached", ".env")
    assert mentions(shell.run("add", checkout, "--no-try"), ".env")
    uploaded = set(shell.state.artifacts)
    git(checkout, "add", ".env")
    shell.run("update", checkout, code=2)
    assert set(shell.state.artifacts) == uploaded


def test_what_git_ignores_is_missed_before_anything_is_written(checkout: Path, shell: Shell) -> None:
    write(checkout, "data/book.txt")
    write(checkout, "play.py", text="open('data/book.txt'); " + PROGRAMS["play.py"])
    said = shell.adopt(checkout, code=1)
    assert mentions(said, "data/book.txt git", checkout)
    assert not shell.state.settings
    assert not shell.state.artifacts
    shell.adopt(checkout, "--in-place", "--python", sys.executable, "--no-try")
    assert {one.tree for one in shell.state.templates().values()} == {str(checkout)}
    assert not shell.state.projects()
    shell.run("update", checkout, code=2)
    assert not shell.state.projects()


def test_two_checkouts_that_are_called_alike_stay_two_projects(checkout: Path, tmp_path: Path, shell: Shell) -> None:
    other = tmp_path / "other" / checkout.name
    shutil.copytree(checkout, other)
    write(other, "init.py", text="import sys; open(sys.argv[1], 'w').write('another net')")
    shell.adopt(checkout, "--no-try")
    assert mentions(shell.run("update", other, code=2), other, checkout, "--project")
    for _ in range(2):
        shell.adopt(other, "--config", "square8_2p", "--no-try")
    shell.adopt(checkout, "--no-try")
    assert len(shell.state.projects()) == 2
    write(other, "new.py")
    git(other, "add", "new.py")
    shell.run("update", other)
    for key, where in (("hex8_2p", checkout), ("square8_2p", other)):
        template = shell.state.template(shell.state.configs()[key].selfplay.stage.template)
        assert template is not None
        assert shell.project(template.project).checkout == str(where)
        assert len(shell.project(template.project).versions) == (1 if where == checkout else 2)


@pytest.mark.parametrize("command", [("update",), ("add", "--no-gpus", "--no-try")])
@pytest.mark.parametrize("loss_is_known", [True, False])
def test_unchanged_code_is_uploaded_again_when_its_file_is_lost(
    checkout: Path, tmp_path: Path, shell: Shell, command: tuple[str, ...], loss_is_known: bool
) -> None:
    shell.adopt(checkout, "--no-try")
    before = shell.project()
    file = tmp_path / "voter" / "blobs" / before.selected[:2] / before.selected
    file.unlink()
    if loss_is_known:
        shell.voter.commit_commands(DropHolder(before.selected, "a"))
    shell.run(*command, checkout)
    assert file.is_file()
    assert shell.state.artifacts[before.selected].holders == ("a",)
    assert shell.project() == before


def test_both_commands_name_the_secrets_that_they_leave_out(checkout: Path, shell: Shell) -> None:
    write(checkout, "programs.env")
    assert "programs.env" in shell.adopt(checkout, "--no-try")
    assert "programs.env" in shell.run("update", checkout)


def test_update_finds_the_project_from_a_subdirectory_and_through_a_link(
    checkout: Path, shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shell.adopt(checkout, "--no-try")
    write(checkout, "src/first.py")
    git(checkout, "add", "src")
    monkeypatch.chdir(checkout / "src")
    shell.run("update")
    write(checkout, "src/second.py")
    git(checkout, "add", "src")
    (tmp_path / "link").symlink_to(checkout)
    shell.run("update", tmp_path / "link")
    assert (list(shell.state.projects()), len(shell.project().versions)) == (["othello"], 3)
