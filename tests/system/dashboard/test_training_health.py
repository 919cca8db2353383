"""The page of a config: the axes of its Elo chart, its self-play charts and its parameters. Also routine checks."""

from __future__ import annotations

from collections.abc import Iterator

import httpx
import pytest

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.origins import Purpose
from statemachine.origins import build_pipeline_origin
from tests.support.game_statistics import SelfplayCluster, build_run_with_branch
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import CONFIG, digest_of
from tests.support.training_lines import BRANCH
from tests.system.dashboard.page import Page
from tests.system.dashboard.test_home import find_violations, fleet, url  # noqa: F401 - fixtures

pytestmark = pytest.mark.long("test-dashboard")

#: Returns the position of each marker of the Elo chart, from 0 at the first to 1 at the last.
READ_POSITIONS = """
const lefts = [...document.querySelectorAll('#elo .mark')].map((mark) => mark.transform.baseVal[0].matrix.e)
return lefts.map((left) => (left - lefts[0]) / (lefts.at(-1) - lefts[0]))
"""


@pytest.fixture
def cluster() -> SelfplayCluster:
    return build_run_with_branch()


@pytest.fixture
def run_url(page: Page, services: Services, replica: MemoryReplica, cluster: SelfplayCluster) -> Iterator[str]:
    replica.machine = cluster.machine
    with serve_app(create_app(services)) as address:
        yield address
        page.open("about:blank")


def test_elo_is_plotted_against_games_and_generations(page: Page, run_url: str) -> None:
    page.open(f"{run_url}/#config/{CONFIG}")
    for axis, middle in {"games": 0.25, "generations": 0.5}.items():
        page.click(f"#elo button[name={axis}]")
        page.wait_for(f"#elo button[name={axis}][aria-pressed=true]")
        assert page.run_script(READ_POSITIONS) == pytest.approx([0, middle, 1], abs=0.001)
    assert find_violations(page) == []


def test_the_charts_show_the_latest_figures(page: Page, run_url: str) -> None:
    page.open(f"{run_url}/#config/{CONFIG}")
    page.wait_for("#selfplay")
    assert page.numbers("#game-length .key-list") == [5]
    assert page.numbers("#draws .key-list") == [20, 20]
    assert page.numbers("#seat-scores .key-list") == [1, 87.5, 2, 12.5]


def test_only_reported_statistics_have_a_chart(page: Page, run_url: str, cluster: SelfplayCluster) -> None:
    cluster.start_branch(f"{CONFIG}.new")
    page.open(f"{run_url}/#config/{BRANCH}")
    page.wait_for("#game-length")
    assert page.count("#selfplay .chart") == 1
    page.open(f"{run_url}/#config/{CONFIG}.new")
    page.wait_for_text(f"{CONFIG}.new", "#config h1")
    assert not page.count("#selfplay")


def test_parameters_have_the_meanings_of_the_api(page: Page, url: str) -> None:  # noqa: F811 - a fixture
    parameters = httpx.get(f"{url}/configs/connect4_2p").json()["parameters"]
    page.open(f"{url}/#config/connect4_2p")
    page.wait_for("#parameters")
    assert page.count("#parameters li") == len(parameters)
    simulations = next(parameter for parameter in parameters if parameter["name"] == "selfplay.simulations")
    row = f'#parameters [data-path="{simulations["path"]}"]'
    assert page.text(f"{row} strong") == simulations["text"]
    assert page.text(f"{row} .dim") == simulations["meaning"].replace("`", "") != ""
    assert page.texts('#parameters [data-path="training.window_games"] .dim')


def test_routine_checks_do_not_displace_an_older_test(page: Page, run_url: str, cluster: SelfplayCluster) -> None:
    cluster.request(StartGauntlet("mine", CONFIG, digest_of("g2"), "random"))
    for number in range(25):
        check = StartGauntlet(f"check-{number}", CONFIG, digest_of("g2"), "random")
        cluster.request(check, build_pipeline_origin(Purpose.REGRESSION_CHECK))
    page.open(f"{run_url}/#model/{digest_of('g2')}")
    page.wait_for('#trials tbody tr:first-child a[href="#gating/mine"]')
    page.follow_link("#tests", "nav")
    page.wait_for('#test-list a[href="#gating/mine"]')
    assert (page.count("#test-list tbody tr"), page.count("#routine-checks tbody tr")) == (1, 5)
    page.follow_link("#tests?started_by=pipeline")
    page.wait_for_condition(lambda: page.count("#routine-checks tbody tr") == 20, "the first page of checks")
    page.click("#routine-checks .pager a")
    page.wait_for_condition(lambda: page.count("#routine-checks tbody tr") == 5, "the second page of checks")
    assert not page.count("#test-list")


def test_a_phone_shows_each_model_name_on_one_line(page: Page, run_url: str) -> None:
    phone = {"width": 360, "height": 800, "deviceScaleFactor": 1, "mobile": True}
    page.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
    try:
        page.open(f"{run_url}/#models/{CONFIG}")
        page.wait_for(".model-name a")
        page.run_script("document.querySelector('#model-list table').style.width = '1px'")
        script = "return [...document.querySelectorAll('.model-name a')].map((link) => link.offsetHeight)"
        assert max(page.run_script(script)) < 30
    finally:
        page.browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
