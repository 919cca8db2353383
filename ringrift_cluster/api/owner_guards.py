"""Keeps other Unix users out of the API of a node that has no tokens."""

from __future__ import annotations

import hmac
import os
import socket

from starlette.types import ASGIApp, Receive, Scope, Send

from ringrift_cluster.api.call import AUTHORIZATION_PROBLEM
from ringrift_cluster.connections.local_token import LOCAL_TOKEN_FILE
from ringrift_cluster.connections.peer_user import describe_user, find_client_user, is_trusted_user
from ringrift_cluster.connections.socket_table import SocketTable
from ringrift_cluster.protocol.problems import Problem


def find_connection_rejection_reason(connection: socket.socket, table: SocketTable | None = None) -> str:
    """Return the reason to reject all requests of an accepted connection, or an empty string if its user is trusted."""
    user_id = find_client_user(connection, table)
    if is_trusted_user(user_id):
        return ""
    return (
        f"this node has no token, so it admits only its own user and root; it runs as {describe_user(os.geteuid())},"
        f" but the connection belongs to {describe_user(user_id)}; connect from the node's account, or ask its owner to"
        " restart the node with --auth-token-file and to give you a token from `ringrift-node cluster tokens add`"
    )


class LocalTokenGuard:
    """Requires the local token for each route that would require a token on a node with tokens.

    The token replaces only the check of the connection's user, so the cluster itself still has no tokens.
    """

    def __init__(self, app: ASGIApp, token: str) -> None:
        self._app = app
        self._token = token.encode()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        scheme, _, secret = dict(scope["headers"]).get(b"authorization", b"").partition(b" ")
        # A forwarded request must not carry the token to another machine.
        scope["headers"] = [header for header in scope["headers"] if header[0] != b"authorization"]
        if scheme.lower() != b"bearer" or not hmac.compare_digest(secret.strip(), self._token):
            scope[AUTHORIZATION_PROBLEM] = Problem(
                "unauthorized",
                "this system cannot identify the user of a connection, so the node requires the token in its owner's"
                f" file {LOCAL_TOKEN_FILE}; send it as `Authorization: Bearer TOKEN`",
            )
        await self._app(scope, receive, send)
