"""Generates the reference of the command line: an index, and a page for each group of commands."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from functools import cache, partial

import click

from ringrift_cluster.cli import app as cli
from ringrift_cluster.cli import tree
from tests.docs.reference.markdown import Row, code, docstring, paragraph, table

PROGRAM = "ringrift-node"
#: An option that at least this many commands share is described only once.
COMMON_OPTION_USES = 20


def _contexts(command: click.Command, name: str, parent: click.Context | None) -> Iterator[click.Context]:
    """Yield the context of a command and of each command below it."""
    context = click.Context(command, parent, info_name=name)
    yield context
    for child_name, child in getattr(command, "commands", {}).items():
        yield from _contexts(child, child_name, context)


def _parameter_rows(context: click.Context) -> list[Row]:
    records = (param.get_help_record(context) for param in context.command.params)
    return [(code(record[0]), record[1]) for record in records if record]


def _command_blocks(context: click.Context, common: list[Row]) -> Iterator[str]:
    command, path = context.command, context.command_path.removeprefix(f"{PROGRAM} ")
    yield f"{'###' if ' ' in path else '##'} {path}"
    yield docstring(command.help, f"the command {path}")
    rows = _parameter_rows(context)
    if not isinstance(command, click.Group) or rows:
        yield f"```text\n{' '.join([context.command_path, *command.collect_usage_pieces(context)])}\n```"
    if own_rows := [row for row in rows if row not in common]:
        yield table(("Argument or option", "Description"), own_rows)
    if command.epilog:
        yield docstring(command.epilog, path)


@cache
def _list_contexts_by_group() -> dict[str, list[click.Context]]:
    # click caches each command's help option with the names of the first context, which later tests would see.
    root = click.Context(cli.app, info_name=PROGRAM, **cli.app.context_settings)
    return {
        heading: [context for name in names for context in _contexts(cli.app.commands[name], name, root)]
        for heading, names in tree.COMMANDS.items()
    }


@cache
def _find_common_options() -> list[Row]:
    groups = _list_contexts_by_group().values()
    uses = Counter(row for contexts in groups for context in contexts for row in _parameter_rows(context))
    return [row for row, count in uses.items() if count >= COMMON_OPTION_USES]


def _name_group_page(heading: str) -> str:
    return f"cli-{heading.lower().replace(' ', '-')}.md"


def _render_group_page(heading: str) -> Iterator[str]:
    yield f"# CLI: {heading}"
    yield "Commands that contact a cluster also accept the [common options](cli.md#common-options)."
    for context in _list_contexts_by_group()[heading]:
        yield from _command_blocks(context, _find_common_options())


def _render_index_page() -> Iterator[str]:
    yield "# CLI reference"
    yield paragraph(
        f"These pages describe every command of `{PROGRAM}`. `--help` prints the same text. See also the "
        "[exit codes](command-line.md#exit-codes) and the [conventions that all commands share](command-line.md)."
    )
    for heading, entries in tree.COMMANDS.items():
        page = _name_group_page(heading)
        yield f"## {heading}"
        yield table(("Command", "Purpose"), ((f"[{name}]({page}#{name})", entry[0]) for name, entry in entries.items()))
    yield "## Common options"
    yield "Commands that contact a cluster accept these options. `--watch` applies only to commands that read."
    yield table(("Option", "Description"), _find_common_options())


PAGES: dict[str, Callable[[], Iterator[str]]] = {
    "cli.md": _render_index_page,
    **{_name_group_page(heading): partial(_render_group_page, heading) for heading in tree.COMMANDS},
}
