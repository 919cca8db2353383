"""Every `ringrift-node` command that a message recommends must be valid."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from ringrift_cluster.cli.app import app
from tests.ringrift_cluster.cli.calls import runner

ROOT = Path(__file__).parents[3]
#: Stands for a value that the message fills in.
VALUE = "1"
#: A command in backquotes, or a bare command up to the next punctuation.
COMMAND = re.compile(r"`ringrift-node ([a-z][^`\n]*)|(?<![`/])ringrift-node ([a-z][^`\n,;:()]*)")
#: Commands that are only parsed, because they act on this machine, use SSH, stop the server or wait.
NOT_RUN = {"serve", "demo", "doctor", "workload", "certs", "raft", "backup", "restore", "restart", "shutdown", "voters"}
NOT_RUN |= {
    "create",
    "install",
    "update",
    "leader",
    "games",
    "drain",
    "scaling",
    "get",
    "--follow",
    "-f",
    "--out",
    "--watch",
}
USE_SSH = {"start", "stop", "uninstall", "add-voter", "replace-voter", "renew-certs"}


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
                if quoted or words[0] in app.commands:
                    commands[words] = bool(quoted)
    return commands


COMMANDS = recommended_commands()


def test_the_extraction_finds_commands() -> None:
    assert len(COMMANDS) > 40


@pytest.mark.parametrize("words", sorted(COMMANDS), ids=" ".join)
def test_a_recommended_command_is_valid(
    words: tuple[str, ...], url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # Commands such as `init` write files.
    command: click.Command = app
    arguments = list(words)
    while isinstance(command, click.Group) and arguments and arguments[0][0] != "-" and arguments[0] != VALUE:
        command = command.commands[arguments.pop(0)]
    flags = {flag for param in command.params for flag in (*param.opts, *param.secondary_opts)} | {"--help"}
    assert {word.partition("=")[0] for word in arguments if re.match("--?[a-z]", word)} <= flags
    if NOT_RUN.intersection(words) or (words[0] == "fleet" and USE_SSH.intersection(words)):
        return
    result = runner.invoke(app, words, env={"RINGRIFT_API": url})
    assert result.exception is None or isinstance(result.exception, SystemExit)
    assert "No such option" not in result.output
    if COMMANDS[words]:
        assert "unexpected extra argument" not in result.output
