"""An action happens once, its result appears at once, and an open dialog recovers from a lost connection."""

from __future__ import annotations

import shlex
from hashlib import sha256
from typing import Any

import pytest

from ringrift_cluster.api.context import Services
from statemachine.commands.work import CancelWork, RunCommand
from statemachine.schema.work import WorkStatus
from tests.ringrift_cluster.api.conftest import CONFIG
from tests.support.memory_replica import MemoryReplica
from tests.system.dashboard.page import DIALOG, Page
from tests.system.dashboard.test_page import promote, url  # noqa: F401 - a fixture

# ruff: noqa: F811 - the imported fixture is a parameter

BUTTON = f"{DIALOG} button[name=action]"
READY_BUTTON = f"{BUTTON}[aria-disabled=false]"
#: Records the path of each write in `writes`. A write is sent only after `window.gate` has resolved.
RECORD_WRITES = """
const real = fetch
window.writes = []
window.fetch = async (path, options) => {
  if (options.method === 'POST') { writes.push(path); await window.gate }
  return real(path, options)
}
"""
long = pytest.mark.long("test-dashboard")


def click_with_count(page: Page, selector: str, count: int) -> None:
    """Send the click that a mouse reports as number `count` of a series, however much time has passed."""
    page.wait_for(selector)
    box: Any = page.run_script("return document.querySelector(arguments[0]).getBoundingClientRect()", selector)
    mouse = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2, "button": "left", "clickCount": count}
    for event_type in ("mousePressed", "mouseReleased"):
        page.browser.execute_cdp_cmd("Input.dispatchMouseEvent", {"type": event_type, **mouse})


def list_writes(page: Page) -> list[str]:
    return list(page.run_script("return writes"))


def test_a_double_click_on_cancel_does_not_retry(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#work/sp-9")
    page.wait_for(READY_BUTTON)
    page.run_script(RECORD_WRITES)
    click_with_count(page, BUTTON, 1)
    page.wait_for(f"{DIALOG} h2 [data-state=cancelled]")
    click_with_count(page, READY_BUTTON, 2)
    assert list_writes(page) == ["work/cancel"]
    click_with_count(page, BUTTON, 1)
    page.wait_for(f"{DIALOG} h2 [data-state=pending]")
    assert replica.live_state().work["sp-9"].status is WorkStatus.PENDING


@long
def test_a_double_click_on_a_link_does_not_confirm_or_close_its_dialog(page: Page, url: str) -> None:
    page.open(f"{url}/#node/gpu-1")
    page.run_script(RECORD_WRITES)
    click_with_count(page, "a[href='#drain/gpu-1']", 1)
    for selector in (READY_BUTTON, f"{DIALOG} header button", "a[href='#drain/gpu-1']"):
        click_with_count(page, selector, 2)
    assert (list_writes(page), page.count(DIALOG)) == ([], 1)


@long
def test_a_held_enter_key_submits_nothing(page: Page, url: str) -> None:
    page.open(f"{url}/#pause")
    page.wait_for(READY_BUTTON)
    page.run_script(RECORD_WRITES)
    page.type(f"{DIALOG} [name=reason]", "power work")
    for is_repeated, writes in ((True, []), (False, ["admin/pause"])):
        key = {"type": "keyDown", "key": "Enter", "text": "\r", "windowsVirtualKeyCode": 13, "autoRepeat": is_repeated}
        page.browser.execute_cdp_cmd("Input.dispatchKeyEvent", key)
        assert list_writes(page) == writes


@long
def test_a_running_action_is_not_repeated_and_then_updates_the_view(page: Page, url: str) -> None:
    page.open(f"{url}/#config/{CONFIG}")
    page.follow_link("#pause-config/")
    page.run_script(f"{RECORD_WRITES}; window.gate = new Promise((resolve) => {{ window.openGate = resolve }})")
    page.click(BUTTON)
    click_with_count(page, BUTTON, 1)
    assert list_writes(page) == ["configs/pause"]
    # Without timers and with a stopped clock, only the action can cause a reload.
    page.run_script(
        "const now = Date.now(); Date.now = () => now; const realTimeout = setTimeout;"
        "window.setTimeout = (call, ms) => (ms < 1000 ? realTimeout(call, ms) : 0);"
        "dispatchEvent(new Event('poll')); openGate()"
    )
    page.wait_for("#config h1 [data-state=paused]")


@long
def test_a_button_that_replaces_another_by_itself_ignores_an_immediate_click(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    page.open(f"{url}/#work/sp-9")
    page.wait_for(READY_BUTTON)
    page.run_script(RECORD_WRITES)
    click_when_replaced = """
    const dialog = document.querySelector('dialog'), old = dialog.querySelector('[name=action]')
    new MutationObserver((_, observer) => {
      if (old.isConnected) return
      observer.disconnect()
      dialog.querySelector('[name=action]').click()
    }).observe(dialog, { childList: true, subtree: true })
    """
    page.run_script(click_when_replaced)
    replica.commit_commands(CancelWork("sp-9", "by another user"))
    page.refresh_until("another user", DIALOG)
    assert list_writes(page) == []


@long
@pytest.mark.parametrize("address", ["#work/sp-9", f"#pause-config/{CONFIG}"])
def test_an_open_dialog_keeps_its_input_and_blocks_its_action_until_the_connection_returns(
    page: Page, url: str, address: str
) -> None:
    page.open(f"{url}/{address}")
    page.type(f"{DIALOG} [name=reason]", "typed before")
    page.run_script(RECORD_WRITES)
    with page.disconnected():
        page.run_script("dispatchEvent(new Event('poll'))")
        page.wait_for(f"{DIALOG} .outdated")
        click_with_count(page, BUTTON, 1)
    page.wait_for(READY_BUTTON)
    assert page.run_script("return document.querySelector('dialog [name=reason]').value") == "typed before"
    assert (list_writes(page), page.count(".outdated")) == ([], 0)


@long
def test_a_dialog_that_was_opened_without_a_connection_loads_when_it_returns(page: Page, url: str) -> None:
    page.open(f"{url}/#queue")
    page.wait_for("a[href='#pause']")
    with page.disconnected():
        page.follow_link("#pause")
        page.wait_for(f"{DIALOG} .bad")
    page.wait_for(READY_BUTTON)


@long
def test_a_work_item_shows_its_command_as_a_shell_would_need_it(page: Page, url: str, replica: MemoryReplica) -> None:
    argv = ("python", "-c", "print('a b')", "", "it's $HOME")
    replica.commit_commands(RunCommand(work="hello", argv=argv, timeout_ms=60_000))
    page.open(f"{url}/#work/hello")
    assert tuple(shlex.split(page.wait_for(f"{DIALOG} .command"))) == argv


@long
def test_a_model_is_downloaded_once_under_its_name(
    page: Page, url: str, services: Services, replica: MemoryReplica
) -> None:
    promote(replica, 2, sha256(b"weights").hexdigest())
    services.files.blobs.add(b"weights")
    page.open(f"{url}/#config/{CONFIG}")
    page.run_script("window.saved = []; HTMLAnchorElement.prototype.click = function () { saved.push(this.download) }")
    button = "#config .actions > button"
    click_with_count(page, button, 1)
    page.wait_for_condition(lambda: page.run_script("return saved"), "the download")
    click_with_count(page, f"{button}:not([aria-disabled])", 2)
    page.wait_for(f"{button}:not([aria-disabled])")
    (file_name,) = page.run_script("return saved")
    assert file_name.startswith(f"{CONFIG}-g3")
