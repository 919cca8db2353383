"""How a follower chooses the voter for its relay channel."""

from __future__ import annotations

import asyncio
from typing import Any

import httpx
import pytest

from executors.backoff import Backoff
from ringrift_cluster.connections.voters import VoterConnection
from ringrift_cluster.relay import client
from ringrift_cluster.relay.client import TunnelClient
from ringrift_cluster.relay.protocol import KEEPALIVE_FRAME

URLS = {"a": "http://a", "b": "http://b"}


class Held(httpx.AsyncByteStream):
    """A relay channel that sends one heartbeat and then stays idle until it is closed."""

    async def __aiter__(self) -> Any:
        yield KEEPALIVE_FRAME
        await asyncio.Event().wait()


async def nobody(scope: Any, receive: Any, send: Any) -> None:
    raise AssertionError("nothing is asked")


@pytest.mark.parametrize("source", ["gone", "10.0.0.1:8770"])
async def test_channel_targets_a_voter_regardless_of_the_feed_source(source: str) -> None:
    async with httpx.AsyncClient() as http:
        voters = VoterConnection({**URLS, "10.0.0.1:8770": "http://a"}, http)
        voters.update_addresses(URLS)
        channel = TunnelClient("f1", voters, http, nobody)
        voters.source = source
        assert channel._choose_voter() in URLS
        for voters.source in URLS:
            assert channel._choose_voter() == voters.source


async def test_failed_voter_is_retried_after_all_others_or_after_a_delay() -> None:
    now = 100.0
    async with httpx.AsyncClient() as http:
        voters = VoterConnection(URLS, http)
        voters.source = "a"
        channel = TunnelClient("f1", voters, http, nobody, clock=lambda: now)
        channel._failed_at["a"] = now
        assert channel._choose_voter() == "b"
        now += 1.0
        channel._failed_at["b"] = now
        assert channel._choose_voter() == "a"
        now += client.FAILED_VOTER_COOLDOWN_S
        assert channel._choose_voter() == "a"


async def test_client_pauses_each_time_it_switches_voters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "BACKOFF", Backoff(30.0, 30.0))
    asked: list[str] = []

    async def answer(request: httpx.Request) -> httpx.Response:
        asked.append(request.url.host)
        assert len(asked) < 5, "it spins"
        # By the time of the first heartbeat, the other voter is always the preferred one.
        voters.source = "b" if request.url.host == "a" else "a"
        return httpx.Response(200, stream=Held())

    async with httpx.AsyncClient(transport=httpx.MockTransport(answer)) as http:
        voters = VoterConnection(URLS, http)
        voters.source = "a"
        channel = TunnelClient("f1", voters, http, nobody)
        task = asyncio.create_task(channel.run())
        async with asyncio.timeout(10):
            while not channel.opened:
                await asyncio.sleep(0)
        for _ in range(200):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
    assert asked == ["a"]


async def test_repeated_failure_reason_is_logged_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(client, "BACKOFF", Backoff(0.0, 0.0))
    caplog.set_level("INFO")
    asked = asyncio.Semaphore(0)

    async def refuse(request: httpx.Request) -> httpx.Response:
        asked.release()
        raise httpx.ConnectError("[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed", request=request)

    async with httpx.AsyncClient(transport=httpx.MockTransport(refuse)) as http:
        task = asyncio.create_task(TunnelClient("f1", VoterConnection(URLS, http), http, nobody).run())
        for _ in range(10):
            await asked.acquire()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
    (line,) = [one.getMessage() for one in caplog.records if "channel_lost" in one.getMessage()]
    assert "--tls-ca" in line
