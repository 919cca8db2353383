"""The help text of every command."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from click.testing import CliRunner
from syrupy.assertion import SnapshotAssertion

from ringrift_cluster.cli.app import app


def paths_below(command: Any, *path: str) -> Iterator[tuple[str, ...]]:
    yield path
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from paths_below(subcommand, *path, name)


def help_of(*path: str) -> str:
    result = CliRunner().invoke(app, [*path, "--help"], prog_name="ringrift-node", terminal_width=80)
    assert result.exit_code == 0, result.output
    return result.output


def test_overview(snapshot: SnapshotAssertion) -> None:
    assert help_of() == snapshot


@pytest.mark.parametrize("name", sorted(app.commands))
def test_command(name: str, snapshot: SnapshotAssertion) -> None:
    assert "\n".join(help_of(*path) for path in paths_below(app.commands[name], name)) == snapshot
