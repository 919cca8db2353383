"""Tests that every view works behind a proxy path prefix, on a phone, by keyboard, and with unusual names."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace
from selenium import webdriver

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.peers import DrainPeer, JoinPeer
from statemachine.commands.work import AddWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import PeerFacts
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.system.dashboard.page import DIALOG, Page

PREFIX = "/ringrift"
LONG = "vast-a100-sxm4-80gb-eu-central-1-spot-instance-0123456789abcdef.gpu.example.org"
MARKUP = "<img src=x onerror=\"document.title='owned'\"><b>bold</b>"
VIEWS = (
    *("strength", "branches", "games", "nodes", "queue", f"config/{CONFIG}", f"model/{CHAMPION}", f"node/{LONG}"),
    *(f"play/{CONFIG}", "work/sp-9", "job/sp-0.1", f"drain/{LONG}", f"test/{CHAMPION}", f"cup/{CONFIG}", "pause"),
)
#: Lists the elements that overflow the right edge of the viewport, except inside scrollable containers.
TOO_WIDE = """
const edge = document.documentElement.clientWidth + 1
return [...document.querySelectorAll('body *')]
  .filter((element) => element.getBoundingClientRect().right > edge && !element.closest('.scroll, .bracket, pre'))
  .map((element) => `${element.localName} ${element.textContent.slice(0, 40)}`)
"""
#: Lists the clickable elements that cannot be reached by keyboard.
NOT_KEYBOARD_ACCESSIBLE = """
return [...document.querySelectorAll('body *')]
  .filter((element) => element.onclick && !['A', 'BUTTON'].includes(element.nodeName) && !element.closest('.board'))
  .map((element) => element.outerHTML.slice(0, 80))
"""


@pytest.fixture
def unprefixed_paths() -> list[str]:
    """Collect the requested paths that are outside the proxy's path prefix."""
    return []


@pytest.fixture
def url(
    services: Services, replica: MemoryReplica, unprefixed_paths: list[str], browser: webdriver.Chrome
) -> Iterator[str]:
    """Provide the URL of a proxy that serves the node under a path prefix and merges repeated slashes."""
    replica.commit_commands(
        JoinPeer(
            LONG,
            1,
            "b",
            "follower",
            "http://10.0.0.9:8770",
            PeerFacts(hostname=LONG, cpu_slots=4, feature_level=SUPPORTED_FEATURE_LEVEL),
        ),
        DrainPeer(peer=LONG, drain=True, reason=MARKUP),
        AddWork(work=f"selfplay-{LONG}", work_type="selfplay", config=MARKUP[:64], priority=90),
    )
    app = create_app(services)

    async def proxy(scope: Any, receive: Any, send: Any) -> None:
        if not scope["path"].startswith(f"{PREFIX}/"):
            unprefixed_paths.append(scope["path"])
        path = re.sub("/+", "/", scope["path"]).removeprefix(PREFIX)
        raw = re.sub(b"/+", b"/", scope["raw_path"]).removeprefix(PREFIX.encode())
        await app({**scope, "path": path, "raw_path": raw}, receive, send)

    with serve_app(proxy) as proxy_url:
        yield f"{proxy_url}{PREFIX}/"
        browser.get("about:blank")


@pytest.fixture
def phone(browser: webdriver.Chrome) -> Iterator[None]:
    size = {"width": 390, "height": 844, "deviceScaleFactor": 1, "mobile": True}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
    yield
    browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def open_view(page: Page, url: str, view: str) -> None:
    """Open a view or a dialog, and wait until its content has loaded."""
    page.run_script("location.hash = arguments[0]", f"#{view}")
    view_name = view.partition("/")[0]
    is_dialog = view_name in ("work", "drain", "test", "cup", "pause")
    # A view that is still loading has a heading and nothing else.
    page.wait_for(f"{DIALOG} .body > *" if is_dialog else f"#{view_name}.view > :nth-child(2)")


def test_the_voters_table_fits_a_phone(page: Page, url: str, phone: None) -> None:
    page.open(f"{url}#cluster")
    page.wait_for("#voters tbody tr")
    script = "const box = document.querySelector('#voters .scroll'); return box.scrollWidth - box.clientWidth"
    assert page.run_script(script) == 0


def test_a_phone_shows_the_load_of_each_node(page: Page, url: str, replica: MemoryReplica, phone: None) -> None:
    peers = replica.machine.state.peers
    peers["gpu-1"] = replace(peers["gpu-1"], disk_percent=73)
    page.open(f"{url}#nodes")
    page.wait_for("#nodes tbody tr")
    assert page.numbers("#nodes tbody").count(73) == 1
    assert page.run_script(TOO_WIDE) == []


def test_every_view_works_under_a_path_prefix_on_a_phone_with_unusual_names(
    page: Page, url: str, unprefixed_paths: list[str], phone: None
) -> None:
    page.open(url)
    page.wait_until_loaded()
    problems = {}
    for view in VIEWS:
        open_view(page, url, view)
        hrefs = page.run_script("return [...document.querySelectorAll('a[href]')].map((element) => element.href)")
        external_links = [href for href in hrefs if not href.startswith((url, "http://10.0.0."))]
        problems[view] = [*external_links, *page.run_script(TOO_WIDE), *page.run_script(NOT_KEYBOARD_ACCESSIBLE)]
        assert page.run_script("return document.querySelectorAll('img, b').length") == 0, (
            "user input is not rendered as HTML"
        )
        if page.run_script("return document.querySelector('dialog').open"):
            page.press("ESCAPE")
    assert {view: details for view, details in problems.items() if details} == {}
    assert unprefixed_paths == []
    assert "owned" not in page.browser.title


def test_actions_and_downloads_work_under_a_path_prefix(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}#pause")
    page.type(f"{DIALOG} input[name=reason]", "power work")
    page.press("ENTER")
    page.wait_for_text("power work", DIALOG)
    assert replica.machine.state.cluster.paused
    script = """
    const [digest, done] = arguments
    fetch(`artifacts/${digest}/info`).then((response) => done(new URL(response.url).pathname))
    """
    assert page.browser.execute_async_script(script, CHAMPION) == f"{PREFIX}/artifacts/{CHAMPION}/info"
