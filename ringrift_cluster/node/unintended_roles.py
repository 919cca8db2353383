"""Notices a `serve --cluster` that would start another kind of node than its user means."""

from __future__ import annotations

from executors.storage.addresses import is_loopback
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.raft.data_dir import DataDir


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
