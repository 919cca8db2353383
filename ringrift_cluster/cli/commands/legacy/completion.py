"""Answers the shell completion scripts that earlier releases installed."""

from __future__ import annotations

import os
import shlex

import click
from click.shell_completion import (
    ShellComplete,
    split_arg_string,
)

from ringrift_cluster.cli.core.completion import COMPLETE_VARIABLE, NAME, BashCompletion


def answer_legacy_completion_request(cli: click.Command, shell: str) -> bool:
    """Respond to a completion script installed by an earlier release, and return whether there are completions."""
    if shell == "bash":
        bash = BashCompletion(cli, {}, NAME, COMPLETE_VARIABLE)
        items = bash.get_completions(*bash.get_completion_args())
        click.echo("\n".join(bash.format_completion(item).partition(",")[2] for item in items))
        return bool(items)
    typed = os.environ.get("_TYPER_COMPLETE_ARGS", "")
    words = [*split_arg_string(typed)[1:], *([""] if typed.endswith(" ") else [])]
    items = ShellComplete(cli, {}, NAME, COMPLETE_VARIABLE).get_completions(words[:-1], words[-1] if words else "")
    if shell == "zsh":
        click.echo(shlex.join(["compadd", "-U", "--", *(item.value for item in items)]))
    elif os.environ.get("_TYPER_COMPLETE_FISH_ACTION") == "get-args":
        click.echo("\n".join(item.value for item in items))
    return bool(items)
