"""Resolves a node's settings into its effective configuration.

    flags  >  environment (RINGRIFT_...)  >  TOML file (--config-file, RINGRIFT_CONFIG)  >
    `resolve_cli_environment_fallbacks`  >  defaults
              `Settings` (as given)  --resolve-->  `NodeConfig` (role, addresses, TLS, exposure)

The node configuration applies to a single machine. Settings that all nodes must agree on are replicated cluster
settings, which are changed with `ringrift-node settings set`.
"""

from __future__ import annotations

import os
import re
import secrets
import socket
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import psutil
from pydantic_settings import SettingsConfigDict

from executors.agent.artifacts.object_store import Bucket, parse_bucket_url
from executors.storage.addresses import is_loopback
from ringrift_cluster.compat.shell_fallbacks import CliEnvironmentFallbacks, resolve_cli_environment_fallbacks
from ringrift_cluster.compat.variables import list_ignored_env_var_warnings
from ringrift_cluster.config.ephemeral import (
    check_ephemeral_settings,
    choose_ephemeral_node_defaults,
    derive_settings_from_join_details,
    has_inherited_temporary_data_dir,
    read_join_details,
)
from ringrift_cluster.config.members import (
    DEFAULT_PORT,
    JOIN_TOKEN_SETTING,
    LOOPBACK,
    Member,
    SettingsError,
    build_voter_count_warning,
    find_files_readable_by_others,
    format_host_port,
    has_stored_node_token,
    is_wildcard_address,
    normalized_host,
    parse_member,
    parse_voter_list,
    read_secret,
    read_stored_node_id,
)
from ringrift_cluster.config.node_settings import MAX_LABELS, Role, Settings
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.security.secret_text import clean_secret
from ringrift_cluster.security.tls import TlsFiles
from ringrift_cluster.security.trust import extract_certificates

#: File in the data directory for a CA certificate that was given as text.
CA_FILE = "cluster-ca.crt"


class NodeConfig(Settings):
    """The effective configuration of a node, with defaults resolved and all settings checked for consistency."""

    # Only `resolve_node_config` builds this, from validated values.
    model_config = SettingsConfigDict(defer_build=True)

    node_id: str
    port: int
    #: Port of the Raft listener. A follower opens this port only when it becomes a voter.
    raft_port: int
    advertise_host: str
    advertise_port: int
    voters: tuple[Member, ...]
    #: The bucket that the `object_store` setting refers to.
    bucket: Bucket | None
    #: Name of the CLI environment variable that supplied the root token as a fallback, or empty.
    shell_variable: str
    #: None means plain HTTP and unencrypted connections between voters.
    tls: TlsFiles | None
    #: Warning that describes what --insecure exposes to the network, or empty.
    exposure: str
    warnings: tuple[str, ...]
    #: Configuration problems that the operator should fix on this machine. Shown in `/status`.
    problems: tuple[str, ...]
    #: Whether this process chose the data directory and deletes it after a complete handover.
    is_data_dir_temporary: bool = False
    #: A CA certificate that was given as text. The node writes it to `tls.ca` when it starts.
    ca_text: str = ""

    def copy_with_assigned_port(self, port: int) -> NodeConfig:
        """Return the configuration for the port that the kernel chose, if the setting is 0."""
        if self.port:
            return self
        raft_port = self.raft_port or (port + 1 if port < 65535 else port - 1)
        return self.model_copy(
            update={"port": port, "advertise_port": self.advertise_port or port, "raft_port": raft_port}
        )

    @property
    def url(self) -> str:
        """The base URL at which other nodes reach this node's HTTP API."""
        scheme = "https" if self.requires_tls and self.tls is not None and self.tls.cert is not None else "http"
        return f"{scheme}://{format_host_port(self.advertise_host, self.advertise_port)}"

    @property
    def requires_tls(self) -> bool:
        """Whether this node uses only TLS to communicate with other nodes."""
        return self.tls is not None and not self.tls_transition

    @property
    def is_voter(self) -> bool:
        return self.role is Role.VOTER


def load_node_config(flags: Mapping[str, Any], config: Path | None = None) -> NodeConfig:
    """Load the settings from all sources and resolve them, without writing any files. Raises SettingsError."""
    settings = load_node_settings(flags, config)
    if (join_details := read_join_details(settings)) is not None:
        flags = {**flags, **derive_settings_from_join_details(settings, join_details)}
        settings = load_node_settings(flags, config)
    check_ephemeral_settings(settings)
    if defaults := choose_ephemeral_node_defaults(settings):
        flags = {**flags, **defaults}
        settings = load_node_settings(flags, config)
    data_dir = settings.data_dir
    joined = has_stored_node_token(data_dir)
    # A data directory that contains a Raft log belongs to a voter, even if the node first joined as a follower.
    shell = resolve_cli_environment_fallbacks(settings, os.environ, joined=joined and not (data_dir / "raft").exists())
    ca_text = join_details.value.ca if join_details else extract_certificates(shell.settings.get("tls_ca", ""))
    if shell.settings or ca_text:
        ca_setting = {"tls_ca": data_dir / CA_FILE} if ca_text else {}
        settings = load_node_settings({**flags, **shell.settings, **ca_setting}, config)
    auth_token = read_secret(settings.auth_token_file, "auth_token_file")
    cluster_secret = read_secret(settings.cluster_secret_file, "cluster_secret_file", clean_secret)
    join_token = read_secret(settings.join_token_file, JOIN_TOKEN_SETTING)
    with_secrets = settings.model_copy(
        update={
            "auth_token": settings.auth_token or auth_token,
            "cluster_secret": settings.cluster_secret or cluster_secret,
            "join_token": settings.join_token or join_token,
        }
    )
    hostname = socket.gethostname()
    id_prefix = re.sub(r"[^A-Za-z0-9.-]+", "-", hostname.partition(".")[0]).strip("-.") or "node"
    resolved = resolve_node_config(
        with_secrets,
        stored_id=read_stored_node_id(data_dir),
        hostname=hostname,
        interfaces=[interface.address for addresses in psutil.net_if_addrs().values() for interface in addresses],
        fresh_id=f"{id_prefix}-{secrets.token_hex(3)}",
        environ=os.environ,
        joined=joined,
        shell=shell,
        exposed_secret_files=find_files_readable_by_others(
            settings.auth_token_file,
            settings.cluster_secret_file,
            settings.join_file,
            settings.join_token_file,
            settings.tls_key,
            settings.ssh_key_file,
            settings.object_store_credentials_file,
        ),
    )
    is_temporary = "data_dir" in defaults or has_inherited_temporary_data_dir(settings)
    return resolved.model_copy(update={"is_data_dir_temporary": is_temporary, "ca_text": ca_text})


def resolve_node_config(
    settings: Settings,
    *,
    stored_id: str | None,
    hostname: str,
    interfaces: Collection[str] = (),
    fresh_id: str,
    environ: Mapping[str, str] | None = None,
    joined: bool = False,
    shell: CliEnvironmentFallbacks = CliEnvironmentFallbacks(),
    exposed_secret_files: Sequence[Path] = (),
) -> NodeConfig:
    """Determine the node's ID, role, addresses and TLS configuration. This is a pure function. Raises SettingsError.

    `stored_id` is the node ID stored in the data directory, and `fresh_id` is used if no other source provides an ID.
    `interfaces` lists the machine's network addresses. `joined` is true if the node has its own token. `shell` is the
    result of `resolve_cli_environment_fallbacks`. `exposed_secret_files` are secret files that other users can read.
    """
    if not settings.cluster:
        raise SettingsError(
            "No voters are configured; set --cluster (or RINGRIFT_P2P_VOTERS) to the same list on every node."
            f" For a single machine, use --cluster 127.0.0.1:{settings.port or DEFAULT_PORT}."
        )
    if settings.node_id and stored_id and settings.node_id != stored_id:
        raise _build_data_dir_conflict_error(settings, stored_id, settings.node_id)
    _check_gang_network_settings(settings)
    members = parse_voter_list(settings.cluster)
    requested_id = settings.node_id or stored_id
    configured_host, configured_port = _parse_advertised_address(settings)
    if settings.port == 0:
        # A voter's port is fixed by --cluster, so the voters on this host are other nodes.
        own_entry = next((m for m in members if m.id == requested_id), None)
    else:
        own_entry = _find_own_voter_entry(settings, members, requested_id, configured_host, configured_port, hostname)
    if (settings.ephemeral or settings.port == 0) and (own_entry is not None or settings.role is Role.VOTER):
        option = "--ephemeral" if settings.ephemeral else "--port 0"
        raise SettingsError(
            f"{option} is only for followers, but this node is configured as a voter; use another --node-id, --port"
            " and --role."
        )
    if own_entry is None and configured_host is None and settings.role is not Role.FOLLOWER and settings.port != 0:
        own_entry = _find_own_voter_entry_by_interface(settings, members, interfaces)
    role = _resolve_voter_or_follower_role(settings, own_entry, requested_id, members)
    default_port = own_entry.port if own_entry else DEFAULT_PORT
    port = settings.port if settings.port is not None else default_port
    if own_entry is not None:
        _check_settings_match_voter_entry(settings, own_entry, requested_id, configured_host, configured_port, port)
        host, advertise_port = own_entry.host, own_entry.port
    else:
        if configured_host is None and is_wildcard_address(settings.bind):
            raise SettingsError(
                f"Cannot derive an address for other nodes to connect to from --bind {settings.bind};"
                " set --advertise HOST[:PORT]."
            )
        host, advertise_port = configured_host or settings.bind, configured_port or port
    if role is Role.VOTER and settings.join_token is not None:
        raise SettingsError(
            "This node is a voter, but only followers can use a join token; pass the cluster's root token with"
            " --auth-token-file instead of using --join-token-file."
        )
    tls = _resolve_tls_files(settings, role)
    if tls is not None and not settings.tls_transition:
        members = tuple(replace(m, scheme="https") for m in members)
    requires_token = settings.auth_token is not None or (
        role is Role.FOLLOWER and (joined or settings.join_token is not None)
    )
    encrypted = tls is not None and tls.cert is not None and not settings.tls_transition
    _reject_insecure_bind(settings, role, encrypted, requires_token)
    exposure = _build_insecure_mode_warning(settings, encrypted, requires_token)
    problems = [
        f"the secret file {path} is readable by other users; run chmod 600 {path}" for path in exposed_secret_files
    ]
    if settings.tls_transition:
        problems.append(
            "tls_transition is enabled, so unencrypted connections are accepted; disable it once every node has a"
            " certificate"
        )
    # A single voter is reasonable for a single-machine cluster, so it gets no warning.
    count_warning = build_voter_count_warning(len(members)) if len(members) > 1 else ""
    resolved: dict[str, Any] = {
        "node_id": (own_entry.id if own_entry else requested_id) or fresh_id,
        "role": role,
        "port": port,
        "raft_port": _choose_raft_port(settings, own_entry, role, port),
        "advertise_host": host,
        "advertise_port": advertise_port,
        "voters": members,
        "bucket": _build_bucket_from_settings(settings),
        "tls": tls,
        "exposure": exposure,
        "shell_variable": shell.root_token_variable,
        "warnings": (
            *filter(None, (count_warning, exposure)),
            *problems,
            *shell.warnings,
            *list_ignored_env_var_warnings(environ or {}),
        ),
        "problems": tuple(problems),
    }
    return NodeConfig.model_construct(**{**dict(settings), **resolved})


# Finding this node's entry in the voter list, and its advertised address


def _check_gang_network_settings(settings: Settings) -> None:
    # The interface is never guessed, because a wrong guess could put unauthenticated traffic on a public network.
    if bool(settings.gang_network) != bool(settings.gang_interface):
        raise SettingsError(
            "Set both --gang-network and --gang-interface (the interface of that private network), or neither."
        )
    if settings.gang_network and len(settings.labels) >= MAX_LABELS:
        raise SettingsError(f"A node with --gang-network can have at most {MAX_LABELS - 1} labels; remove one.")


def _parse_advertised_address(settings: Settings) -> tuple[str | None, int | None]:
    """Return the configured advertised host and port. Each is None if it is not set."""
    if settings.advertise is None:
        return None, settings.advertise_port
    advertised = parse_member(settings.advertise)
    explicit_port = advertised.port if re.search(r"(?:\]|^[^:]+):\d+$", settings.advertise) else None
    if explicit_port and settings.advertise_port and explicit_port != settings.advertise_port:
        raise SettingsError(
            f"--advertise specifies port {explicit_port}, but advertise_port is {settings.advertise_port}; set the"
            " port in only one of them."
        )
    if is_wildcard_address(advertised.host):
        raise SettingsError(
            f"{advertised.host} is not reachable from other nodes; set --advertise to a host name or IP address."
        )
    return advertised.host, explicit_port or settings.advertise_port


def _find_own_voter_entry(
    settings: Settings,
    members: tuple[Member, ...],
    requested_id: str | None,
    configured_host: str | None,
    configured_port: int | None,
    hostname: str,
) -> Member | None:
    """Find this node's entry in the voter list by ID, advertised address or bind address, in that order."""
    by_id = next((m for m in members if m.id == requested_id), None)
    case_insensitive_match = next(
        (m for m in members if requested_id is not None and m.id.lower() == requested_id.lower()), None
    )
    if by_id is None and case_insensitive_match is not None:
        raise SettingsError(
            f"The node ID {requested_id} differs only in case from voter {case_insensitive_match.id} in"
            " --cluster. IDs are case-sensitive; use the same spelling on every node."
        )
    if configured_host is not None:
        hosts: tuple[str, ...] = (configured_host,)
    elif is_wildcard_address(settings.bind):
        hosts = (hostname, hostname.partition(".")[0])
    else:
        hosts = (settings.bind, hostname, hostname.partition(".")[0])
    port = configured_port or settings.port
    local_hosts = {normalized_host(host) for host in hosts}
    local_members = [m for m in members if normalized_host(m.host) in local_hosts]
    by_address = next((m for m in local_members if m.port == (port or DEFAULT_PORT)), None)
    if by_address is None and by_id is None and port is None and local_members and settings.role is not Role.FOLLOWER:
        # If no port is set, match by host only, provided that the match is unique.
        if len(local_members) > 1:
            raise SettingsError(
                f"Several voters are listed on this host: {', '.join(m.id for m in local_members)}; select one"
                " with --node-id, or set --port to run a follower on the same host."
            )
        by_address = local_members[0]
    if by_id and configured_host is not None and by_address and by_address is not by_id:
        raise SettingsError(
            f"--cluster lists voter {by_id.id} at {by_id.address}, but --advertise {by_address.address} is the"
            f" address of voter {by_address.id}; correct --cluster or --advertise."
        )
    return by_id or by_address


def _find_own_voter_entry_by_interface(
    settings: Settings, members: tuple[Member, ...], interfaces: Collection[str]
) -> Member | None:
    """Return the voter that is listed with this node's port and one of this machine's network addresses, if any.

    A node that binds to a specific non-loopback address is not matched against the machine's other addresses.
    """
    if not (is_wildcard_address(settings.bind) or normalized_host(settings.bind) == LOOPBACK):
        return None
    local_addresses = {normalized_host(address) for address in interfaces if not is_loopback(address)}
    port = settings.port or DEFAULT_PORT
    return next((m for m in members if m.port == port and normalized_host(m.host) in local_addresses), None)


def _resolve_voter_or_follower_role(
    settings: Settings, own_entry: Member | None, requested_id: str | None, members: tuple[Member, ...]
) -> Role:
    if settings.role is Role.VOTER and own_entry is None:
        node_label = f"node {requested_id}" if requested_id else "this node"
        raise SettingsError(
            f"--role is voter, but {node_label} is not listed in --cluster {','.join(m.id for m in members)};"
            " add it to the list on every node, or use --role follower."
        )
    if settings.role is Role.FOLLOWER and own_entry is not None:
        raise SettingsError(
            f"--role is follower, but --cluster lists this node as voter {own_entry.id} at {own_entry.address};"
            " remove it from the list on every node, or omit --role."
        )
    return Role.VOTER if own_entry is not None else Role.FOLLOWER


def _build_data_dir_conflict_error(settings: Settings, stored_id: str, requested_id: str) -> SettingsError:
    """Build the error for a data directory that belongs to another node, such as one from an earlier trial run."""
    return SettingsError(
        f"The data directory {settings.data_dir} belongs to node {stored_id}, but this node is configured as"
        f" {requested_id}. Use a different --data-dir, keep running as {stored_id} with its previous --cluster list,"
        " or delete the directory if you no longer need its contents."
    )


def _check_settings_match_voter_entry(
    settings: Settings,
    own_entry: Member,
    requested_id: str | None,
    configured_host: str | None,
    configured_port: int | None,
    port: int,
) -> None:
    if requested_id is not None and own_entry.id != requested_id:
        if settings.node_id is None and own_entry.id == own_entry.address:
            # An entry without an ID is named after its address, so a new port looks like another node.
            raise SettingsError(
                f"The data directory {settings.data_dir} belongs to node {requested_id}, but --cluster lists this node"
                f" as {own_entry.id}. To keep the node and its data at this address, list it in --cluster as"
                f" {requested_id}={own_entry.address}. To start a new node instead, use a different --data-dir."
            )
        if settings.node_id is None:
            raise _build_data_dir_conflict_error(settings, requested_id, own_entry.id)
        raise SettingsError(
            f"This node's ID is {requested_id}, but --cluster lists its address under the ID {own_entry.id}; use"
            f" {requested_id}={own_entry.address} in the list on every node."
        )
    if configured_host is not None and (normalized_host(configured_host), configured_port or port) != (
        normalized_host(own_entry.host),
        own_entry.port,
    ):
        raise SettingsError(
            f"Voter {own_entry.id} is listed at {own_entry.address}, but --advertise is"
            f" {format_host_port(configured_host, configured_port or port)}; the two addresses must match."
        )
    if configured_host is None and port != own_entry.port:
        raise SettingsError(
            f"Voter {own_entry.id} is listed at {own_entry.address}, but --port is {port}; use the same port in"
            " both, or set --advertise if the port is forwarded."
        )
    if configured_host is None and settings.raft_port not in (None, own_entry.raft_port):
        raise SettingsError(
            f"Voter {own_entry.id} is listed with Raft port {own_entry.raft_port}, but --raft-port is"
            f" {settings.raft_port}; use {own_entry.id}={own_entry.address}/{settings.raft_port} in the list on"
            " every node."
        )
    if configured_host is None and not (
        is_wildcard_address(settings.bind) or _bind_address_covers_host(settings.bind, own_entry.host)
    ):
        raise SettingsError(
            f"Voter {own_entry.id} is listed at {own_entry.address}, but --bind {settings.bind} accepts only local"
            " connections; use --bind 0.0.0.0 or the address of the network interface, or use --role follower to run a"
            " follower on the same host as that voter."
        )


def _bind_address_covers_host(bind: str, host: str) -> bool:
    """Return whether a listener bound to `bind` can accept connections addressed to `host`."""
    return not is_loopback(bind) or is_loopback(host) or normalized_host(bind) == normalized_host(host)


def _choose_raft_port(settings: Settings, own_entry: Member | None, role: Role, port: int) -> int:
    if not port:
        return settings.raft_port or 0  # See `NodeConfig.copy_with_assigned_port`.
    raft_port = settings.raft_port or (own_entry.raft_port if own_entry else port + 1)
    if role is Role.FOLLOWER and raft_port > 65535:
        raft_port = port - 1
    if raft_port == port or raft_port > 65535:
        raise SettingsError(
            f"Cannot use Raft port {raft_port} with HTTP port {port}; set --raft-port to a different port, at most"
            " 65535."
        )
    return raft_port


# Network exposure checks


def _resolve_tls_files(settings: Settings, role: Role) -> TlsFiles | None:
    """Return the TLS file paths, or None if TLS is not configured. Raises SettingsError if the set is incomplete."""
    cert, key, ca = settings.tls_cert, settings.tls_key, settings.tls_ca
    if (cert is None) != (key is None) or (cert is not None and ca is None):
        raise SettingsError("Incomplete TLS configuration; set all three of --tls-cert, --tls-key and --tls-ca.")
    if ca is None:
        if settings.tls_transition:
            raise SettingsError("--tls-transition requires certificates; set --tls-cert, --tls-key and --tls-ca.")
        return None
    if cert is None and role is Role.VOTER:
        raise SettingsError(
            "A voter with --tls-ca (or RINGRIFT_TLS_CA) needs its own certificate; also set --tls-cert and --tls-key."
            " If the cluster does not use TLS, run `unset RINGRIFT_TLS_CA` before starting the node."
        )
    return TlsFiles(ca, cert, key)


def _reject_insecure_bind(settings: Settings, role: Role, encrypted: bool, requires_token: bool) -> None:
    """Raise SettingsError for a non-loopback bind address without TLS or tokens, unless --insecure is set."""
    if is_loopback(settings.bind):
        return
    if not settings.insecure and not (encrypted and requires_token):
        token_flags = "--auth-token-file" if role is Role.VOTER else "--auth-token-file or --join-token-file"
        missing = []
        if not encrypted:
            missing.append("its traffic is not encrypted (--tls-cert, --tls-key, --tls-ca)")
        if not requires_token:
            missing.append(f"it accepts requests without a token ({token_flags})")
        raise SettingsError(
            f"--bind {settings.bind} exposes this node to the network, but {' and '.join(missing)}; set the missing"
            " options, bind to 127.0.0.1, or pass --insecure if you trust everyone on that network."
        )
    if role is Role.VOTER and settings.cluster_secret is None and not encrypted:
        raise SettingsError(
            f"A voter that listens on {settings.bind} needs a cluster secret to authenticate the other voters; set"
            " --cluster-secret-file (or RINGRIFT_CLUSTER_SECRET) to the same secret on every voter, or enable TLS."
        )


def _build_insecure_mode_warning(settings: Settings, encrypted: bool, requires_token: bool) -> str:
    """Return a warning that describes what --insecure exposes to the network, or an empty string."""
    if is_loopback(settings.bind) or (encrypted and requires_token):
        return ""
    if not encrypted and not requires_token:
        return (
            f"insecure: anyone who can reach {settings.bind} has full read and write access, and traffic is not"
            " encrypted"
        )
    if requires_token:
        return f"insecure: traffic on {settings.bind}, including tokens, is not encrypted"
    return f"insecure: no token is required, so anyone who can reach {settings.bind} has full read and write access"


def _build_bucket_from_settings(settings: Settings) -> Bucket | None:
    """Return the configured object store bucket, or None. Raises SettingsError."""
    if settings.object_store is None:
        for name in ("endpoint", "region", "credentials_file"):
            if getattr(settings, f"object_store_{name}") is not None:
                raise SettingsError(
                    f"object_store_{name} requires an object store; also set --object-store s3://BUCKET."
                )
        return None
    bucket, prefix = parse_bucket_url(settings.object_store)
    endpoint, region = settings.object_store_endpoint or "", settings.object_store_region or ""
    return Bucket(bucket, prefix, endpoint, region, settings.object_store_credentials_file)
