"""Runs CLI commands and queries against node processes."""

from __future__ import annotations

from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from tests.support.node_processes import NodeProcess


def cli(*words: str, code: int = 0) -> str:
    """Run the CLI in this process, because interpreter startup would take longer than the command."""
    ended = CliRunner().invoke(app, list(words))
    assert ended.exit_code == code, f"{ended.output} {ended.exception}"
    return ended.stdout if code == 0 else ended.output


def status_of(node: NodeProcess, peer: str) -> str:
    return next((str(row["status"]) for row in node.get("/peers")["peers"] if row["peer"] == peer), "")
