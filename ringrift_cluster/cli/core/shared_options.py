"""The options and arguments that several commands declare."""

from __future__ import annotations

import os
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import click

from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.client.defaults import TOKEN_VARIABLES, find_saved_cluster


def _default_to_saved_cluster_addresses(context: click.Context, param: click.Parameter, value: str) -> str:
    """Default `--api` to the cluster that `fleet create` deployed from this machine, if there is one."""
    source = context.get_parameter_source("api")
    if source is None or source.name != "DEFAULT":
        return value
    if saved_cluster := find_saved_cluster():
        return saved_cluster.read_api_addresses()
    return value


Api = Annotated[
    str,
    Option(
        "--api",
        envvar="RINGRIFT_API",
        callback=_default_to_saved_cluster_addresses,
        help="Nodes to connect to, as comma-separated URLs or HOST:PORT. Uses HTTPS if RINGRIFT_TLS_CA is set.",
    ),
]
PauseAfter = Annotated[str | None, Option(help="Pause after this much more time, such as 8h.", metavar="DURATION")]
PauseAfterGenerations = Annotated[str | None, Option(help="Pause after this many more models.", metavar="N")]
Json = Annotated[bool, Option("--json", help="Print the result to stdout as one JSON value.")]


class OutputFormat(StrEnum):
    TEXT = "text"
    WIDE = "wide"
    JSON = "json"


Output = Annotated[
    OutputFormat | None,
    Option("--output", "-o", help="Output format. `wide` shows all columns in full, and `json` is the same as --json."),
]


def _apply_token_source_precedence(context: click.Context, param: click.Parameter, value: Path | None) -> Path | None:
    """Apply the token precedence: --token-file, then a token in the environment, then a token file named there."""
    source = context.get_parameter_source("token_file")
    on_command_line = source is not None and source.name == "COMMANDLINE"
    return value if on_command_line or not any(map(os.environ.get, TOKEN_VARIABLES)) else None


TokenFile = Annotated[
    Path | None,
    Option(
        "--token-file",
        envvar=[f"{name}_FILE" for name in TOKEN_VARIABLES],
        callback=_apply_token_source_precedence,
        help="File that contains the API token. Default: the token in RINGRIFT_AUTH_TOKEN.",
    ),
]


def _reject_token_on_command_line(context: click.Context, param: click.Parameter, value: str | None) -> str | None:
    source = context.get_parameter_source("token")
    if source is not None and source.name == "COMMANDLINE":
        raise click.BadParameter(
            "command lines are visible to all users of this machine; "
            "use --token-file or set RINGRIFT_AUTH_TOKEN instead"
        )
    return value


Token = Annotated[
    str | None,
    Option(
        "--token",
        envvar=TOKEN_VARIABLES,
        hidden=True,
        show_envvar=False,
        callback=_reject_token_on_command_line,
    ),
]
Reason = Annotated[str, Option(help="Reason to record in the event log.")]
#: Recorded when `--reason` is omitted and the API requires a reason.
DEFAULT_REASON = "requested by an operator"
Limit = Annotated[int, Option(help="Maximum number of rows to show.", min=1)]
OfConfig = Annotated[str, Option(help="Show only this config.", names="config")]
Node = Annotated[str, Argument(help="The node ID.", names="node")]
Item = Annotated[str, Argument(help="The work item ID, or a unique prefix.", names="item", ids="item")]
Config = Annotated[str, Argument(help="The config: the name of a game that is being trained.", names="config")]
BackupToRead = Annotated[
    str,
    Argument(
        parser=click.Path(),
        help="A file created by `cluster backup`, or - for stdin. It may be compressed with gzip, xz, bzip2 or zstd.",
    ),
]
Params = Annotated[list[str] | None, Option("--param", "-p", help="A job parameter, as NAME=VALUE. Can be repeated.")]
