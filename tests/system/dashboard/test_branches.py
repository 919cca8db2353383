"""Tests of experiment branches in the dashboard: their results, their actions, and their grouping by game."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from selenium import webdriver

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.schema.branches import BranchStatus
from statemachine.settings.machines import Machine
from tests.simulation.scheduling.experiments import BRANCH, PARENT, Experiment
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.fleet import Fleet
from tests.support.http_server import serve_app
from tests.support.state_machine import change_setting
from tests.system.dashboard.page import Page

GAME = "connect4_2p"
SLOW = f"{GAME}.slow"
RATE = "training.stage.params.learning_rate"


@pytest.fixture
def fleet() -> Fleet:
    """Provide a simulated fleet in which every game has a champion."""
    simulation = Fleet(peers=4)
    while len(simulation.state.index.champions) < 3:
        simulation.run_round()
    return simulation


@pytest.fixture
def url(fleet: Fleet, browser: webdriver.Chrome, tmp_path: Path) -> Iterator[str]:
    voter = FakeVoter("a", tmp_path)
    voter.adopt(fleet.machine)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:
        yield url
        browser.get("about:blank")


@pytest.fixture
def empty_page(services: Services) -> Iterator[str]:
    """Provide a page from which scripts can import individual modules without starting the dashboard."""
    with serve_app(create_app(services)) as url:
        yield f"{url}/health"


def start(url: str, name: str, **fields: Any) -> None:
    body = {"parent": GAME, "name": name, "changes": {RATE: 3e-4}, **fields}
    httpx.post(f"{url}/branches/start", json=body).raise_for_status()


def test_branch_can_be_taken_over_taken_back_and_ended(page: Page, url: str, fleet: Fleet) -> None:
    page.open(f"{url}/#branches")
    page.wait_for_text("ringrift-node branch start", "#branches")
    start(url, "slow", gpu_hours=40)
    for _ in range(40):
        fleet.run_round()
    page.open(f"{url}/?again#branches/{GAME}")
    page.wait_for_text("slow", "h1")
    assert page.run_script("return document.querySelector('#branches .runs progress').max") == 40
    assert f"{RATE}\t0.0003\t0.004" in page.text(".differs")
    curves = page.run_script("return document.querySelector('#branches .chart').textContent")
    assert all(name in curves for name in ("slow", GAME))
    assert page.run_script("return document.querySelectorAll('#branches .chart .band').length") == 2
    entered_reason = "it was tried"
    for action, status, reason in (
        ("take-over", BranchStatus.TAKEN_OVER, entered_reason),
        ("take-back", BranchStatus.RUNNING, ""),
        ("end", BranchStatus.CANCELLED, entered_reason),
    ):
        page.follow_link(f"#branch/{action}/{GAME}/slow")
        page.submit(entered_reason)
        assert (fleet.state.branches[SLOW].status, fleet.state.branches[SLOW].reason) == (status, reason)
        page.press("ESCAPE")
    assert page.console_messages() == []


def test_a_finished_branch_shows_the_verdict_and_the_costs_of_the_command_line(page: Page, tmp_path: Path) -> None:
    experiment = Experiment(gain=150)
    (node,) = experiment.add_nodes(1, slots=4)
    experiment.apply(change_setting(f"machine/{node}", Machine(cents=4_000)))
    experiment.run(200)
    experiment.start_branch({RATE: '"3e-4"'}, budget_s=300)
    experiment.run_until(lambda: experiment.read_outcome().test and experiment.read_outcome().verdict)
    experiment.run(300)
    voter = FakeVoter("a", tmp_path)
    voter.adopt(experiment.machine)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:
        command = [sys.executable, "-m", "ringrift_cluster", "branch", "show", PARENT, "other", "--api", url]
        lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
        page.open(f"{url}/#branches/{PARENT}/other")
        page.wait_for_text("better", ".verdict")
        assert "verdict: better" in lines
        assert "99 % confidence" in page.text("#branches")
        printed_rows = [line for line in lines if line.split()[0] in (BRANCH, PARENT)]
        shown_usage = page.texts("#branches .runs tbody td:nth-child(2)")
        for printed, shown in zip(printed_rows, shown_usage, strict=True):
            hours, *_, cost = map(float, re.findall(r"\d+\.\d+", shown))
            assert {hours, cost} <= set(map(float, re.findall(r"\d+\.\d+", printed)))
            assert (hours, cost) == pytest.approx((300 / 3_600, 10 * 300 / 3_600), rel=0.25)

        change = {"parent": PARENT, "name": "other", "reason": "it won"}
        for action in ("take-over", "take-back"):
            httpx.post(f"{url}/branches/{action}", json=change).raise_for_status()
            page.open(f"{url}/?{action}#branches/{PARENT}/other")
            page.wait_for(".runs a[href^='#model']")
            assert page.text("h1").startswith(page.text(".runs a[href^='#model']") + " of other ")

        champion = experiment.state.index.champions[BRANCH]
        for address in (f"#test/{champion}", f"#cup/{BRANCH}"):
            page.open(f"{url}/?{len(address)}{address}")
            page.wait_for(".test-form")
            assert page.run_script("return document.querySelector('.test-form [name=config]').value") == PARENT
            assert BRANCH not in page.texts(".test-form [name=config] option")
        assert "other/g" in page.run_script("return document.querySelector('.test-form [name=players]').value")
        page.browser.get("about:blank")


def test_a_branch_without_a_verdict_says_why_and_offers_no_promotion(page: Page, url: str) -> None:
    for name in ("slow", "other", "brief"):
        start(url, name)
    httpx.post(f"{url}/branches/end", json={"parent": GAME, "name": "brief", "reason": "typo"}).raise_for_status()
    page.open(f"{url}/#branches/{GAME}/brief")
    page.wait_for_text("trained no model", ".verdict")
    assert page.count("a[href*=take-over]") == 0
    page.open(f"{url}/?other#branch/take-over/{GAME}/other")
    page.submit("it was tried")
    page.wait_for_text(SLOW, "dialog .feedback")
    assert "not available" not in page.text("dialog")
    page.open(f"{url}/?slow#branches/{GAME}/slow")
    page.wait_for_text(f"{GAME}.other", ".verdict")
    assert ", then 0.0003" in page.text(".differs")
    assert page.console_messages() == []


def test_a_curve_ends_with_the_machine_time_of_its_run(page: Page, empty_page: str) -> None:
    page.open(empty_page)
    script = """
    const [done] = arguments
    const modules = ['axes', 'chart'].map((name) => import(`./dashboard/${name}.js`))
    Promise.all(modules).then(([{ STEP_AXIS }, { chart }]) => {
      const line = (until) => ({ name: 'a', stepped: true, until, points: [{ x: 0, y: 1 }, { x: 2, y: 3 }] })
      const drawn = chart([line(5), line(undefined)], { from: 0, to: 10, width: 1066, xAxis: STEP_AXIS })
      const paths = [...drawn.querySelectorAll('.series')]
      done(paths.map((path) => path.getAttribute('d').split('L').at(-1).split(' ')[0]))
    })
    """
    assert page.browser.execute_async_script(script) == ["556.0", "1056.0"]


def test_population_shows_its_members_and_rounds(page: Page, url: str, fleet: Fleet) -> None:
    body = {"parent": GAME, "name": "rates", "vary": {RATE: "1e-4..1e-2,log"}, "size": 3, "gpu_hours": 0.1}
    httpx.post(f"{url}/branches/population", json=body).raise_for_status()
    while not fleet.state.populations[f"{GAME}.rates"].rounds:
        fleet.run_round()
    page.open(f"{url}/#branches/{GAME}/rates")
    page.wait_for_text("1e-4..1e-2,log", "#branches")
    assert page.count("#branches .card:not(.runs) tbody tr") == 1, "one round"
    assert "rates-3" in page.text("#branches .runs")


def test_branch_is_never_listed_as_a_separate_game(page: Page, url: str, fleet: Fleet) -> None:
    for name in ("slow", "slower"):
        start(url, name)
    for _ in range(40):
        fleet.run_round()
    assert SLOW in fleet.state.index.champions
    page.open(url)
    page.wait_for("#cost table")
    assert re.search(r"\b(three|3)\b", page.text("h1"), re.IGNORECASE), "the number of games"
    assert SLOW not in page.texts(".config-card h2 a")
    assert page.count(f'.config-card[data-config="{GAME}"] li[data-config]') == 2
    link = f'a[href="#branches/{GAME}"]'
    assert page.numbers(f".config-card {link}") == [2]
    assert page.count(f"#cost {link}") == 1
    assert SLOW not in page.text("#cost")
    page.click(f".config-card {link}")
    page.wait_for_condition(
        lambda: sorted(page.texts(".branch > div > a > strong")) == ["slow", "slower"], "both branches"
    )
    page.open(f"{url}/?games#games")
    page.wait_for_text(GAME, "#games .choices")
    assert SLOW not in page.text("#games .choices")
    page.open(f"{url}/?game#config/{GAME}")
    page.wait_for_text("2", f"#config {link}")
    page.open(f"{url}/?branch#config/{SLOW}")
    page.wait_for_text(GAME, f"#config {link}")


def test_default_config_to_play_is_not_a_branch(page: Page, empty_page: str) -> None:
    """A branch appears in the status totals when it starts, which can be before its parent appears there."""
    page.open(empty_page)
    script = """
    const [done] = arguments
    Promise.all([import('./dashboard/polling.js'), import('./dashboard/play.js')]).then(([{ store }, { play }]) => {
      const bodies = []
      window.fetch = (path, options) => { bodies.push(options?.body ?? ''); return new Promise(() => {}) }
      store.rights = { grants: ['submit'] }
      store.status = { totals: { 'a.x': {}, b: {} }, branches: { 'a.x': { parent: 'a', name: 'x', running: true } } }
      play.load('')
      setTimeout(() => done(bodies.filter(Boolean).map((body) => JSON.parse(body).config)))
    })
    """
    assert page.browser.execute_async_script(script) == ["b"]


def test_heading_claims_no_more_than_the_comparisons_show(page: Page, empty_page: str) -> None:
    page.open(empty_page)
    script = """
    const [branches, done] = arguments
    import('./dashboard/branches.js').then(({ branchesHeading }) => {
      done([branchesHeading(branches, '')].flat().join(''))
    })
    """

    def heading(*comparisons: tuple[str, str, int, str]) -> str:
        rows = [
            {"readings": [{"about": about, "verdict": verdict, "low": low, "sentence": sentence}], "next": ""}
            for about, verdict, low, sentence in comparisons
        ]
        return str(page.browser.execute_async_script(script, rows))

    champion = ("champions", "better", 300, "champion (+400). More.")
    fast = ("settings", "better", 35, "fast (+130).")
    faster = ("settings", "better", 50, "faster (+99).")
    worse = ("settings", "worse", -90, "slow (-60).")
    undecided = ("settings", "undecided", -55, "unclear (+40). More.")
    assert heading(champion) == "champion (+400)"
    assert heading(undecided) == "unclear (+40)"
    assert heading(worse, fast, faster) == "faster (+99)", "the highest lower bound wins"
    assert heading(champion, undecided) == heading(undecided, undecided), "a single run is inconclusive"
    assert len({heading(), heading(undecided, undecided), heading(worse, worse)}) == 3


def test_branches_are_grouped_by_parent_regardless_of_their_names(page: Page, empty_page: str) -> None:
    page.open(empty_page)
    script = """
    const [rows, branches, done] = arguments
    import('./dashboard/branch_groups.js').then(({ branchNames, groupByGame }) => done([
      groupByGame(rows, branches).map((group) => [group.game, group.branches, group.rows.length]),
      branchNames('a', branches)]))
    """
    branches = {
        "a.x": {"parent": "a", "name": "x", "running": False},
        "a.x-2": {"parent": "a", "name": "x", "running": True},
        "a.y": {"parent": "a", "name": "y", "running": False},
    }
    rows = [{"config": name} for name in ("a.x", "b", "a", "a.x-2", "a.z", "constructor", "")]
    groups, names = page.browser.execute_async_script(script, rows, branches)
    assert groups == [
        ["a", False, 1], ["a", True, 2], ["b", False, 1], ["a.z", False, 1], ["constructor", False, 1], ["", False, 1]
    ]  # fmt: skip
    assert names == {"running": ["x"], "finished": ["y"]}
