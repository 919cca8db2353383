"""A command that the output suggests keeps the options that the user gave, and works as printed."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from pathlib import Path

import click
import pytest

from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.render.job_details import format_error_output
from ringrift_cluster.cli.render.styles import Style, encode_styles, get_styled_parts, mark_verbatim, style_text
from ringrift_cluster.cli.render.suggested_commands import KEPT_OPTIONS, add_given_options
from ringrift_cluster.cli.render.table import Fields, Table, wrap_text
from tests.ringrift_cluster.cli.calls import find_command_at, runner
from tests.ringrift_cluster.cli.test_recommended_commands import COMMANDS


def parse(line: str) -> click.Context:
    """Parse a command line without running the command."""
    # Click caches the help option of a command, so a context without the settings would affect later tests.
    context, words = click.Context(app, **app.context_settings), shlex.split(line)
    command: click.Command = app
    while isinstance(command, click.Group):
        name = words.pop(0)
        command = command.commands[name]
        if isinstance(command, click.Group) and words and not words[0].startswith("-"):
            context = click.Context(command, context, name)
        else:
            return command.make_context(name, words, context)
    raise AssertionError(line)


def suggest(given: str, suggestion: str) -> str:
    with parse(given):
        text = add_given_options(f"run `ringrift-node {suggestion}` now")
    return text.removeprefix("run `ringrift-node ").removesuffix("` now")


RESTORE = "fleet restore f --ca-key k --set cpu_slots=1 --extra s3 --to v1 --dir /d --accept-new --replace-logs"


@pytest.mark.parametrize(
    ("given", "suggestion", "expected"),
    [
        ("status", "logs j", "logs j"),
        ("status --api h:1 --token-file t -o wide", "logs j", "logs j --api h:1 --token-file t"),
        ("nodes --api h:1", "nodes", "nodes --api h:1"),
        ("status --api h:1", "logs j --api other:1", "logs j --api other:1"),
        ("status --api h:1", "init DIRECTORY", "init DIRECTORY"),
        ("status --api h:1", "run -- COMMAND", "run --api h:1 -- COMMAND"),
        ("status --api h:1", "losses --csv > file", "losses --api h:1 --csv > file"),
        ("status --api https://me:secret@h:1", "resume", "resume --api https://h:1"),
        (RESTORE, "fleet add-voter d", "fleet add-voter d --ca-key k --to v1 --extra s3 --set cpu_slots=1 --dir /d"),
        (RESTORE, "fleet install g", "fleet install g --to v1 --extra s3 --dir /d"),
        (RESTORE, "cluster certs revoke g", "cluster certs revoke g"),
        ("fleet update --to v1", "cluster leader", "cluster leader"),
        ("cluster certs show --dir c", "cluster certs init", "cluster certs init --dir c"),
        ("projects use v1 --project p", "projects use v0", "projects use v0 --project p"),
        ("fleet start 'g=ssh -p 2 me@h'", "fleet install g", "fleet install 'g=ssh -p 2 me@h'"),
        ("fleet start g=me@h", "nodes retire g", "nodes retire g"),
    ],
)
def test_an_option_is_kept_where_it_has_the_same_meaning(given: str, suggestion: str, expected: str) -> None:
    assert suggest(given, suggestion) == expected
    parse(expected.partition(" > ")[0])


def split_in_shell(line: str, **variables: str) -> list[str] | None:
    """Return the words that a shell passes to a program, or None if the shell refuses the line."""
    command = ["/bin/sh", "-c", f"printf '%s\\0' {line}"]
    result = subprocess.run(command, capture_output=True, text=True, env=variables, check=False)
    return None if result.returncode else result.stdout.split("\0")[:-1]


def test_a_shell_reads_the_same_values() -> None:
    options = ["--set", 'labels=["a b"]', "--dir", "~/it's $HOME", "--key-file", "my keys/*"]
    suggestion = suggest(f"fleet install g {shlex.join(options)}", "fleet install g")
    assert split_in_shell(suggestion) == ["fleet", "install", "g", *options]


@pytest.mark.parametrize("name", ["auth_token", "cluster_secret", "join", "join_token", "alert_url", "future_setting"])
def test_a_secret_is_replaced_by_a_required_variable(name: str) -> None:
    suggestion = suggest(f"fleet install g --set {name}=hunter2", "fleet install g")
    assert "hunter2" not in suggestion
    assert split_in_shell(suggestion) is None
    assert split_in_shell(suggestion, **{name.upper(): "a b"}) == ["fleet", "install", "g", "--set", f"{name}=a b"]


def test_every_kept_option_exists_in_each_of_its_scopes() -> None:
    def list_flags(command: click.Command) -> set[str]:
        subcommands = command.commands.values() if isinstance(command, click.Group) else ()
        return {flag for param in command.params for flag in param.opts}.union(*map(list_flags, subcommands))

    for flag, scopes in KEPT_OPTIONS.items():
        for path in (path for scope in scopes for path in scope):
            assert flag in list_flags(find_command_at(path)), path


def test_every_recommended_command_that_connects_keeps_the_address() -> None:
    with parse("status --api h:1"):
        for words in COMMANDS:
            command: click.Command = app
            for word in words:
                command = getattr(command, "commands", {}).get(word, command)
            connects = any("--api" in param.opts for param in command.params) and "--help" not in words
            text = add_given_options(f"`ringrift-node {' '.join(words)}`")
            assert ("--api h:1" in text) == connects or isinstance(command, click.Group) or "--api" in words, text


def test_commands_are_found_in_fields_styled_text_and_bare_lines_but_not_in_data() -> None:
    with parse("status --api h:1"):
        fields = Fields({"Next": "`ringrift-node resume`", "Command": "ringrift-node resume"})
        assert ["--api" in line for line in fields.render_lines()] == [True, False]
        styled = add_given_options(style_text("`ringrift-node resume`", Style.BAD))
        assert get_styled_parts(styled) == (("`ringrift-node resume --api h:1`", Style.BAD),)
        for prefix in ("", "then:\n  ", "to continue: "):
            assert add_given_options(f"{prefix}ringrift-node resume") == f"{prefix}ringrift-node resume --api h:1"
        assert "--api" not in add_given_options('{"argv": "ringrift-node resume"}')
    assert "ringrift-node resume --api h:1" in wrap_text("to continue: ringrift-node resume --api h:1", 20)


def test_a_command_for_another_machine_gets_no_options() -> None:
    text = "see `ringrift-node artifacts status` on gpu-1"
    with parse("status --api h:1 --token-file t"):
        assert add_given_options(text) == text


OWN_TEXT = "see `ringrift-node resume` or: ringrift-node status"


def test_parameters_and_the_output_of_programs_are_unchanged() -> None:
    with parse("status --api h:1"):
        table = Table.from_objects([{"hint": OWN_TEXT}], "parameters", {"parameters": dict})
        last_output = map(add_given_options, format_error_output("j", f"exit code 1\n{OWN_TEXT}"))
        for lines in (table.render_lines(), last_output):
            assert "".join(lines).endswith(OWN_TEXT)
    assert encode_styles(mark_verbatim(OWN_TEXT)) == OWN_TEXT


def test_stored_text_is_printed_unchanged(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))  # `projects try` keeps its working directory.

    def run(*words: str) -> str:
        result = runner.invoke(app, [*words, "--api", url])
        assert result.exit_code == 0, result.output
        return result.stdout

    run("settings", "set", "template/t", json.dumps({"argv": ["echo", OWN_TEXT]}))
    run("nodes", "drain", "gpu-1", "--reason", OWN_TEXT)
    for command in (
        ["settings", "change", "template/t", f"env.HINT={OWN_TEXT}"],
        ["settings", "show", "template/t"],
        ["settings", "list", "-o", "wide"],
        ["projects", "try", "t", "--dry-run"],
        ["nodes", "list"],
        ["events"],
        ["events", "-o", "wide"],
    ):
        lines = [line for line in run(*command).splitlines() if "see `ringrift-node resume" in line]
        assert lines, command
        assert all(OWN_TEXT in line and "--api" not in line for line in lines), command


def test_a_printed_command_reaches_the_same_cluster(url: str, tmp_path: Path) -> None:
    token_file = tmp_path / "my token"
    token_file.write_text("a-token-that-is-long-enough")
    runner.invoke(app, ["pause", "--api", url])
    status = runner.invoke(app, ["status", "--api", url, "--token-file", str(token_file)])
    (suggestion,) = re.findall("`ringrift-node (resume.*?)`", status.output)
    parameters = parse(suggestion).params
    assert (parameters["api"], parameters["token_file"]) == (url, token_file)
    assert runner.invoke(app, shlex.split(suggestion)).exit_code == 0
