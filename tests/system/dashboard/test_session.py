"""The sign-in, changed and revoked tokens, and the actions that each scope is offered."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from selenium import webdriver

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.tokens import RevokeToken
from statemachine.commands.work import CancelWork, RunCommand
from tests.ringrift_cluster.api.conftest import CONFIG, DIGEST
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.waiting import wait_until
from tests.system.cluster.test_transfer_matrix import run_cluster
from tests.system.dashboard.page import DIALOG, Page

long = pytest.mark.long("test-dashboard")


@pytest.fixture
def url(guarded: Services, browser: webdriver.Chrome) -> Iterator[str]:
    with serve_app(create_app(guarded)) as url:
        yield url
        browser.get("about:blank")


def test_a_link_survives_the_sign_in_and_a_revoked_token_clears_the_page(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    page.open(f"{url}/#work/sp-9")
    page.sign_in(" “read-secret” ")
    page.wait_for_text("sp-9", f"{DIALOG} h2")
    assert page.run_script("return [sessionStorage.length, localStorage.getItem('ringrift-token')]") == [1, None]
    replica.commit_commands(RevokeToken("read", "leaked"))
    page.refresh_until("revoked", "#sign-in")
    document_text = page.run_script("return document.documentElement.textContent")
    assert [name for name in ("sp-9", CONFIG) if name in document_text] == []
    assert page.run_script("return location.hash") == "#work/sp-9"


@long
def test_an_unusable_token_can_be_replaced_and_a_removed_token_clears_the_page(page: Page, url: str) -> None:
    page.open(f"{url}/#jobs?status=failed")
    page.type("input[name=secret]", "read–secret\n")
    assert page.count("input[name=secret]:invalid")
    assert page.run_script("return sessionStorage.length") == 0
    page.browser.refresh()
    for secret in ("wrong", "node-secret"):
        page.sign_in(secret)
        page.wait_for("#sign-in .bad")
    page.sign_in("admin-secret")
    page.follow_link("#token", "#controls")
    page.click(f"{DIALOG} button[name=remove]")
    page.wait_for("#sign-in")
    assert (page.text("#foot"), page.run_script("return location.hash")) == ("", "#jobs?status=failed")


@long
@pytest.mark.parametrize("scope", ["read", "submit", "admin"])
def test_a_dialog_offers_its_action_only_if_the_node_permits_it(
    page: Page, url: str, replica: MemoryReplica, scope: str
) -> None:
    replica.commit_commands(
        RunCommand(work="hello", argv=("true",), timeout_ms=60_000), CancelWork("hello", "not needed")
    )
    admin_dialogs = ("pause", f"pause-config/{CONFIG}", "drain/gpu-1", f"keep/{DIGEST}", f"promote/{DIGEST}")
    dialogs = ("dismiss/sp-9", "work/sp-9", "stop/sp-0.1", "work/hello", *admin_dialogs)
    page.open(f"{url}/#queue")
    page.sign_in(f"{scope}-secret")
    page.wait_for_text("sp-9", "#work-items")
    assert bool(page.count("a[href='#pause']")) == (scope == "admin")
    offered = []
    for address in dialogs:
        page.run_script("location.hash = arguments[0]", address)
        page.wait_for(f"{DIALOG} :is(form, .missing-scope)")
        if page.count(f"{DIALOG} form"):
            offered.append(address)
        page.press("ESCAPE")
    assert tuple(offered) == {"read": (), "submit": dialogs[:3], "admin": dialogs}[scope]


@long
@pytest.mark.cluster
def test_a_command_is_stopped_over_tls_with_a_token(page: Page, tmp_path: Path) -> None:
    with run_cluster(tmp_path, ("voter", "follower"), tokens=True, tls=True) as cluster:
        voter = cluster.voter
        secret = voter.post("/tokens", {"name": "ada", "scope": "submit"}).json()["secret"]
        voter.post("/commands", {"work_id": "nap", "argv": ["sh", "-c", "echo asleep; sleep 600"]}).raise_for_status()
        wait_until(lambda: voter.get("/work/nap")["work"]["status"] == "running", "the command to start")
        follower_url = f"https://127.0.0.1:{cluster.nodes['follower'].port}"
        # Importing the cluster's CA into the browser would need the NSS tools.
        page.browser.execute_cdp_cmd("Security.setIgnoreCertificateErrors", {"ignore": True})
        try:
            page.open(f"{follower_url}/#job/nap.1")
            page.sign_in(secret)
            page.wait_for_text("asleep", "#log-stdout pre")
            page.follow_link("#stop/")
            page.submit("not needed")
            page.follow_link("#work/nap")
            page.wait_for(f"{DIALOG} h2 [data-state=failed]")
            assert voter.get("/work/nap")["work"]["grants"] == 1
            voter.post("/tokens/revoke", {"name": "ada", "reason": "left"}).raise_for_status()
            page.refresh_until("revoked", "#sign-in")
        finally:
            page.browser.execute_cdp_cmd("Security.setIgnoreCertificateErrors", {"ignore": False})
