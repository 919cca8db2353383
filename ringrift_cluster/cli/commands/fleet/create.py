"""The command `fleet create`: a new cluster with certificates and tokens, on machines that are reached over SSH.

What it makes for the operator lies in one directory (`OwnCluster`). Until the first voter is started everything may be
made again; after that the list of the voters stands, and each step does what is missing.
"""

from __future__ import annotations

import asyncio
import datetime as dt
import getpass
import re
import secrets
import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import msgspec
from click.exceptions import Exit

from executors.drivers.ssh.login import host_of
from executors.text import files as text_files
from ringrift_cluster.cli.commands.certs import files_of, issue_files, make_authority_files, read_pair, write_files
from ringrift_cluster.cli.commands.fleet.install import (
    NamedMachine,
    install_all,
    no_token,
    node_settings,
    place_of,
    record,
    trusted,
    wheel_of,
)
from ringrift_cluster.cli.commands.tokens import create_into
from ringrift_cluster.cli.core.context import (
    EXIT_INTERRUPTED,
    EXIT_REFUSED,
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    CliCall,
    fail,
    file_error,
)
from ringrift_cluster.cli.render.output import emit
from ringrift_cluster.client import Client, Unreachable
from ringrift_cluster.client.defaults import OwnCluster, why_elsewhere
from ringrift_cluster.config.members import SettingsError, parse_cluster
from ringrift_cluster.fleet import hosts_file
from ringrift_cluster.fleet.founding import founding_voters
from ringrift_cluster.fleet.install import Installed, Order
from ringrift_cluster.fleet.ssh import Access, target_of
from ringrift_cluster.protocol.fleet import Fleet, MachineView
from ringrift_cluster.protocol.tokens import NewToken
from ringrift_cluster.security.certs import for_browsers
from ringrift_cluster.security.secret_text import fresh_secret
from statemachine.types import Scope

AUTHORITY_DAYS = 3650
#: the longest for which every browser takes a certificate of an authority that was imported
VOTER_DAYS = 825
AUTHORITY = "ringrift cluster authority"


class Created(msgspec.Struct, frozen=True):
    """A cluster that runs, and how to go on with it."""

    page: str
    browser_ca: str
    token_file: str
    #: the command that adds a machine
    next: str
    #: voters that are not installed yet, and installed ones that are not up
    missing: list[str]
    down: list[str]


def create_cluster(
    hosts: list[str],
    way: Access,
    *,
    accept_new: bool,
    known: Path | None,
    cluster: str,
    settings: list[str],
    extra: str,
    as_json: bool,
) -> None:
    """Make a cluster, or complete one that was begun. Exits with 1 while a voter is missing.

    `known` is a hosts file.
    """
    own = OwnCluster.here()
    try:
        places = _places(hosts, known)
        given = node_settings(settings, known=True)
        at = {place.name: host_of(target_of(place.machine, way)) for place in places}
        voters = founding_voters(at, tuple(filter(None, re.split(r"[,\s]+", cluster))), given)
        _refuse_other(own, voters)
    except (ValueError, SettingsError, OSError) as error:
        raise fail(f"{str(error).rstrip('.')}.", EXIT_USAGE) from error
    try:
        created = _create(own, places, voters, way, given, extra, accept_new=accept_new, as_json=as_json)
    except KeyboardInterrupt:
        raise fail("interrupted; the same command goes on from here.", EXIT_INTERRUPTED) from None
    emit(created, as_json, created_lines)
    if created.missing:
        raise Exit(EXIT_REFUSED)


def _places(hosts: list[str], known: Path | None) -> list[NamedMachine]:
    """The machines on the command line. Raises ValueError and OSError."""
    fleet = Fleet([], [])
    if known is not None:
        try:
            found = hosts_file.read(known.expanduser().read_bytes(), known.name).machines
        except (OSError, text_files.BadText, hosts_file.BadHosts) as error:
            raise ValueError(f"{known} cannot be read: {file_error(error)}") from error
        fleet = Fleet([MachineView(name, one, 0, "", "", "", False) for name, one in found.items()], [])
    places = [place_of(text, fleet) for text in hosts]
    names = [place.name for place in places]
    if twice := next((name for name in names if names.count(name) > 1), ""):
        raise ValueError(f"two machines are called {twice}; give one another name")
    return places


def _refuse_other(own: OwnCluster, voters: tuple[str, ...]) -> None:
    """Raises ValueError when this operator has another cluster."""
    begun = own.voters.read_text(encoding="utf-8").split() if own.voters.exists() else [*voters]
    if begun != [*voters]:
        raise ValueError(
            f"{own.folder} has the cluster of {' '.join(begun)}; name the same machines to complete it, add others with"
            " `ringrift-node fleet install`, or set RINGRIFT_HOME to a new directory for a second cluster"
        )


def _create(
    own: OwnCluster,
    places: list[NamedMachine],
    voters: tuple[str, ...],
    way: Access,
    settings: Mapping[str, Any],
    extra: str,
    *,
    accept_new: bool,
    as_json: bool,
) -> Created:
    there: dict[str, MachineView] = {}
    if own.addresses():
        with _cluster(own) as client:
            there = {view.name: view for view in client.fleet().machines}
    left, done = [place for place in places if place.name not in there], dict[str, Installed]()
    if left:
        left = trusted(left, way, accept_new=accept_new)
        done = _install(own, left, voters, way, settings, extra, as_json=as_json)
        members = parse_cluster(voters)
        if (ready := len(places) - len(left) + len(done)) <= len(places) // 2:
            raise fail(
                f"{ready} of {len(places)} voters are ready, which is no majority. Mend what they say, and see that"
                f" they reach each other on ports {members[0].port} and {members[0].raft_port}; then run this command"
                " again.",
                EXIT_REFUSED,
            )
        own.keep_addresses(f"https://{member.address}" for member in members)
    with _cluster(own) as client:
        record(client, left, done, keep_folder=bool(way.root))
        if not own.token.exists():
            _make_token(client, own)
        silent = {row.node_id for row in client.voters().voters if row.state == "silent"}
    names = [place.name for place in places]
    gpu = next(name for number in count(1) if (name := f"gpu-{number}") not in there)
    users = [*(one.user for one in done.values()), *(there[name].machine.user for name in names if name in there)]
    options = [("--extra", extra), ("--key-file", str(way.key_file or ""))]
    return Created(
        page=own.addresses().partition(",")[0],
        browser_ca=str(own.browser_ca),
        token_file=str(own.token),
        next=shlex.join(
            [
                *("ringrift-node", "fleet", "install", f"{gpu}={f'{users[0]}@ADDRESS'.removeprefix('@')}"),
                *(word for option in options if option[1] for word in option),
            ]
        ),
        missing=[name for name in names if name not in there and name not in done],
        down=[name for name in names if name in there and name in silent],
    )


@contextmanager
def _cluster(own: OwnCluster) -> Iterator[Client]:
    """The cluster that runs, asked with the root token until the operator has one."""
    with CliCall(own.addresses(), token_file=None if own.token.exists() else own.root_token).connect() as client:
        try:
            yield client
        except Unreachable as error:
            raise fail(
                f"this machine does not reach the voters: {error}; see that they run, and that their ports are open for"
                " it, then run this command again.",
                EXIT_UNAVAILABLE,
            ) from error


def _install(
    own: OwnCluster,
    left: list[NamedMachine],
    voters: tuple[str, ...],
    way: Access,
    settings: Mapping[str, Any],
    extra: str,
    *,
    as_json: bool,
) -> dict[str, Installed]:
    """Install voters; returns those that are ready. The first is started when all can be."""
    begun = own.voters.exists()
    if not begun:
        _make_files(own, voters)
    wheel = wheel_of("")
    orders = {place.name: Order(wheel, voters, extra, settings, _files(own, place.name), founds=True) for place in left}
    able = asyncio.run(install_all(left, orders, way, len(left), no_token, as_json=as_json, start=False))
    if len(able) < len(left) and not begun:
        missing = ", ".join(place.name for place in left if place.name not in able)
        raise fail(f"nothing was started; mend what is said of {missing}, and run this command again.", EXIT_REFUSED)
    write_files((own.voters, "\n".join(voters).encode(), 0o600))
    left = [place for place in left if place.name in able]
    return asyncio.run(install_all(left, orders, way, len(orders), no_token, as_json=as_json))


def _make_token(client: Client, own: OwnCluster) -> None:
    """The operator's own token, which can be revoked, and names in events who did something."""
    draft = own.folder / "token.new"
    draft.unlink(missing_ok=True)
    user = re.sub(r"[^A-Za-z0-9]+", "-", getpass.getuser()).strip("-")
    create_into(client, NewToken(name=f"admin-{user}-{secrets.token_hex(2)}", scope=Scope.ADMIN), draft)
    draft.rename(own.token)


def _make_files(own: OwnCluster, voters: tuple[str, ...]) -> None:
    """The authority, a certificate for each voter, and the root token."""
    own.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not own.ca.exists():
        make_authority_files(own.certs, AUTHORITY, AUTHORITY_DAYS)
    if not own.root_token.exists():
        write_files((own.root_token, fresh_secret().encode(), 0o600))
    members = parse_cluster(voters)
    for member in members:
        issue_files(own.certs, member.id, True, (member.host,), VOTER_DAYS)
    hosts = [member.host for member in members]
    trusted_by_browsers = for_browsers(read_pair(own.certs, "ca"), hosts, dt.datetime.now(dt.UTC))
    write_files((own.browser_ca, trusted_by_browsers, 0o644))


def _files(own: OwnCluster, node: str) -> dict[str, bytes]:
    """The files that the settings of a voter name."""
    cert, key = files_of(own.certs, node)
    paths = {"auth_token_file": own.root_token, "tls_ca": own.ca, "tls_cert": cert, "tls_key": key}
    return {name: path.read_bytes() for name, path in paths.items()}


def created_lines(value: Created) -> Iterator[str]:
    yield ""
    yield f"The cluster runs{' without ' if value.missing else ''}{', '.join(value.missing)}."
    yield ""
    yield f"Page:   {value.page}"
    yield f"Token:  {_below_home(value.token_file)}  (the page asks for what is in it)"
    yield f"Trust:  import {_below_home(value.browser_ca)} into the browser, as an authority"
    yield "        (it can vouch for these voters alone)"
    yield f"Next:   {value.next}"
    if elsewhere := why_elsewhere():
        yield f"! {elsewhere}"
    if value.missing:
        yield ""
        yield f"{', '.join(value.missing)}: mend what is said above, and run this command again"
    for name in value.down:
        yield f"{name} is down: `ringrift-node fleet update --restart --only {name}` starts it"


def _below_home(path: str) -> str:
    """A path as a shell takes it, and short."""
    home = f"{Path.home()}/"
    return f"~/{path.removeprefix(home)}" if path.startswith(home) else path
