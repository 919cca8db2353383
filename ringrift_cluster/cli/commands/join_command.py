"""The `nodes join-command` command, which prints the line that joins a container or VM to the cluster."""

from __future__ import annotations

import re
import secrets
from typing import Annotated
from urllib.parse import urlsplit

import click
import msgspec

from executors.storage.addresses import is_loopback
from executors.text.units import format_readable_duration
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.durations import parse_duration_seconds
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.config.network_exposure import GROWTH_HINT
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.fleet.join_line import format_join_shell_command, format_join_start_command
from ringrift_cluster.protocol.tokens import NewToken
from ringrift_cluster.protocol.unit_fields import add_units_to_unusual_numbers
from ringrift_cluster.security.join_value import LABELS_VARIABLE, VARIABLE, JoinValue
from ringrift_cluster.security.trust import extract_certificates
from statemachine.quantities import TOKEN_LIFETIME_IN_SECONDS
from statemachine.types import Scope

MAX_LIFETIME_S = 365 * 86_400


class JoinCommand(msgspec.Struct, frozen=True):
    #: The name of the join token, for `cluster tokens revoke`.
    name: str
    value: str
    line: str
    #: The two parts of the line, for a container platform that runs its start command without a shell.
    variables: dict[str, str]
    start_command: str


def print_join_command(
    call: CliContext,
    uses: Annotated[int, Option(help="Number of node IDs that may join. 0 means unlimited.", min=0)] = 0,
    expires: Annotated[str, Option(help="How long machines can join, such as 12h or 7d. At most 365d.")] = "7d",
    labels: Annotated[str, Option(help="Comma-separated labels of the nodes.")] = "",
    extra: Annotated[str, Option(help="Package extras to install, such as workloads (torch) or s3.")] = "",
    name: Annotated[str, Option(help="Name of the join token. Default: a generated name.")] = "",
    env: Annotated[
        bool,
        Option(
            "--env",
            help="Print only the variables, for an image that contains the node.",
            excludes="--extra --start-command --json",
        ),
    ] = False,
    start_command: Annotated[
        bool,
        Option(
            "--start-command",
            help="Print a container's variables, and then a command that needs no shell.",
            excludes="--json",
        ),
    ] = False,
) -> None:
    """Print a command that joins a container or VM to the cluster.

    The line verifies a voter against the cluster's CA, installs the voter's release and starts an ephemeral follower.
    Options of `serve` can be appended to it. The cluster must use TLS and tokens.

    The line is a secret: it admits a machine that can read project code and report results. Hosting providers can read
    start scripts.
    """
    lifetime_s = parse_duration_seconds(expires, "--expires", TOKEN_LIFETIME_IN_SECONDS)
    if not 1 <= lifetime_s <= MAX_LIFETIME_S:
        raise fail(f"--expires {expires} is out of range; use a duration from 1s to 365d.", EXIT_USAGE)
    if extra and not re.fullmatch(r"[\w-]+(,[\w-]+)*", extra):
        raise fail(f"invalid --extra {extra!r}; use a list such as workloads,s3.", EXIT_USAGE)
    label_list = load_node_settings({"labels": labels}).labels
    urls = {voter.node_id: urlsplit(voter.address) for voter in call.client.voters().voters if voter.address}
    if call.ca_certificate_path is None or not urls or not call.client.token_own().name:
        raise fail(
            "join-command requires a cluster with TLS and tokens, because machines download code from it."
            f" {GROWTH_HINT}. If the cluster already has both, set RINGRIFT_TLS_CA and your token.",
            EXIT_USAGE,
        )
    ca = extract_certificates(call.ca_certificate_path.read_text(encoding="ascii", errors="replace"))
    request = NewToken(
        name=name or f"join-{secrets.token_hex(3)}",
        scope=Scope.JOIN,
        expires_seconds=lifetime_s,
        uses=uses,
        ephemeral=True,
    )
    token = call.client.token_create(add_units_to_unusual_numbers(request, NewToken))
    value = JoinValue({node: url.netloc for node, url in urls.items()}, ca, token.secret).encode()
    variables = {VARIABLE: value} | ({LABELS_VARIABLE: ",".join(label_list)} if label_list else {})
    arguments = ["--extra", extra] if extra else []
    line = format_join_shell_command(variables, arguments)
    command = format_join_start_command(arguments)
    if call.as_json:
        call.emit(JoinCommand(token.name, value, line, variables, command), lambda _: ())
        return
    assignments = "\n".join(f"{variable}={text}" for variable, text in variables.items())
    if start_command:
        click.echo(f"{assignments}\n\n{command}")
    else:
        click.echo(assignments if env else line)
    print_text(
        f"This secret expires in {format_readable_duration(lifetime_s * 1000)}. To revoke it and its nodes, run"
        f" `ringrift-node cluster tokens revoke {token.name} --nodes`.",
        err=True,
    )
    if all(is_loopback(url.hostname or "") for url in urls.values()):
        click.echo("The voters have loopback addresses, so the line works only on their machine.", err=True)
