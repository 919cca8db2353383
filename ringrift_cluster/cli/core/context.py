"""What commands share: options, the client, exit codes."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from pathlib import Path
from threading import Event, Thread
from typing import Annotated, Any, Self, TypeVar

import click
from click.exceptions import Exit
from msgspec import Struct

from executors.text.suggestions import known_names, nearest
from ringrift_cluster.cli.core.command import Argument, Option
from ringrift_cluster.cli.render.output import emit, print_text
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.client import Client, ClientError, NotFound, OutcomeUnknown, Unavailable, Unreachable
from ringrift_cluster.client.defaults import DEFAULT_API, TOKEN_VARIABLES, OwnCluster, own_cluster
from ringrift_cluster.client.session import Session
from ringrift_cluster.protocol.elo import RankingQuery
from ringrift_cluster.security.secret_text import UnusableSecret

#: the cluster refused it
EXIT_REFUSED = 1
#: the command line, the settings or a file is wrong
EXIT_USAGE = 2
#: no node answered, or the cluster cannot do it now
EXIT_UNAVAILABLE = 3
#: it may or may not have taken effect
EXIT_UNKNOWN = 4
#: no such item, node or setting
EXIT_NOT_FOUND = 5
#: Ctrl-C
EXIT_INTERRUPTED = 130


def _prefer_own_cluster(context: click.Context, param: click.Parameter, value: str) -> str:
    """Where nothing names a node, the cluster that `fleet create` made here is asked."""
    source = context.get_parameter_source("api")
    own = own_cluster() if source is not None and source.name == "DEFAULT" else None
    return own.addresses() if own else value


Api = Annotated[
    str,
    Option(
        "--api",
        envvar="RINGRIFT_API",
        callback=_prefer_own_cluster,
        help="One or more nodes: URLs or host:port, separated by commas; https where RINGRIFT_TLS_CA is set.",
    ),
]
Json = Annotated[bool, Option("--json", help="One JSON value on stdout, for programs.")]


class OutputFormat(StrEnum):
    TEXT = "text"
    JSON = "json"


Output = Annotated[
    OutputFormat | None, Option("--output", "-o", help="Output format. `-o json` is the same as --json.")
]


def _prefer_command_line(context: click.Context, param: click.Parameter, value: Path | None) -> Path | None:
    """Precedence: --token-file, a token in the environment, a token file in the environment."""
    source = context.get_parameter_source("token_file")
    named = source is not None and source.name == "COMMANDLINE"
    return value if named or not any(map(os.environ.get, TOKEN_VARIABLES)) else None


TokenFile = Annotated[
    Path | None,
    Option(
        "--token-file",
        envvar=[f"{name}_FILE" for name in TOKEN_VARIABLES],
        callback=_prefer_command_line,
        help="File with the API token. Without it RINGRIFT_AUTH_TOKEN is used.",
    ),
]


def _refuse_on_command_line(context: click.Context, param: click.Parameter, value: str | None) -> str | None:
    source = context.get_parameter_source("token")
    if source is not None and source.name == "COMMANDLINE":
        raise click.BadParameter(
            "everybody on this machine sees what stands on a command line; "
            "give --token-file, or set RINGRIFT_AUTH_TOKEN"
        )
    return value


Token = Annotated[
    str | None,
    Option(
        "--token",
        envvar=TOKEN_VARIABLES,
        hidden=True,
        show_envvar=False,
        callback=_refuse_on_command_line,
    ),
]
Reason = Annotated[str, Option(help="The reason, for the event log.")]
#: Recorded when `--reason` is omitted and the API requires a reason.
DEFAULT_REASON = "requested by an operator"
Limit = Annotated[int, Option(help="Rows in one answer.", min=1, max=1000)]
OfConfig = Annotated[str, Option(help="Only this game config.", names="config")]
Node = Annotated[str, Argument(help="The node.", names="node")]
Item = Annotated[str, Argument(help="The work item ID, or a unique prefix.", names="item", ids="item")]
Config = Annotated[str, Argument(help="The game config.", names="config")]
Params = Annotated[list[str] | None, Option("--param", "-p", help="name=value; may be repeated.")]


def name_and_value(text: str, option: str) -> tuple[str, str]:
    """Split `name=value`. Exits with a sentence when it is something else."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise fail(f"{option} {text!r} is not name=value.", EXIT_USAGE)
    return name, value


def number(text: str) -> float:
    """An argument that is a number, as people write them."""
    from executors.text import numbers

    try:
        return float(numbers.value(text))
    except ValueError as error:
        raise click.BadParameter(f"{text!r} {error}.") from error


def fail(sentence: str, code: int) -> Exit:
    """Print one sentence on stderr and return the exit to raise."""
    print_text(f"ringrift-node: {sentence}", err=True)
    return Exit(code)


def file_error(error: Exception) -> str:
    """Why a file cannot be read, without the error number."""
    return _trouble(Path(str(error.filename)), error) if isinstance(error, OSError) else str(error)


def why_unusable(path: Path, error: Exception) -> str:
    """What kept a command from the files of a node; errors of the system say only what was wrong."""
    return f"{path} cannot be used: {_trouble(path, error)}" if isinstance(error, OSError) else str(error)


def _trouble(path: Path, error: OSError) -> str:
    """Imports what explains errors of the system only after one, since that takes a while."""
    from executors.storage.disk_errors import trouble_with

    return str(trouble_with(path, error))


def read_text(value: str) -> str:
    """The text itself, or the content of @FILE or - (stdin). Exits with a sentence when it cannot be read.

    Before a name that is no JSON the @ may be left out.
    """
    from executors.text import files as text_files

    if value != "-" and value[:1] != "@" and not {*'{["'}.intersection(value):
        value = f"@{value}"
    name = value[1:] if value.startswith("@") else "stdin" if value == "-" else "the text"
    try:
        if value == "-":
            return text_files.decode(sys.stdin.buffer.read())
        if value.startswith("@"):
            return text_files.read(Path(name).expanduser())
        return text_files.decode(os.fsencode(value))
    except (OSError, text_files.BadText) as error:
        raise fail(f"{name} cannot be read ({file_error(error)}).", EXIT_USAGE) from error


T = TypeVar("T")

#: the commands that list nodes and items
LISTS = {"node": "nodes", "item": "work list"}
#: where the loop has nothing to do
NO_CONFIGS = (
    "no game config has settings, so nothing is played by itself; `ringrift-node settings seed fleet` makes twelve,"
    " `seed demo` three small ones"
)

#: a command that waits longer says what for; how often that is checked
QUIET_S, LOOK_S = 1.0, 0.2
#: how long requests are repeated: after a node has answered, and before that
RETRY_S, CONTACT_S = 15.0, 2.0


@dataclass(frozen=True)
class CliCall:
    """The options of every command that talks to a node: its address, the token, and the kind of output.

    A command has them when its function takes a `CliCall`, which is a context until that returns.
    """

    api: Api = DEFAULT_API
    as_json: Json = False
    token: Token = None
    token_file: TokenFile = None
    output_format: Output = None
    _open: ExitStack = field(default_factory=ExitStack, init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if self.output_format is OutputFormat.JSON:
            object.__setattr__(self, "as_json", True)
        elif self.output_format is OutputFormat.TEXT and self.as_json:
            raise click.UsageError("--json cannot be combined with --output text.")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: Any) -> None:
        self._open.__exit__(*error)

    @cached_property
    def client(self) -> Client:
        """The client of the command, from its first use on; see `connect`."""
        return self._open.enter_context(self.connect())

    @property
    def _own(self) -> OwnCluster | None:
        """The cluster that `fleet create` made here, if it is the one that is asked."""
        own = own_cluster()
        return own if own and {*secured(self.api).split(",")} <= {*own.addresses().split(",")} else None

    @property
    def ca(self) -> Path | None:
        """The file of the cluster's authority; None where it speaks no TLS."""
        if own := self._own:
            return own.ca
        given = os.environ.get("RINGRIFT_TLS_CA")
        return Path(given).expanduser() if given else None

    @property
    def secret_file(self) -> Path | None:
        """The file with the token, unless that is given itself or there is none."""
        if self.token or self.token_file:
            return self.token_file
        return self._own.token if self._own else None

    def follow_voters(self, client: Client) -> None:
        """After a change of the voters: have the next commands ask the present ones."""
        if own := self._own:
            own.keep_addresses(row.address for row in client.voters().voters if row.address)

    @contextmanager
    def connect(self, *, timeout_s: float = 10.0, retry_s: float | None = None) -> Iterator[Client]:
        """A client; its errors end the command with a sentence and an exit code."""
        api, token, file, ca = self.api, self.token, self.secret_file, self.ca
        if file is not None:
            from executors.text import files as text_files

            try:
                token = text_files.read(file.expanduser()).strip()
            except (OSError, text_files.BadText) as error:
                raise fail(f"the token file {file} cannot be read ({file_error(error)}).", EXIT_USAGE) from error
        if ca is not None:
            api = secured(api)
        try:
            patience_s = RETRY_S if retry_s is None else retry_s
            client = Client(
                api, token=token, ca=ca, timeout_s=timeout_s, retry_s=patience_s, contact_s=min(CONTACT_S, patience_s)
            )
        except UnusableSecret as error:
            raise fail(f"{error}.", EXIT_USAGE) from error
        except ValueError as error:
            raise fail(f"--api: {error}.", EXIT_USAGE) from error
        except _tls_error() as error:
            raise fail(f"the cluster's authority (RINGRIFT_TLS_CA): {error}.", EXIT_USAGE) from error
        with client, _report_waiting(client.session):
            try:
                yield client
            except UnicodeEncodeError as error:
                raise fail(f"{error.object!r} is no text in UTF-8.", EXIT_USAGE) from error
            except ClientError as error:
                near = _nearest_to(client, error) if isinstance(error, NotFound) else ""
                raise fail(f"{error}{near}{advice(error, api, ca)}", exit_code(error)) from error
            except KeyboardInterrupt:
                raise Exit(EXIT_INTERRUPTED) from None

    def emit(self, value: T, render: Callable[[T], Iterable[Printable]]) -> None:
        """Print a value as JSON, or as what `render` makes of it."""
        emit(value, self.as_json, render)

    def emit_list(
        self, value: Struct, columns: str, cells: Cells | None = None, note: str = "", config: str = ""
    ) -> None:
        """Print a list, whose first field has the rows, as a table (see `Table.of`) with a note below it.

        Where it is empty for want of such a config, stderr says so.
        """
        rows = getattr(value, value.__struct_fields__[0])
        now_ms = self.client.raft_state().clock_ms if ":ago" in columns and not self.as_json else 0
        if getattr(value, "next", "") and "--after" not in note:
            note = f"{note}; there is more: raise --limit".lstrip("; ")
        self.emit(value, lambda _: [Table.of(rows, columns, cells, now_ms), *filter(None, [note])])
        if not rows:
            note_unknown(self.client, config)


def nearest_names(client: Client, name: str, *kinds: str) -> str:
    """The end of a sentence about an unknown node or item: those with similar names, or the commands that list them."""
    from ringrift_cluster.cli.core import resource_names

    try:
        known = [str(one) for kind in kinds for one in resource_names.KINDS[kind](client, "")]
    except ClientError:
        known = []
    return nearest(name, known) or f"; see {' and '.join(f'`ringrift-node {LISTS[kind]}`' for kind in kinds)}"


def _nearest_to(client: Client, error: NotFound) -> str:
    found = re.match("no (peer|node|work item|job) '(.+?)' is known", str(error))
    return nearest_names(client, found[2], "node" if found[1] in ("peer", "node") else "item") if found else ""


def note_unknown(client: Client, config: str) -> None:
    """Say on stderr if a list is asked for a game config that does not exist, and which do."""
    if config:
        try:
            client.elo(RankingQuery(config=config))
        except NotFound as error:
            print_text(f"ringrift-node: {error}", err=True)


def note_others(what: str, given: str, names: Iterable[str]) -> None:
    """Say on stderr, after an empty list, which words would have found something."""
    known = dict.fromkeys(names)
    if given not in known:
        print_text(f"ringrift-node: nothing has the {what} {given!r}{known_names(given, known)}", err=True)


def _tls_error() -> type[Exception]:
    """The error for bad certificate files, imported only after some error, since that takes a while."""
    from ringrift_cluster.security.tls import TlsError

    return TlsError


@contextmanager
def _report_waiting(session: Session) -> Iterator[None]:
    """Print on stderr what the command waits for, if that takes longer than a second, and why once that is known."""
    over = Event()

    def look() -> None:
        silent = True
        while not over.wait(LOOK_S):
            since_s = session.waits_since
            if since_s is None or time.monotonic() - since_s < QUIET_S:
                continue
            if session.trouble:
                print_text(f"ringrift-node: {session.trouble}; still trying", err=True)
                return
            if silent:
                click.echo("ringrift-node: waiting for the answer", err=True)
                silent = False

    Thread(target=look, name="patience", daemon=True).start()
    try:
        yield
    finally:
        over.set()


def advice(error: ClientError, api: str, ca: Path | None) -> str:
    """What to check in the options or the environment, in brackets after the error; empty if nothing is known."""
    if error.code == "unauthorized":
        return " (--token-file names a file with a token, RINGRIFT_AUTH_TOKEN holds one)"
    if not isinstance(error, Unreachable):
        return ""
    if "CERTIFICATE_VERIFY_FAILED" in str(error):
        return f" (is {ca} this cluster's authority?)" if ca else " (RINGRIFT_TLS_CA names the cluster's ca.crt)"
    # A TLS server closes a connection that sends plain text.
    perhaps = "" if ca or "cannot be reached" in str(error) else "; if it speaks TLS, RINGRIFT_TLS_CA names its ca.crt"
    return f" (is a node running? --api {api}{perhaps})"


def exit_code(error: ClientError) -> int:
    match error:
        case OutcomeUnknown():
            return EXIT_UNKNOWN
        case Unreachable() | Unavailable():
            return EXIT_UNAVAILABLE
        case NotFound():
            return EXIT_NOT_FOUND
    return EXIT_REFUSED


def secured(api: str) -> str:
    """Addresses without a scheme, and the default one, under https."""
    if api == DEFAULT_API:
        return api.replace("http:", "https:")
    return ",".join(one if "://" in one else f"https://{one.strip()}" for one in api.split(",") if one.strip())
