"""Tests which cluster and token commands use after `fleet create` has run on this machine."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import msgspec
import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.command import Command
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE
from ringrift_cluster.client.defaults import CONNECTION_VARIABLES, DEFAULT_API, SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet.commands.create import format_created_cluster
from ringrift_cluster.extensions.ssh_fleet.workflows.create import CreatedCluster
from ringrift_cluster.protocol.voters import VoterList, VoterRow
from tests.support.messages import mentions

OWN = "https://10.0.0.1:8770,https://10.0.0.2:8770"


def show(call: CliContext) -> None:
    ca = call.ca_certificate_path
    click.echo(f"{call.api} {ca and ca.name} {call.token or (call.token_file_path and call.token_file_path.name)}")


@pytest.mark.parametrize(
    ("arguments", "environment", "said"),
    [
        ("", {}, f"{OWN} ca.crt token"),
        ("--api 10.0.0.2:8770", {}, "10.0.0.2:8770 ca.crt token"),
        ("--api 10.0.0.2:8771", {}, "10.0.0.2:8771 None None"),
        # A token is never sent without TLS.
        ("--api http://10.0.0.2:8770", {}, "http://10.0.0.2:8770 None None"),
        (f"--api {DEFAULT_API}", {}, f"{DEFAULT_API} None None"),
        ("", {"RINGRIFT_API": "a:1", "RINGRIFT_TLS_CA": "x/other"}, "a:1 other None"),
        ("", {"RINGRIFT_AUTH_TOKEN": "mine"}, f"{OWN} ca.crt mine"),
        ("--token-file x/y", {"RINGRIFT_TLS_CA": "x/other"}, f"{OWN} ca.crt y"),
    ],
)
def test_commands_ask_the_cluster_that_was_made_here_unless_told_otherwise(
    tmp_path: Path, arguments: str, environment: dict[str, str], said: str
) -> None:
    own = SavedClusterDirectory(tmp_path)
    environment = {"RINGRIFT_HOME": str(tmp_path), **environment}
    assert CliRunner().invoke(Command("show", show), [], env=environment).output.startswith(("a:1", DEFAULT_API))
    own.api_addresses_path.write_text(f"{OWN}\n")
    result = CliRunner().invoke(Command("show", show), arguments.split(), env=environment)
    assert result.output == f"{said}\n"


@pytest.mark.parametrize(
    ("directory", "arguments", "is_refused"),
    [("mistyped", [], True), ("mistyped", ["--api", "a:1"], False), ("", [], False)],
)
def test_a_missing_cluster_directory_is_refused_if_it_would_select_the_cluster(
    tmp_path: Path, directory: str, arguments: list[str], is_refused: bool
) -> None:
    home = str(tmp_path / directory)

    def connect(call: CliContext) -> None:
        click.echo(call.client.session.current_url)

    result = CliRunner().invoke(Command("show", connect), arguments, env={"RINGRIFT_HOME": home, "RINGRIFT_API": None})
    assert result.exit_code == (EXIT_USAGE if is_refused else 0)
    assert (home in result.stderr) == is_refused
    assert bool(result.stdout) != is_refused


@pytest.mark.parametrize(
    ("words", "is_refused"),
    [
        *((words, True) for words in ("fleet", "doctor", "train othello", "models get champion")),
        *((words, False) for words in ("fleet create", "fleet restore", "state dump --data-dir none")),
    ],
)
def test_only_commands_that_look_for_a_cluster_need_its_directory(tmp_path: Path, words: str, is_refused: bool) -> None:
    home = str(tmp_path / "new")
    result = CliRunner().invoke(app, words.split(), env={"RINGRIFT_HOME": home, "RINGRIFT_API": None})
    assert (home in result.stderr) == is_refused


def test_after_a_change_of_the_voters_commands_ask_the_present_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path))
    own = SavedClusterDirectory(tmp_path)
    own.save_api_addresses(OWN.split(","))
    rows = [VoterRow(name, "", f"https://{name}:1", "", "voter", "voter", 0, 0, 0) for name in "de"]
    client: Any = SimpleNamespace(voters=lambda: VoterList(rows, 1, "d"))
    CliContext("https://10.0.0.9:8770").save_voter_addresses(client)
    assert own.read_api_addresses() == OWN, "it was another cluster"
    CliContext("https://10.0.0.1:8770").save_voter_addresses(client)
    assert own.read_api_addresses() == "https://d:1,https://e:1"


def test_required_manual_steps_are_printed_after_cluster_creation(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in CONNECTION_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    made = CreatedCluster(
        "https://a:8770", "/x/browser.crt", "/x/token", "ringrift-node fleet install gpu-1=ADDRESS", [], []
    )
    (line,) = [line for line in format_created_cluster(made) if "ringrift-node" in line]
    assert made.next in line
    monkeypatch.setenv("RINGRIFT_API", "elsewhere:1")
    said = "\n".join(format_created_cluster(msgspec.structs.replace(made, missing=["b"], down=["c"])))
    assert mentions(said, "b")
    assert "ringrift-node fleet start c" in said
    assert "unset RINGRIFT_API" in said


def test_certificates_are_those_of_the_own_cluster_where_there_are_no_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    own = SavedClusterDirectory(tmp_path / "own")

    def certs(*words: str) -> str:
        return CliRunner().invoke(app, ["cluster", "certs", *words], env={"RINGRIFT_HOME": str(own.folder)}).output

    certs("init", "--dir", str(own.certs_dir))
    assert str(own.ca_cert_path) not in certs("show")
    own.api_addresses_path.write_text(OWN)
    assert str(own.ca_cert_path) in certs("show")
    assert str(own.certs_dir / "d.crt") in certs("issue", "d", "--voter")
    certs("init")
    assert str(own.folder) not in certs("show")
