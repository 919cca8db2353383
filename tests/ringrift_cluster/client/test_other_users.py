"""The clients send nothing to a loopback port of another Unix user."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pytest

from ringrift_cluster.client import AsyncClient, Client, ClientError, Unreachable
from tests.support.unix_users import STRANGER, RecordingServer, hold_port_as, needs_root

pytestmark = needs_root


def call_blocking(use: Callable[[Client], object]) -> Callable[..., None]:
    def call(address: str, **options: Any) -> None:
        with Client(address, token="secret", retry_s=0, **options) as client:
            use(client)

    return call


def call_asynchronously(use: Callable[[AsyncClient], Any]) -> Callable[..., None]:
    async def call(address: str, **options: Any) -> None:
        async with AsyncClient(address, token="secret", retry_s=0, **options) as client:
            await use(client)

    return lambda address, **options: asyncio.run(call(address, **options))


CALLS = {
    "read": call_blocking(lambda client: client.status()),
    "write": call_blocking(lambda client: client.config_pause("hex", "maintenance")),
    "stream": call_blocking(lambda client: list(client.backup())),
    "async read": call_asynchronously(lambda client: client.status()),
    "async stream": call_asynchronously(lambda client: anext(client.backup())),
}


@pytest.fixture
def stranger() -> Iterator[RecordingServer]:
    with hold_port_as(STRANGER) as server:
        yield server


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "0.0.0.0"])
@pytest.mark.parametrize("kind", CALLS)
def test_a_stranger_receives_nothing(stranger: RecordingServer, kind: str, host: str) -> None:
    with pytest.raises(Unreachable, match=f"{STRANGER}.*allow_other_user"):
        CALLS[kind](f"{host}:{stranger.port}")
    assert stranger.read_next_connection() == b""


@pytest.mark.parametrize("kind", ["read", "async read"])
def test_the_port_of_another_user_is_used_on_request(stranger: RecordingServer, kind: str) -> None:
    with suppress(ClientError):
        CALLS[kind](f"127.0.0.1:{stranger.port}", allow_other_user=True)
    assert b"Bearer secret" in stranger.read_next_connection()
