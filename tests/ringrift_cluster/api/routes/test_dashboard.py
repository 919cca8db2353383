"""Tests of serving the dashboard's files. The dashboard's behaviour is tested in tests/system/dashboard."""

from __future__ import annotations

import re

import httpx
import pytest

from ringrift_cluster.api.routes.dashboard import BUNDLE, FILES, load_static_files

BROWSER = {"accept": "text/html,application/xhtml+xml,*/*;q=0.8"}
BROWSER_CONNECTIONS = 6


async def test_a_browser_gets_the_page_and_a_program_the_banner(client: httpx.AsyncClient) -> None:
    page = await client.get("/", headers=BROWSER)
    assert page.headers["content-type"] == "text/html; charset=utf-8"
    assert "<title>ringrift-cluster</title>" in page.text
    assert (await client.get("/")).json()["service"] == "ringrift-cluster"
    assert (await client.get("/", headers={"accept": "application/json"})).json()["node_id"] == "a"


async def test_only_the_static_files_need_no_token(auth_client: httpx.AsyncClient) -> None:
    assert (await auth_client.get("/", headers={"accept": "text/html"})).status_code == 200
    assert (await auth_client.get("/dashboard/main.js")).status_code == 200
    assert (await auth_client.get("/")).status_code == 401


async def test_the_old_address_leads_to_the_page(client: httpx.AsyncClient) -> None:
    answer = await client.get("/dashboard", headers=BROWSER)
    assert (answer.status_code, answer.headers["location"]) == (307, "./")


async def test_nothing_but_files_of_this_node_may_run(client: httpx.AsyncClient) -> None:
    policy = (await client.get("/", headers=BROWSER)).headers["content-security-policy"]
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy


async def test_cached_files_are_not_sent_again(client: httpx.AsyncClient) -> None:
    first = await client.get("/dashboard/main.js")
    again = await client.get("/dashboard/main.js", headers={"if-none-match": first.headers["etag"]})
    assert (again.status_code, again.content) == (304, b"")
    plain = await client.get("/dashboard/main.js", headers={"accept-encoding": "identity"})
    # Two representations of a file must not share a strong ETag.
    assert plain.headers["etag"] == first.headers["etag"]
    assert first.headers["etag"].startswith("W/")


@pytest.mark.parametrize("name", ["nothing.js", "..%2fnode.py", "%2e%2e%2fnode.py", "main.js%00"])
async def test_no_other_file_is_served(client: httpx.AsyncClient, name: str) -> None:
    assert (await client.get(f"/dashboard/{name}")).status_code in (404, 405)


def test_the_files_load_only_each_other() -> None:
    names = {path.name for path in FILES.iterdir()}
    names.add(BUNDLE)
    assert names == set(load_static_files())
    for path in FILES.iterdir():
        text = path.read_text()
        loaded = re.findall(r'(?:from|src=|href=)\s*"(?:\./|dashboard/)([\w.]+)"', text)
        assert set(loaded) <= names, path
        assert re.findall(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\s*\(", text) == []
        assert set(re.findall(r"https?://[^\s\"'`]+", text)) <= {"http://www.w3.org/2000/svg"}, path


async def test_a_browser_needs_one_round_trip_for_all_scripts_and_styles(client: httpx.AsyncClient) -> None:
    page = await client.get("/", headers=BROWSER)
    paths = re.findall(r'<(?:script|link rel="stylesheet")[^>]* (?:src|href)="(.+?)"', page.text)
    assert 0 < len(paths) <= BROWSER_CONNECTIONS
    for path in paths:
        text = (await client.get(f"/{path}")).raise_for_status().text
        # This also finds a form of these statements that the bundle does not support.
        assert re.findall(r"^@?(?:import|export)\b.*", text, re.MULTILINE) == []


def test_every_imported_name_is_exported() -> None:
    """A single missing export keeps the browser from running any of the modules."""
    sources = {path.name: path.read_text() for path in FILES.glob("*.js")}
    exports = {}
    for name, source in sources.items():
        declarations = re.findall(r"^export (?:async )?(?:\w+ (\w+)|(?:const )?[{\[](.+?)[}\]])", source, re.MULTILINE)
        exports[name] = set(re.findall(r"\w+", " ".join(map(" ".join, declarations))))
    missing = [
        (name, imported)
        for name, source in sources.items()
        for names, module in re.findall(r'^(?:import|export) \{([^}]+)\} from "\./(.+)"', source, re.MULTILINE)
        for imported in re.findall(r"(\w+)(?: as \w+)?", names)
        if imported not in exports[module]
    ]
    assert missing == []
