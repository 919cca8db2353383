"""The command runner and the command lookup that the CLI tests share."""

from __future__ import annotations

from typing import Any

from click.testing import CliRunner

from ringrift_cluster.cli.app import app

runner = CliRunner()


def find_command_at(path: str) -> Any:
    """Return the command at a path such as `nodes gpus list`."""
    command = app
    for name in path.split():
        command = command.commands[name]
    return command
