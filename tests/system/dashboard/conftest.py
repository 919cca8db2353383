"""Fixtures that share one headless Chromium among all dashboard tests."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest
from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service

from tests.ringrift_cluster.api.conftest import (  # noqa: F401 - fixtures
    guarded,
    orders,
    replica,
    services,
    works_here,
)
from tests.ringrift_cluster.conftest import level  # noqa: F401 - a fixture
from tests.system.dashboard.page import Page

#: In order of preference. The headless shell draws no window and is twice as fast.
BROWSERS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
CHROMIUM = next(filter(None, map(shutil.which, BROWSERS)), None)
DRIVER = shutil.which("chromedriver")
#: A third-party host name that resolves to this machine, as in DNS rebinding.
REBOUND = "rebound.example"
FLAGS = (
    *("--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--window-size=1400,1000"),
    *("--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update"),
    "--disable-sync",
    # No other host name resolves, so the browser cannot send telemetry regardless of how it was built.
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
    driver = webdriver.Chrome(options=options, service=Service(DRIVER))
    try:
        yield driver
    finally:
        with suppress(WebDriverException):  # The command fails because the browser has exited.
            # Debian starts the browser through a shell script, and the driver would terminate only that shell.
            driver.execute_cdp_cmd("Browser.close", {})
        driver.quit()


@pytest.fixture(scope="package")
def browser() -> Iterator[webdriver.Chrome]:
    """Run a browser only for the dashboard tests, because an idle browser would slow down later tests."""
    if CHROMIUM is None or DRIVER is None:
        pytest.skip("no browser is installed: apt-get install chromium-headless-shell chromium-driver")
    with new_browser() as driver:
        yield driver


@pytest.fixture
def page(browser: webdriver.Chrome) -> Iterator[Page]:
    """Provide the browser on a blank page, without a token from an earlier test."""
    yield Page(browser)
    browser.get("about:blank")
    browser.get_log("browser")
