"""Checks that the OpenAPI document, which is generated from the route declarations, matches the routes' behaviour."""

from __future__ import annotations

import asyncio
import re
from typing import Any

import httpx
import msgspec
import pytest

from ringrift_cluster.api import examples
from ringrift_cluster.protocol.base import to_plain_data
from ringrift_cluster.protocol.problems import MEDIA_TYPE, ProblemDocument
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG
from tests.support.endpoints import ENDPOINTS, Endpoint

#: Resources of the populated cluster, by path parameter.
KNOWN = {
    "work_id": "sp-9",
    "test_id": "g-0",
    "job_id": "sp-0.1",
    "peer_id": "gpu-1",
    "node_id": "a",
    "answer_id": "0",
    "digest": CHAMPION,
    "name": f"config/{CONFIG}",
    "code": "stale_fence",
}
#: Expected error statuses for missing files and logs, and for examples that cannot succeed on this cluster.
EXPECTED = {
    "GET /artifacts/{digest}": 404,
    "GET /configs/{name}": 404,
    "GET /outputs": 400,
    "GET /players/choices": 404,
    "GET /games": 400,
    "GET /games/{digest}": 404,
    # The schedulable node is not running. See tests/ringrift_cluster/api/test_play.py.
    "POST /artifacts/remove": 404,
    "POST /projects/delete": 404,
    "POST /templates/delete": 404,
    "POST /games/play": 502,
    "GET /jobs/{job_id}/log": 404,
    "GET /jobs/{job_id}/losses": 404,
    "GET /peers/{peer_id}/gpus": 502,
    "POST /admin/doctor": 502,
    "POST /admin/readmit": 404,
    "PUT /artifacts/{digest}": 422,
    "PUT /artifacts/batch/contents": 400,
    "PUT /settings/{name}": 400,
    "POST /propose": 400,
    "POST /sync/orphans/purge": 404,
    "POST /sync/bucket/claim": 404,
    "POST /projects/add": 400,
    "POST /projects/select": 404,
    "POST /ssh_tournament/run": 404,
    "POST /ssh_tournament/cancel": 404,
    "POST /branches/start": 400,
    "POST /branches/population": 400,
    "POST /branches/end": 404,
    "POST /branches/take-over": 404,
    "POST /branches/take-back": 404,
    "POST /cmaes/start": 400,
    "POST /cmaes/report": 404,
    "POST /cmaes/cancel": 404,
    "POST /cmaes/apply": 404,
    "GET /tournament/bracket": 404,
    "GET /tournament/status": 404,
    "POST /tournament/result": 404,
    "POST /tournament/cancel": 404,
    "GET /abtest/status": 404,
    "GET /abtest/history": 404,
    "POST /abtest/result": 404,
    "POST /abtest/cancel": 404,
    "GET /commands/{work_id}": 404,
    "GET /work_progress": 400,
    "POST /sweeps/retry": 404,
    "POST /sweeps/delete": 404,
    "POST /work/start": 404,
    "POST /work/complete": 404,
    "POST /work/fail": 404,
    "POST /work/release": 404,
    "POST /work/stop": 404,
    "POST /work/cancel": 404,
    "POST /work/retry": 404,
    "GET /jobs/{job_id}/rerun": 409,
    "POST /models/promote": 409,
    "POST /models/rollback": 409,
    "POST /elo/void": 404,
    "POST /admin/peers/remove": 409,
    "POST /admin/shutdown": 202,
    "POST /admin/restart": 202,
    # Channels and trials need real nodes. See tests/ringrift_cluster/api/routes/test_relay.py.
    "GET /relay/channel": 400,
    "POST /relay/answers/{answer_id}": 404,
    "POST /workload/try": 404,
    # No autoscaler runs here. See tests/ringrift_cluster/extensions/autoscaler/test_runner.py.
    "GET /autoscale/recommendations": 503,
    # Membership changes need real voters. See tests/system/cluster/test_voters.py.
    "POST /admin/voters/add": 404,
    "POST /admin/voters/remove": 503,
    "POST /raft/learn": 409,
    "POST /tokens/revoke": 404,
    "POST /tokens/join": 400,
}


@pytest.fixture
async def document(client: httpx.AsyncClient) -> dict[str, Any]:
    answer = await client.get("/openapi.json")
    assert answer.status_code == 200
    found: dict[str, Any] = answer.json()
    return found


async def test_concurrent_requests_get_the_complete_document(client: httpx.AsyncClient) -> None:
    answers = await asyncio.gather(*(client.get("/openapi.json") for _ in range(4)))
    assert len({answer.content for answer in answers}) == 1
    assert "Work" in answers[0].json()["components"]["schemas"]


async def test_every_route_is_in_the_document_and_nothing_else(document: dict[str, Any]) -> None:
    shown = {(method.upper(), path) for path, methods in document["paths"].items() for method in methods}
    assert shown == {(e.method, e.template) for e in ENDPOINTS}


async def test_every_operation_has_a_summary_a_description_and_a_tag_that_is_explained(
    document: dict[str, Any],
) -> None:
    tags = {tag["name"] for tag in document["tags"] if tag["description"]}
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            assert operation["summary"], (method, path)
            assert operation["description"], (method, path)
            assert set(operation["tags"]) <= tags, (method, path)


async def test_every_operation_shows_its_bodies_with_schema_and_example(document: dict[str, Any]) -> None:
    for endpoint in ENDPOINTS:
        operation = document["paths"][endpoint.template][endpoint.method.lower()]
        if endpoint.method in ("POST", "PUT") and not endpoint.query:
            assert "requestBody" in operation, endpoint.path
        for content in operation.get("requestBody", {}).get("content", {}).values():
            assert content["schema"]
        if endpoint.bodies:
            assert operation["requestBody"]["content"]["application/json"]["example"]
        first = operation["responses"][str(next(iter(endpoint.shown)))]["content"]
        assert first, endpoint.path
        for content in first.values():
            assert content["schema"], endpoint.path
        if endpoint.answers:
            assert "example" in first["application/json"]


async def test_every_operation_names_its_errors_as_problem_documents(document: dict[str, Any]) -> None:
    for methods in document["paths"].values():
        for operation in methods.values():
            failures = {s: r for s, r in operation["responses"].items() if int(s) >= 400}
            assert failures
            for answer in failures.values():
                assert MEDIA_TYPE in answer["content"]


async def test_every_reference_in_the_document_leads_somewhere(document: dict[str, Any]) -> None:
    names = set(re.findall(r"#/components/schemas/([A-Za-z0-9_.]+)", msgspec.json.encode(document).decode()))
    assert names <= set(document["components"]["schemas"])


async def test_path_parameters_of_the_document_are_those_of_the_handlers(document: dict[str, Any]) -> None:
    for endpoint in ENDPOINTS:
        parameters = document["paths"][endpoint.template][endpoint.method.lower()]["parameters"]
        assert {p["name"] for p in parameters if p["in"] == "path"} == set(endpoint.route.param_convertors)


def assert_contains(complete: object, example: object) -> None:
    """An example may omit the fields that have defaults, at any depth."""
    if isinstance(example, dict):
        for name, value in example.items():
            assert_contains(complete[name], value)
    elif isinstance(example, list):
        for complete_element, element in zip(complete, example, strict=True):
            assert_contains(complete_element, element)
    else:
        assert complete == example


@pytest.mark.parametrize("endpoint", [e for e in ENDPOINTS if e.bodies], ids=str)
def test_the_example_of_a_body_is_one_that_the_route_takes(endpoint: Endpoint) -> None:
    raw = msgspec.json.encode(endpoint.example)
    assert_contains(to_plain_data(msgspec.json.decode(raw, type=endpoint.bodies[0])), endpoint.example)


@pytest.mark.parametrize("endpoint", [e for e in ENDPOINTS if e.answers], ids=str)
def test_the_example_of_an_answer_has_the_type_of_the_answer(endpoint: Endpoint) -> None:
    raw = msgspec.json.encode(endpoint.answer)
    assert to_plain_data(msgspec.json.decode(raw, type=endpoint.answers[0])) == endpoint.answer


def encode_example_request(endpoint: Endpoint) -> bytes:
    """Return a route's example request body, addressed to the config of the populated cluster."""
    return msgspec.json.encode(endpoint.example).replace(examples.CONFIG.encode(), CONFIG.encode())


@pytest.mark.parametrize("endpoint", ENDPOINTS, ids=str)
async def test_every_route_responds_as_documented(endpoint: Endpoint, client: httpx.AsyncClient) -> None:
    path = endpoint.template.format(**KNOWN)
    body = encode_example_request(endpoint) if endpoint.bodies else b""
    answer = await client.request(endpoint.method, path, content=body)
    name = f"{endpoint.method} {endpoint.template}"
    assert answer.status_code == EXPECTED.get(name, 200), answer.text
    assert int(answer.headers["ringrift-index"]) > 0
    if answer.status_code >= 400:
        problem = msgspec.json.decode(answer.content, type=ProblemDocument)
        assert answer.headers["content-type"] == MEDIA_TYPE
        assert problem.status == answer.status_code
        assert problem.instance == path
        return
    assert answer.status_code in endpoint.shown
    media = answer.headers["content-type"].partition(";")[0]
    if endpoint.answers:
        assert media == "application/json"
        msgspec.json.decode(answer.content, type=endpoint.answers[0])
    else:
        assert media in endpoint.shown[answer.status_code]


async def test_head_is_answered_like_get_without_a_body(client: httpx.AsyncClient) -> None:
    get = await client.get("/election/leader")
    head = await client.head("/election/leader")
    assert head.status_code == 200
    assert head.content == b""
    assert head.headers["content-length"] == get.headers["content-length"]
