"""Tests of the probe with which a node checks whether another node is reachable."""

from __future__ import annotations

import httpx
import pytest

from ringrift_cluster.api.context import Services


@pytest.mark.parametrize(
    ("status", "body", "found"),
    [(200, '{"node_id": "gpu-1"}', True), (200, '{"node_id": "gpu-2"}', False), (503, "{}", False), (200, "[", False)],
)
async def test_probe_succeeds_when_the_peer_reports_the_expected_name(
    client: httpx.AsyncClient, services: Services, status: int, body: str, found: bool
) -> None:
    asked: list[str] = []

    def answer(request: httpx.Request) -> httpx.Response:
        asked.append(str(request.url))
        return httpx.Response(status, text=body)

    async with httpx.AsyncClient(transport=httpx.MockTransport(answer)) as http:
        services.links.http = http
        said = await client.get("/probes/gpu-1")
    assert said.json() == {"peer": "gpu-1", "answers": found}
    assert asked == ["http://10.0.0.4:8770/health"]


async def test_nothing_is_dialled_for_a_peer_that_is_not_known(client: httpx.AsyncClient) -> None:
    assert (await client.get("/probes/nobody")).status_code == 404
