"""Drives the dashboard in a browser. Elements are found by CSS selector, so that tests do not depend on wording."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from selenium import webdriver
from selenium.common.exceptions import StaleElementReferenceException
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from tests.support.waiting import wait_until

DIALOG = "dialog[open]"
#: Longer than the dashboard's cache lifetime for any response that a test waits for.
CACHE_MS = 61_000


class Page:
    def __init__(self, browser: webdriver.Chrome) -> None:
        self.browser = browser

    def open(self, url: str) -> None:
        self.browser.get(url)

    def run_script(self, script: str, *arguments: Any) -> Any:
        return self.browser.execute_script(script, *arguments)

    def text(self, selector: str = "body") -> str:
        """Return the visible text of the first matching element, or an empty string if there is none."""
        return str(self.run_script("return document.querySelector(arguments[0])?.innerText ?? ''", selector))

    def texts(self, selector: str) -> list[str]:
        return list(
            self.run_script("return [...document.querySelectorAll(arguments[0])].map((e) => e.textContent)", selector)
        )

    def count(self, selector: str) -> int:
        return int(self.run_script("return document.querySelectorAll(arguments[0]).length", selector))

    def numbers(self, selector: str) -> list[float]:
        return numbers(self.text(selector))

    def wait_for_condition[T](self, condition: Callable[[], T | None], description: str) -> T:
        """Wait for a truthy result; a failure includes the text of the page."""
        try:
            return wait_until(condition, description, 60.0)
        except AssertionError as error:
            raise AssertionError(f"{error}; the page shows:\n{self.text()}") from None

    def wait_for_text(self, text: str, selector: str = "body") -> str:
        """Wait until the element contains the text, and return its whole text."""
        return self.wait_for_condition(
            lambda: content if text in (content := self.text(selector)) else None, f"{text!r} in {selector}"
        )

    def wait_for(self, selector: str) -> str:
        """Wait until a matching element exists, and return its text."""
        self.wait_for_condition(lambda: self.count(selector), selector)
        return self.text(selector)

    def wait_until_loaded(self) -> None:
        """Wait for the footer, which appears with the node's first response."""
        self.wait_for("#foot a")

    def refresh_until(self, text: str, selector: str) -> str:
        """Like `wait_for_text`, but advance the page's clock and poll the node instead of waiting for its timer."""

        def refreshed() -> str | None:
            if text in (content := self.text(selector)):
                return content
            script = "const now = Date.now, ms = arguments[0]; Date.now = () => now() + ms"
            self.run_script(f"{script}; dispatchEvent(new Event('poll'))", CACHE_MS)
            return None

        return self.wait_for_condition(refreshed, f"{text!r} in {selector}")

    def click(self, selector: str) -> None:
        """Click the first matching element as soon as it is visible and accepts input."""

        def clicked() -> bool:
            try:
                for element in self.browser.find_elements(By.CSS_SELECTOR, selector):
                    if element.is_displayed() and element.get_dom_attribute("aria-disabled") != "true":
                        element.click()
                        return True
            except StaleElementReferenceException:  # the page was redrawn
                pass
            return False

        self.wait_for_condition(clicked, f"{selector} to be clickable")

    def follow_link(self, address: str, within: str = "main") -> None:
        """Click the first link whose address starts with `address`."""
        self.click(f'{within} a[href^="{address}"]')

    def type(self, selector: str, text: str) -> None:
        self.wait_for(selector)
        self.browser.find_element(By.CSS_SELECTOR, selector).send_keys(text)

    def press(self, key: str) -> None:
        webdriver.ActionChains(self.browser).send_keys(getattr(Keys, key)).perform()

    def sign_in(self, secret: str) -> None:
        """Enter a token, and wait until the page has been reloaded with it."""
        self.type("input[name=secret]", secret)
        self.run_script("window.isOldPage = true")
        self.press("ENTER")
        self.wait_for_condition(lambda: not self.run_script("return window.isOldPage"), "the reload")

    def submit(self, reason: str, form: str = "form") -> None:
        """Submit a form of the dialog with a reason, and wait until the dialog shows the outcome or closes."""
        self.type(f"{DIALOG} {form} input[name=reason]", reason)
        self.click(f"{DIALOG} {form} button")
        self.wait_for_condition(lambda: self.count(f"{DIALOG} .feedback") or not self.count(DIALOG), "the outcome")

    @contextmanager
    def disconnected(self) -> Iterator[None]:
        """Take the browser offline for the duration of the context."""
        conditions = {"latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}
        run_command = self.browser.execute_cdp_cmd
        run_command("Network.enable", {})
        run_command("Network.emulateNetworkConditions", {"offline": True, **conditions})
        try:
            yield
        finally:
            run_command("Network.emulateNetworkConditions", {"offline": False, **conditions})
            run_command("Network.disable", {})

    def console_messages(self) -> list[str]:
        """Return what the browser has logged since the last call."""
        return [entry["message"] for entry in self.browser.get_log("browser")]


def numbers(text: str) -> list[float]:
    """Extract the standalone numbers from a text, ignoring digits in names such as `gpu-1`."""
    return [float(match.replace(",", "")) for match in re.findall(r"(?<![\w.,-])\d[\d,]*(?:\.\d+)?(?!\w)", text)]
