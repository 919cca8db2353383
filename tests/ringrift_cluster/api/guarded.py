"""A populated cluster with a token of each kind."""

from __future__ import annotations

import hashlib

import httpx
import msgspec

from statemachine.commands import Command, encode_command

ROOT = "the-configured-one"


def hash_secret(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def bearer(name: str) -> dict[str, str]:
    return {"authorization": f"Bearer {name}-secret"}


async def propose_with_token(auth_client: httpx.AsyncClient, token: str, *commands: Command) -> httpx.Response:
    body = msgspec.msgpack.encode([encode_command(command) for command in commands])
    return await auth_client.post("/propose", content=body, headers=bearer(token))
