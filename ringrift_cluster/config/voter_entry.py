"""Finds a node's own entry in the voter list, and checks its role, address and ports against that entry."""

from __future__ import annotations

import re
import socket
from collections.abc import Collection, Iterator
from contextlib import suppress

from executors.storage.addresses import is_loopback
from ringrift_cluster.config.members import (
    DEFAULT_PORT,
    LOOPBACK,
    Member,
    SettingsError,
    format_host_port,
    is_wildcard_address,
    normalized_host,
    parse_member,
)
from ringrift_cluster.config.network_exposure import GROWTH_HINT
from ringrift_cluster.config.node_settings import Role, Settings

#: With any of these settings, the user has said which node this is.
_IDENTIFYING_SETTINGS = ("node_id", "role", "port", "advertise", "ephemeral", "join_token", "join_token_file")


def parse_advertised_address(settings: Settings) -> tuple[str | None, int | None]:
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


def find_own_voter_entry(
    settings: Settings,
    members: tuple[Member, ...],
    requested_id: str | None,
    hostname: str,
    interfaces: Collection[str],
) -> Member | None:
    """Return this node's entry in the voter list, if it has one. Raises SettingsError."""
    configured_host, configured_port = parse_advertised_address(settings)
    if settings.port == 0:
        # A voter's port is fixed by --cluster, so the voters on this host are other nodes.
        own_entry = next((m for m in members if m.id == requested_id), None)
    else:
        own_entry = _find_entry_by_name(settings, members, requested_id, configured_host, configured_port, hostname)
    if (settings.ephemeral or settings.port == 0) and (own_entry is not None or settings.role is Role.VOTER):
        option = "--ephemeral" if settings.ephemeral else "--port 0"
        raise SettingsError(
            f"{option} is only for followers, but this node is configured as a voter; use another --node-id, --port"
            " and --role."
        )
    if own_entry is None and configured_host is None and settings.role is not Role.FOLLOWER and settings.port != 0:
        return _find_entry_by_interface(settings, members, interfaces)
    return own_entry


def find_voter_named_by_alias(
    settings: Settings, members: tuple[Member, ...], interfaces: Collection[str]
) -> Member | None:
    """Return the voter whose host name resolves to this machine, unless the settings say which node this is."""
    if not settings.model_fields_set.isdisjoint(_IDENTIFYING_SETTINGS) or not is_loopback(settings.bind):
        return None
    for voter in members:
        if voter.port == DEFAULT_PORT:
            with suppress(OSError, UnicodeError):
                addresses = {str(info[4][0]) for info in socket.getaddrinfo(voter.host, None)} & set(interfaces)
                if not all(map(is_loopback, addresses)):
                    return voter
    return None


def _find_entry_by_name(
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


def _find_entry_by_interface(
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


def resolve_voter_or_follower_role(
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


def build_data_dir_conflict_error(settings: Settings, stored_id: str, requested_id: str) -> SettingsError:
    """Build the error for a data directory that belongs to another node, such as one from an earlier trial run."""
    is_local_run = is_loopback(stored_id.rpartition(":")[0])
    return SettingsError(
        f"The data directory {settings.data_dir} belongs to node {stored_id}, but this node is configured as"
        f" {requested_id}. Use a different --data-dir, keep running as {stored_id} with its previous --cluster list,"
        " or delete the directory if you no longer need its contents." + (f" {GROWTH_HINT}." if is_local_run else "")
    )


def check_settings_match_voter_entry(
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
            raise build_data_dir_conflict_error(settings, requested_id, own_entry.id)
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


def is_unidentified_voter(
    settings: Settings, members: tuple[Member, ...], requested_id: str | None, configured_host: str | None
) -> bool:
    """Return whether a node that matches no entry of the voter list has the settings of a voter on a network."""
    is_follower = settings.role is Role.FOLLOWER or settings.join_token or settings.ephemeral or settings.port == 0
    if is_follower or requested_id or configured_host or all(is_loopback(member.host) for member in members):
        return False
    return settings.role is Role.VOTER or is_wildcard_address(settings.bind)


def list_missing_addresses(settings: Settings, role: Role, own_entry: Member | None, hostname: str) -> Iterator[str]:
    """Describe each setting without which the other nodes cannot reach this node."""
    if settings.advertise is not None:
        return
    if role is Role.FOLLOWER:
        if is_wildcard_address(settings.bind):
            yield "an address for other nodes to connect to (--advertise HOST[:PORT])"
        return
    if own_entry is None:
        yield f"its ID (--node-id), because --cluster does not list {hostname} (a follower needs --advertise instead)"
    is_listed_on_loopback = own_entry is not None and is_loopback(own_entry.host)
    if is_loopback(settings.bind) and not is_listed_on_loopback:
        yield f"--bind 0.0.0.0, because {settings.bind} accepts only local connections"


def choose_raft_port(settings: Settings, own_entry: Member | None, role: Role, port: int) -> int:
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
