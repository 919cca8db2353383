"""Notices a `serve --cluster` that would start another kind of node than its user means."""

from __future__ import annotations

import socket
from contextlib import suppress

import psutil

from executors.storage.addresses import is_loopback
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import DEFAULT_PORT, read_stored_node_id
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.raft.data_dir import DataDir

#: With any of these settings, the user has said which node this is.
_IDENTIFYING_SETTINGS = (
    *("node_id", "role", "port", "advertise", "ephemeral"),
    *("join", "join_file", "join_token", "join_token_file"),
)


def find_voter_named_by_alias(settings: Settings, config: NodeConfig) -> str:
    """Return the voter whose host name resolves to this machine, if the new node would otherwise be a follower."""
    is_identified = not settings.model_fields_set.isdisjoint(_IDENTIFYING_SETTINGS)
    if config.is_voter or is_identified or not is_loopback(config.bind) or read_stored_node_id(config.data_dir):
        return ""
    own_addresses = {row.address for rows in psutil.net_if_addrs().values() for row in rows}
    for voter in config.voters:
        with suppress(OSError, UnicodeError):
            addresses = {str(info[4][0]) for info in socket.getaddrinfo(voter.host, None)} & own_addresses
            if voter.port == DEFAULT_PORT and not all(map(is_loopback, addresses)):
                return voter.id
    return ""


def warn_about_local_run(config: NodeConfig) -> NodeConfig:
    """Add a warning if a would-be follower has the Raft log of a local run, because the log determines the role."""
    has_local_id = is_loopback(config.node_id.rpartition(":")[0])
    if config.is_voter or not has_local_id or not DataDir(config.data_dir).journal_file.exists():
        return config
    warning = (
        f"{config.data_dir} contains a local run, so this node continues that run and does not join --cluster; to "
        "join, stop the node and add --data-dir ~/ringrift-data"
    )
    return config.model_copy(update={"warnings": (*config.warnings, warning)})
