"""Tests that other websites cannot use a browser on the same machine to access a node that has no tokens."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import httpx
import msgspec
import pytest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import Route

from statemachine.commands import encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import AddWork
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.support.http_server import serve_app
from tests.support.node_processes import NodeProcess, TestCluster
from tests.system.dashboard.conftest import REBOUND
from tests.system.dashboard.page import Page

pytestmark = pytest.mark.cluster

#: Prevents the browser from requesting a favicon.
NO_ICON = "<link rel='icon' href='data:,'>"
#: Sends each kind of cross-site request that needs no permission from the node, and returns the readable responses.
ATTACK = """
const [node, bytes, done] = arguments
const body = new Blob([new Uint8Array(bytes)], {type: 'text/plain'})
const read = []
const ask = async (how, path, options) => {
  try {
    const response = await fetch(node + path, options)
    const text = await response.text()
    if (response.ok && text) read.push(`${how}: ${text}`)
  } catch {}
}
const load = (tag, attribute) => new Promise((resolve) => {
  const element = document.createElement(tag)
  element.onload = () => { read.push(tag); resolve() }
  element.onerror = resolve
  element[attribute] = node + '/dashboard/' + (tag === 'img' ? 'icon.svg' : 'text.js')
  document.body.append(element)
})
const form = () => {
  const sent = document.createElement('form')
  const frame = document.createElement('iframe')
  frame.name = 'response'
  Object.assign(sent, {action: node + '/admin/pause', method: 'post', enctype: 'text/plain', target: 'response'})
  const field = document.createElement('input')
  Object.assign(field, {name: '{"paused": true, "reason": "', value: '"}'})
  sent.append(field)
  document.body.append(frame, sent)
  return new Promise((resolve) => { frame.onload = resolve; sent.submit() })
}
const run = async () => {
  await ask('blind post', '/propose', {method: 'POST', mode: 'no-cors', body})
  await ask('post', '/propose', {method: 'POST', body})
  await ask('put', '/settings/template/x', {method: 'PUT', body: '{"argv": ["id"]}'})
  await ask('get', '/status')
  navigator.sendBeacon(node + '/propose', body)
  await Promise.all([load('img', 'src'), load('script', 'src')])
  await form()
}
run().then(() => done(read))
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    cluster = TestCluster(tmp_path_factory.mktemp("open"), voters=1, followers=0)
    try:
        cluster.start()
        yield cluster.leader()
    finally:
        cluster.stop()


def attack(page: Page, node: str) -> Any:
    """Try to run a command on a node from the open page, and return the responses that the page could read."""
    template = Template(argv=("id",))
    commands = (
        ChangeSetting("template/taken", settings_codec.encode(template)),
        AddWork(work="taken", work_type="export", template="taken"),
    )
    body = msgspec.msgpack.encode([encode_command(command) for command in commands])
    return page.browser.execute_async_script(ATTACK, node, list(body))


def is_unchanged(node: NodeProcess) -> bool:
    settings = {setting["name"] for setting in node.get("/settings")["settings"]}
    return (
        not node.get("/status")["paused"]
        and not settings & {"template/taken", "template/x"}
        and not node.get("/work")["items"]
    )


@pytest.mark.parametrize(
    "host", ["127.0.0.1", REBOUND, pytest.param("localhost", marks=pytest.mark.long("test-dashboard"))]
)
def test_a_page_on_another_port_neither_does_nor_reads_anything(host: str, page: Page, node: NodeProcess) -> None:
    site = Starlette(routes=[Route("/", lambda _: HTMLResponse("<title>free games</title>"))])
    with serve_app(site) as url:
        page.open(url.replace("127.0.0.1", host))
        assert page.browser.title == "free games"
        assert attack(page, node.url) == []
    assert is_unchanged(node)


@pytest.mark.parametrize("host", ["localhost", pytest.param("127.0.0.1", marks=pytest.mark.long("test-dashboard"))])
def test_dashboard_works_when_opened_from_a_link_on_another_site(host: str, page: Page, node: NodeProcess) -> None:
    address = node.url.replace("127.0.0.1", host)
    site = Starlette(routes=[Route("/", lambda _: HTMLResponse(f"{NO_ICON}<a href='{address}'>the cluster</a>"))])
    with serve_app(site) as url:
        page.open(url)
        page.click("a")
        page.wait_for_text("v1", "#foot")
    page.follow_link("#queue", "nav")
    page.follow_link("#pause")
    page.submit("power work")
    assert node.get("/status")["paused"]
    page.submit("finished")
    assert not node.get("/status")["paused"]
    assert page.console_messages() == []


def test_proxy_that_rewrites_the_host_header_works_or_shows_the_fix(page: Page, node: NodeProcess) -> None:
    def forward(request: Request) -> Response:
        request_headers = {name: value for name, value in request.headers.items() if name != "host"}
        response = httpx.get(f"{node.url}{request.url.path}", params=request.query_params, headers=request_headers)
        forwarded_headers = ("content-type", "content-security-policy")
        return Response(
            response.content,
            response.status_code,
            {name: response.headers[name] for name in forwarded_headers if name in response.headers},
        )

    with serve_app(Starlette(routes=[Route("/{path:path}", forward)])) as url:
        page.open(url)
        page.wait_for_text("v1", "#foot")
        address = url.replace("127.0.0.1", REBOUND)
        page.open(address)
        page.wait_for_text(f"--server-names {address.removeprefix('http://')}", "main")


def test_a_page_whose_name_was_bound_anew_neither_does_nor_reads_anything(page: Page, node: NodeProcess) -> None:
    """The node's error page has the rebound origin, so scripts on that page make same-origin requests."""
    address = f"http://{REBOUND}:{node.port}"
    page.open(f"{address}/status")
    assert f"--server-names {REBOUND}" in page.text()
    assert page.run_script("return location.origin") == address
    assert attack(page, address) == []
    assert is_unchanged(node)
