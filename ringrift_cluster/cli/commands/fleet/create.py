"""The `fleet create` command, which deploys a new cluster with certificates and tokens over SSH.

The operator's files are stored in one directory (`OwnCluster`). They can be regenerated until the first voter starts.
After that, the voter list is fixed, and running the command again performs only the missing steps.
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

from executors.drivers.ssh.login import resolve_host_name
from executors.text import files as text_files
from ringrift_cluster.cli.commands.certs import (
    certificate_and_key_paths,
    issue_node_certificate,
    make_authority_files,
    read_key_pair,
    write_files,
)
from ringrift_cluster.cli.commands.fleet.install import (
    NamedMachine,
    empty_join_token,
    install_all,
    parse_node_settings,
    record_in_inventory,
    require_wheel,
    resolve_machine,
    trust_host_keys,
)
from ringrift_cluster.cli.commands.fleet.saved_inventory import write_inventory
from ringrift_cluster.cli.commands.tokens import create_token_file
from ringrift_cluster.cli.core.context import (
    EXIT_INTERRUPTED,
    EXIT_REFUSED,
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    CliContext,
    fail,
    file_error,
)
from ringrift_cluster.cli.render.output import emit
from ringrift_cluster.client import Client, Unreachable
from ringrift_cluster.client.defaults import OwnCluster, why_elsewhere
from ringrift_cluster.config.members import SettingsError, parse_voter_list
from ringrift_cluster.fleet import hosts_file
from ringrift_cluster.fleet.founding import founding_voters
from ringrift_cluster.fleet.install import InstallResult, InstallSpec
from ringrift_cluster.fleet.ssh import SshAccessOptions, ssh_target
from ringrift_cluster.protocol.fleet import Fleet, MachineView
from ringrift_cluster.protocol.tokens import NewToken
from ringrift_cluster.security.certs import make_browser_authority
from ringrift_cluster.security.secret_text import generate_secret
from statemachine.types import Scope

AUTHORITY_DAYS = 3650
#: The longest validity period that all browsers accept for a certificate signed by an imported CA.
VOTER_DAYS = 825
AUTHORITY = "ringrift cluster authority"


class CreatedCluster(msgspec.Struct, frozen=True):
    """A running cluster, and the information needed to use it."""

    page: str
    browser_ca: str
    token_file: str
    #: The command that adds another machine.
    next: str
    #: Voters that are not installed yet (`missing`), and installed voters that are unreachable (`down`).
    missing: list[str]
    down: list[str]


def create_cluster(
    hosts: list[str],
    ssh_access: SshAccessOptions,
    *,
    accept_new: bool,
    known: Path | None,
    cluster: str,
    settings: list[str],
    extra: str,
    as_json: bool,
) -> None:
    """Create a cluster, or finish creating one. Exit with code 1 if a voter is still not installed.

    `known` is the path of a hosts file.
    """
    cluster_files = OwnCluster.here()
    try:
        targets = _resolve_machines(hosts, known)
        overrides = parse_node_settings(settings, known=True)
        addresses = {target.name: resolve_host_name(ssh_target(target.machine, ssh_access)) for target in targets}
        voters = founding_voters(addresses, tuple(filter(None, re.split(r"[,\s]+", cluster))), overrides)
        _reject_different_cluster(cluster_files, voters)
    except (ValueError, SettingsError, OSError) as error:
        raise fail(f"{str(error).rstrip('.')}.", EXIT_USAGE) from error
    try:
        created = _deploy_new_cluster(
            cluster_files, targets, voters, ssh_access, overrides, extra, accept_new=accept_new, as_json=as_json
        )
    except KeyboardInterrupt:
        raise fail("interrupted; run the same command again to resume.", EXIT_INTERRUPTED) from None
    emit(created, as_json, format_created_cluster)
    if created.missing:
        raise Exit(EXIT_REFUSED)


def _resolve_machines(hosts: list[str], hosts_path: Path | None) -> list[NamedMachine]:
    """Resolve the machines given on the command line. Raises ValueError or OSError."""
    fleet = Fleet([], [])
    if hosts_path is not None:
        try:
            machines = hosts_file.read(hosts_path.expanduser().read_bytes(), hosts_path.name).machines
        except (OSError, text_files.InvalidTextError, hosts_file.InvalidHostsFile) as error:
            raise ValueError(f"{hosts_path} cannot be read: {file_error(error)}") from error
        fleet = Fleet([MachineView(name, machine, 0, "", "", "", False) for name, machine in machines.items()], [])
    targets = [resolve_machine(text, fleet) for text in hosts]
    names = [target.name for target in targets]
    if duplicate := next((name for name in names if names.count(name) > 1), ""):
        raise ValueError(f"duplicate machine name {duplicate}; give each machine a unique name")
    return targets


def _reject_different_cluster(cluster_files: OwnCluster, voters: tuple[str, ...]) -> None:
    """Raise ValueError if the operator's directory already belongs to a cluster with different voters."""
    existing = cluster_files.voters.read_text(encoding="utf-8").split() if cluster_files.voters.exists() else [*voters]
    if existing != [*voters]:
        raise ValueError(
            f"{cluster_files.folder} already belongs to a cluster with the voters {' '.join(existing)};"
            " specify the same machines to finish creating it, add machines with `ringrift-node fleet install`, or"
            " set RINGRIFT_HOME to a new directory to create a second cluster"
        )


def _deploy_new_cluster(
    cluster_files: OwnCluster,
    targets: list[NamedMachine],
    voters: tuple[str, ...],
    ssh_access: SshAccessOptions,
    settings: Mapping[str, Any],
    extra: str,
    *,
    accept_new: bool,
    as_json: bool,
) -> CreatedCluster:
    existing: dict[str, MachineView] = {}
    if cluster_files.addresses():
        with _connect_to_cluster(cluster_files) as client:
            existing = {view.name: view for view in client.fleet().machines}
    pending, installed = [target for target in targets if target.name not in existing], dict[str, InstallResult]()
    if pending:
        pending = trust_host_keys(pending, ssh_access, accept_new=accept_new)
        installed = _install_voters(cluster_files, pending, voters, ssh_access, settings, extra, as_json=as_json)
        members = parse_voter_list(voters)
        if (ready := len(targets) - len(pending) + len(installed)) <= len(targets) // 2:
            raise fail(
                f"only {ready} of {len(targets)} voters are ready, which is not a majority. Fix the errors above, check"
                f" that the voters can reach each other on ports {members[0].port} and {members[0].raft_port}, and"
                " run this command again.",
                EXIT_REFUSED,
            )
        cluster_files.keep_addresses(f"https://{member.address}" for member in members)
    with _connect_to_cluster(cluster_files) as client:
        record_in_inventory(client, pending, installed, keep_folder=bool(ssh_access.root))
        if not cluster_files.token.exists():
            create_operator_token(client, cluster_files)
        write_inventory(cluster_files, client.fleet())
        unreachable = {row.node_id for row in client.voters().voters if row.state == "silent"}
    names = [target.name for target in targets]
    gpu = next(name for number in count(1) if (name := f"gpu-{number}") not in existing)
    users = [
        *(result.user for result in installed.values()),
        *(existing[name].machine.user for name in names if name in existing),
    ]
    options = [("--extra", extra), ("--key-file", str(ssh_access.key_file or ""))]
    return CreatedCluster(
        page=cluster_files.addresses().partition(",")[0],
        browser_ca=str(cluster_files.browser_ca),
        token_file=str(cluster_files.token),
        next=shlex.join(
            [
                *("ringrift-node", "fleet", "install", f"{gpu}={f'{users[0]}@ADDRESS'.removeprefix('@')}"),
                *(word for option in options if option[1] for word in option),
            ]
        ),
        missing=[name for name in names if name not in existing and name not in installed],
        down=[name for name in names if name in existing and name in unreachable],
    )


@contextmanager
def _connect_to_cluster(cluster_files: OwnCluster) -> Iterator[Client]:
    """Connect to the running cluster, using the root token until the operator has a personal token."""
    with CliContext(
        cluster_files.addresses(), token_file=None if cluster_files.token.exists() else cluster_files.root_token
    ).connect() as client:
        try:
            yield client
        except Unreachable as error:
            raise fail(
                f"cannot reach the voters: {error}; start them with `ringrift-node fleet start`, or check that their"
                " ports are open to this machine, then run this command again.",
                EXIT_UNAVAILABLE,
            ) from error


def _install_voters(
    cluster_files: OwnCluster,
    left: list[NamedMachine],
    voters: tuple[str, ...],
    ssh_access: SshAccessOptions,
    settings: Mapping[str, Any],
    extra: str,
    *,
    as_json: bool,
) -> dict[str, InstallResult]:
    """Install voters and return those that are ready. A new cluster starts only if every installation succeeds."""
    is_resuming = cluster_files.voters.exists()
    if not is_resuming:
        _create_cluster_credentials(cluster_files, voters)
    wheel = require_wheel("")
    orders = {
        target.name: InstallSpec(
            wheel, voters, extra, settings, _read_voter_credentials(cluster_files, target.name), founds=True
        )
        for target in left
    }
    prepared = asyncio.run(
        install_all(left, orders, ssh_access, len(left), empty_join_token, as_json=as_json, start=False)
    )
    if len(prepared) < len(left) and not is_resuming:
        missing = ", ".join(target.name for target in left if target.name not in prepared)
        raise fail(
            f"installation failed on {missing}, so no nodes were started. Fix the errors above and run this command"
            " again.",
            EXIT_REFUSED,
        )
    write_files((cluster_files.voters, "\n".join(voters).encode(), 0o600))
    left = [target for target in left if target.name in prepared]
    return asyncio.run(install_all(left, orders, ssh_access, len(orders), empty_join_token, as_json=as_json))


def create_operator_token(client: Client, cluster_files: OwnCluster) -> None:
    """Create the operator's personal token, which can be revoked and identifies the operator in events."""
    draft = cluster_files.folder / "token.new"
    draft.unlink(missing_ok=True)
    user = re.sub(r"[^A-Za-z0-9]+", "-", getpass.getuser()).strip("-")
    create_token_file(client, NewToken(name=f"admin-{user}-{secrets.token_hex(2)}", scope=Scope.ADMIN), draft)
    draft.rename(cluster_files.token)


def _create_cluster_credentials(cluster_files: OwnCluster, voters: tuple[str, ...]) -> None:
    """Create the CA, a certificate for each voter, and the root token."""
    cluster_files.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    if not cluster_files.ca.exists():
        make_authority_files(cluster_files.certs, AUTHORITY, AUTHORITY_DAYS)
    if not cluster_files.root_token.exists():
        write_files((cluster_files.root_token, generate_secret().encode(), 0o600))
    members = parse_voter_list(voters)
    for member in members:
        issue_node_certificate(cluster_files.certs, member.id, True, (member.host,), VOTER_DAYS)
    hosts = [member.host for member in members]
    trusted_by_browsers = make_browser_authority(
        read_key_pair(cluster_files.certs, "ca"), hosts, dt.datetime.now(dt.UTC)
    )
    write_files((cluster_files.browser_ca, trusted_by_browsers, 0o644))


def _read_voter_credentials(cluster_files: OwnCluster, node: str) -> dict[str, bytes]:
    """Read the token and TLS files that a voter needs, keyed by setting name."""
    cert, key = certificate_and_key_paths(cluster_files.certs, node)
    paths = {"auth_token_file": cluster_files.root_token, "tls_ca": cluster_files.ca, "tls_cert": cert, "tls_key": key}
    return {name: path.read_bytes() for name, path in paths.items()}


def format_created_cluster(value: CreatedCluster) -> Iterator[str]:
    yield ""
    yield f"The cluster is running{' without ' if value.missing else ''}{', '.join(value.missing)}."
    yield ""
    yield f"Dashboard: {value.page}"
    yield f"Token:     {_abbreviate_home(value.token_file)}  (enter its contents in the dashboard)"
    yield f"Trust:     import {_abbreviate_home(value.browser_ca)} into your browser as a certificate authority"
    yield "           (it is valid only for these voters)"
    yield f"Next:      {value.next}"
    if warning := why_elsewhere():
        yield f"! {warning}"
    if value.missing:
        yield ""
        yield f"{', '.join(value.missing)}: fix the errors above and run this command again"
    for name in value.down:
        yield f"{name} is down; start it with `ringrift-node fleet start {name}`"


def _abbreviate_home(path: str) -> str:
    """Abbreviate the home directory in a path to `~`."""
    home = f"{Path.home()}/"
    return f"~/{path.removeprefix(home)}" if path.startswith(home) else path
