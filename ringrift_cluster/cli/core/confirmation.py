"""Asks before a command deletes something."""

from __future__ import annotations

import sys

import click

from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail


def is_interactive() -> bool:
    """Return whether a user can see and answer a question."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def require_confirmation(question: str, *, yes: bool, as_json: bool) -> None:
    """Exit unless the user has passed --yes, or agrees on a terminal."""
    if yes:
        return
    if as_json or not sys.stdin.isatty():
        raise fail(f"{question}? Confirm with --yes.", EXIT_USAGE)
    click.confirm(f"{question}?", abort=True, err=True)
