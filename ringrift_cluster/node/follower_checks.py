"""The checks that make a follower stop, restart or become a voter."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

import httpx

from ringrift_cluster.api.context import ShutdownRequest
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import OWN_TOKEN_FILE
from ringrift_cluster.connections.probe import is_node_reachable
from ringrift_cluster.node.role import LearnerReplica, NodeRole, get_initial_voter_urls
from ringrift_cluster.node.shutdown import CHECK_INTERVAL_S, EXIT_RESTART, EXIT_SETUP, NodeShutdown
from ringrift_cluster.protocol.token_ends import TokenEnd
from ringrift_cluster.replication.follower_replica import FollowerReplica

#: Interval at which a follower that is not ready checks whether a voter address points to the follower itself.
SELF_CHECK_S = 5.0


async def poll_follower_shutdown_conditions(
    config: NodeConfig,
    shutdown: NodeShutdown,
    learner_log: LearnerReplica,
    replica: FollowerReplica,
    agents_cluster: Callable[[], str],
) -> None:
    """Run `shut_down_follower_if_needed` periodically on a follower or learner, until cancelled.

    A voter does not need this check, because it reports a halt through a callback and never changes cluster.
    """
    while True:
        shut_down_follower_if_needed(config, shutdown, learner_log, replica, agents_cluster())
        await asyncio.sleep(CHECK_INTERVAL_S)


def shut_down_follower_if_needed(
    config: NodeConfig,
    shutdown: NodeShutdown,
    learner_log: LearnerReplica,
    replica: FollowerReplica,
    agents_cluster: str,
) -> None:
    """Shut down if the replica has halted, the node has become a voter, or the cluster is not `agents_cluster`."""
    status, node = replica.status(), config.node_id
    if shutdown.has_begun():
        return
    if replica.halt_code == TokenEnd.NODE_EXPIRED and config.join_token is not None:
        # The node was removed during a network partition. It obtains a new token when it starts.
        shutdown.begin(ShutdownRequest("removed_while_unreachable", stop_jobs=False, restart=True))
    elif replica.halt_code == TokenEnd.NODE_NOT_REGISTERED and config.join_token is not None:
        # A permanent node uses its join token only if it has no token of its own.
        try:
            (config.data_dir / OWN_TOKEN_FILE).unlink(missing_ok=True)
        except OSError as error:
            shutdown.on_replica_halted(f"{status.halted}; the node cannot delete its old token: {error}")
        else:
            shutdown.begin(ShutdownRequest("registered_too_late", stop_jobs=False, restart=True))
    elif status.halted:
        shutdown.on_replica_halted(status.halted)
    elif learner_log.is_voter:
        shutdown.change_role(NodeRole.VOTER, f"{node} is a voter now")
    elif learner_log.is_raft_log_missing(replica, time.monotonic()):
        shutdown.on_replica_halted(
            f"{node} is a voter of the cluster, but its Raft log is missing from {config.data_dir}; mount or restore"
            f" the data directory. If the log is lost, run `ringrift-node cluster voters remove {node}`, restart"
            f" the node and run `ringrift-node cluster voters add {node}`"
        )
    elif agents_cluster and status.cluster_id not in ("", agents_cluster):
        shutdown.begin_with_error(
            "cluster_changed",
            f"the voters now belong to cluster {status.cluster_id}, but the local jobs belong to {agents_cluster};"
            f" restart {node} to join {status.cluster_id}",
            EXIT_RESTART,
        )


async def shut_down_if_following_itself(
    config: NodeConfig, shutdown: NodeShutdown, replica: FollowerReplica, http: httpx.AsyncClient
) -> None:
    """Shut down a follower if a voter address points to the follower itself. Return once the follower is ready.

    This happens when the voter list contains this machine under a different name.
    """
    node = config.node_id
    while not replica.status().ready:
        for voter, url in get_initial_voter_urls(config).items():
            if await is_node_reachable(http, node, url):
                shutdown.begin_with_error(
                    "follows_itself",
                    f"--cluster lists voter {voter} at {url}, but that is the address of this node, {node}; to run as"
                    f" that voter, use --node-id {voter} and a new --data-dir; to follow it, use another --port",
                    EXIT_SETUP,
                )
                return
        await asyncio.sleep(SELF_CHECK_S)
