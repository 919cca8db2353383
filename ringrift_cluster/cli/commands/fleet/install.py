"""The `fleet install` command, which installs nodes over SSH, and the helpers that it shares with `fleet update`."""

from __future__ import annotations

import asyncio
import os
import re
import secrets
import shlex
import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import click
import msgspec
from click.exceptions import Exit
from msgspec import UNSET, structs

from executors.jobs import secrets_file
from executors.text import files as text_files
from executors.text.suggestions import find_similar_names
from ringrift_cluster.cli.commands.fleet.saved_inventory import fetch_inventory, save_inventory
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliContext, fail, name_and_value
from ringrift_cluster.cli.render.output import emit, print_text
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import DEFAULT_API, own_cluster
from ringrift_cluster.config.members import NODE_ID, SettingsError, is_loopback, parse_member
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.fleet.install import InstallResult, InstallSpec, install
from ringrift_cluster.fleet.inventory import format_voter_entry, restrict_to_feature_level
from ringrift_cluster.fleet.on_machine import REVOCATION_LIST, format_toml_value
from ringrift_cluster.fleet.ssh import MachineFailed, SshAccessOptions, new_host_key
from ringrift_cluster.fleet.wheel import Wheel, WheelUnavailable, find_or_build_wheel
from ringrift_cluster.protocol.fleet import Fleet, MachineChange
from ringrift_cluster.protocol.tokens import NewToken
from ringrift_cluster.security.secret_text import UnusableSecret, clean_token
from ringrift_cluster.security.trust import revocation_list_path
from statemachine.cluster.tokens import node_token_name
from statemachine.feature_levels import MACHINE_INVENTORY
from statemachine.settings import Machine
from statemachine.types import Scope

T = TypeVar("T")

#: Lifetime of a single-use join token.
JOIN_TOKEN_LIFETIME_S = 3600.0
#: How long to retry requests to an unresponsive cluster during an update.
CLUSTER_RETRY_S = 60.0
#: How long to retry the check of a node's token.
TOKEN_CHECK_S = 3.0
#: How long to retry adding a new machine to the inventory.
INVENTORY_RETRY_S = 15.0
#: Settings that `install` writes for every node.
REQUIRED_SETTINGS = ("node_id", "cluster", "data_dir")
KNOWN_HOSTS, SSH_CONFIG = Path("~/.ssh/known_hosts"), Path("~/.ssh/config")


def build_ssh_access(folder: str, python: str, key_file: Path | None) -> SshAccessOptions:
    """Build the SSH access options. Exit with an error if known_hosts cannot be read."""
    from executors.drivers.ssh import known_hosts

    path = KNOWN_HOSTS.expanduser()
    known_hosts_path = path if path.exists() else None
    try:
        for warning in known_hosts.skipped_line_warnings(known_hosts_path):
            click.echo(f"ringrift-node: {warning}", err=True)
    except OSError as error:
        raise fail(f"{path} cannot be read ({error.strerror}).", EXIT_USAGE) from error
    return SshAccessOptions(folder, python, key_file, known_hosts_path, SSH_CONFIG.expanduser())


def with_host_keys(
    machines: Mapping[str, Machine], ssh_access: SshAccessOptions, *, accept_new: bool
) -> dict[str, Machine]:
    """Return the machines, adding the host keys of unknown machines if the operator trusts those keys.

    In a terminal, the operator is prompted unless `accept_new` is set.
    """
    if not (accept_new or sys.stdin.isatty()):
        return dict(machines)

    async def ask() -> list[str]:
        return await asyncio.gather(*(new_host_key(machine, ssh_access) for machine in machines.values()))

    new_keys = {name: key for name, key in zip(machines, asyncio.run(ask()), strict=True) if key}
    for name, key in new_keys.items():
        print_text(
            f"{name}: {machines[name].address} presents the unknown host key {public_key_fingerprint(key)}", err=True
        )
    if new_keys and not accept_new and not click.confirm("Do you trust these keys?", err=True):
        return dict(machines)
    return {
        name: structs.replace(machine, host_key=new_keys.get(name, machine.host_key))
        for name, machine in machines.items()
    }


def public_key_fingerprint(key: str) -> str:
    """Return a public key's algorithm and fingerprint, as `ssh` and cloud providers display them."""
    import asyncssh

    public_key = asyncssh.import_public_key(key)
    return f"{public_key.get_algorithm()} {public_key.get_fingerprint()}"


def require_wheel(source: str) -> Wheel:
    """Return the wheel for a --to value. Exit with an error if none is available."""
    try:
        return find_or_build_wheel(source)
    except WheelUnavailable as error:
        raise fail(f"{error}.", EXIT_USAGE) from error


class AsyncClusterRequester:
    """Sends requests to the cluster from coroutines, one request at a time."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._lock = asyncio.Lock()

    async def ask(self, request: Callable[[Client], T]) -> T:
        """Send a request, retrying on errors. Raises MachineFailed if it still fails after `CLUSTER_RETRY_S`."""
        deadline = time.monotonic() + CLUSTER_RETRY_S
        while True:
            try:
                async with self._lock:
                    return await asyncio.to_thread(request, self._client)
            except ClientError as error:
                if time.monotonic() > deadline:
                    raise MachineFailed(f"the cluster is not responding: {error}") from error
                await asyncio.sleep(0.25)

    async def voter_states(self) -> Mapping[str, str]:
        response = await self.ask(lambda client: client.voters())
        return {row.node_id: row.state for row in response.voters}

    async def release_of(self, node: str) -> str:
        peers = (await self.ask(lambda client: client.peers())).peers
        return next(
            (row.facts.release for row in peers if row.peer == node and row.status == "alive" and not row.left), ""
        )


class JoinTokens:
    """Issues join tokens to the nodes that have no token, or a token that the cluster rejects."""

    def __init__(self, call: CliContext, client: Client, *, revokes: bool = False) -> None:
        """If `revokes` is set, another valid token of such a node is revoked. A restored backup can contain one."""
        self._call, self._cluster, self._revokes = call, AsyncClusterRequester(client), revokes

    async def issue(self, node: str, own_token: str) -> str:
        """Return a join token, or an empty string if the node does not need one. Raises MachineFailed."""
        if own_token and not await asyncio.to_thread(is_token_rejected, self._call, own_token):
            return ""
        tokens, name = (await self._cluster.ask(lambda client: client.tokens())).tokens, node_token_name(node)
        if any(token.name == name and not token.ended for token in tokens):
            if self._revokes:
                await self._cluster.ask(lambda client: client.token_revoke(name, "the node has another token"))
            elif own_token:
                raise MachineFailed(
                    f"the cluster has another token for this node; if no other machine runs {node}, run "
                    f"`ringrift-node token revoke {name}` and try again"
                )
        request = NewToken(
            name=f"install-{node}-{secrets.token_hex(4)}",
            scope=Scope.JOIN,
            uses=1,
            expires_seconds=JOIN_TOKEN_LIFETIME_S,
        )
        return (await self._cluster.ask(lambda client: client.token_create(request))).secret


def is_token_rejected(call: CliContext, token: str) -> bool:
    """Check whether a token is malformed or the cluster rejects it. Return False if the cluster does not respond."""
    try:
        with replace(call, token=clean_token(token), token_file=None).connect(retry_s=TOKEN_CHECK_S) as client:
            try:
                client.token_own()
            except ClientError as error:
                return error.code in ("unauthorized", "token_over")
    except UnusableSecret:
        return True
    return False


@dataclass(frozen=True)
class NamedMachine:
    """A machine specified on the command line."""

    name: str
    machine: Machine
    #: Version of the machine's inventory record, or 0 if it has no record yet.
    version: int = 0

    def is_at(self, machine: Machine) -> bool:
        """Check whether an inventory entry has the same SSH server."""
        return (self.machine.address, self.machine.port) == (machine.address, machine.port)

    def as_argument(self) -> str:
        """Return the machine as a command-line argument that does not depend on the inventory."""
        machine = self.machine
        options = [("-p", machine.port != 22 and machine.port), ("-i", machine.key_file), ("-J", machine.jump)]
        words = [str(word) for option in options if option[1] for word in option]
        login = f"{machine.user}@{machine.address}".removeprefix("@")
        return shlex.quote(f"{self.name}={shlex.join(['ssh', *words, login]) if words else login}")


def resolve_machine(text: str, fleet: Fleet) -> NamedMachine:
    """Parse a machine argument. Raises ValueError if it is invalid.

    The argument is a name from the inventory, or an optional NAME= followed by [USER@]ADDRESS[:PORT] or an `ssh`
    command.
    """
    from executors.drivers.ssh.address import parse_login

    inventory = {view.name: view for view in fleet.machines}
    if text in inventory:
        return NamedMachine(text, inventory[text].machine, inventory[text].version)
    match = re.fullmatch(r"(?:([^\s=]+)=)?(.*)", text, re.DOTALL)
    name, target = match.groups() if match else ("", text)
    if not name and not re.search(r"[@\s]", target):
        raise ValueError(f"unknown machine {text!r}; use NAME=USER@ADDRESS, or import a hosts file")
    login = parse_login(target)
    name = name or re.sub(r"[^A-Za-z0-9._-]+", "-", login.address).strip("-")
    if not NODE_ID.match(name):
        raise ValueError(f"invalid node ID {name!r}: use only letters, digits and ._:@/+-")
    old = inventory.get(name)
    machine = structs.replace(
        old.machine if old else Machine(),
        address=login.address,
        port=login.port,
        user=login.user,
        jump=login.jump or UNSET,
        **({"key_file": login.key_file} if login.key_file else {}),
    )
    return NamedMachine(name, machine, old.version if old else 0)


def voter_addresses(client: Client) -> tuple[str, ...]:
    """Return the current voters in the format of `--cluster`."""
    return tuple(format_voter_entry(row.node_id, row.address, row.raft_address) for row in client.voters().voters)


def parse_node_settings(assignments: list[str], *, known: bool) -> dict[str, Any]:
    """Parse --set arguments. Values are decoded as JSON if possible, and null removes a setting.

    If `known` is true, the node runs this release, so the settings are validated. Raises ValueError or SettingsError.
    """
    values: dict[str, Any] = {}
    for name, text in (name_and_value(assignment, "--set") for assignment in assignments):
        try:
            values[name] = msgspec.json.decode(text)
        except (msgspec.DecodeError, RecursionError):
            values[name] = text
        if values[name] is None and name in REQUIRED_SETTINGS:
            raise ValueError(f"--set {name}=null: this setting is required and cannot be removed")
        if values[name] is not None:
            format_toml_value(values[name])
        if known:
            _check_setting_name("--set", name)
    if known:
        load_node_settings(values)
    return values


def _check_setting_name(option: str, name: str) -> None:
    """Raise ValueError if `name` is not a node setting."""
    if name not in Settings.model_fields:
        suggestions = find_similar_names(name, Settings.model_fields, 1)
        raise ValueError(
            f"{option} {name}: unknown setting" + (f" (did you mean {suggestions[0]}?)" if suggestions else "")
        )


def install_nodes(
    call: CliContext,
    hosts: list[str],
    way: SshAccessOptions,
    *,
    accept_new: bool,
    to: str,
    extra: str,
    cluster: str,
    settings: list[str],
    files: list[str],
    max_parallel: int,
) -> None:
    """Install nodes and print each result. Exit with code 1 if any node is not ready."""
    wheel = require_wheel(to)
    voters = tuple(part for part in re.split(r"[,\s]+", cluster) if part)
    cluster_files = own_cluster()
    if voters and call.api in (
        DEFAULT_API,
        os.environ.get("RINGRIFT_API"),
        cluster_files and cluster_files.addresses(),
    ):
        # The default address may belong to a different cluster than the one being created.
        call = replace(call, api=",".join(parse_member(voter).address for voter in voters))
    with call.connect() as client:
        fleet = Fleet([], []) if voters else fetch_inventory(call, client)
        voters = voters or voter_addresses(client)
        try:
            targets = [resolve_machine(text, fleet) for text in hosts]
            overrides = parse_node_settings(settings, known=not to)
            orders = {
                target.name: InstallSpec(
                    wheel,
                    voters,
                    extra,
                    overrides,
                    read_setting_files(files, target.name, call.ca),
                    keeps_release=not to,
                )
                for target in targets
            }
            _reject_loopback_voters(voters, targets)
        except (ValueError, SettingsError, OSError) as error:
            raise fail(f"{str(error).rstrip('.')}.", EXIT_USAGE) from error
        targets = trust_host_keys(targets, way, accept_new=accept_new)
        needs_token = call.token is not None or call.token_file_path is not None
        join_token = JoinTokens(call, client).issue if needs_token else empty_join_token
        installed = asyncio.run(install_all(targets, orders, way, max_parallel, join_token, as_json=call.as_json))
        record_in_inventory(client, targets, installed, keep_folder=bool(way.root))
        save_inventory(call, client.fleet())
    if not to and (kept := [name for name, result in installed.items() if result.release != wheel.release]):
        print_text(
            f"kept the installed release on {', '.join(kept)}; to deploy {wheel.release}, the release of this command,"
            " run `ringrift-node fleet update --restart`",
            err=True,
        )
    if len(installed) < len(targets):
        raise Exit(EXIT_REFUSED)


def trust_host_keys(
    targets: list[NamedMachine], ssh_access: SshAccessOptions, *, accept_new: bool
) -> list[NamedMachine]:
    """Return the machines with their newly trusted host keys (see `with_host_keys`)."""
    machines = with_host_keys({target.name: target.machine for target in targets}, ssh_access, accept_new=accept_new)
    return [replace(target, machine=machines[target.name]) for target in targets]


def read_setting_files(assignments: list[str], node: str, ca: Path | None = None) -> dict[str, bytes]:
    """Read the --file arguments and the CA certificate, keyed by setting name.

    Raises ValueError or OSError, so that a node never receives files that would prevent it from starting.
    """
    paths = dict(name_and_value(assignment, "--file") for assignment in assignments)
    for name in paths:
        _check_setting_name("--file", name)
    if ca is not None:
        paths.setdefault("tls_ca", str(ca))
    contents = {name: Path(path.replace("{name}", node)).expanduser().read_bytes() for name, path in paths.items()}
    if ca is not None and paths["tls_ca"] == str(ca) and revocation_list_path(ca).exists():
        contents[REVOCATION_LIST] = revocation_list_path(ca).read_bytes()
    if secrets := contents.get("program_env_file"):
        try:
            secrets_file.parse(text_files.decode_text(secrets))
        except text_files.InvalidTextError as error:
            raise ValueError(f"--file program_env_file={paths['program_env_file']}: {error}") from error
    return contents


def _reject_loopback_voters(voters: tuple[str, ...], targets: list[NamedMachine]) -> None:
    """Raise ValueError if a voter has a loopback address that a remote machine would have to connect to."""
    local = [member.id for member in map(parse_member, voters) if is_loopback(member.host)]
    remote = [target.name for target in targets if not is_loopback(target.machine.address)]
    if local and remote:
        raise ValueError(
            f"voter {local[0]} listens on loopback, so {remote[0]} cannot reach it; start the voters with --bind"
        )


async def install_all(
    targets: list[NamedMachine],
    orders: Mapping[str, InstallSpec],
    ssh_access: SshAccessOptions,
    max_parallel: int,
    join_token: Callable[[str, str], Awaitable[str]],
    *,
    as_json: bool,
    start: bool = True,
) -> dict[str, InstallResult]:
    """Install nodes, print each result, and return the successful ones. `start` is passed to `install`."""
    slots = asyncio.Semaphore(max_parallel)

    async def install_one(target: NamedMachine) -> InstallResult | None:
        name = target.name
        async with slots:
            try:
                result = await install(
                    name,
                    target.machine,
                    orders[name],
                    ssh_access,
                    partial(join_token, name),
                    progress_printer(name),
                    start=start,
                )
            except MachineFailed as error:
                print_result({"name": name, "error": str(error)}, f"! {name}: {error}", as_json)
                return None
            if start:
                text = (
                    f"{name}: {result.release} is ready after {result.seconds:g} s ({result.service}, {result.folder})"
                )
                print_result(result, text, as_json)
            return result

    return {result.name: result for result in await asyncio.gather(*map(install_one, targets)) if result is not None}


async def empty_join_token(node: str, own_token: str) -> str:
    return ""


def print_result(value: object, text: str, as_json: bool) -> None:
    """Print one result immediately, as text or JSON."""
    emit(value, as_json, lambda _: [text])


def progress_printer(name: str) -> Callable[[str], None]:
    """Return a callback that prints a machine's progress messages to stderr."""
    return lambda message: click.echo(f"{name}: {message}", err=True)


def record_in_inventory(
    client: Client, targets: list[NamedMachine], installed: Mapping[str, InstallResult], *, keep_folder: bool
) -> None:
    """Record new machines, host keys and installation directories in the inventory."""
    inventory = {view.name: view for view in client.fleet().machines}
    changes = []
    for target in targets:
        if target.name in installed:
            old = inventory.get(target.name)
            folder = (
                installed[target.name].folder.removesuffix(f"/{target.name}") if keep_folder else target.machine.folder
            )
            machine = structs.replace(target.machine, user=installed[target.name].user, folder=folder)
            if old is None or old.machine != machine:
                changes.append(MachineChange(target.name, machine, old.version if old else 0))
    # A new cluster accepts machine records only after its leader has raised the feature level.
    deadline = time.monotonic() + INVENTORY_RETRY_S
    while changes:
        level = client.feature_level().level
        compatible = [
            MachineChange(
                change.name,
                change.machine and restrict_to_feature_level(change.machine, level),
                change.expected_version,
            )
            for change in changes
        ]
        results = client.change_machines(compatible if level >= MACHINE_INVENTORY else changes, by="fleet install")
        refused = [(change, result.detail) for change, result in zip(changes, results, strict=True) if result.code]
        changes = [change for change, _ in refused]
        if changes and time.monotonic() > deadline:
            raise fail(
                f"{changes[0].name} is ready, but could not be added to the inventory: {refused[0][1]}", EXIT_REFUSED
            )
        time.sleep(0.2 if changes else 0.0)
