"""Decides how a node on loopback keeps out the other Unix users of its machine."""

from __future__ import annotations

import ssl

import httpx

from executors.storage.addresses import is_loopback
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.connections.local_token import LOCAL_TOKEN_FILE, create_local_token
from ringrift_cluster.connections.owner_transport import OwnerOnlyTransport
from ringrift_cluster.connections.peer_user import can_identify_peers
from ringrift_cluster.connections.tcp import create_node_transport


def admits_only_owner(config: NodeConfig) -> bool:
    """Return whether the node's API is only for its own user and root. On the network, --insecure opens it to all."""
    return is_loopback(config.bind) and not config.requires_token


def create_transport_to_other_nodes(config: NodeConfig, verify: ssl.SSLContext | bool) -> httpx.AsyncBaseTransport:
    """Return the node's HTTP transport. A node that admits only its owner also contacts no other user's port."""
    transport = create_node_transport(verify)
    advice = "run all nodes of this machine as one user, or give the cluster a token (--auth-token-file)"
    return OwnerOnlyTransport(transport, advice) if admits_only_owner(config) else transport


def create_local_token_if_needed(config: NodeConfig) -> str | None:
    """Return the token that replaces the check of a peer's user, or None if none is needed. Raises SettingsError."""
    if not is_loopback(config.bind) or can_identify_peers():
        return None
    try:
        return create_local_token()
    except (OSError, RuntimeError) as error:
        raise SettingsError(
            f"This system cannot identify the user of a connection, and the token {LOCAL_TOKEN_FILE} cannot be used"
            f" instead ({error}). Correct that, or set --auth-token-file and, on a voter, --cluster-secret-file."
        ) from error
