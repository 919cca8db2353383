"""The API reference at /docs."""

from __future__ import annotations

import re

import httpx


async def test_the_page_needs_no_token_describes_every_operation_and_loads_nothing(
    auth_client: httpx.AsyncClient, client: httpx.AsyncClient
) -> None:
    response = await auth_client.get("/redoc", follow_redirects=True)
    assert (response.status_code, response.url.path) == (200, "/docs")
    assert "default-src 'none'" in response.headers["content-security-policy"]
    anchors = re.findall(r' id="([^"]+)"', response.text)
    assert len(anchors) == len(set(anchors))
    document = (await client.get("/openapi.json")).json()
    operation_ids = {entry["operationId"] for methods in document["paths"].values() for entry in methods.values()}
    assert operation_ids <= set(anchors)
    links = set(re.findall(r' (?:href|src)="([^"]+)"', response.text))
    assert links - {f"#{anchor}" for anchor in anchors} == {"openapi.json", "./"}
    assert '"items":false' not in (await client.get("/openapi.json")).text, "client generators reject it"


async def test_the_groups_have_the_order_of_the_document_and_none_is_empty(client: httpx.AsyncClient) -> None:
    document = (await client.get("/openapi.json")).json()
    groups = [tag["name"] for tag in document["tags"]]
    assert groups[:2] == ["work", "jobs"]
    assert re.findall(r'<h2 id="([^"]+)"', (await client.get("/docs")).text) == [*groups, "schemas"]
    assert {entry["tags"][0] for methods in document["paths"].values() for entry in methods.values()} == set(groups)
