"""Generates the reference of the command line."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import click

from ringrift_cluster.cli import app as cli
from ringrift_cluster.cli import tree
from ringrift_cluster.compat import cli_names
from tests.docs.reference.markdown import Row, code, docstring, paragraph, table

PROGRAM = "ringrift-node"
#: An option that at least this many commands share is described only once.
COMMON_OPTION_USES = 20


def _contexts(command: click.Command, name: str, parent: click.Context | None) -> Iterator[click.Context]:
    """Yield the context of a command and of each visible command below it."""
    context = click.Context(command, parent, info_name=name)
    yield context
    for child_name, child in getattr(command, "commands", {}).items():
        if not child.hidden:
            yield from _contexts(child, child_name, context)


def _parameter_rows(context: click.Context) -> list[Row]:
    records = (param.get_help_record(context) for param in context.command.params)
    return [(code(record[0]), record[1]) for record in records if record]


def _command_blocks(context: click.Context, common: list[Row]) -> Iterator[str]:
    command, path = context.command, context.command_path.removeprefix(f"{PROGRAM} ")
    yield f"{'####' if ' ' in path else '###'} {path}"
    yield docstring(command.help, f"the command {path}")
    rows = _parameter_rows(context)
    if not isinstance(command, click.Group) or rows:
        yield f"```text\n{' '.join([context.command_path, *command.collect_usage_pieces(context)])}\n```"
    if own_rows := [row for row in rows if row not in common]:
        yield table(("Argument or option", "Description"), own_rows)
    if command.epilog:
        yield docstring(command.epilog, path)


def cli_page() -> Iterator[str]:
    # click caches each command's help option with the names of the first context, which later tests would see.
    root = click.Context(cli.app, info_name=PROGRAM, **cli.app.context_settings)
    sections = {
        heading: [context for name in names for context in _contexts(cli.app.commands[name], name, root)]
        for heading, names in tree.COMMANDS.items()
    }
    uses = Counter(row for contexts in sections.values() for context in contexts for row in _parameter_rows(context))
    common = [row for row, count in uses.items() if count >= COMMON_OPTION_USES]
    yield "# CLI reference"
    yield paragraph(
        f"This page lists every command of `{PROGRAM}`. `--help` prints the same text. See also the "
        "[exit codes](command-line.md#exit-codes) and the [conventions that all commands share](command-line.md)."
    )
    yield "## Common options"
    yield "Commands that contact a cluster accept these options. `--watch` applies only to commands that read."
    yield table(("Option", "Description"), common)
    for heading, contexts in sections.items():
        yield f"## {heading}"
        for context in contexts:
            yield from _command_blocks(context, common)
    yield "## Aliases"
    yield "The command names of earlier releases still work, but the help does not list them."
    yield table(("Alias", "Command"), ((code(alias), code(name)) for alias, name in sorted(cli_names.COMMANDS.items())))
