"""Options, exit codes and the API client that all commands share."""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import cached_property
from pathlib import Path
from threading import Event, Thread
from typing import Annotated, Any, Self, TypeVar

import click
from click.exceptions import Exit
from msgspec import Struct

from executors.text.suggestions import known_names_hint, similar_ids_hint
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.output import emit, print_text
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.client import Client, ClientError, NotFound, OutcomeUnknown, Unavailable, Unreachable
from ringrift_cluster.client.defaults import (
    DEFAULT_API,
    TOKEN_VARIABLES,
    SavedClusterDirectory,
    build_missing_home_warning,
    find_saved_cluster,
)
from ringrift_cluster.client.session import Session
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError, VotersUnreachableError
from ringrift_cluster.protocol.certificate_errors import CERTIFICATE_EXPIRED, RENEWAL_ADVICE
from ringrift_cluster.protocol.elo import RankingQuery
from ringrift_cluster.security.secret_text import UnusableSecret

#: The cluster rejected the request.
EXIT_REFUSED = 1
#: The command line, a setting or a file is invalid.
EXIT_USAGE = 2
#: No node responded, or the cluster is temporarily unable to handle the request.
EXIT_UNAVAILABLE = 3
#: The request may or may not have taken effect.
EXIT_UNKNOWN = 4
#: The work item, node or setting does not exist.
EXIT_NOT_FOUND = 5
#: The user pressed Ctrl-C.
EXIT_INTERRUPTED = 130


def _default_to_saved_cluster_addresses(context: click.Context, param: click.Parameter, value: str) -> str:
    """Default `--api` to the cluster that `fleet create` deployed from this machine, if there is one."""
    source = context.get_parameter_source("api")
    if source is None or source.name != "DEFAULT":
        return value
    if saved_cluster := find_saved_cluster():
        return saved_cluster.read_api_addresses()
    # Tab completion also parses the options, and must print nothing.
    if not context.resilient_parsing and (warning := build_missing_home_warning()):
        print_text(f"warning: {warning}", err=True)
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
        help="A file created by `cluster backup`, or - for stdin. It may be compressed with gzip, xz or bzip2.",
    ),
]
Params = Annotated[list[str] | None, Option("--param", "-p", help="A job parameter, as NAME=VALUE. Can be repeated.")]


def parse_name_value_pair(text: str, option: str) -> tuple[str, str]:
    """Split `name=value`, or exit with a usage error if the text has another form."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise fail(f"invalid value for {option}: {text!r}; expected NAME=VALUE.", EXIT_USAGE)
    return name, value


def parse_numeric_argument(text: str) -> float:
    """Parse a numeric argument in any common notation."""
    from executors.text import numbers

    try:
        return float(numbers.parse_finite_number(text))
    except ValueError as error:
        raise click.BadParameter(f"{text!r} {error}.") from error


def fail(message: str, code: int) -> Exit:
    """Print an error message to stderr, and return the exception that exits with `code`."""
    print_text(f"ringrift-node: {message}", err=True)
    return Exit(code)


@contextmanager
def exit_on_fleet_error() -> Iterator[None]:
    """Print the error that aborts a fleet operation, and exit with the corresponding code."""
    try:
        yield
    except InvalidFleetInputError as error:
        raise fail(str(error), EXIT_USAGE) from error
    except OperationAbortedError as error:
        raise fail(str(error), EXIT_REFUSED) from error
    except VotersUnreachableError as error:
        raise fail(str(error), EXIT_UNAVAILABLE) from error


def describe_read_error(error: Exception) -> str:
    """Describe why a file cannot be read, without the error number."""
    return _describe_os_error(Path(str(error.filename)), error) if isinstance(error, OSError) else str(error)


def describe_file_error(path: Path, error: Exception) -> str:
    """Describe why a node's files cannot be used. Add the path to OS errors, which report only the cause."""
    return f"cannot use {path}: {_describe_os_error(path, error)}" if isinstance(error, OSError) else str(error)


def _describe_os_error(path: Path, error: OSError) -> str:
    """Describe an OS error. The import is deferred because it is slow."""
    from executors.storage.disk_errors import diagnose_error

    return str(diagnose_error(path, error))


def read_text_argument(value: str) -> str:
    """Return inline text, the content of @FILE, or stdin for `-`. Exit with a usage error if reading fails.

    The @ is optional if the file name does not look like JSON.
    """
    from executors.text import files as text_files

    looks_like_json = any(character in value for character in '{["')
    if value != "-" and not value.startswith("@") and not looks_like_json:
        value = f"@{value}"
    if value.startswith("@"):
        name = value[1:]
    elif value == "-":
        name = "stdin"
    else:
        name = "the text"
    try:
        if value == "-":
            return text_files.decode_text(sys.stdin.buffer.read())
        if value.startswith("@"):
            return text_files.read(Path(name).expanduser())
        return text_files.decode_text(os.fsencode(value))
    except (OSError, text_files.InvalidTextError) as error:
        raise fail(f"cannot read {name} ({describe_read_error(error)}).", EXIT_USAGE) from error


T = TypeVar("T")

#: The command that lists each kind of resource.
LIST_COMMANDS = {"node": "nodes", "item": "work list"}
#: Shown when the training pipeline has no game configs.
NO_CONFIGS = "no configs exist; run `ringrift-node train GAME`, or `ringrift-node train DIRECTORY` for your own code"

#: Delay before a waiting command prints a notice, and the interval at which the delay is checked.
WAIT_NOTICE_DELAY_S, POLL_INTERVAL_S = 1.0, 0.2
#: How long failed requests are retried after a node has responded, and before any node has responded.
RETRY_S, CONTACT_S = 15.0, 2.0


@dataclass(frozen=True)
class CliContext:
    """The options of every command that connects to a node: the address, the token and the output format.

    A command gets these options by declaring a `CliContext` parameter. The client is closed when the command returns.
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
        elif self.output_format is not None and self.as_json:
            raise click.UsageError(f"--json cannot be combined with --output {self.output_format}.")

    @property
    def wide(self) -> bool:
        """Whether `-o wide` asks for all details."""
        return self.output_format is OutputFormat.WIDE

    @property
    def shows_names(self) -> bool:
        """Whether a person reads the output, so that readable names and sentences replace IDs and records."""
        return sys.stdout.isatty() and not self.as_json and not self.wide

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: Any) -> None:
        self._open.__exit__(*error)

    @cached_property
    def client(self) -> Client:
        """The command's API client, created on first use. See `connect`."""
        return self._open.enter_context(self.connect())

    @property
    def saved_cluster(self) -> SavedClusterDirectory | None:
        """The cluster that `fleet create` deployed from this machine, if `--api` refers to it."""
        saved_cluster = find_saved_cluster()
        if saved_cluster is None:
            return None
        addresses = set(default_to_https(self.api).split(","))
        saved_addresses = set(saved_cluster.read_api_addresses().split(","))
        return saved_cluster if addresses <= saved_addresses else None

    @property
    def ca_certificate_path(self) -> Path | None:
        """The cluster's CA certificate file, or None if the cluster does not use TLS."""
        if saved_cluster := self.saved_cluster:
            return saved_cluster.ca_cert_path
        ca_path = os.environ.get("RINGRIFT_TLS_CA")
        if ca_path and "-----BEGIN" in ca_path:
            from ringrift_cluster.security.trust import write_temporary_ca_file

            return write_temporary_ca_file(ca_path)
        return Path(ca_path).expanduser() if ca_path else None

    @property
    def token_file_path(self) -> Path | None:
        """The token file, or None if the token was given directly or there is no token."""
        if self.token or self.token_file:
            return self.token_file
        return self.saved_cluster.operator_token_path if self.saved_cluster else None

    def with_token(self, token: str) -> CliContext:
        return replace(self, token=token, token_file=None)

    def describe_client_error(self, error: ClientError) -> str:
        """Return the message of an error, with a hint on which option to check."""
        return f"{error}{format_connection_error_hint(error, self.api, self.ca_certificate_path)}"

    def save_voter_addresses(self, client: Client) -> None:
        """Save the current voter addresses after a membership change, so that later commands connect to them."""
        if saved_cluster := self.saved_cluster:
            saved_cluster.save_api_addresses(row.address for row in client.voters().voters if row.address)

    @contextmanager
    def connect(
        self, *, timeout_s: float = 10.0, retry_s: float | None = None, report_slow_requests: bool = True
    ) -> Iterator[Client]:
        """Yield an API client. Client errors terminate the command with an error message and an exit code."""
        api, token, file, ca = self.api, self.token, self.token_file_path, self.ca_certificate_path
        if file is not None:
            from executors.text import files as text_files

            try:
                token = text_files.read(file.expanduser()).strip()
            except (OSError, text_files.InvalidTextError) as error:
                raise fail(f"cannot read the token file {file} ({describe_read_error(error)}).", EXIT_USAGE) from error
        if ca is not None:
            api = default_to_https(api)
        try:
            retry_period_s = RETRY_S if retry_s is None else retry_s
            client = Client(
                api,
                token=token,
                ca=ca,
                timeout_s=timeout_s,
                retry_s=retry_period_s,
                contact_s=min(CONTACT_S, retry_period_s),
            )
        except UnusableSecret as error:
            raise fail(f"{error}.", EXIT_USAGE) from error
        except ValueError as error:
            raise fail(f"invalid --api: {error}.", EXIT_USAGE) from error
        except _import_tls_error_class() as error:
            raise fail(f"cannot use the cluster's CA certificate (RINGRIFT_TLS_CA): {error}.", EXIT_USAGE) from error
        with client, _report_slow_request(client.session) if report_slow_requests else nullcontext():
            try:
                yield client
            except UnicodeEncodeError as error:
                raise fail(f"{error.object!r} is not valid UTF-8.", EXIT_USAGE) from error
            except ClientError as error:
                suggestions = _suggest_names_for_not_found_error(client, error) if isinstance(error, NotFound) else ""
                raise fail(
                    f"{error}{suggestions}{format_connection_error_hint(error, api, ca)}", exit_code_for_error(error)
                ) from error
            except KeyboardInterrupt:
                raise Exit(EXIT_INTERRUPTED) from None

    def emit(self, value: T, render: Callable[[T], Iterable[Printable]]) -> None:
        """Print a value as JSON if `--json` is set, otherwise as the text that `render` returns."""
        emit(value, self.as_json, render, wide=self.wide)

    def label_work(self, ids: Iterable[str], *, with_configs: bool = True) -> dict[str, str]:
        """Return the table cell for each ID of a work item or job: its name if `shows_names`, otherwise the ID."""
        from ringrift_cluster.cli.core import work_names

        listed_ids = list(ids)
        names = work_names.fetch_work_names(self.client, listed_ids) if self.shows_names else {}
        with_configs = with_configs and bool(names) and len(self.client.configs().configs) > 1
        return work_names.label_ids(names, listed_ids, with_configs=with_configs)

    def name_work_in(self, parts: Iterable[Printable]) -> Iterator[Printable]:
        """Replace the generated IDs in the sentences of some output with their names, if `shows_names`."""
        from ringrift_cluster.cli.core.work_names import name_work_in_part

        return (name_work_in_part(self.client, part) if self.shows_names else part for part in parts)

    def emit_list(
        self,
        value: Struct,
        columns: str,
        cells: Cells | None = None,
        note: str = "",
        config: str = "",
        empty: str = "none",
    ) -> None:
        """Print a list response as a table (see `Table.from_objects`), followed by a note.

        The first field of the response contains the rows. If the list is empty because `config` does not exist, exit
        with an error.
        """
        rows = getattr(value, value.__struct_fields__[0])
        now_ms = self.client.raft_state().clock_ms if ":ago" in columns and not self.as_json else 0
        if getattr(value, "next", "") and "--after" not in note:
            note = f"{note}; more results: increase --limit".lstrip("; ")
        self.emit(value, lambda _: [Table.from_objects(rows, columns, cells, now_ms, empty), *filter(None, [note])])
        if not rows:
            exit_if_config_is_unknown(self.client, config)


def suggest_similar_resource_names(client: Client, name: str, *kinds: str) -> str:
    """Return a suffix for a "not found" error that suggests similar names, or the commands that list all names."""
    from ringrift_cluster.cli.core import resource_names

    try:
        existing_names = [str(entry) for kind in kinds for entry in resource_names.KINDS[kind](client, "")]
    except ClientError:
        existing_names = []
    return (
        similar_ids_hint(name, existing_names)
        or f"; see {' and '.join(f'`ringrift-node {LIST_COMMANDS[kind]}`' for kind in kinds)}"
    )


def _suggest_names_for_not_found_error(client: Client, error: NotFound) -> str:
    if str(error).startswith("unknown path"):
        return "; the node probably runs an earlier release, which lacks this command"
    match = re.match("no (peer|node|work item|job) '(.+?)' is known", str(error))
    if match is None:
        return ""
    kind = "node" if match[1] in ("peer", "node") else "item"
    return suggest_similar_resource_names(client, match[2], kind)


def exit_if_config_is_unknown(client: Client, config: str) -> None:
    """Exit with "not found" and list the existing configs if `config` is given and does not exist."""
    if config:
        try:
            client.elo(RankingQuery(config=config))
        except NotFound as error:
            raise fail(str(error), EXIT_NOT_FOUND) from error


def warn_unknown_filter(field_name: str, value: str, names: Iterable[str]) -> None:
    """Print a warning with the existing values to stderr if the filter `value` is not among `names`."""
    existing_values = dict.fromkeys(names)
    if value not in existing_values:
        print_text(
            f"ringrift-node: no results for the {field_name} {value!r}{known_names_hint(value, existing_values)}",
            err=True,
        )


def _import_tls_error_class() -> type[Exception]:
    """Return the exception class for invalid certificate files. The import is deferred because it is slow."""
    from ringrift_cluster.security.tls import TlsError

    return TlsError


@contextmanager
def _report_slow_request(session: Session) -> Iterator[None]:
    """Print a notice to stderr if a request takes longer than a second, and print the cause once it is known."""
    finished = Event()

    def poll() -> None:
        notice_pending = True
        while not finished.wait(POLL_INTERVAL_S):
            since_s = session.waits_since
            if since_s is None or time.monotonic() - since_s < WAIT_NOTICE_DELAY_S:
                continue
            if session.trouble:
                print_text(f"ringrift-node: {session.trouble}; still trying", err=True)
                return
            if notice_pending:
                click.echo("ringrift-node: waiting for a response", err=True)
                notice_pending = False

    Thread(target=poll, name="slow-request-notice", daemon=True).start()
    try:
        yield
    finally:
        finished.set()


def format_connection_error_hint(error: ClientError, api: str, ca: Path | None) -> str:
    """Return a parenthesized hint on which option or variable to check after an error, or an empty string."""
    if error.code == "unauthorized":
        return " (pass a token with --token-file or RINGRIFT_AUTH_TOKEN)"
    if not isinstance(error, Unreachable):
        return ""
    if CERTIFICATE_EXPIRED in str(error):
        return f" ({RENEWAL_ADVICE})"
    if "CERTIFICATE_VERIFY_FAILED" in str(error):
        return f" (is {ca} this cluster's CA certificate?)" if ca else " (set RINGRIFT_TLS_CA to the cluster's ca.crt)"
    # A TLS server closes a connection that sends plain text.
    tls_hint = "" if ca or "cannot be reached" in str(error) else "; if it uses TLS, set RINGRIFT_TLS_CA to its ca.crt"
    start_hint = "; to start one, run `ringrift-node serve`" if api == DEFAULT_API and not tls_hint else ""
    return f" (is a node running? --api {api}{tls_hint}{start_hint})"


def exit_code_for_error(error: ClientError) -> int:
    match error:
        case OutcomeUnknown():
            return EXIT_UNKNOWN
        case Unreachable() | Unavailable():
            return EXIT_UNAVAILABLE
        case NotFound():
            return EXIT_NOT_FOUND
    return EXIT_REFUSED


def default_to_https(api: str) -> str:
    """Return the addresses with https applied to the default address and to any address without a scheme."""
    if api == DEFAULT_API:
        return api.replace("http:", "https:")
    return ",".join(
        address if "://" in address else f"https://{address.strip()}" for address in api.split(",") if address.strip()
    )
