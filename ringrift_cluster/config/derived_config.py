"""What one node is: its settings after every decision.

    flags  >  environment (RINGRIFT_...)  >  TOML file (--config, RINGRIFT_CONFIG)  >  `from_shell`  >  defaults
              `Settings` (as given)  --resolve-->  `NodeConfig` (role, addresses, TLS, exposure)

These values belong to one machine. What all nodes must agree on is in the replicated settings and is changed with
`ringrift-node settings set`.
"""

from __future__ import annotations

import os
import re
import secrets
import socket
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import psutil
from pydantic_settings import SettingsConfigDict

from executors.agent.artifacts.object_store import Bucket, parse
from ringrift_cluster.compat.variables import ignored_variables
from ringrift_cluster.config.members import (
    DEFAULT_PORT,
    JOIN_TOKEN,
    LOOPBACK,
    Member,
    SettingsError,
    has_own_token,
    is_loopback,
    is_wildcard,
    join_address,
    normalized_host,
    parse_cluster,
    parse_member,
    read_secret,
    readable_by_others,
    stored_id,
    voter_count_warning,
)
from ringrift_cluster.config.node_settings import SHELL_VARIABLES, Role, Settings, load
from ringrift_cluster.security.secret_text import clean_secret
from ringrift_cluster.security.tls import TlsFiles


class NodeConfig(Settings):
    """The settings of one node after every decision: nothing in here contradicts anything else."""

    model_config = SettingsConfigDict(defer_build=True)  # it is made by `resolve` alone, from checked values

    node_id: str
    port: int
    #: where its log listens; on a follower from the moment it becomes a voter
    raft_port: int
    advertise_host: str
    advertise_port: int
    voters: tuple[Member, ...]
    #: the bucket of `object_store`
    bucket: Bucket | None
    #: the variable for commands that names the root token, where nothing else does; else empty
    shell_variable: str
    #: None: plain HTTP, and no encryption between voters
    tls: TlsFiles | None
    #: what --insecure leaves open to the network, in a sentence; else empty
    exposure: str
    warnings: tuple[str, ...]
    #: what the operator should mend on this machine, in sentences that `/status` shows
    complaints: tuple[str, ...]

    @property
    def url(self) -> str:
        """Where other nodes reach this one's HTTP."""
        scheme = "https" if self.requires_tls and self.tls is not None and self.tls.cert is not None else "http"
        return f"{scheme}://{join_address(self.advertise_host, self.advertise_port)}"

    @property
    def requires_tls(self) -> bool:
        """Whether it speaks to other nodes under TLS alone."""
        return self.tls is not None and not self.tls_transition

    @property
    def is_voter(self) -> bool:
        return self.role is Role.VOTER


def node_config(flags: Mapping[str, Any], config: Path | None = None) -> NodeConfig:
    """Read everything and decide. Writes nothing. Raises SettingsError."""
    settings = load(flags, config)
    data_dir = settings.data_dir
    joined = has_own_token(data_dir)
    # A directory with a log is a voter's, whatever the node was before.
    shell = from_shell(settings, os.environ, joined=joined and not (data_dir / "raft").exists())
    if shell.taken:
        settings = load({**flags, **shell.taken}, config)
    auth_token = read_secret(settings.auth_token_file, "auth_token_file")
    cluster_secret = read_secret(settings.cluster_secret_file, "cluster_secret_file", clean_secret)
    join_token = read_secret(settings.join_token_file, JOIN_TOKEN)
    given = settings.model_copy(
        update={
            "auth_token": settings.auth_token or auth_token,
            "cluster_secret": settings.cluster_secret or cluster_secret,
            "join_token": settings.join_token or join_token,
        }
    )
    hostname = socket.gethostname()
    plain = re.sub(r"[^A-Za-z0-9.-]+", "-", hostname.partition(".")[0]).strip("-.") or "node"
    return resolve(
        given,
        stored_id=stored_id(data_dir),
        hostname=hostname,
        interfaces=[one.address for found in psutil.net_if_addrs().values() for one in found],
        fresh_id=f"{plain}-{secrets.token_hex(3)}",
        environ=os.environ,
        joined=joined,
        shell=shell,
        loose=readable_by_others(
            settings.auth_token_file,
            settings.cluster_secret_file,
            settings.join_token_file,
            settings.tls_key,
            settings.ssh_key_file,
            settings.object_store_credentials_file,
        ),
    )


@dataclass(frozen=True)
class FromShell:
    """What a node does with the variables by which a person's commands find the cluster."""

    #: settings that nothing else names
    taken: Mapping[str, str] = field(default_factory=dict)
    #: the variable that has the root token, if that is taken
    token: str = ""
    #: what became of them, in sentences
    said: tuple[str, ...] = ()


def from_shell(settings: Settings, environ: Mapping[str, str], *, joined: bool) -> FromShell:
    """Decide about the variables for commands, from which units of earlier releases have the root token. Pure.

    `joined`: the node got a token of its own for a join token.
    """
    given = {setting: name for setting, name in SHELL_VARIABLES.items() if environ.get(name)}
    has = {
        "a root token": settings.auth_token or settings.auth_token_file,
        "a join token": settings.join_token or settings.join_token_file,
        "a token of its own": joined,
    }
    why = {"tls_ca": "the settings of this node name its authority"} if settings.tls_ca else {}
    if token := next((what for what, there in has.items() if there), ""):
        why |= dict.fromkeys(("auth_token", "auth_token_file"), f"this node has {token}")
    taken = {setting: environ[name] for setting, name in given.items() if setting not in why}
    if "auth_token" in taken:
        taken.pop("auth_token_file", None)
    said = [f"{name} is for commands and ignored: {why[setting]}." for setting, name in given.items() if setting in why]
    root = next((given[setting] for setting in taken if setting != "tls_ca"), "")
    if root:
        said.append(
            f"{root} is taken as the cluster's root token, since nothing else names one; it is a variable for commands,"
            f" so name the root token in {root.replace('RINGRIFT_', 'RINGRIFT_CLUSTER_')} or the settings file."
        )
    return FromShell(taken, root, tuple(said))


def resolve(
    settings: Settings,
    *,
    stored_id: str | None,
    hostname: str,
    interfaces: Collection[str] = (),
    fresh_id: str,
    environ: Mapping[str, str] | None = None,
    joined: bool = False,
    shell: FromShell = FromShell(),
    loose: Sequence[Path] = (),
) -> NodeConfig:
    """Decide what the node is. Pure.

    `stored_id` is the id that its data directory already has, `fresh_id` the one to use when nothing else names it,
    `interfaces` are the addresses of the machine, `joined` says that the node has a token of its own, `shell` what was
    done with the variables for commands, and `loose` are files with secrets that others on the machine can read. Raises
    SettingsError.
    """
    if not settings.cluster:
        raise SettingsError(
            "No voters are named; give --cluster (or RINGRIFT_P2P_VOTERS) the same list on every node,"
            f" for one machine alone --cluster 127.0.0.1:{settings.port or DEFAULT_PORT}."
        )
    if settings.node_id and stored_id and settings.node_id != stored_id:
        raise _taken(settings, stored_id, settings.node_id)
    members = parse_cluster(settings.cluster)
    wanted = settings.node_id or stored_id
    said_host, said_port = _advertised(settings)
    mine = _find_self(settings, members, wanted, said_host, said_port, hostname)
    if mine is None and said_host is None and settings.role is not Role.FOLLOWER:
        mine = _at_an_interface(settings, members, interfaces)
    role = _decide_role(settings, mine, wanted, members)
    port = settings.port or (mine.port if mine else DEFAULT_PORT)
    if mine is not None:
        _check_listing(settings, mine, wanted, said_host, said_port, port)
        host, advertise_port = mine.host, mine.port
    else:
        if said_host is None and is_wildcard(settings.bind):
            raise SettingsError(
                f"With --bind {settings.bind} other nodes do not know how to reach this one;"
                " give --advertise HOST[:PORT]."
            )
        host, advertise_port = said_host or settings.bind, said_port or port
    if role is Role.VOTER and settings.join_token is not None:
        raise SettingsError(
            "A join token makes followers, and this node is a voter; give --auth-token-file the cluster's own token"
            " in place of --join-token-file."
        )
    tls = _tls_files(settings, role)
    if tls is not None and not settings.tls_transition:
        members = tuple(replace(m, scheme="https") for m in members)
    guarded = settings.auth_token is not None or (role is Role.FOLLOWER and (joined or settings.join_token is not None))
    encrypted = tls is not None and tls.cert is not None and not settings.tls_transition
    _refuse_exposed(settings, role, encrypted, guarded)
    exposure = _exposure(settings, encrypted, guarded)
    complaints = [f"{path} holds a secret and others on this machine can read it; chmod 600 {path}" for path in loose]
    if settings.tls_transition:
        complaints.append(
            "tls_transition is on: plain text is taken too; take it out when every node has its certificate"
        )
    # A single voter is a fair choice for one machine.
    count_warning = voter_count_warning(len(members)) if len(members) > 1 else ""
    decided: dict[str, Any] = {
        "node_id": (mine.id if mine else wanted) or fresh_id,
        "role": role,
        "port": port,
        "raft_port": _raft_port(settings, mine, role, port),
        "advertise_host": host,
        "advertise_port": advertise_port,
        "voters": members,
        "bucket": _bucket(settings),
        "tls": tls,
        "exposure": exposure,
        "shell_variable": shell.token,
        "warnings": (
            *filter(None, (count_warning, exposure)),
            *complaints,
            *shell.said,
            *ignored_variables(environ or {}),
        ),
        "complaints": tuple(complaints),
    }
    return NodeConfig.model_construct(**{**dict(settings), **decided})


# Which entry of the list of voters is this node's own, and how others reach it.


def _advertised(settings: Settings) -> tuple[str | None, int | None]:
    """The host and port of --advertise, as far as they were said."""
    if settings.advertise is None:
        return None, settings.advertise_port
    said = parse_member(settings.advertise)
    explicit = said.port if re.search(r"(?:\]|^[^:]+):\d+$", settings.advertise) else None
    if explicit and settings.advertise_port and explicit != settings.advertise_port:
        raise SettingsError(
            f"--advertise says port {explicit} and advertise_port says {settings.advertise_port}; say it once."
        )
    if is_wildcard(said.host):
        raise SettingsError(
            f"{said.host} is not reachable from other nodes; give --advertise a host name or an address."
        )
    return said.host, explicit or settings.advertise_port


def _find_self(
    settings: Settings,
    members: tuple[Member, ...],
    wanted: str | None,
    said_host: str | None,
    said_port: int | None,
    hostname: str,
) -> Member | None:
    """This node's own entry: by its id, by its advertised address, else by where it listens."""
    by_id = next((m for m in members if m.id == wanted), None)
    alike = next((m for m in members if wanted is not None and m.id.lower() == wanted.lower()), None)
    if by_id is None and alike is not None:
        raise SettingsError(
            f"This node is {wanted}, and --cluster has a voter {alike.id}: ids are compared letter by letter; write the"
            " id in one way on every node."
        )
    if said_host is not None:
        hosts: tuple[str, ...] = (said_host,)
    elif is_wildcard(settings.bind):
        hosts = (hostname, hostname.partition(".")[0])
    else:
        hosts = (settings.bind, hostname, hostname.partition(".")[0])
    port = said_port or settings.port
    own = {normalized_host(host) for host in hosts}
    here = [m for m in members if normalized_host(m.host) in own]
    by_address = next((m for m in here if m.port == (port or DEFAULT_PORT)), None)
    if by_address is None and by_id is None and port is None and here and settings.role is not Role.FOLLOWER:
        # Without a port the host alone decides, where it does.
        if len(here) > 1:
            raise SettingsError(
                f"This node could be any of {', '.join(m.id for m in here)}; give --node-id to be one of them,"
                " or --port to be a follower beside them."
            )
        by_address = here[0]
    if by_id and said_host is not None and by_address and by_address is not by_id:
        raise SettingsError(
            f"In --cluster the id {by_id.id} is at {by_id.address}, but --advertise {by_address.address} is"
            f" {by_address.id}; correct the list or the flag."
        )
    return by_id or by_address


def _at_an_interface(settings: Settings, members: tuple[Member, ...], interfaces: Collection[str]) -> Member | None:
    """The voter that is listed at the port of this node and at an address of its machine, which the others dial.

    A node that listens on one address of several is at that one alone.
    """
    if not (is_wildcard(settings.bind) or normalized_host(settings.bind) == LOOPBACK):
        return None
    own = {normalized_host(address) for address in interfaces if not is_loopback(address)}
    port = settings.port or DEFAULT_PORT
    return next((m for m in members if m.port == port and normalized_host(m.host) in own), None)


def _decide_role(settings: Settings, mine: Member | None, wanted: str | None, members: tuple[Member, ...]) -> Role:
    if settings.role is Role.VOTER and mine is None:
        called = f"node {wanted}" if wanted else "this node"
        raise SettingsError(
            f"--role voter, but {called} is not in --cluster {','.join(m.id for m in members)};"
            " add it to the list on every node, or give --role follower."
        )
    if settings.role is Role.FOLLOWER and mine is not None:
        raise SettingsError(
            f"--role follower, but this node is in --cluster as the voter {mine.id} at {mine.address};"
            " take it out of the list on every node, or leave --role away."
        )
    return Role.VOTER if mine is not None else Role.FOLLOWER


def _taken(settings: Settings, stored_id: str, wanted: str) -> SettingsError:
    """The data directory has the files of another node, such as one that was tried on this machine before."""
    return SettingsError(
        f"The data directory {settings.data_dir} belongs to node {stored_id}, but this node is to be {wanted}. Give it"
        f" another --data-dir; or go on as {stored_id}, with the --cluster list that it had; or delete the directory if"
        " nothing in it is needed."
    )


def _check_listing(
    settings: Settings,
    mine: Member,
    wanted: str | None,
    said_host: str | None,
    said_port: int | None,
    port: int,
) -> None:
    if wanted is not None and mine.id != wanted:
        if settings.node_id is None:
            raise _taken(settings, wanted, mine.id)
        raise SettingsError(
            f"This node is {wanted}, but its address stands in --cluster as {mine.id}; write"
            f" {wanted}={mine.address} in the list on every node."
        )
    if said_host is not None and (normalized_host(said_host), said_port or port) != (
        normalized_host(mine.host),
        mine.port,
    ):
        raise SettingsError(
            f"Voter {mine.id} is listed at {mine.address}, but --advertise says"
            f" {join_address(said_host, said_port or port)}; they must be the same."
        )
    if said_host is None and port != mine.port:
        raise SettingsError(
            f"Voter {mine.id} is listed at {mine.address}, but --port is {port}; make them the same, or give"
            " --advertise when something forwards the port."
        )
    if said_host is None and settings.raft_port not in (None, mine.raft_port):
        raise SettingsError(
            f"Voter {mine.id} is listed with Raft port {mine.raft_port}, but --raft-port is"
            f" {settings.raft_port}; write {mine.id}={mine.address}/{settings.raft_port} in the list on every node."
        )
    if said_host is None and not (is_wildcard(settings.bind) or _covers(settings.bind, mine.host)):
        raise SettingsError(
            f"Voter {mine.id} is listed at {mine.address}, but --bind {settings.bind} takes connections"
            " from this machine only; give --bind 0.0.0.0 or the address of the interface, or --role follower for a"
            " node beside that voter."
        )


def _covers(bind: str, host: str) -> bool:
    """Whether a listener on `bind` can be what the others reach as `host`."""
    return not is_loopback(bind) or is_loopback(host) or normalized_host(bind) == normalized_host(host)


def _raft_port(settings: Settings, mine: Member | None, role: Role, port: int) -> int:
    raft_port = settings.raft_port or (mine.raft_port if mine else port + 1)
    if role is Role.FOLLOWER and raft_port > 65535:
        raft_port = port - 1
    if raft_port == port or raft_port > 65535:
        raise SettingsError(
            f"The Raft port {raft_port} does not work with the HTTP port {port}; give another --raft-port."
        )
    return raft_port


# What a node leaves open to the network, and what it refuses to.


def _tls_files(settings: Settings, role: Role) -> TlsFiles | None:
    """The files of TLS, when there are as many as it takes. Raises SettingsError."""
    cert, key, ca = settings.tls_cert, settings.tls_key, settings.tls_ca
    if (cert is None) != (key is None) or (cert is not None and ca is None):
        raise SettingsError("TLS takes --tls-cert, --tls-key and --tls-ca together; give all three.")
    if ca is None:
        if settings.tls_transition:
            raise SettingsError(
                "--tls-transition is for a node with certificates; give --tls-cert, --tls-key and --tls-ca."
            )
        return None
    if cert is None and role is Role.VOTER:
        raise SettingsError(
            "A voter under --tls-ca (or RINGRIFT_TLS_CA) shows a certificate of its own; give --tls-cert and --tls-key"
            " too, or for a cluster without TLS start it in a shell without RINGRIFT_TLS_CA: `unset RINGRIFT_TLS_CA`."
        )
    return TlsFiles(ca, cert, key)


def _refuse_exposed(settings: Settings, role: Role, encrypted: bool, guarded: bool) -> None:
    """Raise SettingsError when a bind beyond loopback lacks TLS or tokens, unless --insecure allows it."""
    if is_loopback(settings.bind):
        return
    if not settings.insecure and not (encrypted and guarded):
        wants_token = "--auth-token-file" if role is Role.VOTER else "--auth-token-file or --join-token-file"
        missing = [] if encrypted else ["its traffic is not encrypted (--tls-cert, --tls-key, --tls-ca)"]
        missing += [] if guarded else [f"it takes requests without a token ({wants_token})"]
        raise SettingsError(
            f"--bind {settings.bind} opens this node to the network and {' and '.join(missing)}; give what is missing,"
            " or bind to 127.0.0.1, or give --insecure if everybody on that network is trusted."
        )
    if role is Role.VOTER and settings.cluster_secret is None and not encrypted:
        raise SettingsError(
            f"A voter on {settings.bind} needs a cluster secret to know its fellow voters by; give"
            " --cluster-secret-file (or RINGRIFT_CLUSTER_SECRET) the same value on every voter, or TLS."
        )


def _exposure(settings: Settings, encrypted: bool, guarded: bool) -> str:
    """What --insecure leaves open to the network, in a sentence."""
    if is_loopback(settings.bind) or (encrypted and guarded):
        return ""
    if not encrypted and not guarded:
        return (
            f"insecure: everyone who reaches {settings.bind} reads and changes everything, and the traffic is in clear"
        )
    if guarded:
        return f"insecure: the traffic on {settings.bind} is in clear, the tokens in it included"
    return f"insecure: everyone who reaches {settings.bind} reads and changes everything, no token is asked for"


def _bucket(settings: Settings) -> Bucket | None:
    """Raises SettingsError."""
    if settings.object_store is None:
        for name in ("endpoint", "region", "credentials_file"):
            if getattr(settings, f"object_store_{name}") is not None:
                raise SettingsError(f"object_store_{name} is of use with --object-store s3://BUCKET only; give both.")
        return None
    bucket, prefix = parse(settings.object_store)
    endpoint, region = settings.object_store_endpoint or "", settings.object_store_region or ""
    return Bucket(bucket, prefix, endpoint, region, settings.object_store_credentials_file)
