"""Adds the options of the running command to the `ringrift-node` commands that its output suggests.

Messages name only the command and its own arguments, wherever they are written: in the CLI, on a node or in the
cluster state. A command is recognized in backquotes, or at the end of a line after an indentation or a colon.

Text that is marked with `mark_verbatim` stays as it is. So does a command for another machine, which a message writes
as "`ringrift-node ...` on NODE", because addresses and paths have another meaning there.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence

import click
from click.core import ParameterSource

from ringrift_cluster.cli.render.styles import Style, Styled

_QUOTED_COMMAND = r"(?<=`)ringrift-node [a-z][^`\n]*(?=`(?! on ))"
BARE_COMMAND = r"(?:^|(?<=  )|(?<=: ))ringrift-node [a-z][^`\n]*$"

_VOTER_INSTALLATIONS = ("fleet create", "fleet restore", "fleet add-voter", "fleet replace-voter")
#: The options that are kept. Each scope lists the commands, or groups of commands, in which the option has the same
#: meaning. Confirmations such as --force, --yes and --accept-new apply to one run, so they are never kept.
KEPT_OPTIONS: dict[str, tuple[tuple[str, ...], ...]] = {
    "--api": (("",),),
    "--token-file": (("",),),
    "--data-dir": (("cluster", "doctor", "serve", "state"),),
    "--config-file": (("doctor", "serve"),),
    "--project": (("projects", "run"),),
    "--dir": (("fleet",), ("cluster certs",)),
    "--python": (("fleet",), ("projects",)),
    "--key-file": (("fleet",),),
    "--ca-key": (("fleet",),),
    "--to": (("fleet",),),
    "--extra": (("fleet",),),
    "--file": (("fleet",),),
    # The settings of voters, such as their ports, are not meant for followers.
    "--set": (_VOTER_INSTALLATIONS, ("fleet install",)),
}
#: Commands whose arguments are machines. A machine that was given as NAME=ADDRESS may be missing from the inventory.
_MACHINE_COMMANDS = {f"fleet {name}" for name in ("install", "start", "stop", "add-voter", "renew-certs", "uninstall")}
_URL_CREDENTIALS = re.compile(r"://[^/,]*@")


def add_given_options(text: str, *, only_in_backquotes: bool = False) -> str:
    """Return plain or styled text in which each suggested command has the options that the user gave."""
    if "ringrift-node " not in text or (context := click.get_current_context(silent=True)) is None:
        return text
    pattern = _QUOTED_COMMAND if only_in_backquotes else f"{_QUOTED_COMMAND}|{BARE_COMMAND}"

    def rewrite_commands(part: str) -> str:
        return re.sub(pattern, lambda match: _complete_command(context, match[0]), part, flags=re.MULTILINE)

    if isinstance(text, Styled):
        parts = [(part if style == Style.VERBATIM else rewrite_commands(part), style) for part, style in text.parts]
        return Styled(*parts)
    rewritten = rewrite_commands(text)
    return text if rewritten == text else rewritten  # An unchanged table cell keeps its type.


def _complete_command(context: click.Context, suggestion: str) -> str:
    given_options = _read_given_options(context)
    given_machines = _read_given_machines(context)
    program, *words = suggestion.split(" ")
    if not (given_options or given_machines) or "--help" in words:
        return suggestion
    command, path = context.find_root().command, []
    lookup = click.Context(command, resilient_parsing=True)  # An unknown word is no error.
    while words and isinstance(command, click.Group) and (subcommand := command.get_command(lookup, words[0])):
        command = subcommand
        path.append(words.pop(0))
    if isinstance(command, click.Group) and words and not words[0].startswith("-"):
        return suggestion  # The subcommand is a placeholder, or belongs to another release.

    source_path = " ".join(_get_command_path(context))
    target_path = " ".join(path)
    accepted_flags = {flag for param in command.params for flag in param.opts}
    options = []
    for flag, values in given_options.items():
        if flag in accepted_flags and flag not in words and _has_same_meaning(flag, source_path, target_path):
            options += [f"{flag} {_quote_without_secrets(flag, value)}" for value in values]
    if target_path in _MACHINE_COMMANDS and words and words[0] in given_machines:
        words[0] = shlex.quote(given_machines[words[0]])
    # The options cannot follow the arguments of another program, a pipe or a redirection.
    has_foreign_words = target_path == "run" or not {"--", "|", ">", "<", "&&"}.isdisjoint(words)
    arguments = [*options, *words] if has_foreign_words else [*words, *options]
    return " ".join([program, *path, *arguments])


def _get_command_path(context: click.Context) -> list[str]:
    return [*_get_command_path(context.parent), context.info_name or ""] if context.parent else []


def _read_given_options(context: click.Context) -> dict[str, list[str]]:
    """Return the values of the kept options on the command line. Environment variables apply to any command."""
    options = {}
    for param in context.command.params:
        flag = next((flag for flag in param.opts if flag in KEPT_OPTIONS), "")
        if flag and param.name and context.get_parameter_source(param.name) is ParameterSource.COMMANDLINE:
            options[flag] = list(_list_values(context.params.get(param.name)))
    return options


def _read_given_machines(context: click.Context) -> dict[str, str]:
    """Return the NAME=ADDRESS arguments of a `fleet` command, by name."""
    if _get_command_path(context)[:1] != ["fleet"]:
        return {}
    arguments = [value for name in ("hosts", "host", "new") for value in _list_values(context.params.get(name))]
    return {argument.partition("=")[0]: argument for argument in arguments if "=" in argument}


def _list_values(value: object) -> Iterator[str]:
    values: Sequence[object] = value if isinstance(value, list | tuple) else [value]
    return (str(element) for element in values if element is not None)


def _has_same_meaning(flag: str, *paths: str) -> bool:
    return any(all(path.startswith(scope) for path in paths) for scope in KEPT_OPTIONS[flag])


def _quote_without_secrets(flag: str, value: str) -> str:
    """Quote a value for the shell. A secret setting becomes a variable, and the command fails while that is unset."""
    if flag == "--api":
        return shlex.quote(_URL_CREDENTIALS.sub("://", value))
    name, _, setting_value = value.partition("=")
    if flag == "--set" and setting_value != "null" and _may_be_secret_setting(name, setting_value):
        variable = re.sub(r"\W", "_", name, flags=re.ASCII).upper()
        return f'{shlex.quote(name)}="${{{variable}:?}}"'
    return shlex.quote(value)


def _may_be_secret_setting(name: str, value: str) -> bool:
    """Check whether a node setting is a secret, has a password in a URL, or belongs to another release."""
    # Imported here because pydantic loads slowly, and only --set needs it.
    from ringrift_cluster.config.node_settings import Settings

    field = Settings.model_fields.get(name)
    return field is None or "SecretStr" in str(field.annotation) or bool(_URL_CREDENTIALS.search(value))
