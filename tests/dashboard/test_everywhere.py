"""What holds for every view: it works below a path of a proxy, on a phone, with the keyboard, and with any names."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest
from selenium import webdriver

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.peers import DrainPeer, JoinPeer
from statemachine.commands.work import AddWork
from statemachine.types import PeerFacts
from tests.dashboard.page import DIALOG, Page
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG
from tests.support.memory_replica import MemoryReplica
from tests.support.served import served

PREFIX = "/ringrift"
LONG = "vast-a100-sxm4-80gb-eu-central-1-spot-instance-0123456789abcdef.gpu.example.org"
MARKUP = "<img src=x onerror=\"document.title='owned'\"><b>bold</b>"
VIEWS = (
    *("strength", "branches", "games", "machines", "queue", f"config/{CONFIG}", f"model/{CHAMPION}", f"node/{LONG}"),
    *(f"play/{CONFIG}", "work/sp-9", "job/sp-0.1", f"drain/{LONG}", f"test/{CHAMPION}", f"cup/{CONFIG}", "pause"),
)
#: what reaches over the right edge, but for what scrolls by itself
TOO_WIDE = """
const edge = document.documentElement.clientWidth + 1
return [...document.querySelectorAll('body *')]
  .filter((one) => one.getBoundingClientRect().right > edge && !one.closest('.scroll, .bracket, pre'))
  .map((one) => `${one.localName} ${one.textContent.slice(0, 40)}`)
"""
#: what is clicked and no key reaches
WITHOUT_KEYS = """
return [...document.querySelectorAll('body *')]
  .filter((one) => one.onclick && !['A', 'BUTTON'].includes(one.nodeName) && !one.closest('.board'))
  .map((one) => one.outerHTML.slice(0, 80))
"""


@pytest.fixture
def outside() -> list[str]:
    """Paths that were asked for beside that of the node."""
    return []


@pytest.fixture
def url(services: Services, replica: MemoryReplica, outside: list[str], browser: webdriver.Chrome) -> Iterator[str]:
    """The address of a proxy that serves the node below a path, and makes one slash of two."""
    replica.run(
        JoinPeer(LONG, 1, "b", "follower", "http://10.0.0.9:8770", PeerFacts(hostname=LONG, cpu_slots=4)),
        DrainPeer(peer=LONG, drain=True, reason=MARKUP),
        AddWork(work=f"selfplay-{LONG}", work_type="selfplay", config=MARKUP[:64], priority=90),
    )
    app = create_app(services)

    async def proxy(scope: Any, receive: Any, send: Any) -> None:
        if not scope["path"].startswith(f"{PREFIX}/"):
            outside.append(scope["path"])
        path = re.sub("/+", "/", scope["path"]).removeprefix(PREFIX)
        raw = re.sub(b"/+", b"/", scope["raw_path"]).removeprefix(PREFIX.encode())
        await app({**scope, "path": path, "raw_path": raw}, receive, send)

    with served(proxy) as found:
        yield f"{found}{PREFIX}/"
        browser.get("about:blank")


@pytest.fixture
def phone(browser: webdriver.Chrome) -> Iterator[None]:
    size = {"width": 390, "height": 844, "deviceScaleFactor": 1, "mobile": True}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
    yield
    browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def shown(page: Page, url: str, view: str) -> None:
    """Open a view, or a dialog over the first one, and wait until it is there."""
    page.run("location.hash = arguments[0]", f"#{view}")
    word = view.partition("/")[0]
    dialog = word in ("work", "job", "drain", "test", "cup", "pause")
    # A view that is still loading has a heading and nothing else.
    page.wait_for(f"{DIALOG} .body > *" if dialog else f"#{word}.view > :nth-child(2)")


def test_every_view_works_below_a_path_on_a_phone_and_with_any_names(
    page: Page, url: str, outside: list[str], phone: None
) -> None:
    page.open(url)
    page.wait_until_loaded()
    found = {}
    for view in VIEWS:
        shown(page, url, view)
        hrefs = page.run("return [...document.querySelectorAll('a[href]')].map((one) => one.href)")
        elsewhere = [one for one in hrefs if not one.startswith((url, "http://10.0.0."))]
        found[view] = [*elsewhere, *page.run(TOO_WIDE), *page.run(WITHOUT_KEYS)]
        assert page.run("return document.querySelectorAll('img, b').length") == 0, "text of users stays text"
        if page.run("return document.querySelector('dialog').open"):
            page.press("ESCAPE")
    assert {view: wrong for view, wrong in found.items() if wrong} == {}
    assert outside == []
    assert "owned" not in page.browser.title


def test_an_order_and_a_download_work_below_a_path(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}#pause")
    page.type(f"{DIALOG} input[name=reason]", "power work")
    page.press("ENTER")
    page.wait("power work", DIALOG)
    assert replica.machine.state.cluster.paused
    status = """
    const [digest, done] = arguments
    fetch(`artifacts/${digest}/info`).then((answer) => done(new URL(answer.url).pathname))
    """
    assert page.browser.execute_async_script(status, CHAMPION) == f"{PREFIX}/artifacts/{CHAMPION}/info"
