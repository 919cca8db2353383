"""Replaces a follower's token if the cluster does not know it, as after the restore of an older backup."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping

import httpx

from ringrift_cluster.client.errors import parse_error_response
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.node import credentials
from ringrift_cluster.node.role import load_known_voter_urls
from ringrift_cluster.replication.follower_replica import WARN_AFTER_FAILURES, FollowerReplica

log = logging.getLogger("ringrift.credentials")

CHECK_INTERVAL_S = 2.0
#: Interval between attempts to replace an unknown token.
RETRY_INTERVAL_S = 60.0


async def rejoin_when_token_is_unknown(
    config: NodeConfig, auth: credentials.NodeAuth, replica: FollowerReplica, http: httpx.AsyncClient
) -> None:
    """Check the node's token whenever replication keeps failing, until cancelled.

    The node does not exit if its token is unknown, because the right cluster may return at the same addresses.
    """
    while True:
        await asyncio.sleep(CHECK_INTERVAL_S)
        if replica.failures < WARN_AFTER_FAILURES:
            continue
        voters = await find_voters_rejecting_token(http, load_known_voter_urls(config))
        if voters and not await replace_token(config, auth, http, voters):
            await asyncio.sleep(RETRY_INTERVAL_S)


async def find_voters_rejecting_token(http: httpx.AsyncClient, voters: Mapping[str, str]) -> dict[str, str]:
    """Return the voters that do not know the node's token. The result is empty if any voter knows it."""
    rejecting = {}
    for voter, url in voters.items():
        try:
            response = await http.get(f"{url}/tokens/own", timeout=credentials.JOIN_TIMEOUT_S)
        except httpx.HTTPError:
            continue
        code = "" if response.is_success else parse_error_response(response.status_code, response.content).code
        if response.is_success or code == "token_over":
            return {}
        if code == "unauthorized":
            rejecting[voter] = url
    return rejecting


async def replace_token(
    config: NodeConfig, auth: credentials.NodeAuth, http: httpx.AsyncClient, voters: Mapping[str, str]
) -> bool:
    """Exchange the node's join token for a new token. If that is impossible, log the remedy and return False."""
    reason = "the node has no join token"
    if config.join_token is not None:
        join = credentials.join_cluster(
            http, voters, config.node_id, config.join_token.get_secret_value(), config.data_dir, lambda: False
        )
        try:
            async with asyncio.timeout(RETRY_INTERVAL_S):
                token = await join
            if token:
                auth.set_own_token(token)
                return True
        except (credentials.JoinRefused, TimeoutError) as error:
            reason = str(error) or "the voters did not respond to the join request"
    log.error(
        "event=token_unknown detail=%s reason=%s",
        "the cluster does not know this node's token, probably because an older backup was restored; run"
        f" `ringrift-node fleet install {config.node_id}`, or restart the node with a new join token",
        reason,
    )
    return False
