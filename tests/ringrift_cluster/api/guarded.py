"""A populated cluster with a token of each kind."""

from __future__ import annotations

import hashlib

import httpx
import msgspec

from executors.types import TARGET_HEADER
from ringrift_cluster.node.credentials import NodeAuth
from statemachine.commands import Command, encode_command
from statemachine.commands.tokens import CreateToken
from statemachine.types import Scope
from tests.support.memory_replica import MemoryReplica

ROOT = "the-configured-one"


def hash_secret(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def bearer(name: str) -> dict[str, str]:
    return {"authorization": f"Bearer {name}-secret"}


async def propose_with_token(auth_client: httpx.AsyncClient, token: str, *commands: Command) -> httpx.Response:
    body = msgspec.msgpack.encode([encode_command(command) for command in commands])
    return await auth_client.post("/propose", content=body, headers=bearer(token))


async def add_node_with_key(replica: MemoryReplica, node: str, secret: str = "") -> NodeAuth:
    """Create the token `node:NODE`, and return the credentials of that node after it has registered its key."""
    secret = secret or f"node:{node}-secret"
    replica.commit_commands(CreateToken(f"node:{node}", Scope.NODE, hash_secret(secret), node))
    auth = NodeAuth(node, None, secret, ())
    await auth.register_credentials(replica)
    return auth


def sign_request(auth: NodeAuth, method: str, path: str, receiver: str = "a", **headers: str) -> dict[str, str]:
    """Return the headers with which a node would send a request to `receiver`."""
    headers = {**headers, TARGET_HEADER: receiver}
    request = next(auth.auth_flow(httpx.Request(method, f"http://node{path}", headers=headers)))
    return {**headers, "authorization": request.headers["authorization"]}
