"""The form that starts A/B tests, gating tests and tournaments, and the dialog that cancels a test."""

from __future__ import annotations

from collections.abc import Iterator

import httpx
import pytest
from msgspec.structs import replace
from selenium import webdriver
from selenium.webdriver.support.select import Select

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.plans import OneSidedSprt
from statemachine.commands.work import AddWork
from statemachine.schema.plans import PlanStatus
from statemachine.settings.game_configs import Stage
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Format
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, DIGEST
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import change_setting
from tests.system.dashboard.page import DIALOG, Page, numbers

pytestmark = pytest.mark.long("test-dashboard")

OLD, NEW = ProjectVersion("0a" * 32, commit="a1" * 20), ProjectVersion("0b" * 32, commit="b2" * 20)
MARKUP = "<b>bold</b>"
START = ".test-form footer button"
#: Lets the first request to start a test reach the node, but loses its response.
LOSE_FIRST_RESPONSE = """
const real = fetch
window.fetch = async (path, options) => {
  const response = await real(path, options)
  if (options.method !== 'POST') return response
  window.fetch = real
  throw new TypeError('connection lost')
}
"""


@pytest.fixture
def url(services: Services, replica: MemoryReplica, browser: webdriver.Chrome) -> Iterator[str]:
    """Serve a config that trains models, and the config `tak`, which compares two versions of an engine."""
    config, stage = replica.live_state().configs()[CONFIG], Stage(template="referee", params={"tc": "10+0.1"})
    config = replace(config, gate=replace(config.gate, stage=stage), evaluation_only=True, enabled=False)
    replica.commit_commands(
        change_setting("project/engine", ProjectVersions((OLD, NEW), OLD.digest)),
        change_setting("template/referee", Template(("referee", "{tree_a}", "{tree_b}", "{tc}"), project="engine")),
        change_setting("config/tak", config),
    )
    with serve_app(create_app(services)) as url:
        yield url
        browser.get("about:blank")


def choose(page: Page, name: str, value: str) -> None:
    selector = f"{DIALOG} select[name={name}]"
    page.wait_for(selector)
    Select(page.browser.find_element("css selector", selector)).select_by_value(value)


def fill(page: Page, name: str, text: str) -> None:
    selector = f"{DIALOG} input[name='{name}']"
    page.wait_for(selector)
    page.browser.find_element("css selector", selector).clear()
    page.type(selector, text)


def test_two_code_versions_are_tested_with_sprt_bounds_and_conditions(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    page.open(f"{url}/#tests")
    page.follow_link("#new-test")
    page.click("label:has([value=sprt])")
    fill(page, "elo0", "-1.75")
    choose(page, "config", "tak")
    page.wait_for("[name='param tc']")
    assert not page.count("[name=kind][value=gating]")
    fill(page, "elo1", "0.25")
    choose(page, "scale", "normalized")
    fill(page, "description", MARKUP)
    page.click(f"{DIALOG} summary")
    fill(page, "param tc", "60+0.6")
    page.click(START)
    assert "60+0.6" in page.wait_for("#abtest #conditions")
    (plan,) = replica.machine.state.plans.values()
    assert plan.sprt == OneSidedSprt(-1_750, 250, True, 50, 50)
    expected = httpx.get(f"{url}/tests/{plan.spec.plan}").json()
    assert (expected["name_a"], expected["name_b"]) == (f"git:{NEW.revision(10)}", f"git:{OLD.revision(10)}")
    for field in ("name", "test_id", "name_a", "name_b", "summary", "description"):
        assert expected[field] in page.text("main")
    page.follow_link("#tests", "nav")
    assert "tc=60+0.6" in page.wait_for_text(MARKUP, "#test-list")
    assert not page.count("b")


def test_an_error_keeps_the_input_and_repeated_submissions_start_one_test(
    page: Page, url: str, replica: MemoryReplica
) -> None:
    page.open(f"{url}/#test/{DIGEST}/{CHAMPION}")
    page.click("label:has([value=fixed])")
    fill(page, "fixed_games", "60")
    choose(page, "b", "other")
    fill(page, "b_other", "g77")
    page.click(START)
    page.wait_for_text("g77", ".form-error")
    assert not replica.machine.state.plans
    fill(page, "b_other", "random")
    page.run_script(LOSE_FIRST_RESPONSE)
    page.click(START)
    page.wait_for_text(url.removeprefix("http://"), ".form-error")
    page.run_script("const button = document.querySelector(arguments[0]); button.click(); button.click()", START)
    page.wait_for("#abtest #verdict")
    (plan,) = replica.machine.state.plans.values()
    assert (plan.spec.format, plan.spec.games, plan.spec.players[1]) == (Format.FIXED, 60, "random")

    page.run_script("location.hash = arguments[0]", f"#test/{DIGEST}/{CHAMPION}")
    page.click(START)
    page.wait_for_condition(lambda: len(replica.machine.state.plans) == 2, "a reopened form to start another test")


@pytest.mark.parametrize("length", ["0", "3"])
def test_a_gating_test_has_the_stated_length_and_is_started_by_keyboard(
    page: Page, url: str, replica: MemoryReplica, length: str
) -> None:
    page.open(f"{url}/#test/{DIGEST}")
    page.wait_for(".test-form")
    page.run_script("document.querySelector('dialog [name=config]').focus()")
    page.press("TAB")
    page.press("ARROW_RIGHT")
    assert page.run_script("return document.activeElement.value") == "gating", "redrawing keeps the focus"
    choose(page, "gating_length", length)
    stated_games = numbers(page.texts("[name=gating_length] :checked")[0])
    page.type(f"{DIALOG} [name=description]", "after the fix")
    page.press("ENTER")
    page.wait_for("#gating #verdict")
    *_, test = replica.machine.state.gauntlets.values()
    assert (test.spec.candidate, [test.spec.cap_games]) == (DIGEST, stated_games)
    assert any("after the fix" in str(event.detail) for event in replica.live_state().events.values())


def test_a_tournament_is_started_listed_and_cancelled(page: Page, url: str, replica: MemoryReplica) -> None:
    page.open(f"{url}/#config/{CONFIG}")
    page.follow_link("#cup/")
    fill(page, "players", "g2, champion, random")
    fill(page, "description", "who is best?")
    page.click(START)
    page.wait_for_text("who is best?", f"{DIALOG} h2")
    page.submit("wrong players")
    (plan,) = replica.machine.state.plans.values()
    assert (len(plan.spec.players), plan.status) == (3, PlanStatus.CANCELLED)
    page.open(f"{url}/#tests?kind=tournament")
    page.wait_for("#tournaments [data-state=cancelled]")


def test_cancelling_a_test_names_the_test_and_counts_its_work(page: Page, url: str, replica: MemoryReplica) -> None:
    replica.commit_commands(*(AddWork(f"e-{n}", "evaluation", CONFIG, gauntlet="g-0") for n in range(3)))
    page.open(f"{url}/#gating/g-0")
    page.follow_link("#cancel-test/")
    text = page.wait_for_text(f"{CONFIG}/g-0", f"{DIALOG} .lead")
    assert numbers(text) == [3, 0], "queued work items and played games"
    page.submit("wrong opponent")
    page.wait_for("h1 [data-state=cancelled]")
    assert "wrong opponent" in page.text("#verdict")
    assert not page.count('main a[href^="#cancel-test/"]')
