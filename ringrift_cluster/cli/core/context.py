"""`CliContext`, through which a command connects to a node and prints its result."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Self

import click
from click.core import ParameterSource
from click.exceptions import Exit
from msgspec import Struct

from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.connection_hints import describe_saved_cluster, suggest_starting_local_node
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, exit_code_for_error, fail
from ringrift_cluster.cli.core.shared_options import Api, Json, Output, OutputFormat, Token, TokenFile
from ringrift_cluster.cli.core.slow_requests import report_slow_request
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown, suggest_names_for_not_found_error
from ringrift_cluster.cli.render.output import emit, print_notice
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.client import Client, ClientError, NotFound, Unreachable
from ringrift_cluster.client.defaults import DEFAULT_API, SavedClusterDirectory, find_saved_cluster
from ringrift_cluster.connections.peer_user import NOTHING_SENT, ROOT_USER_ID, can_identify_peers
from ringrift_cluster.errors import describe_read_error
from ringrift_cluster.protocol.certificate_errors import CERTIFICATE_EXPIRED, RENEWAL_ADVICE
from ringrift_cluster.protocol.writes import Write
from ringrift_cluster.security.secret_text import UnusableSecret
from statemachine.clock import ClusterClock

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
    _stale_urls: set[str] = field(default_factory=set, init=False, repr=False, compare=False)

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

    def with_addresses(self, api: str) -> CliContext:
        return replace(self, api=api)

    def describe_client_error(self, error: ClientError) -> str:
        """Return the message of an error, with a hint on what to check."""
        return f"{error}{self._format_error_hint(error)}"

    def _format_error_hint(self, error: ClientError) -> str:
        ca = self.ca_certificate_path
        api = self.api if ca is None else default_to_https(self.api)
        return format_connection_error_hint(error, api, ca, self.saved_cluster)

    def save_voter_addresses(self, client: Client) -> None:
        """Save the current voter addresses after a membership change, so that later commands connect to them."""
        if saved_cluster := self.saved_cluster:
            saved_cluster.save_api_addresses(row.address for row in client.voters().voters if row.address)

    @contextmanager
    def connect(
        self, *, timeout_s: float = 10.0, retry_s: float | None = None, report_slow_requests: bool = True
    ) -> Iterator[Client]:
        """Yield an API client. Client errors terminate the command with an error message and an exit code."""
        self.refuse_missing_home()
        api, token, file, ca = self.api, self.token, self.token_file_path, self.ca_certificate_path
        if file is not None:
            from executors.text import files as text_files

            try:
                token = text_files.read(file.expanduser()).strip()
            except (OSError, text_files.InvalidTextError) as error:
                advice = ""
                if self.token_file is None and (saved_cluster := self.saved_cluster):
                    if isinstance(error, FileNotFoundError):
                        advice = "; if `fleet create` or `fleet restore` was interrupted, run it again"
                    advice += f" ({describe_saved_cluster(saved_cluster)})"
                message = f"cannot read the token file {file} ({describe_read_error(error)}){advice}."
                raise fail(message, EXIT_USAGE) from error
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
                allow_other_user=self._may_use_node_of_other_user(has_token=bool(token)),
            )
        except UnusableSecret as error:
            raise self._fail_on_invalid_connection(str(error)) from error
        except ValueError as error:
            source = "address" if self.saved_cluster else "--api"
            raise self._fail_on_invalid_connection(f"invalid {source}: {error}") from error
        except _import_tls_error_class() as error:
            source = "" if self.saved_cluster else " (RINGRIFT_TLS_CA)"
            problem = f"cannot use the cluster's CA certificate{source}: {error}"
            raise self._fail_on_invalid_connection(problem) from error
        client.session.on_stale_read = self._warn_of_stale_read
        with (
            client,
            _prefer_last_responding_address(client, self.saved_cluster),
            report_slow_request(client.session) if report_slow_requests else nullcontext(),
        ):
            try:
                yield client
            except UnicodeEncodeError as error:
                raise fail(f"{error.object!r} is not valid UTF-8.", EXIT_USAGE) from error
            except ClientError as error:
                suggestions = suggest_names_for_not_found_error(client, error) if isinstance(error, NotFound) else ""
                message = f"{error}{suggestions}{self._format_error_hint(error)}"
                raise fail(message, exit_code_for_error(error)) from error

    def _warn_of_stale_read(self, url: str) -> None:
        if url not in self._stale_urls:
            self._stale_urls.add(url)
            print_notice(f"the data from {url} may be old, because that node has no leader or is catching up")

    def refuse_missing_home(self) -> None:
        """Exit if the command would use the local node only because RINGRIFT_HOME names no directory."""
        home = os.environ.get("RINGRIFT_HOME")
        # Unlike pathlib, os.path raises no error for an unknown user or an unreadable parent directory.
        is_missing = home and not os.path.exists(os.path.expanduser(home))  # noqa: PTH110, PTH111
        if is_missing and self.api == DEFAULT_API and not _is_address_given():
            raise fail(
                f"RINGRIFT_HOME is {home}, which does not exist or cannot be accessed; correct the variable, unset it "
                "to use the local node, or pass --api.",
                EXIT_USAGE,
            )

    def _may_use_node_of_other_user(self, *, has_token: bool) -> bool:
        """Return whether the user has chosen the address, and a node of another Unix user could admit this user."""
        is_chosen = _is_address_given() or bool(self.saved_cluster)
        return is_chosen and (has_token or (os.geteuid() == ROOT_USER_ID and can_identify_peers()))

    def _fail_on_invalid_connection(self, problem: str) -> Exit:
        origin = f" ({describe_saved_cluster(saved_cluster)})" if (saved_cluster := self.saved_cluster) else ""
        return fail(f"{problem}{origin}.", EXIT_USAGE)

    def emit[T](self, value: T, render: Callable[[T], Iterable[Printable]]) -> None:
        """Print a value as JSON if `--json` is set, otherwise as the text that `render` returns."""
        emit(value, self.as_json, render, wide=self.wide)

    def send(self, request: Write[Any], confirmation: str) -> None:
        self.confirm_write(self.client.send(request), confirmation)

    def confirm_write(self, response: object, confirmation: str) -> None:
        """Print the response of a write if `--json` is set, otherwise the confirmation."""
        self.emit(response, lambda _: [confirmation])

    def label_work(self, ids: Iterable[str], *, with_configs: bool = True) -> dict[str, str]:
        """Return the table cell for each ID of a work item or job: its name if `shows_names`, otherwise the ID."""
        from ringrift_cluster.cli.core import work_names

        listed_ids = list(ids)
        names = work_names.fetch_work_names(self.client, listed_ids) if self.shows_names else {}
        with_configs = with_configs and bool(names) and len(self.client.configs().configs) > 1
        return work_names.label_ids(names, listed_ids, with_configs=with_configs)

    def name_work_in(self, parts: Iterable[Printable]) -> Iterator[Printable]:
        """Replace the generated IDs in the sentences of some output with their names, if `shows_names`."""
        if not self.shows_names:
            return iter(parts)
        from ringrift_cluster.cli.core.work_names import name_work_in_part

        return (name_work_in_part(self.client, part) for part in parts)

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
        clock = fetch_clock(self.client) if ":ago" in columns and not self.as_json else ClusterClock()
        if getattr(value, "next", "") and "--after" not in note:
            note = f"{note}; more results: increase --limit".lstrip("; ")
        self.emit(value, lambda _: [Table.from_objects(rows, columns, cells, clock, empty), *filter(None, [note])])
        if not rows:
            exit_if_config_is_unknown(self.client, config)


def _is_address_given() -> bool:
    """Return whether the running command has `--api` or RINGRIFT_API."""
    context = click.get_current_context(silent=True)
    source = context.get_parameter_source("api") if context is not None else None
    return source in (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT)


def _import_tls_error_class() -> type[Exception]:
    """Return the exception class for invalid certificate files. The import is deferred because it is slow."""
    from ringrift_cluster.security.tls import TlsError

    return TlsError


@contextmanager
def _prefer_last_responding_address(client: Client, saved_cluster: SavedClusterDirectory | None) -> Iterator[None]:
    """Spare each command the wait for a saved voter that is off.

    The saved list keeps its order, because `nodes shutdown` without a node ID stops the node at the first address.
    """
    session = client.session
    urls = [session.current_url, *session.other_urls]
    if saved_cluster is None or ",".join(urls) != saved_cluster.read_api_addresses():
        yield
        return
    path = saved_cluster.last_api_address_path
    with suppress(OSError, ValueError):  # The file may be missing, or name a former voter.
        session.return_to_node(path.read_text(encoding="utf-8"))
    first_url = session.current_url
    try:
        yield
    finally:
        is_still_saved = session.current_url in saved_cluster.read_api_addresses().split(",")
        if session.current_url != first_url and not session.trouble and is_still_saved:
            with suppress(OSError):  # A read-only directory must not prevent commands.
                path.write_text(session.current_url, encoding="utf-8")


def format_connection_error_hint(
    error: ClientError, api: str, ca: Path | None, saved_cluster: SavedClusterDirectory | None = None
) -> str:
    """Return a parenthesized hint on what to check after an error, or an empty string."""
    hints = []
    if error.code == "unauthorized":
        hints.append("pass a token with --token-file or RINGRIFT_AUTH_TOKEN")
    elif isinstance(error, Unreachable):
        hints.append(_advise_on_unreachable_node(error, api, ca, is_saved=saved_cluster is not None))
    if saved_cluster and (hints or error.code == "token_over"):
        hints.append(describe_saved_cluster(saved_cluster))
    return "".join(f" ({hint})" for hint in hints if hint)


def _advise_on_unreachable_node(error: Unreachable, api: str, ca: Path | None, *, is_saved: bool) -> str:
    if NOTHING_SENT in str(error):
        return ""  # The error has its own advice.
    if CERTIFICATE_EXPIRED in str(error):
        return RENEWAL_ADVICE
    if "CERTIFICATE_VERIFY_FAILED" in str(error):
        return f"is {ca} this cluster's CA certificate?" if ca else "set RINGRIFT_TLS_CA to the cluster's ca.crt"
    if is_saved:
        return "is a voter running, and does the firewall allow its port?"
    # A TLS server closes a connection that sends plain text.
    tls_hint = "" if ca or "cannot be reached" in str(error) else "; if it uses TLS, set RINGRIFT_TLS_CA to its ca.crt"
    if api == DEFAULT_API and not tls_hint:
        return suggest_starting_local_node()
    return f"is a node running? --api {api}{tls_hint}"


def default_to_https(api: str) -> str:
    """Return the addresses with https applied to the default address and to any address without a scheme."""
    if api == DEFAULT_API:
        return api.replace("http:", "https:")
    return ",".join(
        address if "://" in address else f"https://{address.strip()}" for address in api.split(",") if address.strip()
    )
