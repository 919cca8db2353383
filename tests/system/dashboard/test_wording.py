"""The wording of the dashboard: its headings, dialogs, and the conclusions that it draws from the cluster's state."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from selenium import webdriver
from syrupy.assertion import SnapshotAssertion

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, DIGEST
from tests.support.http_server import serve_app
from tests.system.dashboard.page import DIALOG, Page

VIEWS = ("strength", "branches", "tests", "games", "nodes", "queue", "jobs")
VIEWS += (f"config/{CONFIG}", f"model/{CHAMPION}", "node/gpu-1")
DIALOGS = ("pause", "token", "drain/gpu-1", f"keep/{DIGEST}", f"promote/{DIGEST}", f"test/{DIGEST}", f"cup/{CONFIG}")
CONCLUSIONS = """
const [done] = arguments
const modules = ['champions', 'branches', 'outage_banner', 'polling'].map((name) => import(`./dashboard/${name}.js`))
Promise.all(modules).then(([{ progressHeading }, { branchesHeading }, { outageBanner }, { store }]) => {
  const game = (name, steps, gain) => ({ name, champion: steps > 0, steps: Array(steps), gain, sinceMs: 0 })
  const games = [[], [game('a', 0, 0)], [game('a', 1, 0)], [game('a', 2, 50)], [game('a', 2, 0)],
    [game('a', 2, 50), game('b', 2, 0)], [game('a', 2, 50), game('b', 2, 9)]]
  const branch = (verdict) => ({ readings: [{ about: 'settings', verdict }] })
  const branches = [[], [branch('worse'), branch('worse')], [branch('worse'), branch('undecided')]]
  const outage = (reachable, error) => {
    const status = { node_id: 'v1', voters: ['v1', 'v2', 'v3'], contact_age_ms: 0, uptime_seconds: 60 }
    const voters = status.voters.map((name) => ({ node_id: name, healthy: reachable.includes(name) }))
    const quorum = { voters, leader_id: null, tolerated_failures: reachable.length - 2 }
    Object.assign(store, { status, error, quorum, nodes: null, lastResponseMs: Date.now() })
    const parts = outageBanner().flat().filter(Boolean)
    return parts.flatMap((part) => (part.localName === 'ol' ? [...part.children] : part)).map((e) => e.textContent)
  }
  store.status = { clock_ms: 3_600_000 }
  done([
    ...games.map((list) => progressHeading(list)), '',
    ...branches.map((list) => branchesHeading(list, '')), '',
    ...[[['v1']], [['v1', 'v2']], [[], {}]].flatMap((c) => outage(...c)),
  ])
})
"""


@pytest.fixture
def url(services: Services, browser: webdriver.Chrome) -> Iterator[str]:
    with serve_app(create_app(services)) as address:
        yield address
        browser.get("about:blank")


def test_headings_and_dialogs(page: Page, url: str, snapshot: SnapshotAssertion) -> None:
    lines = []
    for address in (*VIEWS, *DIALOGS):
        name = address.partition("/")[0]
        page.open(f"{url}/#{address}")
        if address in VIEWS:
            page.wait_for(f"#{name}.view > :nth-child(2)")
            texts = page.texts("main h1, main header a.button")
        else:
            page.wait_for(DIALOG)
            texts = page.texts("dialog :is(h2, h3, p, form button)")
            page.click("dialog header button")
        lines += [f"#{name}", *(f"  {text}" for text in texts)]
    assert "\n".join(lines) == snapshot


def test_conclusions(page: Page, url: str, snapshot: SnapshotAssertion) -> None:
    page.open(f"{url}/health")  # any document can import the modules
    text = "\n".join(page.browser.execute_async_script(CONCLUSIONS)).replace(url.removeprefix("http://"), "HOST")
    assert re.sub(r"(\w{3},? \d+ \w+, )?\d\d:\d\d", "TIME", text) == snapshot
