"""Advice for a failed connection whose address the user did not type: a saved cluster, or a stopped local run."""

from __future__ import annotations

import os
import shlex

from ringrift_cluster.client.defaults import SavedClusterDirectory


def describe_saved_cluster(saved_cluster: SavedClusterDirectory) -> str:
    """Say where a cluster is saved, and how to stop using it."""
    remedy = "unset RINGRIFT_HOME" if os.environ.get("RINGRIFT_HOME") else "rename that directory"
    return f"this is the cluster that is saved in {saved_cluster.folder}; to stop using it, {remedy}"


def suggest_starting_local_node() -> str:
    """Name the command that continues this user's stopped run, or else the command that starts a node."""
    if config := _find_last_config_of_stopped_run():
        return f"the local run is stopped; to continue it, run `ringrift-node train {shlex.quote(config)}`"
    return "is a node running? To start one, run `ringrift-node serve`"


def _find_last_config_of_stopped_run() -> str:
    # Imported here because the node's settings and its Raft log load slowly.
    from ringrift_cluster.config.members import SettingsError
    from ringrift_cluster.config.settings_loader import load_node_settings
    from ringrift_cluster.node.local_node import find_stored_local_voter
    from ringrift_cluster.raft.data_dir import is_node_running
    from ringrift_cluster.raft.errors import RaftError
    from ringrift_cluster.raft.recovery import read_state_offline

    try:
        data_dir = load_node_settings({}).data_dir
        if find_stored_local_voter(data_dir) is None or is_node_running(data_dir):
            return ""
        state = read_state_offline(data_dir).state
    except SettingsError, RaftError, LookupError, OSError:
        return ""
    newest_seqs = dict.fromkeys(sorted(state.stored_configs), 0)
    for model in state.models.values():
        if model.config in newest_seqs:
            newest_seqs[model.config] = max(newest_seqs[model.config], model.seq)
    return max(newest_seqs, key=newest_seqs.__getitem__, default="")
