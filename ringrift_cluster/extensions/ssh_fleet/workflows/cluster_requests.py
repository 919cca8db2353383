"""Requests to the cluster that installations and updates make while they work on several machines."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable, Mapping

from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.protocol.tokens import NewToken
from ringrift_cluster.protocol.voters import VoterList
from ringrift_cluster.security.secret_text import UnusableSecret, clean_token
from statemachine.cluster.tokens import node_token_name
from statemachine.types import Scope

#: Lifetime of a single-use join token.
JOIN_TOKEN_LIFETIME_S = 3600.0
#: How long to retry requests to an unresponsive cluster during an update.
CLUSTER_RETRY_S = 60.0
#: How long to retry the check of a node's token.
TOKEN_CHECK_S = 3.0


class AsyncClusterRequester:
    """Sends requests to the cluster from coroutines, one request at a time."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._lock = asyncio.Lock()

    async def send_with_retries[T](self, request: Callable[[Client], T]) -> T:
        """Send a request, retrying on errors. Raises MachineFailed if it still fails after `CLUSTER_RETRY_S`."""
        deadline = time.monotonic() + CLUSTER_RETRY_S
        while True:
            try:
                async with self._lock:
                    return await asyncio.to_thread(request, self._client)
            except ClientError as error:
                if time.monotonic() > deadline:
                    raise MachineFailed(f"the cluster is not responding: {error}") from error
                await asyncio.sleep(0.25)

    async def fetch_voters(self) -> VoterList | None:
        """Return the voters, or None if the cluster does not respond or rejects the request."""
        try:
            async with self._lock:
                return await asyncio.to_thread(self._client.voters)
        except ClientError:
            return None

    async def fetch_voter_states(self) -> Mapping[str, str]:
        response = await self.send_with_retries(lambda client: client.voters())
        return {row.node_id: row.state for row in response.voters}

    async def fetch_node_release(self, node: str) -> str:
        response = await self.send_with_retries(lambda client: client.peers())
        for row in response.peers:
            if row.peer == node and row.status == "alive" and not row.left:
                return row.facts.release
        return ""


class JoinTokenIssuer:
    """Issues join tokens to the nodes that have no token, or a token that the cluster rejects."""

    def __init__(self, cluster: ClusterAccess, client: Client, *, revokes: bool = False) -> None:
        """If `revokes` is set, another valid token of such a node is revoked. A restored backup can contain one."""
        self._cluster = cluster
        self._requester = AsyncClusterRequester(client)
        self._revokes = revokes

    async def issue_if_needed(self, node: str, own_token: str) -> str:
        """Return a join token, or an empty string if the node does not need one. Raises MachineFailed."""
        if own_token and not await asyncio.to_thread(is_token_rejected, self._cluster, own_token):
            return ""
        send = self._requester.send_with_retries
        token_list = await send(lambda client: client.tokens())
        name = node_token_name(node)
        if any(token.name == name and not token.ended for token in token_list.tokens):
            if self._revokes:
                await send(lambda client: client.token_revoke(name, "the node has another token"))
            elif own_token:
                raise MachineFailed(
                    f"the cluster has another token for this node; if no other machine runs {node}, run "
                    f"`ringrift-node cluster tokens revoke {name}` and try again"
                )
        request = NewToken(
            name=f"install-{node}-{secrets.token_hex(4)}",
            scope=Scope.JOIN,
            uses=1,
            expires_seconds=JOIN_TOKEN_LIFETIME_S,
        )
        join_token = await send(lambda client: client.token_create(request))
        return join_token.secret


def is_token_rejected(cluster: ClusterAccess, token: str) -> bool:
    """Check whether a token is malformed or the cluster rejects it. Return False if the cluster does not respond."""
    try:
        with cluster.with_token(clean_token(token)).connect(retry_s=TOKEN_CHECK_S) as client:
            try:
                client.token_own()
            except ClientError as error:
                return error.code in ("unauthorized", "token_over")
    except UnusableSecret:
        return True
    return False
