"""Generates the reference of the command line: an index, and a page for each group of commands."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import cache, partial

import click

from ringrift_cluster.cli import app as cli
from ringrift_cluster.cli import tree
from ringrift_cluster.config.node_settings import Settings
from tests.docs.reference.markdown import (
    Row,
    code,
    docstring,
    find_shared_rows,
    format_anchor,
    format_row_name,
    paragraph,
    render_rows,
    table,
)

PROGRAM = "ringrift-node"
#: An option that at least this many commands share is described only once.
COMMON_OPTION_USES = 20
#: An argument or option that at least this many commands of a page share is described once on that page.
SHARED_PARAMETER_USES = 3
HEADINGS = ("Argument or option", "Description")


def _contexts(command: click.Command, name: str, parent: click.Context | None) -> Iterator[click.Context]:
    """Yield the context of a command and of each command below it."""
    context = click.Context(command, parent, info_name=name)
    yield context
    for child_name, child in getattr(command, "commands", {}).items():
        yield from _contexts(child, child_name, context)


def _parameter_rows(context: click.Context) -> list[Row]:
    records = (param.get_help_record(context) for param in context.command.params)
    return [(code(record[0]), record[1]) for record in records if record]


def _iter_command_rows(contexts: list[click.Context]) -> Iterator[Row]:
    """Yield the rows of all commands except groups, whose options are those of their default subcommands."""
    for context in contexts:
        if not isinstance(context.command, click.Group):
            yield from _parameter_rows(context)


def _is_node_setting(row: Row) -> bool:
    """Return whether an option of `serve` has a row on the page of the node configuration."""
    flag = re.split(r"[ ,]", format_row_name(row).strip("`"))[0]
    return flag.removeprefix("--").replace("-", "_") in Settings.model_fields


def _command_blocks(context: click.Context, shared_rows: list[Row]) -> Iterator[str]:
    command, path = context.command, context.command_path.removeprefix(f"{PROGRAM} ")
    yield f"{'###' if ' ' in path else '##'} {path}"
    yield docstring(command.help, f"the command {path}")
    if any(isinstance(param, click.Argument) for param in command.params):
        yield f"```text\n{' '.join([context.command_path, *command.collect_usage_pieces(context)])}\n```"
    rows = [row for row in _parameter_rows(context) if row not in _find_common_options()]
    if isinstance(command, click.Group) and command.invoke_without_command:
        list_anchor = format_anchor(f"{path} list")
        yield f"The default subcommand is [`list`]({list_anchor})."
        yield from render_rows(HEADINGS, rows, rows, f"[Options]({list_anchor})")
    elif path == "serve":
        setting_rows = [row for row in rows if _is_node_setting(row)]
        yield from render_rows(HEADINGS, rows, setting_rows, "[Options that are node settings](node-configuration.md)")
    else:
        yield from render_rows(HEADINGS, rows, shared_rows, "[Shared parameters](#shared-parameters)")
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
    rows = (row for contexts in groups for row in _iter_command_rows(contexts))
    return find_shared_rows(rows, COMMON_OPTION_USES)


def _name_group_page(heading: str) -> str:
    return f"cli-{heading.lower().replace(' ', '-')}.md"


def _render_group_page(heading: str) -> Iterator[str]:
    yield f"# CLI: {heading}"
    yield paragraph(
        f"Run a command as `{PROGRAM}` followed by its heading. Commands that contact a cluster also accept the "
        "[common options](cli.md#common-options)."
    )
    contexts = _list_contexts_by_group()[heading]
    rows = (row for row in _iter_command_rows(contexts) if row not in _find_common_options())
    shared_rows = find_shared_rows(rows, SHARED_PARAMETER_USES)
    for context in contexts:
        yield from _command_blocks(context, shared_rows)
    if shared_rows:
        yield "## Shared parameters"
        yield "A command accepts only the shared parameters that its section names."
        yield table(HEADINGS, sorted(shared_rows, key=lambda row: row[0].strip("`-[").lower()))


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
