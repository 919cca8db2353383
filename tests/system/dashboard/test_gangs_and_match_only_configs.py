"""Tests of how the dashboard shows gangs, models of any format, and configs that only play matches."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from ringrift_cluster.api.app import create_app
from ringrift_cluster.client.operations.outputs import extract_full_file_extension
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, start_gang
from tests.support.http_server import serve_app
from tests.support.state_machine import CONFIG, change_setting, define_game_config, given
from tests.system.dashboard.page import DIALOG, Page

pytestmark = pytest.mark.long("test-dashboard")


@pytest.fixture
def url(page: Page, tmp_path: Path) -> Iterator[str]:
    cluster = given(join_gang_node("a"), join_gang_node("b"), add_gang_work("w"), assign_gang("w", "a", "b"))
    start_gang(cluster, "w")
    cluster.apply_steps(define_game_config())
    config = replace(cluster.state.configs()[CONFIG], enabled=False, evaluation_only=True)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config))
    voter = FakeVoter("a", tmp_path)
    voter.adopt(cluster.machine)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:
        yield url
        page.open("about:blank")


def test_every_rank_of_a_gang_is_linked_and_the_gang_is_one_attempt(page: Page, url: str) -> None:
    page.open(f"{url}/#work/w")
    page.follow_link("#job/w.1.r1", DIALOG)
    page.wait_for("#gang")
    assert page.texts("#gang td:nth-child(3)") == ["a", "b"]
    assert page.count("#attempts tbody tr") == 1
    page.follow_link("#job/w.1", "#gang")
    page.wait_for('#gang strong[title="w.1"]')


def test_the_curves_of_a_gang_are_those_of_rank_0(page: Page, url: str) -> None:
    page.open(f"{url}/health")
    script = """
    const [config, done] = arguments
    import('./dashboard/losses.js').then(({ readRuns }) => readRuns([config], 5))
      .then(([{ runs }]) => done(runs.map((run) => run.job.job)))
    """
    assert page.browser.execute_async_script(script, CONFIG) == ["w.1"]


def test_a_model_is_downloaded_with_the_extension_of_its_file(page: Page, url: str) -> None:
    page.open(f"{url}/health")
    script = """
    const [names, done] = arguments
    import('./dashboard/download.js').then(({ formatSuffix }) => done(names.map(formatSuffix)))
    """
    names = ["model.pt", "out/net.bin.gz", "net.1.gz", "saved.tar", "v1.0/weights", "a.b.onnx"]
    assert page.browser.execute_async_script(script, names) == [extract_full_file_extension(name) for name in names]


def test_an_evaluation_only_config_leads_to_its_tests_instead_of_a_chart(page: Page, url: str) -> None:
    page.open(url)
    page.wait_for_text(CONFIG, "#evaluation-only")
    assert (page.count("h1"), page.count("main .chart")) == (1, 0)
    page.open(f"{url}/#config/{CONFIG}")
    page.follow_link(f"#tests?config={CONFIG}")
    page.wait_for(f"select[name=config] option[value={CONFIG}]")
