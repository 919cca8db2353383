"""Decides whether a node without `--cluster` is a local node: the only voter of a cluster on this machine."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from executors.storage.addresses import is_loopback
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.derived_config import NodeConfig, load_node_config
from ringrift_cluster.config.members import (
    DEFAULT_PORT,
    Member,
    SettingsError,
    format_host_port,
    normalized_host,
    parse_member,
    read_stored_node_id,
)
from ringrift_cluster.config.network_exposure import GROWTH_HINT
from ringrift_cluster.config.node_settings import Role, Settings
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.raft.data_dir import DataDir
from ringrift_cluster.raft.errors import RaftError
from ringrift_cluster.raft.recovery import read_state_offline

#: The settings that provide the voters.
_VOTER_SETTINGS = ("cluster", "join", "join_file")
#: A node has these settings only if it communicates with other nodes.
_FLEET_SETTINGS = (
    *("join_token", "join_token_file", "ephemeral", "advertise", "advertise_port"),
    *("cluster_secret", "cluster_secret_file", "tls_cert", "tls_ca"),
)
#: A follower never has such an ID, because only a list of voters gives a node its address as its ID.
_LOCAL_NODE_ID = re.compile(r"(127\.0\.0\.1|localhost):[0-9]+")
#: A person watches a local node, and stops it to get the machine back.
_LOCAL_DEFAULTS = {"stop_jobs": True, "progress_every_s": 2.0}


class OtherClusterError(SettingsError):
    """A node must not start a cluster of its own, because it may belong to another cluster."""

    def __init__(self, reason: str, advice: str = "") -> None:
        super().__init__(
            f"No voters are configured, and this is not a local node, because {reason}. Set --cluster (or"
            " RINGRIFT_P2P_VOTERS) to the same list on every node. For a separate cluster on this machine, use"
            f" --cluster 127.0.0.1:{DEFAULT_PORT} and a new --data-dir.{advice}"
        )
        self.reason = reason


class OccupiedDataDirError(OtherClusterError):
    """The data directory belongs to a node that is not a local node."""


def load_config_of_any_node(flags: Mapping[str, Any], config_file: Path | None) -> NodeConfig:
    """Return the configuration of a node, which is a local node unless it has voters. Raises SettingsError."""
    settings = load_node_settings(flags, config_file)
    if any(getattr(settings, name) for name in _VOTER_SETTINGS):
        config = load_node_config(flags, config_file)
        _refuse_follower_on_local_run(config)
        return config
    voter = find_local_voter(settings)
    entry = f"{voter.id}={voter.address}/{voter.raft_port}"
    defaults = {name: value for name, value in _LOCAL_DEFAULTS.items() if name not in settings.model_fields_set}
    return load_node_config({**flags, **defaults, "cluster": entry}, config_file)


def _refuse_follower_on_local_run(config: NodeConfig) -> None:
    """Raise SettingsError if a follower has the Raft log of a local run, which would make it that run's voter."""
    if config.is_voter or not _LOCAL_NODE_ID.fullmatch(config.node_id):
        return
    if DataDir(config.data_dir).journal_file.exists():
        raise SettingsError(
            f"{config.data_dir} contains a local run, so this node cannot join another cluster with it. To join, add"
            " --data-dir with a new directory. To continue the run, start the node without --cluster and --join."
        )


def find_local_voter(settings: Settings) -> Member:
    """Return the ID and the ports of the local node with these settings. Raises SettingsError."""
    if name := next((name for name in (*_VOTER_SETTINGS, *_FLEET_SETTINGS) if getattr(settings, name)), ""):
        raise OtherClusterError(f"the node setting `{name}` is set")
    if settings.role is Role.FOLLOWER or settings.port == 0:
        raise OtherClusterError("it is configured as a follower")
    if not is_loopback(settings.bind):
        raise OtherClusterError(f"it listens on {settings.bind}", advice=f" {GROWTH_HINT}.")
    address = format_host_port(settings.bind, settings.port or DEFAULT_PORT)
    raft_suffix = f"/{settings.raft_port}" if settings.raft_port else ""
    id_prefix = f"{settings.node_id}=" if settings.node_id else ""
    new_voter = parse_member(f"{id_prefix}{address}{raft_suffix}")
    stored_voter = _read_only_voter(settings.data_dir, new_voter)
    if stored_voter is None:
        _refuse_other_cluster_of_commands(new_voter)
    elif settings.port not in (None, stored_voter.port):
        raise SettingsError(
            f"The local cluster in {settings.data_dir} uses port {stored_voter.port}, not {settings.port}, and cannot"
            f" change its address. Use port {stored_voter.port} (RINGRIFT_PORT), and free it if necessary, or choose"
            " another data directory (RINGRIFT_DATA_DIR)."
        )
    return stored_voter or new_voter


def find_stored_local_voter(data_dir: Path) -> Member | None:
    """Return the local node that has used a data directory, or None if no node has. Raises SettingsError."""
    return _read_only_voter(data_dir, parse_member(f"127.0.0.1:{DEFAULT_PORT}"))


def _read_only_voter(data_dir: Path, new_voter: Member) -> Member | None:
    """Like `find_stored_local_voter`. `new_voter` provides the ports if the directory has stored none."""
    stored_id = read_stored_node_id(data_dir)
    has_log = DataDir(data_dir).journal_file.exists()
    if stored_id is None and not has_log:
        return None
    try:
        voters = read_state_offline(data_dir).state.voters.voters if has_log else ()
    except (RaftError, LookupError, OSError) as error:
        raise SettingsError(
            f"Cannot read the voters from the data directory {data_dir} ({error}); stop the node that uses it, or set"
            " --cluster."
        ) from error
    if not voters and stored_id is not None and _LOCAL_NODE_ID.fullmatch(stored_id):
        # The first start ended before it had stored the voters, for example because its port was in use.
        return replace(new_voter, id=stored_id)
    if stored_id is None and len(voters) == 1:
        stored_id = voters[0].node  # A restored directory gets its ID file at the first start.
    if [voter.node for voter in voters] != [stored_id]:
        raise OccupiedDataDirError(
            f"the data directory {data_dir} belongs to {stored_id or 'a node'} in a cluster with other voters"
        )
    url = urlsplit(voters[0].url)
    if url.scheme != "http" or not is_loopback(url.hostname or ""):
        raise OccupiedDataDirError(f"the data directory {data_dir} belongs to the voter at {voters[0].url}")
    return parse_member(f"{stored_id}={url.netloc}/{voters[0].raft.rpartition(':')[2]}")


def _refuse_other_cluster_of_commands(voter: Member) -> None:
    """Refuse a new cluster that this user's commands would not reach."""
    if addresses := os.environ.get("RINGRIFT_API"):
        if not _is_address_of(addresses, voter):
            raise OtherClusterError(f"RINGRIFT_API names the cluster at {addresses}")
    elif folder := find_folder_of_saved_cluster():
        raise OtherClusterError(f"a cluster is saved in {folder}")


def _is_address_of(addresses: str, voter: Member) -> bool:
    try:
        member = parse_member(addresses.strip().removeprefix("http://").rstrip("/"))
    except SettingsError:
        return False
    return (normalized_host(member.host), member.port) == (normalized_host(voter.host), voter.port)


def find_folder_of_saved_cluster() -> Path | None:
    """Unlike `find_saved_cluster`, also report a cluster whose addresses are unreadable."""
    try:
        saved_cluster = SavedClusterDirectory.for_current_user()
    except RuntimeError:
        return None
    return saved_cluster.folder if os.path.lexists(saved_cluster.api_addresses_path) else None
