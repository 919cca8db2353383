"""Command lines that users of gh, kubectl and uv guess, and the guards that keep a guess from doing harm."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
import pytest

from ringrift_cluster.cli import guess_tables
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.guesses import rewrite_command_line
from tests.ringrift_cluster.cli.calls import runner


def rewrite(line: str) -> str:
    return " ".join(rewrite_command_line(app, line.split()))


def list_paths(command: Any, *path: str) -> list[str]:
    below = getattr(command, "commands", {}).items()
    return [" ".join(path), *(found for name, child in below for found in list_paths(child, *path, name))]


PATHS = list_paths(app)
GUESSES = {
    "version": "--version",
    "-V": "--version",
    "help": "--help",
    "help jobs cancel": "jobs cancel --help",
    "jobs help": "jobs --help",
    "help models download": "models get --help",
    "help work add probe": "work add --help",
    "get nodes": "nodes list",
    "get model g3": "models show g3",
    "describe job sp-1 --json": "jobs show sp-1 --json",
    "cancel job sp-1": "jobs cancel sp-1",
    "list elo": "elo",
    "jobs ls -a": "jobs list --ended",
    "jobs kill sp-1": "jobs cancel sp-1",
    "jobs --failed": "jobs --status=failed",
    "jobs logs sp-1 -n 5": "logs sp-1 --tail 5",
    "jobs sp-1": "jobs show sp-1",
    "nodes status": "nodes list",
    "nodes status gpu-1": "nodes show gpu-1",
    "models othello": "models list othello",
    "models g3": "models show g3",
    "models download othello -o best.pt": "models get othello --out best.pt",
    "models download othello --output=./best": "models get othello --out=./best",
    "models download othello -o json": "models get othello -o json",
    "project ls": "projects list",
    "cluster status": "status",
    "cluster backup create a.backup": "cluster backup a.backup",
    "match g3 g2": "tests start g3 g2",
    "help run hostname": "run --help",
    "exec tail -n 5 -f": "run tail -n 5 -f",
    "match list": "matches list",
    "elo show othello": "elo othello",
    "jobs list --stage training": "jobs list --type training",
    "artifacts list --type model": "artifacts list --kind model",
    "cluster storage": "artifacts manifest",
    "cluster costs --since 7d": "cluster cost --hours 7d",
    "cluster token create alice --role read --ttl 7d": "cluster tokens add alice --scope read --expires-s 7d",
    "models rollback othello --to g1": "models rollback othello g1",
    "models rollback --to=g1 othello --reason --to": "models rollback othello --reason --to g1",
    "models get --model g2 othello": "models get othello g2",
    "configs clone othello b": "configs copy othello b",
    "configs set othello epochs 5 --json": "configs set othello epochs=5 --json",
    "configs delete othello --force": "configs delete othello --yes",
    "models rollback othello -y": "models rollback othello",
    "nodes drain --node gpu-1 -m repair": "nodes drain gpu-1 --reason repair",
    "nodes shutdown --node": "nodes shutdown --node",
    "nodes shutdown --node= --json": "nodes shutdown --node --json",
    "logs --job=sp-1 --stderr": "logs sp-1 --stream=stderr",
    "tests start g2 g1 --name rematch": "tests start g2 g1 --id rematch",
    "cluster backup --output state.backup": "cluster backup state.backup",
    "losses --format csv -o losses.csv": "losses --csv --out losses.csv",
    "jobs retry --failed -c othello": "jobs retry --status=failed --config othello",
    "--api a:1 --json nodes ls": "nodes list --api a:1 --json",
}


def test_guesses_become_standard_commands() -> None:
    assert {typed: rewrite(typed) for typed in GUESSES} == GUESSES


def test_the_main_lists_accept_the_same_filters_and_formats() -> None:
    for noun in ("models", "tests", "jobs", "work"):
        flags = {flag for param in app.find_command_at(f"{noun} list").params for flag in param.opts}
        assert flags >= {"--config", "--status", "--limit", "-o", "--json"}


def test_a_valid_command_line_is_unchanged() -> None:
    lines = ["logs show", "why list", "work add ls", "work cancel w1 --reason -f", "work list -- -n", *PATHS]
    assert [line for line in lines if rewrite_command_line(app, line.split()) != line.split()] == []


@pytest.mark.parametrize(
    "options", ["--to", "--to=", "--to othello", "--to --json", "--to g1 --to g2", "--to g1 --reason"]
)
def test_a_rollback_without_one_clear_target_runs_nothing(options: str) -> None:
    assert runner.invoke(app, ["models", "rollback", "othello", *options.split()]).exit_code == 2


def test_every_option_hint_belongs_to_a_command_that_lacks_the_option() -> None:
    for key in guess_tables.OPTION_HINTS:
        path, _, flag = key.rpartition(" ")
        assert path in PATHS
        assert all(flag not in param.opts for param in app.find_command_at(path).params), key


def test_every_redirect_leads_to_a_command_and_no_guess_is_a_command() -> None:
    targets = {*guess_tables.REDIRECTS.values(), *guess_tables.IMPLIED_COMMANDS.values()}
    assert {target.partition("--")[0].strip() for target in targets} - {*PATHS} == set()
    assert {*guess_tables.REDIRECTS, *guess_tables.HINTS} & {*PATHS} == set()


#: The commands that a guess may reach although they change something, and the words that name that change.
NAMED_BY = {
    "cancel": "stop kill abort",
    "delete": "rm del remove",
    "remove": "rm del delete",
    "rollback": "undo revert",
    "retry": "requeue resubmit",
    "drain": "cordon",
    "undrain": "uncordon",
    "dismiss": "clear ack",
    "pause": "stop disable suspend",
    "resume": "start enable unpause",
    "set": "update edit change",
    "change": "update edit",
    "update": "push sync",
}
NEVER_GUESSED = {"retire", "shutdown", "restart", "purge", "terminate", "uninstall", "revoke", "recover", "void", "use"}


def test_a_guess_never_reaches_a_destructive_command_that_it_does_not_name() -> None:
    groups = [path for path in PATHS if path and isinstance(app.find_command_at(path), click.Group)]
    lines = [f"{group} {verb}" for group in groups for verb in guess_tables.VERB_SYNONYMS]
    reached = set()
    for line in {*lines, *guess_tables.REDIRECTS} - {*guess_tables.HINTS, *PATHS}:
        word, verb = line.split()[-1], rewrite(f"{line} NAME").partition(" --")[0].removesuffix(" NAME").split()[-1]
        reached.add(verb)
        assert verb not in NAMED_BY or word in (verb, *NAMED_BY[verb].split()), line
    assert reached >= {"cancel", "remove", "rollback"}
    assert reached & NEVER_GUESSED == set()


@pytest.mark.parametrize(
    ("typed", "recommended"),
    [
        ("create othello", "train GAME"),
        ("stop", "nodes shutdown"),
        ("kill a", "jobs cancel"),
        ("rm othello", "configs delete"),
        ("delete node gpu-1", "nodes retire"),
        ("fleet add me@host", "fleet install"),
        ("games delete othello x", "configs delete"),
        ("games create othello x", "configs create"),
        ("create game othello x", "configs create"),
        ("describe othello", "configs show"),
        ("models lsit", "list"),
        ("models prune othello --keep 2", "settings change retention"),
        ("prune models", "settings change retention"),
        ("artifacts gc", "settings change retention"),
        ("nodes label gpu-1 ssd", "--labels"),
        ("configs train othello", "games_between"),
        ("configs fork othello othello-b", "branch start"),
        ("configs unset othello epochs", "--reset"),
        ("configs show othello epochs", "configs get"),
        ("configs pause othello --for 2h", "ringrift-node resume"),
        ("pause --for 2h", "ringrift-node resume"),
        ("nodes set gpu-1 price=1.20", "price_per_hour"),
        ("work cancel --all", "jobs cancel"),
        ("losses othello --plot", "--tensorboard"),
        ("elo --csv", "machine-readable"),
    ],
)
def test_an_ambiguous_guess_runs_nothing_and_names_the_command(typed: str, recommended: str) -> None:
    result = runner.invoke(app, typed.split())
    assert result.exit_code == 2
    assert recommended in result.output


@pytest.mark.parametrize(
    ("typed", "suggested"),
    [
        ("drain gpu-1", "nodes drain"),
        ("backup state.backup", "cluster backup"),
        ("restore state.backup", "cluster restore"),
        ("restore state.backup", "fleet restore"),
        ("token list", "cluster tokens"),
        ("schedule", "configs schedule"),
    ],
)
def test_a_command_without_its_group_runs_nothing_and_names_the_group(typed: str, suggested: str) -> None:
    result = runner.invoke(app, typed.split())
    assert result.exit_code == 2
    assert suggested in result.output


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
    words = rewrite(line)
    assert words.startswith(path)
    context = app.find_command_at(path).make_context(path, words.removeprefix(path).split())
    assert context.params[parameter] == value


def test_the_short_help_option_works_at_every_level() -> None:
    for path in ([], ["cluster"], ["nodes", "gpus", "drain"]):
        assert runner.invoke(app, [*path, "-h"]).output == runner.invoke(app, ["help", *path]).output
