"""Commands for API tokens."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import click
import msgspec

from executors.text.plurals import format_count
from executors.text.units import format_readable_duration
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Reason
from ringrift_cluster.cli.render.format import format_duration
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.table import Cells, Printable
from ringrift_cluster.fleet.token_files import create_token_file
from ringrift_cluster.protocol.tokens import Made, NewToken, OwnToken, TokenView
from ringrift_cluster.protocol.unit_fields import add_units_to_unusual_numbers
from statemachine.quantities import TOKEN_LIFETIME_IN_SECONDS
from statemachine.types import Scope

app = Group(help="Manage API tokens. Requires an admin token or the root token.")

NO_TOKENS = "no tokens; create one with `ringrift-node cluster tokens add NAME`"
NO_AUTHENTICATION = (
    "this cluster does not require tokens, so every caller is an administrator, whatever the scope of its token. "
    "To enforce scopes, restart every node with --auth-token-file."
)


@app.command("add")
def create_token(
    call: CliContext,
    name: Annotated[str, Argument(help="The token name, which appears in lists and in the event log.")],
    scope: Annotated[
        Scope,
        Option(
            help="Permissions of the token. read: read-only access. submit: read access and the work queue. "
            "node: the requests of one node. admin: full access. join: only obtaining a token for a new node."
        ),
    ] = Scope.READ,
    node: Annotated[str, Option("--node", help="With --scope node: the node that uses the token.")] = "",
    expires_s: Annotated[
        float, Option(help="Seconds until the token expires. 0 means never.", quantity=TOKEN_LIFETIME_IN_SECONDS, min=0)
    ] = 0,
    uses: Annotated[
        int, Option(help="With --scope join: the number of nodes that may join. 0 means unlimited.", min=0)
    ] = 0,
    out: Annotated[
        Path | None, Option("--out", help="Write the secret to this new file, readable only by its owner.")
    ] = None,
) -> None:
    """Create a token and show its secret once."""
    request = NewToken(name=name, scope=scope, node_id=node, expires_seconds=expires_s, uses=uses)
    request = add_units_to_unusual_numbers(request, NewToken)
    if str(out) == "-":
        raise fail("--out takes the name of a new file, not -; omit --out to print the secret.", EXIT_USAGE)
    if not call.client.token_own().name:
        print_text(f"warning: {NO_AUTHENTICATION}", err=True)
    if out is None:
        call.emit(call.client.token_create(request), lambda value: _format_token_with_secret(value, expires_s))
        return
    created = create_token_file(call.client, request, out)
    call.emit(
        msgspec.structs.replace(created, secret=""),
        lambda value: [*_format_token_creation_message(value, expires_s), f"secret written to {out}"],
    )


def _format_token_creation_message(value: Made, lifetime_s: float) -> Iterable[str]:
    expiry = f"; it expires in {format_readable_duration(lifetime_s * 1000)}" if lifetime_s else ""
    yield f"created token {value.name} with scope {value.scope}{expiry}"


def _format_token_with_secret(value: Made, lifetime_s: float) -> Iterable[Printable]:
    yield from _format_token_creation_message(value, lifetime_s)
    yield "secret (shown only once):"
    yield value.secret


@app.command("list")
def list_tokens(call: CliContext) -> None:
    """List API tokens.

    Expired and revoked tokens remain in the list for a week.
    """
    response = call.client.tokens()

    def format_time_left(row: TokenView) -> str:
        return format_duration(row.expires_at_ms - response.clock_ms) if row.expires_at_ms else "never"

    cells: Cells = {
        "status": lambda row: row.ended or "valid",
        "expires_in": lambda row: "-" if row.ended else format_time_left(row),
        "uses": lambda row: f"{row.used} of {row.uses or 'any'}" if row.scope == Scope.JOIN else "",
    }
    columns = "token=name scope node=node_id expires_in uses +issued_by=bought_with status"
    summary = format_count(response.total, "token") if response.total else ""
    call.emit_list(response, columns, cells, note=summary, empty=NO_TOKENS)


@app.command("own")
def show_current_token(call: CliContext) -> None:
    """Show the permissions of the current token."""
    call.emit(call.client.token_own(), _format_caller_permissions)


def _format_caller_permissions(value: OwnToken) -> Iterable[Printable]:
    name = f"token {value.name}" if value.name else "no token is required, so every request"
    yield f"{name} is authorized for {', '.join(value.grants)}"


@app.command("revoke")
def revoke_token(
    call: CliContext,
    name: Annotated[str, Argument(help="The token name. A node's token is named node:ID.")],
    reason: Reason = "",
    nodes: Annotated[
        bool, Option("--nodes", help="For a join token: also revoke the nodes that joined with it.")
    ] = False,
) -> None:
    """Revoke a token immediately."""
    outcome = call.client.token_revoke(name, reason, nodes=nodes)
    revoked_nodes = f"; revoked nodes: {', '.join(outcome.result) or 'none'}" if nodes else ""
    call.confirm_write(outcome, f"token {name} is revoked{revoked_nodes}")
    if call.as_json or nodes:
        return
    rows = {row.name: row for row in call.client.tokens().tokens}
    issuer = rows.get(rows[name].bought_with) if name in rows else None
    if issuer is not None and not issuer.ended and not 0 < issuer.uses <= issuer.used:
        # A node that still has the join token could use it to obtain a new node token.
        click.echo(f"the join token that issued it is still valid; revoke {issuer.name} too, or the node can rejoin")
    if members := sum(row.bought_with == name and not row.ended for row in rows.values()):
        click.echo(f"nodes that joined with it keep their own tokens ({members}); add --nodes to revoke them too")
