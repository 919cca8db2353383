"""One headless Chromium for all tests of the page."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest
from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service

from tests.dashboard.page import Page
from tests.ringrift_cluster.api.conftest import newest, orders, replica, services  # noqa: F401 - fixtures

#: the first one has no window to draw and takes half of the time
BROWSERS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
CHROMIUM = next(filter(None, map(shutil.which, BROWSERS)), None)
DRIVER = shutil.which("chromedriver")
#: a name that its owner has bound to this machine
REBOUND = "rebound.example"
FLAGS = (
    *("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--window-size=1400,1000"),
    *("--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update"),
    "--disable-sync",
    # No other name resolves, so the browser cannot report to its maker whatever its build enables.
    f"--host-resolver-rules=MAP {REBOUND} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.*, EXCLUDE localhost",
)


@contextmanager
def new_browser() -> Iterator[webdriver.Chrome]:
    if CHROMIUM is None or DRIVER is None:
        raise RuntimeError("no browser is installed: apt-get install chromium-headless-shell chromium-driver")
    options = Options()
    options.binary_location = CHROMIUM
    for flag in FLAGS:
        options.add_argument(flag)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    # With the driver's path given, Selenium does not start Selenium Manager, which sends usage statistics.
    made = webdriver.Chrome(options=options, service=Service(DRIVER))
    try:
        yield made
    finally:
        with suppress(WebDriverException):  # its answer: the browser is gone
            # Debian's browser is behind a shell, and the driver would end the shell alone.
            made.execute_cdp_cmd("Browser.close", {})
        made.quit()


@pytest.fixture(scope="package")
def browser() -> Iterator[webdriver.Chrome]:
    """It ends with the tests of the page: an idle one would take time from all tests that come after."""
    if CHROMIUM is None or DRIVER is None:
        pytest.skip("no browser is installed: apt-get install chromium-headless-shell chromium-driver")
    with new_browser() as made:
        yield made


@pytest.fixture
def page(browser: webdriver.Chrome) -> Iterator[Page]:
    """The browser on an empty page, without a token of an earlier test."""
    made = Page(browser)
    yield made
    browser.get("about:blank")
    browser.get_log("browser")
