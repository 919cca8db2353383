"""Tests of shell completion candidates and of installing completion."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core import completion
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import PeerFacts
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.fleet import Fleet
from tests.support.http_server import serve_app

pytestmark = pytest.mark.system

NODE = "127.0.0.1:8770"


@pytest.fixture(autouse=True)
def hide_parent_shell(monkeypatch: pytest.MonkeyPatch) -> None:
    """A shell that has started pytest would take precedence over the `SHELL` of a test."""
    monkeypatch.setattr(os, "getppid", os.getpid)


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    fleet = Fleet(peers=0)
    voter = FakeVoter("a", tmp_path_factory.mktemp("node"))
    fleet.join("gpu-1", PeerFacts(cpu_slots=1, feature_level=SUPPORTED_FEATURE_LEVEL))
    for _ in range(4):
        fleet.run_round()
    voter.adopt(fleet.machine)
    voter.commit_commands(
        AddWork("sp-1", "export"),
        JoinPeer(NODE, 1, "boot", "follower", "http://a", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)),
    )
    voter.commit_commands(StartBranches((BranchSpec("hex8_3p.slow", "hex8_3p", "slow", {"weight": "5"}, anew=True),)))
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as found:
        yield found


def tab(url: str, shell: str, *words: str) -> Result:
    """Return the completion output for Tab pressed after these words. The last word may be empty."""
    typed = words[-1] if shell == "fish" else str(len(words))
    asked = {completion.COMPLETE_VARIABLE: f"{shell}_complete", "COMP_WORDS": " ".join([completion.NAME, *words])}
    return CliRunner().invoke(
        app, [], prog_name=completion.NAME, env={**asked, "COMP_CWORD": typed, "RINGRIFT_API": url}
    )


@pytest.mark.parametrize("shell", completion.SHELLS)
@pytest.mark.parametrize(
    ("words", "offered"),
    [
        (("nodes", "drain", "gp"), "gpu-1"),
        (("why", ""), "gpu-1"),
        (("why", "s"), "sp-1"),
        (("tests", "start", "--config", "hex8_3p", "champion", "g"), "g0"),
        (("work", "add", "--template", "tr"), "training"),
        (("job", "--node", "g"), "gpu-1"),
        (("work", "show", "sp"), "sp-1"),
        (("branch", "show", "hex8_3p", "s"), "slow"),
        (("logs", "sp"), "sp-1"),
        (("elo", "hex"), "hex8_3p"),
        (("models", "list", "--config", "h"), "hex8_3p"),
        (("models", "promote", "hex8_3p", "g"), "g0"),
        (("settings", "show", "tim"), "timing"),
        (("work", "sh"), "show"),
        (("sta",), "status"),
    ],
    ids=" ".join,
)
def test_names_that_exist_are_offered(shell: str, words: tuple[str, ...], offered: str, url: str) -> None:
    said = tab(url, shell, *words)
    assert said.exit_code == 0, said.output
    values = [line.partition("\t")[0].removeprefix("plain,") for line in said.stdout.splitlines()]
    assert offered in values


def test_bash_gets_only_what_follows_a_colon(url: str) -> None:
    assert tab(url, "bash", "nodes", "drain", "127.0.0.1", ":", "87").stdout == "plain,8770\n"
    assert tab(url, "bash", "nodes", "drain", "127.0.0.1", ":", "").stdout == "plain,8770\n"


def test_nothing_is_offered_and_nothing_said_when_no_node_answers() -> None:
    for address in ("http://127.0.0.1:1", "no address"):
        said = tab(address, "zsh", "nodes", "drain", "")
        assert (said.exit_code, said.output.strip()) == (0, "")


def test_a_shell_that_was_told_once_completes_names(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("SHELL", "/bin/bash")
    (tmp_path / ".bashrc").write_text("alias ll='ls -l'")
    for _ in range(2):
        assert CliRunner().invoke(app, ["--install-completion"]).exit_code == 0
    script = tmp_path / ".bash_completions" / "ringrift-node.sh"
    assert (tmp_path / ".bashrc").read_text() == f"alias ll='ls -l'\nsource '{script}'\n"
    pressed = (
        f"source {tmp_path}/.bashrc; COMP_WORDS=(ringrift-node why gp); COMP_CWORD=2; "
        "_ringrift_node_completion ringrift-node; echo ${COMPREPLY[@]}"
    )
    env = {**os.environ, "RINGRIFT_API": url, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    assert subprocess.run(["bash", "-c", pressed], env=env, capture_output=True, text=True).stdout == "gpu-1\n"


@pytest.mark.skipif(shutil.which("zsh") is None, reason="zsh is not installed")
@pytest.mark.parametrize(
    "before", [b"# caf\xe9", b"fpath+=$ZDOTDIR/.zfunc; autoload -Uz compinit; compinit -u\n"], ids=["latin-1", "0.3.0"]
)
def test_every_tab_press_of_a_new_zsh_completes(tmp_path: Path, before: bytes) -> None:
    """`before` is a .zshrc that is not UTF-8, or one like that which release 0.3.0 left."""
    directory = tmp_path / "it's zsh"
    directory.mkdir()
    (directory / ".zshenv").write_text("unsetopt global_rcs\n")
    (directory / ".zshrc").write_bytes(before)
    env = {"HOME": str(tmp_path), "ZDOTDIR": str(directory), "SHELL": "/bin/zsh", "TERM": "xterm"}
    env["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    for _ in range(2):
        assert CliRunner().invoke(app, ["--install-completion"], env=env).exit_code == 0
    assert (directory / ".zshrc").read_bytes().count(b"source") == 1
    # After each Tab, Ctrl-A moves to the start of the line, so that the completed line is echoed into a file.
    keys = "".join(f"ringrift-node {word}\t\x01echo >>~/lines \n" for word in ("doc", "dashb", "tourn"))
    typist = (
        'zmodload zsh/zpty; zpty z zsh -i; zpty -r z seen "*2004h*"; zpty -wn z $1; while zpty -r z seen; do :; done'
    )
    subprocess.run(["zsh", "-fc", typist, "zsh", f"{keys}exit\n"], env=env, check=False, timeout=120)
    assert (tmp_path / "lines").read_text().split()[1::2] == ["doctor", "dashboard", "tournament"]


@pytest.mark.smoke
def test_fish_completion_follows_xdg_config_home(tmp_path: Path) -> None:
    env = {"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path / "xdg"), "SHELL": "/bin/fish"}
    assert CliRunner().invoke(app, ["--install-completion"], env=env).exit_code == 0
    assert (tmp_path / "xdg/fish/completions/ringrift-node.fish").is_file()
