"""Every `ringrift-node` command that a message recommends must be valid."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

import click
import pytest

from ringrift_cluster.cli.app import app
from tests.ringrift_cluster.cli.calls import find_command_at, runner

ROOT = Path(__file__).parents[3]
#: Stands for a value that the message fills in.
VALUE = "1"
#: The only command in which the value stands for a list of options instead of an argument.
SERVE_WITH_OPTIONS = ("serve", VALUE)
#: A refusal that only logs of feature level 1 reach. Its text is part of the state, so it cannot change.
FROZEN = ("feature-level", "2")
#: A command in backquotes, or a bare command up to the next punctuation.
COMMAND = re.compile(r"`ringrift-node ([a-z][^`\n]*)|(?<![`/])ringrift-node ([a-z][^`\n,;:()]*)")
#: The subcommands of each group that are executed. Add a command only if it does nothing but
#: call the API and print the response. All other commands are only parsed.
EXECUTED_SUBCOMMANDS = {
    "": "elo logs pause resume status why",
    "artifacts": "claim-bucket list manifest orphans purge register remove status",
    "branch": "cancel list promote rollback show start",
    "cluster": "feature-level",
    "cluster tokens": "add revoke",
    "configs": "copy delete get list pause set show",
    "fleet": "list remove terminate",
    "jobs": "cancel dismiss list retry show",
    "matches": "nodes void",
    "models": "list promote rollback unpin",
    "nodes": "list retire undrain",
    "nodes gpus": "drain undrain",
    "projects": "delete show use",
    "search": "cancel report",
    "settings": "change remove seed set show",
    "templates": "delete",
    "tests": "cancel list show",
    "tournament": "cancel",
    "work": "add list show",
}
EXECUTED_PATHS = {(*group.split(), name) for group, names in EXECUTED_SUBCOMMANDS.items() for name in names.split()}
#: The options that an executed command may have. Other options can wait or name a file.
EXECUTED_OPTIONS = {
    "--config",
    "--force",
    "--kind",
    "--node",
    "--nodes",
    "--reason",
    "--scope",
    "--status",
    "--stop",
    "-o",
}


def strings_in(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.JoinedStr):
        yield "".join(str(part.value) if isinstance(part, ast.Constant) else VALUE for part in node.values)
        for part in node.values:
            if isinstance(part, ast.FormattedValue):
                yield from strings_in(part)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from strings_in(child)


def recommended_commands() -> dict[tuple[str, ...], bool]:
    """Map each command to whether backquotes delimit it. A bare command may be followed by prose."""
    commands = {}
    for package in ("ringrift_cluster", "statemachine", "executors"):
        for path in sorted([*(ROOT / package).rglob("*.py"), *(ROOT / package).rglob("*.js")]):
            source = path.read_text(encoding="utf-8")
            if "ringrift-node " not in source:
                continue
            texts = strings_in(ast.parse(source)) if path.suffix == ".py" else [re.sub(r"\$\{.*?\}", VALUE, source)]
            for quoted, bare in (match for text in texts for match in COMMAND.findall(text)):
                text = re.sub(r"""(?<= )(["']).*?\1""", VALUE, quoted or bare)
                words = tuple(word.strip("[]") for word in re.split(r"""["'|>]|\.$|\. """, text)[0].split())
                if (quoted or words[0] in app.commands) and words != FROZEN:
                    commands[words] = bool(quoted)
    return commands


COMMANDS = recommended_commands()


def list_options(words: Sequence[str]) -> set[str]:
    return {word.partition("=")[0] for word in words if re.match("--?[a-z]", word)}


def is_executed(words: Sequence[str]) -> bool:
    has_allowed_path = any(tuple(words[: len(path)]) == path for path in EXECUTED_PATHS)
    return has_allowed_path and list_options(words) <= EXECUTED_OPTIONS


def test_the_extraction_finds_commands() -> None:
    assert len(list(filter(is_executed, COMMANDS))) > 40


def test_the_allow_list_names_single_commands() -> None:
    for path in EXECUTED_PATHS:
        assert not isinstance(find_command_at(" ".join(path)), click.Group), path


def test_only_allowed_commands_are_executed() -> None:
    allowed_lines = ["projects show", "cluster tokens add NAME --scope join"]
    other_lines = ["init ~/game", "projects add ~/game", "logs -f 1", "new-command"]
    assert [line for line in allowed_lines + other_lines if is_executed(line.split())] == allowed_lines


@pytest.mark.parametrize("words", sorted(COMMANDS), ids=" ".join)
def test_a_recommended_command_is_parsed(words: tuple[str, ...]) -> None:
    command: click.Command = app
    arguments = list(words)
    while isinstance(command, click.Group) and arguments and arguments[0][0] != "-" and arguments[0] != VALUE:
        command = command.commands[arguments.pop(0)]
    flags = {flag for param in command.params for flag in (*param.opts, *param.secondary_opts)} | {"--help"}
    assert list_options(arguments) <= flags
    if COMMANDS[words] and words != SERVE_WITH_OPTIONS and not isinstance(command, click.Group):
        # The parser alone converts no value, so it opens no file. A message may omit required arguments.
        parser = command.make_parser(click.Context(command, resilient_parsing=True, **app.context_settings))
        _, extra_arguments, _ = parser.parse_args(arguments)
        assert not extra_arguments


@pytest.mark.parametrize("words", sorted(filter(is_executed, COMMANDS)), ids=" ".join)
def test_an_allowed_command_runs_without_an_exception(words: tuple[str, ...], url: str) -> None:
    result = runner.invoke(app, words, env={"RINGRIFT_API": url})
    assert result.exception is None or isinstance(result.exception, SystemExit)
    assert "No such option" not in result.output
