"""Resources can be looked up by names that resemble other routes or contain slashes."""

from __future__ import annotations

import re

import httpx
import pytest
from starlette.types import Receive, Scope, Send

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.client import AsyncClient, NewWork
from ringrift_cluster.client.paths import API_PATH_ROOTS, RESERVED_WORK_PATHS, build_resource_path
from ringrift_cluster.compat.paths import REMOVED_PATHS
from tests.support.endpoints import ENDPOINTS

TABLES = ("work", "jobs", "peers", "settings", "models", "manifest", "artifacts")


async def test_all_routes_that_can_shadow_a_name_are_known() -> None:
    served = {one.path for one in ENDPOINTS if one.method == "GET"} | set(REMOVED_PATHS)
    below = [path[1:].partition("/") for path in served if "{" not in path]
    assert {(table, name) for table, _, name in below if table in TABLES and name} == {
        ("work", name) for name in RESERVED_WORK_PATHS
    }


async def test_an_address_that_ends_in_a_page_is_refused_with_the_right_one() -> None:
    assert {one.path.split("/")[1] for one in ENDPOINTS} - {""} == API_PATH_ROOTS
    with pytest.raises(ValueError, match=r"http://127.0.0.1:8770(?!/)"):
        AsyncClient("127.0.0.1:8770/status")
    AsyncClient("https://gateway/ringrift/")


@pytest.mark.parametrize("name", ["pending", "status", "claim", "x/../y", "x/./y", "x//y", "a/b", "a:b@c+d", "log"])
async def test_an_item_is_shown_whatever_it_is_called(name: str, services: Services) -> None:
    transport = httpx.ASGITransport(app=create_app(services))
    async with AsyncClient("http://node", transport=transport) as cluster:
        await cluster.work_add(NewWork(work_type="export", work_id=name))
        assert (await cluster.work(name)).work.work == name
        (grant,) = (await cluster.work_claim("w", work_types=("export",))).items
        assert (await cluster.job(grant.job)).job.work == name


async def test_a_proxy_that_makes_one_slash_of_two_hides_no_item(services: Services) -> None:
    """Merge repeated slashes, as nginx does when it serves a node under a path prefix."""
    app = create_app(services)

    async def proxy(scope: Scope, receive: Receive, send: Send) -> None:
        path = re.sub("/+", "/", scope["path"]).removeprefix("/ringrift")
        await app({**scope, "path": path, "raw_path": path.encode()}, receive, send)

    async with AsyncClient("http://proxy/ringrift/", transport=httpx.ASGITransport(app=proxy)) as cluster:
        for name in RESERVED_WORK_PATHS:
            await cluster.work_add(NewWork(work_type="export", work_id=name))
            assert (await cluster.work(name)).work.work == name


async def test_name_with_url_special_characters_is_preserved() -> None:
    assert build_resource_path("work", "a?b#c%d e") == "/work/a%3Fb%23c%25d%20e"
    assert build_resource_path("settings", "config/hex8_2p") == "/settings/config/hex8_2p"
