"""Commands for API tokens."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import click
import msgspec
from click.exceptions import Exit

from executors.storage.disk_errors import trouble_with
from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import EXIT_USAGE, CliCall, Reason, fail
from ringrift_cluster.cli.render.format import span
from ringrift_cluster.cli.render.output import outcome_line
from ringrift_cluster.cli.render.table import Cells, Printable
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.tokens import Made, NewToken, OwnToken, TokenView
from statemachine.types import Scope

#: more than a secret and its line end take
ROOM_BYTES = 1024

app = Group(help="API tokens. Needs a token of scope admin, or the configured one.")


@app.command("add")
def create(
    call: CliCall,
    name: Annotated[str, Argument(help="Its name, in lists and in the events of what it is used for.")],
    scope: Annotated[
        Scope,
        Option(
            help="read: all reads. submit: reads and the queue. node: what one node sends. admin: everything. "
            "join: getting a token for a new node, nothing else."
        ),
    ] = Scope.READ,
    node: Annotated[str, Option("--node", help="With --scope node: the node that uses it.")] = "",
    expires_s: Annotated[float, Option(help="Seconds until it expires; 0 is never.", min=0)] = 0,
    uses: Annotated[int, Option(help="With --scope join: how many nodes it lets in; 0 is any number.", min=0)] = 0,
    out: Annotated[
        Path | None, Option("--out", help="Write the secret into this new file, for its owner alone.")
    ] = None,
) -> None:
    """Create a token and show its secret once."""
    wanted = NewToken(name=name, scope=scope, node_id=node, expires_seconds=expires_s, uses=uses)
    if out is None:
        call.emit(call.client.token_create(wanted), _made_lines)
        return
    made = create_into(call.client, wanted, out)
    call.emit(msgspec.structs.replace(made, secret=""), lambda value: [*_made_line(value), f"its secret is in {out}"])


def create_into(client: Client, wanted: NewToken, out: Path) -> Made:
    """Create a token with its secret in a new file. Exits with a sentence where there can be none."""
    path = out.expanduser()
    try:
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        raise _no_file(out, error) from error
    made = None
    try:
        # A disk that is full has to say so before there is a token whose secret is lost.
        os.write(file, bytes(ROOM_BYTES))
        made = client.token_create(wanted)
        os.lseek(file, 0, os.SEEK_SET)
        os.ftruncate(file, os.write(file, f"{made.secret}\n".encode()))
    except OSError as error:
        raise _no_file(out, error) from error
    finally:
        os.close(file)
        if made is None:
            path.unlink()
    return made


def _no_file(out: Path, error: OSError) -> Exit:
    return fail(f"{out} cannot be made ({trouble_with(out, error)}); give --out a new file.", EXIT_USAGE)


def _made_line(value: Made) -> Iterable[str]:
    yield f"token {value.name} of scope {value.scope} is made (entry {value.index})"


def _made_lines(value: Made) -> Iterable[Printable]:
    yield from _made_line(value)
    yield "its secret, shown this once:"
    yield value.secret


@app.command("list")
def listing(call: CliCall) -> None:
    """List tokens. Those that have ended stay for a week."""
    found = call.client.tokens()

    def left(row: TokenView) -> str:
        return span(row.expires_at_ms - found.clock_ms) if row.expires_at_ms else "never"

    cells: Cells = {
        "expires_in": lambda row: "-" if row.ended else left(row),
        "uses": lambda row: f"{row.used} of {row.uses or 'any'}" if row.scope == Scope.JOIN else "",
    }
    columns = "token=name scope node=node_id expires_in uses bought_with over=ended"
    call.emit_list(found, columns, cells, note=f"{found.total} tokens")


@app.command("own")
def own(call: CliCall) -> None:
    """Show what the token of this command is good for."""
    call.emit(call.client.token_own(), _own_lines)


def _own_lines(value: OwnToken) -> Iterable[Printable]:
    name = f"token {value.name}" if value.name else "no token is asked for, so everything"
    yield f"{name} is good for {', '.join(value.grants)}"


@app.command("revoke")
def revoke(
    call: CliCall,
    name: Annotated[str, Argument(help="The token; a node's own is called node:ID.")],
    reason: Reason = "",
) -> None:
    """End a token at once."""
    outcome = call.client.token_revoke(name, reason)
    call.emit(outcome, outcome_line(f"token {name} is over"))
    if call.as_json:
        return
    rows = {row.name: row for row in call.client.tokens().tokens}
    bought = rows[name].bought_with if name in rows else ""
    if bought in rows and not rows[bought].ended:
        # A node that still has the join token could get a new one with it.
        click.echo(f"it was bought with {bought}, which is still good: revoke {bought} too, or its holder comes back")
