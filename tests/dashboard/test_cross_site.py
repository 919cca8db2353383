"""Pages of other sites in a browser on the machine of a node without tokens."""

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
from tests.dashboard.conftest import REBOUND
from tests.dashboard.page import Page
from tests.support.cluster import NodeProcess, TestCluster
from tests.support.served import served

pytestmark = pytest.mark.cluster

#: else a browser asks the page's server for one
NO_ICON = "<link rel='icon' href='data:,'>"
#: asks in every way that needs no consent of the node; returns what it could read
ATTACK = """
const [node, bytes, done] = arguments
const body = new Blob([new Uint8Array(bytes)], {type: 'text/plain'})
const read = []
const ask = async (how, path, options) => {
  try {
    const answer = await fetch(node + path, options)
    const text = await answer.text()
    if (answer.ok && text) read.push(`${how}: ${text}`)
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
  frame.name = 'answer'
  Object.assign(sent, {action: node + '/admin/pause', method: 'post', enctype: 'text/plain', target: 'answer'})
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
    """Have the page that is open run a program on a node."""
    template = Template(argv=("id",))
    commands = (
        ChangeSetting("template/taken", settings_codec.encode(template)),
        AddWork(work="taken", work_type="export", template="taken"),
    )
    body = msgspec.msgpack.encode([encode_command(one) for one in commands])
    return page.browser.execute_async_script(ATTACK, node, list(body))


def untouched(node: NodeProcess) -> bool:
    settings = {one["name"] for one in node.get("/settings")["settings"]}
    return (
        not node.get("/status")["paused"]
        and not settings & {"template/taken", "template/x"}
        and not node.get("/work")["items"]
    )


@pytest.mark.parametrize("host", ["127.0.0.1", REBOUND, pytest.param("localhost", marks=pytest.mark.long("fuzz"))])
def test_a_page_on_another_port_neither_does_nor_reads_anything(host: str, page: Page, node: NodeProcess) -> None:
    site = Starlette(routes=[Route("/", lambda _: HTMLResponse("<title>free games</title>"))])
    with served(site) as url:
        page.open(url.replace("127.0.0.1", host))
        assert page.browser.title == "free games"
        assert attack(page, node.url) == []
    assert untouched(node)


@pytest.mark.parametrize("host", ["localhost", pytest.param("127.0.0.1", marks=pytest.mark.long("fuzz"))])
def test_a_link_leads_to_the_dashboard_which_works(host: str, page: Page, node: NodeProcess) -> None:
    address = node.url.replace("127.0.0.1", host)
    site = Starlette(routes=[Route("/", lambda _: HTMLResponse(f"{NO_ICON}<a href='{address}'>the cluster</a>"))])
    with served(site) as url:
        page.open(url)
        page.click("a")
        page.wait("v1", "#foot")
    page.follow("#queue", "nav")
    page.follow("#pause")
    page.submit("power work")
    assert node.get("/status")["paused"]
    page.submit("finished")
    assert not node.get("/status")["paused"]
    assert page.console_messages() == []


def test_behind_a_proxy_that_hides_its_name_the_page_works_or_says_what_to_set(page: Page, node: NodeProcess) -> None:
    def passed_on(request: Request) -> Response:
        accepted = {name: value for name, value in request.headers.items() if name != "host"}
        answer = httpx.get(f"{node.url}{request.url.path}", params=request.query_params, headers=accepted)
        kept = ("content-type", "content-security-policy")
        return Response(
            answer.content, answer.status_code, {name: answer.headers[name] for name in kept if name in answer.headers}
        )

    with served(Starlette(routes=[Route("/{path:path}", passed_on)])) as url:
        page.open(url)
        page.wait("v1", "#foot")
        address = url.replace("127.0.0.1", REBOUND)
        page.open(address)
        page.wait(f"--server-names {address.removeprefix('http://')}", "main")


def test_a_page_whose_name_was_bound_anew_neither_does_nor_reads_anything(page: Page, node: NodeProcess) -> None:
    """What the browser shows of the refusal is a page of that name, so its scripts have the same rights."""
    address = f"http://{REBOUND}:{node.port}"
    page.open(f"{address}/status")
    assert f"--server-names {REBOUND}" in page.text()
    assert page.run("return location.origin") == address
    assert attack(page, address) == []
    assert untouched(node)
