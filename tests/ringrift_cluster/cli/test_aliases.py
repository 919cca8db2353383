"""A word runs a command only if it is the name of the command or a listed alias."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
import pytest

from ringrift_cluster.cli.aliases import ALIASES, expand_aliases
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.command import Command
from tests.ringrift_cluster.cli.calls import find_command_at, runner


def expand(line: str) -> str:
    return " ".join(expand_aliases(line.split()))


def list_paths(command: Any, *path: str) -> list[str]:
    below = getattr(command, "commands", {}).items()
    return [" ".join(path), *(found for name, child in below for found in list_paths(child, *path, name))]


PATHS = list_paths(app)


@pytest.fixture
def invoked(monkeypatch: pytest.MonkeyPatch) -> list[click.Context]:
    """Record the context of each command that would run, instead of running the command."""
    contexts: list[click.Context] = []
    monkeypatch.setattr(Command, "invoke", lambda _, context: contexts.append(context))
    return contexts


@pytest.mark.parametrize(
    ("typed", "standard"),
    [
        ("job list", "jobs list"),
        ("models ls othello", "models list othello"),
        ("project ls", "projects list"),
        ("get nodes -o wide", "nodes list -o wide"),
        ("ps --ended", "jobs list --ended"),
        ("models undo othello", "models rollback othello"),
        ("settings get timing", "settings show timing"),
        ("cluster tokens create alice", "cluster tokens add alice"),
        ("tournaments ssh status r1", "tournament ssh show r1"),
        ("configs delete othello --force", "configs delete othello --yes"),
        ("jobs cancel --all --force", "jobs cancel --all --yes"),
    ],
)
def test_an_alias_runs_its_command(typed: str, standard: str, invoked: list[click.Context]) -> None:
    for line in (typed, standard):
        runner.invoke(app, line.split())
    first, second = invoked
    assert (first.command, first.params) == (second.command, second.params)


@pytest.mark.parametrize("flag", ["--yes", "-y"])
def test_every_command_accepts_yes(flag: str) -> None:
    for path in filter(None, PATHS):
        command = find_command_at(path)
        if not isinstance(command, click.Group) or command.invoke_without_command:
            context = click.Context(command, **app.context_settings)
            values, remaining_words, _ = command.make_parser(context).parse_args([flag])
            assert (values["yes"], remaining_words) == (True, []), path


@pytest.mark.parametrize("line", ["status", "jobs list", "pause othello", "nodes drain gpu-1"])
def test_yes_changes_nothing_in_a_command_without_a_question(line: str, invoked: list[click.Context]) -> None:
    for flags in ([], ["--yes"]):
        runner.invoke(app, [*line.split(), *flags])
    first, second = invoked
    assert first.params == second.params


def test_run_leaves_a_yes_after_the_program_to_that_program(invoked: list[click.Context]) -> None:
    runner.invoke(app, ["run", "--yes", "conda", "install", "--yes", "-y"])
    assert ["conda", "install", "--yes", "-y"] in invoked[0].params.values()


def test_every_alias_leads_to_a_command_and_hides_none() -> None:
    assert {alias: expand(alias) for alias in ALIASES} == ALIASES
    assert set(ALIASES.values()) <= set(PATHS)
    lines = [*PATHS, "run ps", "run models ls", "work add ls", "why job"]
    assert [expand(line) for line in lines] == lines


def test_every_top_level_list_has_both_aliases() -> None:
    for group in app.commands:
        if f"{group} list" in PATHS:
            assert expand(f"{group} ls") == expand(f"get {group}") == f"{group} list"


def test_the_main_lists_accept_the_same_filters_and_formats() -> None:
    for noun in ("models", "tests", "jobs", "work"):
        flags = {flag for param in find_command_at(f"{noun} list").params for flag in param.opts}
        assert flags >= {"--config", "--status", "--limit", "-o", "--json"}


@pytest.mark.parametrize(
    ("typed", "named"),
    [
        ("statsu", "status"),
        ("models lsit", "list"),
        ("models download othello", "get"),
        ("jobs kill sp-1", "cancel"),
        ("jobs sp-1", "show"),
        ("configs rm othello", "delete"),
        ("cancel sp-1", "jobs cancel"),
        ("promote othello g3", "models"),
        ("drain gpu-1", "nodes drain"),
        ("backup state.backup", "cluster backup"),
        ("restore state.backup", "cluster restore"),
        ("restore state.backup", "fleet restore"),
        ("token list", "cluster tokens"),
        ("schedule", "configs schedule"),
        ("help statsu", "status"),
        ("models rollback othello --to g1", "--to"),
        ("nodes drain --node gpu-1", "--node"),
        ("--api a:1 nodes drain gpu-1", "--api"),
    ],
)
def test_any_other_word_runs_nothing(typed: str, named: str, invoked: list[click.Context]) -> None:
    result = runner.invoke(app, typed.split())
    assert (result.exit_code, invoked) == (2, [])
    assert named in result.stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("typed", "path"),
    [("run hostname", "run"), ("work add probe", "work add"), ("job ls", "jobs list"), ("jobs --config", "jobs")],
)
def test_help_runs_nothing(typed: str, path: str, invoked: list[click.Context]) -> None:
    result = runner.invoke(app, ["help", *typed.split()])
    assert (result.exit_code, invoked) == (0, [])
    assert result.output == runner.invoke(app, [*path.split(), "--help"]).output


@pytest.mark.parametrize(
    ("line", "path", "parameter", "value"),
    [
        ("serve --config node.toml", "serve", "config", Path("node.toml")),
        ("certs init --dir /authority", "cluster certs init", "directory", Path("/authority")),
        ("certs issue v1 --voter --host v1 --dir /authority", "cluster certs issue", "host", ["v1"]),
        ("join-command --env --expires 365d", "nodes join-command", "expires", "365d"),
    ],
)
def test_installed_start_scripts_and_manifests_are_understood(line: str, path: str, parameter: str, value: Any) -> None:
    words = expand(line)
    assert words.startswith(path)
    context = find_command_at(path).make_context(path, words.removeprefix(path).split())
    assert context.params[parameter] == value


def test_the_short_help_option_works_at_every_level() -> None:
    for path in ([], ["cluster"], ["nodes", "gpus", "drain"]):
        assert runner.invoke(app, [*path, "-h"]).output == runner.invoke(app, ["help", *path]).output
