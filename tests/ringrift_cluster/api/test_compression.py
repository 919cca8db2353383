"""Large responses are compressed for clients that accept gzip, and nothing else is."""

from __future__ import annotations

import httpx
import pytest

from statemachine.commands.work import AddWork
from tests.support.memory_replica import MemoryReplica


@pytest.fixture(autouse=True)
def _many_items(replica: MemoryReplica) -> None:
    for number in range(80):
        replica.commit_commands(AddWork(f"item-{number}", "export"))


@pytest.mark.parametrize("path", ["/work", "/events", "/state/dump?table=work"])
async def test_a_large_response_is_compressed_without_changing_it(client: httpx.AsyncClient, path: str) -> None:
    plain, packed = [await client.get(path, headers={"accept-encoding": name}) for name in ("identity", "gzip")]
    assert (plain.headers.get("content-encoding"), packed.headers["content-encoding"]) == (None, "gzip")
    assert packed.content == plain.content
    assert packed.headers["content-type"] == plain.headers["content-type"]
    assert packed.headers["vary"].lower() == "accept-encoding"
    assert packed.num_bytes_downloaded < plain.num_bytes_downloaded / 4


@pytest.mark.parametrize(("accepted", "compressed"), [("br, gzip;q=0.5", True), ("br", False), ("", False)])
async def test_accept_encoding_is_obeyed(client: httpx.AsyncClient, accepted: str, compressed: bool) -> None:
    response = await client.get("/work", headers={"accept-encoding": accepted})
    assert ("content-encoding" in response.headers) == compressed


@pytest.mark.parametrize("path", ["/work?limit=1", "/events?last=3", "/events?follow=true&limit=80"])
async def test_small_responses_and_live_streams_are_not_compressed(client: httpx.AsyncClient, path: str) -> None:
    response = await client.get(path, headers={"accept-encoding": "gzip"})
    assert (response.status_code, response.headers.get("content-encoding")) == (200, None)
