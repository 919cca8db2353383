"""Tests of the home page: the headline, and the pipeline of each config."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from msgspec import structs

from ringrift_cluster.api.app import create_app
from ringrift_cluster.controllers.training.manual_promotions import list_withheld_candidates
from statemachine.commands.peers import DrainPeer, RecordHeartbeats
from statemachine.settings import Controller
from statemachine.types import Beat, Gpu
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.fleet import Fleet
from tests.support.growth import ATTEMPT, KEY, GrowingFleet
from tests.support.http_server import serve_app
from tests.support.stage_states import fail_job, fail_training_permanently, report_steps, run_until_job
from tests.support.state_machine import change_setting
from tests.system.dashboard.page import DIALOG, Page
from tests.system.dashboard.test_operations import AXE, FIND_VIOLATIONS

pytestmark = pytest.mark.long("test-dashboard")

CONFIG = "connect4_2p"
CARD = f'.config-card[data-config="{CONFIG}"]'
NODE = "node-0"
MARKUP = "<b>KeyError</b>"


@pytest.fixture
def fleet(request: pytest.FixtureRequest) -> Fleet:
    """Provide the cluster that the test's parameter builds. By default, a config has been promoted once."""
    if hasattr(request, "param"):
        simulation: Fleet = request.param()
        return simulation
    simulation = Fleet(peers=1, slots=8)
    while CONFIG not in simulation.state.totals or simulation.state.totals[CONFIG].promotions < 2:
        simulation.run_round()
    return simulation


@pytest.fixture
def url(page: Page, fleet: Fleet, tmp_path: Path) -> Iterator[str]:
    voter = FakeVoter(NODE, tmp_path)
    voter.adopt(fleet.machine)
    voter.reported_status = replace(voter.reported_status, voters=(NODE,), voters_heard=(NODE,))
    with serve_app(create_app(build_services(voter, {NODE: "http://127.0.0.1:1"}))) as url:
        yield url
        page.open("about:blank")


def wait_for_stage(page: Page, stage: str, state: str) -> str:
    return page.refresh_until(state, f"{CARD} [data-stage={stage}]")


def read_tone(page: Page) -> str:
    return str(page.run_script("return document.querySelector('#headline').dataset.tone"))


def find_violations(page: Page) -> list[str]:
    page.run_script(AXE.read_text())
    return list(page.browser.execute_async_script(FIND_VIOLATIONS))


def test_a_config_in_lockstep_that_leaves_machines_idle_shows_the_command(page: Page, url: str, fleet: Fleet) -> None:
    config = fleet.state.stored_configs[CONFIG]
    lockstep_config = structs.replace(config, training=structs.replace(config.training, pacing="lockstep"))
    fleet.apply(change_setting(f"config/{CONFIG}", lockstep_config))
    page.open(url)
    assert "pacing=independent" in page.wait_for(f"{CARD} [data-bottleneck=lockstep]")
    shares = page.numbers(f"{CARD} [data-bottleneck] .dim")
    assert sum(shares) == pytest.approx(100, abs=1)
    assert find_violations(page) == []


def test_the_headline_follows_training_from_progress_to_failure(page: Page, url: str, fleet: Fleet) -> None:
    job = run_until_job(fleet, f"training-{CONFIG}-")
    report_steps(fleet, job, 30, 120)
    page.open(url)
    wait_for_stage(page, "training", "running")
    assert page.run_script(f"return document.querySelector('{CARD} [data-stage=training] progress').position") == 0.25
    assert page.count(f"{CARD} .chart .series") == page.count(f"{CARD} .recent-game") == 1
    assert read_tone(page) == ""

    fail_job(fleet, job, MARKUP)
    assert MARKUP in wait_for_stage(page, "training", "retrying")
    assert (read_tone(page), page.count("#needs")) == ("warning", 0)
    assert CONFIG in page.text("h1")
    run_until_job(fleet, job.work)
    (row,) = httpx.get(f"{url}/overview?config={CONFIG}").json()["configs"]
    assert (row["state"], row["detail"]) == ("failing", MARKUP), "`status` also reports the retry while it runs"

    fail_training_permanently(fleet, CONFIG, MARKUP)
    wait_for_stage(page, "training", "failing")
    (row,) = httpx.get(f"{url}/overview?config={CONFIG}").json()["configs"]
    assert row["activity"] in page.text(CARD), "the words of `status`"
    assert (read_tone(page), page.count("main b")) == ("bad", 0)
    assert CONFIG in page.text("h1")
    assert CONFIG in page.wait_for("#needs strong")
    assert find_violations(page) == []
    page.follow_link("#job/", f"{CARD} [data-stage=training]")
    page.wait_for_text(MARKUP, "#job .error")


def test_alerts_about_one_node_are_grouped(page: Page, url: str, fleet: Fleet) -> None:
    node = fleet.state.peers[NODE]
    facts = structs.replace(node.facts, not_ready="low disk", gpus=(Gpu("GPU-0", "L4", 1 << 30, fault="xid 79"),))
    fleet.apply(RecordHeartbeats((Beat(NODE, node.incarnation, facts=facts),)))
    page.open(url)
    assert NODE in page.wait_for("#needs .alert-group > p")
    assert page.count("#needs .alert-group .alert") == 2
    assert find_violations(page) == []


def test_blocked_work_is_in_the_headline_with_its_reason_on_the_card(page: Page, url: str, fleet: Fleet) -> None:
    fleet.apply(DrainPeer(peer=NODE, drain=True, reason="new cables"))
    fleet.run_policies()
    page.open(url)
    page.wait_for_text("new cables", f"{CARD} .stage:has([data-state=blocked])")
    assert read_tone(page) == "warning"
    assert "blocked" in page.text("h1")


@pytest.mark.parametrize("path", ["overview", "status"])
def test_outdated_data_is_not_reported_as_progress(page: Page, url: str, path: str) -> None:
    page.open(url)
    progress = page.wait_for("#headline h1")
    page.run_script(
        "const real = fetch, failing = arguments[0]; window.fetch = async (path, options) => "
        "(path.startsWith(failing) ? Response.json({ detail: 'overloaded' }, { status: 503 }) : real(path, options))",
        path,
    )
    page.refresh_until("overloaded", "body")
    assert progress not in page.text("#headline")
    assert (read_tone(page), page.count(f"{CARD} .stage")) == ("warning", 3)


def test_a_new_champion_appears_together_with_its_rating(page: Page, url: str, fleet: Fleet) -> None:
    page.open(url)
    page.wait_for(f"{CARD} .rating")
    promotions = fleet.state.totals[CONFIG].promotions
    while fleet.state.totals[CONFIG].promotions == promotions:
        fleet.run_round()
    (row,) = httpx.get(f"{url}/overview?config={CONFIG}").json()["configs"]
    # After ten seconds the pipelines are due for a refresh, but the ratings are not.
    page.run_script("const now = Date.now; Date.now = () => now() + 10_000; dispatchEvent(new Event('poll'))")
    page.wait_for(f'{CARD} > header a[href$="{row["champion_digest"]}"]')
    assert page.numbers(f"{CARD} .rating strong") == [pytest.approx(row["elo"], abs=1)]


def test_selecting_the_current_view_again_keeps_the_navigation_on_the_screen(page: Page, url: str) -> None:
    page.open(f"{url}#strength")
    page.wait_for(CARD)
    page.run_script("document.body.style.minHeight = '300vh'")
    page.click("#views [aria-current]")
    assert page.run_script("return scrollY") == 0


def test_a_config_is_paused_and_resumed_without_a_reason(page: Page, url: str, fleet: Fleet) -> None:
    page.open(url)
    page.follow_link("#pause-config/", CARD)
    page.click(f"{DIALOG} form button")
    page.wait_for(f"{CARD} h2 [data-state=paused]")
    assert fleet.state.paused_configs == {CONFIG}
    assert not page.count(f"{CARD} [data-state=running]")
    assert CONFIG in page.text("#headline p")
    page.wait_for(f"{DIALOG} form:not(:has(input))")
    page.click(f"{DIALOG} form button")
    page.wait_for(f"{CARD} h2 .badge:not([data-state=paused])")
    assert not fleet.state.paused_configs


@pytest.mark.parametrize("count", [5, 30])
def test_the_failing_config_comes_first(page: Page, url: str, fleet: Fleet, count: int) -> None:
    fail_training_permanently(fleet, CONFIG, "no lr")
    config = fleet.state.configs()[CONFIG]
    fleet.apply(*(change_setting(f"config/a{number}", config) for number in range(count - len(fleet.state.configs()))))
    page.open(url)
    page.wait_for(f"#needs + {CARD}")
    assert page.count(".config-card, #other-configs tbody tr") == count
    assert page.count("[data-stage] .badge, #other-configs .badge") == 3 * count
    assert find_violations(page) == []


@pytest.mark.parametrize("other_count", [0, 8])
def test_a_manual_promotion_is_shown_with_its_command(page: Page, url: str, fleet: Fleet, other_count: int) -> None:
    fleet.apply(change_setting("controller/promotion", Controller(enabled=False)))
    while not list_withheld_candidates(fleet.state, CONFIG):
        fleet.run_round()
    config = fleet.state.configs()[CONFIG]
    fleet.apply(*(change_setting(f"config/a{number}", config) for number in range(other_count)))
    page.open(url)
    page.wait_for_text(f"models promote {CONFIG}", "#other-configs" if other_count else CARD)
    assert find_violations(page) == []


@pytest.mark.parametrize("fleet", [GrowingFleet], indirect=True)
def test_a_growth_attempt_is_listed_on_the_card_of_its_config(page: Page, url: str, fleet: GrowingFleet) -> None:
    fleet.run_until_attempt()
    page.open(url)
    page.wait_for(f'.config-card[data-config="{KEY}"] li[data-config="{ATTEMPT}"] .badge')
    assert page.count(".config-card") == 1


@pytest.mark.parametrize("fleet", [lambda: Fleet(peers=1, profile=None)], indirect=True)
def test_a_cluster_without_a_config_explains_how_to_create_one(page: Page, url: str) -> None:
    page.open(url)
    for command in ("train othello", "init", "fleet create"):
        page.wait_for_text(f"ringrift-node {command}", "#welcome")
    assert find_violations(page) == []
    assert page.console_messages() == []
