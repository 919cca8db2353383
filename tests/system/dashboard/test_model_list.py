"""The Models view, the comparison of two models, and the Elo bars of a model's page."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from selenium import webdriver

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.render.sprt import format_elo_interval
from statemachine.commands.artifacts import AddModel, RemoveArtifacts
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import KeepModel, RefuseModel
from tests.ringrift_cluster.api.conftest import CHAMPION, CONFIG, DIGEST
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.large_states import ClusterSize, build_large_state
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import build_pair_result
from tests.system.dashboard.page import DIALOG, Page
from tests.system.dashboard.test_models import train_model

pytestmark = pytest.mark.long("test-dashboard")

G3, G4, IMPORTED, DELETED = "a3" * 32, "a4" * 32, "b5" * 32, "b6" * 32
#: Returns the Elo values at the ends of each bar, as a reader takes them from the axis. An arrow is null.
READ_BARS = """
const ticks = [...document.querySelectorAll('#matches .elo-axis text')].map((text) => {
  const box = text.getBoundingClientRect()
  return [box.x + box.width / 2, Number(text.textContent.replace('−', '-').replace(',', ''))]
})
const [[x0, elo0], [x1, elo1]] = [ticks[0], ticks.at(-1)]
return [...document.querySelectorAll('#matches .elo-bar')].map((bar) => {
  const span = bar.querySelector('.span'), arrow = bar.querySelector('.arrow')
  const toElo = (x) => elo0 + (bar.getBoundingClientRect().x + x - x0) * (elo1 - elo0) / (x1 - x0)
  return [span.x1, span.x2].map(({ baseVal: { value } }) => (arrow?.x.baseVal.value === value ? null : toElo(value)))
})
"""


@pytest.fixture
def models(replica: MemoryReplica) -> None:
    """Add the trained g3 and g4, the pinned import g5, and g6, whose file is deleted."""
    train_model(replica, G3, DIGEST, "0.001")
    train_model(replica, G4, G3, "<b>0.0005</b>")
    replica.commit_commands(*(AddModel(digest, 9, CONFIG, "gpu-1", "net.pt") for digest in (IMPORTED, DELETED)))
    replica.commit_commands(RefuseModel(CONFIG, DELETED, "cannot play"))
    replica.commit_commands(KeepModel(IMPORTED, keep=True), RemoveArtifacts("unused", (DELETED,)))
    opponents = {f"{G3}@policy-only": (30, 20), f"{DIGEST}@policy-only": (0, 20), "random": (40, 0)}
    for opponent, (wins, losses) in opponents.items():
        result = build_pair_result(f"{G4}@policy-only", opponent, wins=wins, losses=losses)
        replica.commit_commands(RecordMatch(f"m-{wins}-{losses}", CONFIG, result))


@pytest.fixture
def url(services: Services, models: None, browser: webdriver.Chrome) -> Iterator[str]:
    with serve_app(create_app(services)) as url:
        yield url
        browser.get("about:blank")


def select(page: Page, name: str) -> None:
    page.click(f"[aria-label='Select {name}']")
    page.wait_for_text(name, "#selection strong")


def list_actions(page: Page, within: str) -> set[str]:
    script = "return [...document.querySelectorAll(arguments[0])].map((link) => link.hash.slice(1).split('/')[0])"
    downloads = ["download"] if page.count(f"{within} button[title]") else []
    return {*page.run_script(script, f"{within} a.button"), *downloads}


def test_generations_are_listed_with_the_actions_that_are_possible(page: Page, url: str) -> None:
    page.open(url)
    page.follow_link("#models", "nav")
    page.wait_for("#model-list tbody tr")
    assert page.texts(".model-name") == ["g6", "g5", "g4", "g3", "g2", "g1"]
    assert page.texts("#model-list td:nth-child(3)")[2:4] == ["g3", "g2"]
    for mark, names in ((".pinned", ["g5"]), (".deleted", ["g6"]), ("[data-state=champion]", ["g1"])):
        assert page.texts(f"#model-list tr:has({mark}) .model-name") == names
    assert list_actions(page, "#champion") == {"play", "test", "keep", "download"}
    select(page, "g4")
    assert list_actions(page, "#selection") == {"compare", "play", "test", "promote", "keep", "download"}
    page.follow_link("#keep/", "#selection")
    page.submit("published")
    page.press("ESCAPE")
    page.wait_for("tr:has([aria-checked=true]) .pinned")
    page.click("#selection [name=clear]")
    select(page, "g6")
    assert list_actions(page, "#selection") == {"compare"}
    page.follow_link("#compare/")
    page.wait_for("#compare .deleted")
    assert list_actions(page, ".view-header") == set()


def test_two_models_are_selected_by_keyboard_and_compared(page: Page, url: str) -> None:
    page.open(f"{url}/#models/{CONFIG}")
    page.wait_for("#model-list tbody tr")
    page.run_script("document.querySelector('[aria-label=\"Select g4\"]').focus()")
    for key in ("SPACE", "TAB", "TAB", "TAB", "SPACE"):
        page.press(key)
    page.wait_for_text("g4 and g3", "#selection")
    page.follow_link("#compare/")
    page.wait_for("#head-to-head")
    assert page.texts("#head-to-head .key-figures strong") == ["60", "0", "40"]
    assert page.texts("#differences tbody td") == ["learning_rate", "<b>0.0005</b>", "0.001"]
    assert page.count("#ratings .elo-bar") == 2
    page.follow_link("#test/", ".view-header")
    page.wait_for(f"{DIALOG} .test-form")
    assert page.run_script("return ['a', 'b'].map((name) => document.forms[0].elements[name].value)") == ["g4", "g3"]


def test_a_branch_model_is_compared_with_its_parent_config(page: Page, url: str, replica: MemoryReplica) -> None:
    body = {"parent": CONFIG, "name": "slow", "changes": {"gate.cap_games": 500}}
    httpx.post(f"{url}/branches/start", json=body).raise_for_status()
    replica.commit_commands(AddModel("b7" * 32, 9, f"{CONFIG}.slow", "gpu-1", "net.pt"))
    page.open(f"{url}/#models/{CONFIG}")
    select(page, "g4")
    page.follow_link(f"#models/{CONFIG}.slow")
    page.wait_for_text(f"{CONFIG}/g1", "#champion")
    page.click(".select-box")
    page.follow_link(f"#test/{'b7' * 32}/{G4}")
    page.click(".test-form footer button")
    page.follow_link("#compare/", "#abtest")
    assert "slow/g" in page.wait_for("#compare .compared h2")
    assert page.count("#trials tbody tr") == 1


def test_elo_bars_share_the_labelled_scale_and_open_intervals_are_open(page: Page, url: str) -> None:
    page.open(f"{url}/#model/{G4}")
    page.wait_for("#matches .elo-bar")
    results = sorted(httpx.get(f"{url}/models/{G4}").json()["opponents"], key=lambda result: result["elo"])
    intervals = [(result["elo_low"], result["elo_high"]) for result in results]
    expected = [[pytest.approx(end, abs=5) if abs(end) < 2_000 else None for end in ends] for ends in intervals]
    assert [ends.count(None) for ends in expected] == [1, 0, 1]
    assert page.run_script(READ_BARS) == expected
    texts = [text.replace("−", "-") for text in page.texts("#matches td.number .dim")]
    assert texts == [format_elo_interval(*ends) for ends in intervals]


def test_intervals_are_written_as_in_the_command_line(page: Page, url: str) -> None:
    intervals = [(378.2, 2_000), (-2_000, -12.5), (-2_000, 2_000), (250.5, 481.5), (-0.04, 3.26), (-0.4, 80)]
    script = """
    const [intervals, done] = arguments
    import('./dashboard/text.js').then(({ formatEloInterval }) =>
      done(intervals.map(([elo_low, elo_high]) => formatEloInterval({ elo_low, elo_high }).replaceAll('−', '-'))))
    """
    page.open(f"{url}/health")  # any document can import the modules
    assert page.browser.execute_async_script(script, intervals) == [format_elo_interval(*ends) for ends in intervals]


@pytest.mark.usefixtures("models")
def test_a_read_token_can_compare_and_download_only(page: Page, guarded: Services) -> None:
    with serve_app(create_app(guarded)) as url:
        page.open(f"{url}/#token")
        page.sign_in("read-secret")
        page.wait_until_loaded()
        for address, actions in (
            (f"models/{CONFIG}?selected={G4}", {"compare", "download"}),
            (f"model/{G4}", {"compare", "download"}),
            (f"compare/{CONFIG}?a=g4&b={CHAMPION}", {"download"}),
            ("tests", set()),
            ("gating/g-0", {"compare"}),
        ):
            page.run_script("location.hash = arguments[0]", address)
            page.wait_for(f"#{address.partition('/')[0]} .card")
            assert list_actions(page, "main") == actions, address
        page.run_script("sessionStorage.clear()")
        page.open("about:blank")


def test_five_thousand_generations_are_paged_and_searched(page: Page, tmp_path: Path) -> None:
    voter = FakeVoter("node-0", tmp_path)
    voter.adopt(build_large_state(ClusterSize(nodes=2, configs=1, models=5_000, matches=5_000, waiting=0, busy=0)))
    with serve_app(create_app(build_services(voter, {"node-0": "http://127.0.0.1:1"}))) as url:
        page.open(f"{url}/#models")
        page.wait_for_condition(lambda: page.numbers(".pager") == [1, 50, 5_000], "the first page of models")
        sizes = page.run_script("return performance.getEntriesByType('resource').map((entry) => entry.transferSize)")
        assert 0 < sum(sizes) < 300_000, "the size of the first load"
        newest = page.text(".model-name")
        select(page, newest)
        page.type("input[name=text]", "g1234")
        select(page, "g1234")
        page.follow_link("#compare/")
        page.wait_for("#head-to-head")
        assert set(page.texts(".compared h2 a")) == {newest, "g1234"}
        page.open("about:blank")
