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
    Member,
    SettingsError,
    build_voter_count_warning,
    find_files_readable_by_others,
    format_host_port,
    has_stored_node_token,
    parse_voter_list,
    read_secret,
    read_stored_node_id,
)
from ringrift_cluster.config.network_exposure import (
    build_insecure_mode_warning,
    reject_insecure_bind,
    resolve_tls_files,
)
from ringrift_cluster.config.node_settings import MAX_LABELS, Role, Settings
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.config.shell_fallbacks import CliEnvironmentFallbacks, resolve_cli_environment_fallbacks
from ringrift_cluster.config.voter_credentials import (
    VoterCredentials,
    derive_settings_from_credentials,
    find_voter_credentials,
)
from ringrift_cluster.config.voter_entry import (
    build_data_dir_conflict_error,
    check_settings_match_voter_entry,
    choose_raft_port,
    find_own_voter_entry,
    find_voter_named_by_alias,
    is_unidentified_voter,
    list_missing_addresses,
    parse_advertised_address,
    resolve_voter_or_follower_role,
)
from ringrift_cluster.security.join_value import JoinValue, VoterJoinValue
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
    #: Whether the API requires tokens, because the node has the root token or joins with a token.
    requires_token: bool
    #: Warning that describes what --insecure exposes to the network, or empty.
    exposure: str
    warnings: tuple[str, ...]
    #: Configuration problems that the operator should fix on this machine. Shown in `/status`.
    problems: tuple[str, ...]
    #: Whether this process chose the data directory and deletes it after a complete handover.
    is_data_dir_temporary: bool = False
    #: A CA certificate that was given as text. The node writes it to `tls.ca` when it starts.
    ca_text: str = ""
    #: The CA and the root token that the node keeps in its data directory, unless the operator provides credentials.
    voter_credentials: VoterCredentials | None = None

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
    stored_id, hostname = read_stored_node_id(data_dir), socket.gethostname()
    interfaces = [interface.address for addresses in psutil.net_if_addrs().values() for interface in addresses]
    members = parse_voter_list(settings.cluster)
    own_entry = find_own_voter_entry(settings, members, settings.node_id or stored_id, hostname, interfaces)
    if not (own_entry or stored_id) and (own_entry := find_voter_named_by_alias(settings, members, interfaces)):
        flags = {**flags, "node_id": own_entry.id}
    join_value = join_details.value if join_details else None
    voter_value = join_value if isinstance(join_value, VoterJoinValue) else None
    # `resolve_node_config` refuses the data directory of another node, and that error is the more useful one.
    is_other_node = own_entry is not None and stored_id not in (None, own_entry.id)
    credentials = None if is_other_node else find_voter_credentials(settings, voter_value, own_entry)
    if credentials is not None:
        flags = {**flags, **derive_settings_from_credentials(settings, credentials, own_entry)}
    settings = load_node_settings(flags, config)
    joined = has_stored_node_token(data_dir)
    # A data directory that contains a Raft log belongs to a voter, even if the node first joined as a follower.
    shell = resolve_cli_environment_fallbacks(settings, os.environ, joined=joined and not (data_dir / "raft").exists())
    ca_text = (
        join_value.ca if isinstance(join_value, JoinValue) else extract_certificates(shell.settings.get("tls_ca", ""))
    )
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
    id_prefix = re.sub(r"[^A-Za-z0-9.-]+", "-", hostname.partition(".")[0]).strip("-.") or "node"
    resolved = resolve_node_config(
        with_secrets,
        stored_id=stored_id,
        hostname=hostname,
        interfaces=interfaces,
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
    return resolved.model_copy(
        update={"is_data_dir_temporary": is_temporary, "ca_text": ca_text, "voter_credentials": credentials}
    )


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
        raise build_data_dir_conflict_error(settings, stored_id, settings.node_id)
    _check_gang_network_settings(settings)
    members = parse_voter_list(settings.cluster)
    requested_id = settings.node_id or stored_id
    configured_host, configured_port = parse_advertised_address(settings)
    own_entry = find_own_voter_entry(settings, members, requested_id, hostname, interfaces)
    if own_entry is None and is_unidentified_voter(settings, members, requested_id, configured_host):
        role = Role.VOTER  # `reject_insecure_bind` asks for its ID together with the other missing settings.
    else:
        role = resolve_voter_or_follower_role(settings, own_entry, requested_id, members)
    default_port = own_entry.port if own_entry else DEFAULT_PORT
    port = settings.port if settings.port is not None else default_port
    if own_entry is not None:
        check_settings_match_voter_entry(settings, own_entry, requested_id, configured_host, configured_port, port)
        host, advertise_port = own_entry.host, own_entry.port
    else:
        host, advertise_port = configured_host or settings.bind, configured_port or port
    if role is Role.VOTER and settings.join_token is not None:
        raise SettingsError(
            "This node is a voter, but only followers can use a join token; pass the cluster's root token with"
            " --auth-token-file instead of using --join-token-file."
        )
    requires_token = settings.auth_token is not None or (
        role is Role.FOLLOWER and (joined or settings.join_token is not None)
    )
    has_tls_files = all((settings.tls_cert, settings.tls_key, settings.tls_ca))
    encrypted = has_tls_files and not settings.tls_transition
    missing_addresses = list(list_missing_addresses(settings, role, own_entry, hostname))
    reject_insecure_bind(
        settings, role, encrypted, requires_token, own_entry=own_entry, missing_addresses=missing_addresses
    )
    tls = resolve_tls_files(settings, role)
    if tls is not None and not settings.tls_transition:
        members = tuple(replace(m, scheme="https") for m in members)
    exposure = build_insecure_mode_warning(settings, encrypted, requires_token)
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
        "raft_port": choose_raft_port(settings, own_entry, role, port),
        "advertise_host": host,
        "advertise_port": advertise_port,
        "voters": members,
        "bucket": _build_bucket_from_settings(settings),
        "tls": tls,
        "requires_token": requires_token,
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


def _check_gang_network_settings(settings: Settings) -> None:
    # The interface is never guessed, because a wrong guess could put unauthenticated traffic on a public network.
    if bool(settings.gang_network) != bool(settings.gang_interface):
        raise SettingsError(
            "Set both --gang-network and --gang-interface (the interface of that private network), or neither."
        )
    if settings.gang_network and len(settings.labels) >= MAX_LABELS:
        raise SettingsError(f"A node with --gang-network can have at most {MAX_LABELS - 1} labels; remove one.")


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
