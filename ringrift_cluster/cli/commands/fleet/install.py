"""The command `fleet install`: brings nodes onto machines over SSH, and what `fleet update` shares with it."""

from __future__ import annotations

import asyncio
import os
import re
import secrets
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
from executors.text.suggestions import similar
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliCall, fail, name_and_value
from ringrift_cluster.cli.render.output import emit, print_text
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import DEFAULT_API, own_cluster
from ringrift_cluster.config.members import NODE_ID, SettingsError, is_loopback, parse_member
from ringrift_cluster.config.node_settings import Settings, load
from ringrift_cluster.fleet.install import Installed, Order, install
from ringrift_cluster.fleet.inventory import cluster_entry, known_at
from ringrift_cluster.fleet.on_machine import toml
from ringrift_cluster.fleet.ssh import Access, MachineFailed, new_host_key
from ringrift_cluster.fleet.wheel import NoWheel, Wheel, find
from ringrift_cluster.protocol.fleet import Fleet, MachineChange
from ringrift_cluster.protocol.tokens import NewToken
from statemachine.settings import Machine
from statemachine.types import Scope

T = TypeVar("T")

#: a join token is for one node and this long
JOIN_S = 3600.0
#: how long the cluster may be without an answer during an update
CONTACT_S = 60.0
#: how long the log may refuse a new machine
RECORD_S = 15.0
#: settings that every node gets from `install`
OF_INSTALL = ("node_id", "cluster", "data_dir")
KNOWN_HOSTS, SSH_CONFIG = Path("~/.ssh/known_hosts"), Path("~/.ssh/config")


def access(folder: str, python: str, key_file: Path | None) -> Access:
    """Exits with a sentence when the known hosts cannot be read."""
    from executors.drivers.ssh import known_hosts

    path = KNOWN_HOSTS.expanduser()
    known = path if path.exists() else None
    try:
        for sentence in known_hosts.complaints(known):
            click.echo(f"ringrift-node: {sentence}", err=True)
    except OSError as error:
        raise fail(f"{path} cannot be read ({error.strerror}).", EXIT_USAGE) from error
    return Access(folder, python, key_file, known, SSH_CONFIG.expanduser())


def with_host_keys(machines: Mapping[str, Machine], way: Access, *, accept_new: bool) -> dict[str, Machine]:
    """The machines, each with the host key that it shows where none is known and the operator takes it.

    In a terminal the operator is asked, unless that was said before.
    """
    if not (accept_new or sys.stdin.isatty()):
        return dict(machines)

    async def ask() -> list[str]:
        return await asyncio.gather(*(new_host_key(machine, way) for machine in machines.values()))

    found = {name: key for name, key in zip(machines, asyncio.run(ask()), strict=True) if key}
    for name, key in found.items():
        print_text(f"{name}: {machines[name].address} shows the new host key {fingerprint(key)}", err=True)
    if found and not accept_new and not click.confirm("Do you trust these keys?", err=True):
        return dict(machines)
    return {
        name: structs.replace(machine, host_key=found.get(name, machine.host_key)) for name, machine in machines.items()
    }


def fingerprint(key: str) -> str:
    """A public key as `ssh` and providers show it."""
    import asyncssh

    found = asyncssh.import_public_key(key)
    return f"{found.get_algorithm()} {found.get_fingerprint()}"


def wheel_of(what: str) -> Wheel:
    """Exits with a sentence when there is none."""
    try:
        return find(what)
    except NoWheel as error:
        raise fail(f"{error}.", EXIT_USAGE) from error


class ClusterRequests:
    """Requests to the cluster from coroutines, one at a time."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._lock = asyncio.Lock()

    async def ask(self, question: Callable[[Client], T]) -> T:
        """Raises MachineFailed when there is no answer for a minute."""
        deadline = time.monotonic() + CONTACT_S
        while True:
            try:
                async with self._lock:
                    return await asyncio.to_thread(question, self._client)
            except ClientError as error:
                if time.monotonic() > deadline:
                    raise MachineFailed(f"the cluster does not answer: {error}") from error
                await asyncio.sleep(0.25)

    async def voter_states(self) -> Mapping[str, str]:
        found = await self.ask(lambda client: client.voters())
        return {row.node_id: row.state for row in found.voters}

    async def release_of(self, node: str) -> str:
        peers = (await self.ask(lambda client: client.peers())).peers
        return next(
            (row.facts.release for row in peers if row.peer == node and row.status == "alive" and not row.left), ""
        )

    async def join_token(self, node: str) -> str:
        name = f"install-{node}-{secrets.token_hex(4)}"
        wanted = NewToken(name=name, scope=Scope.JOIN, uses=1, expires_seconds=JOIN_S)
        return (await self.ask(lambda client: client.token_create(wanted))).secret


@dataclass(frozen=True)
class NamedMachine:
    """A machine that was named on the command line."""

    name: str
    machine: Machine
    #: of the machine in the log; 0: it is not there yet
    version: int = 0


def place_of(text: str, fleet: Fleet) -> NamedMachine:
    """Read NAME, or [NAME=] and [USER@]ADDRESS[:PORT] or an `ssh` command. Raises ValueError with a sentence."""
    from executors.drivers.ssh.address import read_login

    known = {view.name: view for view in fleet.machines}
    if text in known:
        return NamedMachine(text, known[text].machine, known[text].version)
    given = re.fullmatch(r"(?:([^\s=]+)=)?(.*)", text, re.DOTALL)
    name, place = given.groups() if given else ("", text)
    if not name and not re.search(r"[@\s]", place):
        raise ValueError(f"no machine {text!r} is known; write NAME=USER@ADDRESS, or import the hosts file")
    login = read_login(place)
    name = name or re.sub(r"[^A-Za-z0-9._-]+", "-", login.address).strip("-")
    if not NODE_ID.match(name):
        raise ValueError(f"{name!r} can be no node's name; it takes letters, digits and ._:@/+-")
    old = known.get(name)
    machine = structs.replace(
        old.machine if old else Machine(),
        address=login.address,
        port=login.port,
        user=login.user,
        jump=login.jump or UNSET,
        **({"key_file": login.key_file} if login.key_file else {}),
    )
    return NamedMachine(name, machine, old.version if old else 0)


def cluster_of(client: Client) -> tuple[str, ...]:
    """The voters as `--cluster` takes them."""
    return tuple(cluster_entry(row.node_id, row.address, row.raft_address) for row in client.voters().voters)


def node_settings(given: list[str], *, known: bool) -> dict[str, Any]:
    """Settings of a node: a value is JSON where it is some, else text, and null takes the setting out.

    `known`: the node has the settings of this release. Raises ValueError and SettingsError with a sentence.
    """
    found: dict[str, Any] = {}
    for name, text in (name_and_value(one, "--set") for one in given):
        try:
            found[name] = msgspec.json.decode(text)
        except (msgspec.DecodeError, RecursionError):
            found[name] = text
        if found[name] is None and name in OF_INSTALL:
            raise ValueError(f"--set {name}=null: no node is without it")
        if found[name] is not None:
            toml(found[name])
        if known:
            _check_name("--set", name)
    if known:
        load(found)
    return found


def _check_name(option: str, name: str) -> None:
    """Raises ValueError for what is no setting of a node."""
    if name not in Settings.model_fields:
        near = similar(name, Settings.model_fields, 1)
        raise ValueError(f"{option} {name}: no setting is called so" + (f"; there is {near[0]}" if near else ""))


def install_nodes(
    call: CliCall,
    hosts: list[str],
    way: Access,
    *,
    accept_new: bool,
    to: str,
    extra: str,
    cluster: str,
    settings: list[str],
    files: list[str],
    max_parallel: int,
) -> None:
    """Install nodes and print what became of each. Exits with 1 when some are not ready."""
    wheel = wheel_of(to)
    voters = tuple(part for part in re.split(r"[,\s]+", cluster) if part)
    own = own_cluster()
    if voters and call.api in (DEFAULT_API, os.environ.get("RINGRIFT_API"), own and own.addresses()):
        # What the shell names may be another cluster than the one that is made here.
        call = replace(call, api=",".join(parse_member(voter).address for voter in voters))
    with call.connect() as client:
        fleet = Fleet([], []) if voters else client.fleet()
        voters = voters or cluster_of(client)
        try:
            places = [place_of(text, fleet) for text in hosts]
            given = node_settings(settings, known=not to)
            orders = {
                place.name: Order(wheel, voters, extra, given, files_of(files, place.name, call.ca)) for place in places
            }
            _check_reachable(voters, places)
        except (ValueError, SettingsError, OSError) as error:
            raise fail(f"{str(error).rstrip('.')}.", EXIT_USAGE) from error
        places = trusted(places, way, accept_new=accept_new)
        guarded = call.token is not None or call.secret_file is not None
        join_token = ClusterRequests(client).join_token if guarded else no_token
        done = asyncio.run(install_all(places, orders, way, max_parallel, join_token, as_json=call.as_json))
        record(client, places, done, keep_folder=bool(way.root))
    if len(done) < len(places):
        raise Exit(EXIT_REFUSED)


def trusted(places: list[NamedMachine], way: Access, *, accept_new: bool) -> list[NamedMachine]:
    """See `with_host_keys`."""
    machines = with_host_keys({place.name: place.machine for place in places}, way, accept_new=accept_new)
    return [replace(place, machine=machines[place.name]) for place in places]


def files_of(given: list[str], node: str, ca: Path | None = None) -> dict[str, bytes]:
    """Contents of the files that settings name, and the cluster's authority.

    Raises ValueError and OSError, before a node is given what it could not start with.
    """
    paths = dict(name_and_value(one, "--file") for one in given)
    for name in paths:
        _check_name("--file", name)
    if ca is not None:
        paths.setdefault("tls_ca", str(ca))
    found = {name: Path(path.replace("{name}", node)).expanduser().read_bytes() for name, path in paths.items()}
    if secrets := found.get("program_env_file"):
        try:
            secrets_file.parse(text_files.decode(secrets))
        except text_files.BadText as error:
            raise ValueError(f"--file program_env_file={paths['program_env_file']}: {error}") from error
    return found


def _check_reachable(voters: tuple[str, ...], places: list[NamedMachine]) -> None:
    """Raises ValueError when machines elsewhere would look for the voters on themselves."""
    local = [member.id for member in map(parse_member, voters) if is_loopback(member.host)]
    far = [place.name for place in places if not is_loopback(place.machine.address)]
    if local and far:
        raise ValueError(
            f"voter {local[0]} listens on loopback, where {far[0]} does not reach it; start the voters with --bind"
        )


async def install_all(
    places: list[NamedMachine],
    orders: Mapping[str, Order],
    way: Access,
    max_parallel: int,
    join_token: Callable[[str], Awaitable[str]],
    *,
    as_json: bool,
    start: bool = True,
) -> dict[str, Installed]:
    """Install nodes and print what became of each; returns those that succeeded. `start`: see `install`."""
    slots = asyncio.Semaphore(max_parallel)

    async def one(place: NamedMachine) -> Installed | None:
        name = place.name
        async with slots:
            try:
                done = await install(
                    name,
                    place.machine,
                    orders[name],
                    way,
                    partial(join_token, name),
                    tell_progress(name),
                    start=start,
                )
            except MachineFailed as error:
                say({"name": name, "error": str(error)}, f"! {name}: {error}", as_json)
                return None
            if start:
                text = f"{name}: {done.release} is ready after {done.seconds:g} s ({done.service}, {done.folder})"
                say(done, text, as_json)
            return done

    return {done.name: done for done in await asyncio.gather(*map(one, places)) if done is not None}


async def no_token(node: str) -> str:
    return ""


def say(value: object, text: str, as_json: bool) -> None:
    """One line for each machine, as soon as it is known."""
    emit(value, as_json, lambda _: [text])


def tell_progress(name: str) -> Callable[[str], None]:
    """Prints on stderr what is being done on a machine."""
    return lambda sentence: click.echo(f"{name}: {sentence}", err=True)


def record(client: Client, places: list[NamedMachine], done: Mapping[str, Installed], *, keep_folder: bool) -> None:
    """Keep machines that the log does not know, and host keys and directories that are new."""
    known = {view.name: view for view in client.fleet().machines}
    changes = []
    for place in places:
        if place.name in done:
            old = known.get(place.name)
            folder = done[place.name].folder.removesuffix(f"/{place.name}") if keep_folder else place.machine.folder
            machine = structs.replace(place.machine, user=done[place.name].user, folder=folder)
            if old is None or old.machine != machine:
                changes.append(MachineChange(place.name, machine, old.version if old else 0))
    # A new cluster takes machines once its leader has raised the feature level.
    deadline = time.monotonic() + RECORD_S
    while changes:
        level = client.feature_level().level
        told = [
            MachineChange(one.name, one.machine and known_at(one.machine, level), one.expected_version)
            for one in changes
        ]
        settled = client.change_machines(told if level > 1 else changes, by="fleet install")
        refused = [(change, one.detail) for change, one in zip(changes, settled, strict=True) if one.code]
        changes = [change for change, _ in refused]
        if changes and time.monotonic() > deadline:
            raise fail(f"{changes[0].name} is ready, but the log does not take it: {refused[0][1]}", EXIT_REFUSED)
        time.sleep(0.2 if changes else 0.0)
