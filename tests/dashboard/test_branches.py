"""Branches on the page: what they have come to, what may be done with them, and that they are no games of their own."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from selenium import webdriver

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.schema.branches import BranchStatus
from tests.dashboard.page import Page
from tests.support.feeding import Voter, services_of
from tests.support.fleet import Fleet
from tests.support.served import served

GAME = "connect4_2p"
SLOW = f"{GAME}.slow"
RATE = "training.stage.params.learning_rate"


@pytest.fixture
def fleet() -> Fleet:
    """Its games have champions."""
    made = Fleet(peers=4)
    while len(made.state.index.champions) < 3:
        made.turn()
    return made


@pytest.fixture
def url(fleet: Fleet, browser: webdriver.Chrome, tmp_path: Path) -> Iterator[str]:
    voter = Voter("a", tmp_path)
    voter.adopt(fleet.machine)
    with served(create_app(services_of(voter, {"a": "http://127.0.0.1:1"}))) as url:
        yield url
        browser.get("about:blank")


@pytest.fixture
def empty_page(services: Services) -> Iterator[str]:
    """A document from which scripts can import single modules of the dashboard without loading all of it."""
    with served(create_app(services)) as url:
        yield f"{url}/health"


def start(url: str, name: str, **more: Any) -> None:
    body = {"parent": GAME, "name": name, "changes": {RATE: 3e-4}, **more}
    httpx.post(f"{url}/branches/start", json=body).raise_for_status()


def test_a_branch_is_taken_over_and_back_and_ended_on_the_page(page: Page, url: str, fleet: Fleet) -> None:
    page.open(f"{url}/#branches")
    page.wait("ringrift-node branch start", "#branches")
    start(url, "slow", gpu_hours=40)
    for _ in range(40):
        fleet.turn()
    page.open(f"{url}/?again#branches/{GAME}")
    page.wait("slow", "h1")
    assert page.run("return document.querySelector('#branches .runs progress').max") == 40
    assert f"{RATE}\t0.0003\t0.004" in page.text(".differs")
    curves = page.run("return document.querySelector('#branches .chart').textContent")
    assert all(one in curves for one in ("slow", GAME))
    assert page.run("return document.querySelectorAll('#branches .chart .band').length") == 2
    why = "it was tried"
    for act, status, reason in (
        ("take-over", BranchStatus.TAKEN_OVER, why),
        ("take-back", BranchStatus.RUNNING, ""),
        ("end", BranchStatus.CANCELLED, why),
    ):
        page.follow(f"#branch/{act}/{GAME}/slow")
        page.submit(why)
        assert (fleet.state.branches[SLOW].status, fleet.state.branches[SLOW].reason) == (status, reason)
        page.press("ESCAPE")
    assert page.console_messages() == []


def test_a_curve_ends_with_the_machine_time_of_its_run(page: Page, empty_page: str) -> None:
    page.open(empty_page)
    script = """
    const [done] = arguments
    import('./dashboard/chart.js').then(({ HOURS, chart }) => {
      const line = (until) => ({ name: 'a', stepped: true, until, points: [{ x: 0, y: 1 }, { x: 2, y: 3 }] })
      const drawn = chart([line(5), line(undefined)], { from: 0, to: 10, width: 1066, along: HOURS })
      done([...drawn.querySelectorAll('.course')].map((one) => one.getAttribute('d').split('L').at(-1).split(' ')[0]))
    })
    """
    assert page.browser.execute_async_script(script) == ["556.0", "1056.0"]


def test_a_population_shows_its_members_and_who_went_on_from_whom(page: Page, url: str, fleet: Fleet) -> None:
    body = {"parent": GAME, "name": "rates", "vary": {RATE: "1e-4..1e-2,log"}, "size": 3, "gpu_hours": 0.1}
    httpx.post(f"{url}/branches/population", json=body).raise_for_status()
    while not fleet.state.populations[f"{GAME}.rates"].rounds:
        fleet.turn()
    page.open(f"{url}/#branches/{GAME}/rates")
    page.wait("1e-4..1e-2,log", "#branches")
    assert page.count("#branches .part:not(.runs) tbody tr") == 1, "one round"
    assert "rates-3" in page.text("#branches .runs")


def test_a_branch_is_no_game_of_its_own_anywhere(page: Page, url: str, fleet: Fleet) -> None:
    for name in ("slow", "slower"):
        start(url, name)
    for _ in range(40):
        fleet.turn()
    assert SLOW in fleet.state.index.champions
    page.open(url)
    page.wait_for("#cost table")
    assert re.search(r"\b(three|3)\b", page.text("h1"), re.IGNORECASE), "the number of games"
    assert SLOW not in page.run("return document.querySelector('#strength > .chart').textContent")
    link = f'a[href="#branches/{GAME}"]'
    assert page.numbers(f"#strength > p {link}") == [2]
    assert page.count(f"#cost {link}") == 1
    assert SLOW not in page.text("#cost")
    page.click(f"#strength > p {link}")
    page.until(lambda: sorted(page.texts(".branch > div > a > strong")) == ["slow", "slower"], "both branches")
    page.open(f"{url}/?games#games")
    page.wait(GAME, "#games .choices")
    assert SLOW not in page.text("#games .choices")
    page.open(f"{url}/?game#config/{GAME}")
    page.wait("2", f"#config {link}")
    page.open(f"{url}/?branch#config/{SLOW}")
    page.wait(GAME, f"#config {link}")


def test_who_names_no_game_plays_none_of_a_branch(page: Page, empty_page: str) -> None:
    """A branch has totals from its start, and its game only once it has learnt something."""
    page.open(empty_page)
    script = """
    const [done] = arguments
    Promise.all([import('./dashboard/reads.js'), import('./dashboard/play.js')]).then(([{ seen }, { play }]) => {
      const asked = []
      window.fetch = (path, options) => { asked.push(options?.body ?? ''); return new Promise(() => {}) }
      seen.rights = { grants: ['submit'] }
      seen.status = { totals: { 'a.x': {}, b: {} }, branches: { 'a.x': { parent: 'a', name: 'x', running: true } } }
      play.load('')
      setTimeout(() => done(asked.filter(Boolean).map((one) => JSON.parse(one).config)))
    })
    """
    assert page.browser.execute_async_script(script) == ["b"]


def test_the_heading_says_no_more_than_is_known(page: Page, empty_page: str) -> None:
    page.open(empty_page)
    script = """
    const [branches, done] = arguments
    import('./dashboard/branches.js').then(({ answer }) => done([answer(branches, '')].flat().join('')))
    """

    def heading(*found: tuple[str, str, int, str]) -> str:
        rows = [
            {"readings": [{"about": about, "verdict": verdict, "low": low, "sentence": sentence}], "next": ""}
            for about, verdict, low, sentence in found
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
    assert heading(champion, undecided) == heading(undecided, undecided), "one run decides nothing"
    assert len({heading(), heading(undecided, undecided), heading(worse, worse)}) == 3


def test_branches_stand_with_their_game_whatever_they_are_called(page: Page, empty_page: str) -> None:
    page.open(empty_page)
    script = """
    const [rows, branches, done] = arguments
    import('./dashboard/families.js').then(({ beside, byGame }) => done([
      byGame(rows, branches).map((one) => [one.game, one.branches, one.rows.length]), beside('a', branches)]))
    """
    branches = {
        "a.x": {"parent": "a", "name": "x", "running": False},
        "a.x-2": {"parent": "a", "name": "x", "running": True},
        "a.y": {"parent": "a", "name": "y", "running": False},
    }
    rows = [{"config": name} for name in ("a.x", "b", "a", "a.x-2", "a.z", "constructor", "")]
    found, beside = page.browser.execute_async_script(script, rows, branches)
    assert found == [
        ["a", False, 1], ["a", True, 2], ["b", False, 1], ["a.z", False, 1], ["constructor", False, 1], ["", False, 1]
    ]  # fmt: skip
    assert beside == {"running": ["x"], "over": ["y"]}
