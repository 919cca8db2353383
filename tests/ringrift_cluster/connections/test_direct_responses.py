"""Small responses that skip ASGI messages look the same to clients and to the metrics as all others."""

from __future__ import annotations

import json

import pytest

from ringrift_cluster.api.context import Services
from ringrift_cluster.connections.limits import LimitedHttpConnection
from tests.ringrift_cluster.connections.test_limits import ADD, LIMITS, serving

BODY = json.dumps({"work_id": "direct", "work_type": "report"})
ADD_ITEM = f"{ADD}content-length: {len(BODY)}\r\n\r\n{BODY}"
QUEUE = "/work/pending?work_type=none"


async def test_a_direct_response_equals_that_of_uvicorn(services: Services, monkeypatch: pytest.MonkeyPatch) -> None:
    request = f"GET {QUEUE} HTTP/1.1\r\nhost: x\r\n\r\n"
    try_send_response = LimitedHttpConnection.try_send_response
    were_direct = []

    def send_only_first_directly(*arguments):
        were_direct.append(not were_direct and try_send_response(*arguments))
        return were_direct[-1]

    monkeypatch.setattr(LimitedHttpConnection, "try_send_response", send_only_first_directly)
    async with serving(services, LIMITS) as port:
        assert await port.ask(request) == await port.ask(request)
    assert were_direct == [True, False]
    assert services.load.meters["GET /work/pending"].by_status == {200: 2}


async def test_responses_stay_in_order_on_a_connection_that_mixes_both_kinds(services: Services) -> None:
    head_request = f"HEAD {QUEUE} HTTP/1.1\r\nhost: x\r\n\r\n"
    async with serving(services, LIMITS) as port:
        raw = await port.open()
        for _ in range(2):
            raw.send_bytes(f"GET /missing HTTP/1.1\r\nhost: x\r\n\r\n{head_request}{ADD_ITEM}")
            assert (await raw.answer()).status == 404
            assert (await raw.answer(head=True)).status == 200
            assert json.loads((await raw.answer()).body)["work_id"] == "direct"
            raw.send_bytes(head_request)
            assert (await raw.answer(head=True)).status == 200


@pytest.mark.parametrize("ending", ["HTTP/1.0\r\n", "HTTP/1.1\r\nhost: x\r\nconnection: close\r\n"])
async def test_a_connection_without_keep_alive_is_closed(services: Services, ending: str) -> None:
    async with serving(services, LIMITS) as port:
        raw = await port.open()
        raw.send_bytes(f"GET {QUEUE} {ending}\r\n")
        assert (await raw.answer()).status == 200
        assert await raw.ended() == b""


async def test_a_request_without_a_host_is_told_which_header_it_lacks(services: Services) -> None:
    async with serving(services, LIMITS) as port:
        answer = await port.ask(f"GET {QUEUE} HTTP/1.1\r\n\r\n")
    assert answer.status == 400
    assert "Host" in json.loads(answer.body)["detail"]
