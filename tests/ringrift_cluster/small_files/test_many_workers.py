"""Many workers that accept no connections get their files from a few voters."""

from __future__ import annotations

import asyncio
import contextlib

import httpx
import pytest

from executors.storage.batches import decode_batch
from statemachine.commands.artifacts import AddHolder
from tests.support.storage_nodes import InProcessNetwork, StorageSite

#: Workers of release 0.7.0 and earlier send this header, even if they can reach no other holder.
RELEASED_HEADERS = {"ringrift-spread": "1"}


@pytest.mark.parametrize("headers", [{}, RELEASED_HEADERS])
async def test_a_holder_serves_fifty_workers_while_others_are_stalled(
    site: StorageSite, headers: dict[str, str]
) -> None:
    site.set_artifact_rules('{"uploads_per_holder": 1, "copies_per_holder": 1}')
    voter = site.node("voter", role="voter")
    site.node("hidden", reachable=False)
    digest = voter.create_artifact(b"weights", "model")
    site.cluster.apply_commands(AddHolder(digest, "hidden"))
    url = f"{site.url}/voter/artifacts"
    with contextlib.ExitStack() as stalled_uploads:
        for _ in range(50):
            stalled_uploads.enter_context(voter.services.files.gate.track_upload())
        responses = await asyncio.gather(*(site.http.get(f"{url}/{digest}", headers=headers) for _ in range(50)))
        batch = await site.http.post(f"{url}/batch", json={"digests": [digest]}, headers=headers)
    assert {response.content for response in responses} == {b"weights"}
    assert decode_batch(batch.content) == {digest: b"weights"}


async def test_a_worker_retries_at_a_released_holder_and_does_not_invite_a_refusal(
    site: StorageSite, network: InProcessNetwork
) -> None:
    voter, worker = site.node("voter", role="voter"), site.node("worker", reachable=False)
    digest = voter.create_artifact(b"weights", "model")

    async def refuse_first_request(request: httpx.Request) -> httpx.Response | None:
        assert RELEASED_HEADERS.keys().isdisjoint(request.headers)
        return httpx.Response(503, headers={"retry-after": "0"}) if len(network.requests) == 1 else None

    network.intercept = refuse_first_request
    assert (await worker.fetch(digest)).read_bytes() == b"weights"


@pytest.mark.parametrize(("field", "warning_count"), [("copies_per_holder", 1), ("uploads_per_holder", 0)])
async def test_a_limit_without_effect_is_stored_with_a_warning(
    site: StorageSite, field: str, warning_count: int
) -> None:
    site.node("voter", role="voter")
    response = await site.http.put(f"{site.url}/voter/settings/artifacts", json={"value": {field: 9}})
    assert len(response.raise_for_status().json().get("warnings", ())) == warning_count
    assert getattr(site.cluster.state.artifact_rules, field) == 9
