"""The page of a cluster with more jobs than one answer has."""

from __future__ import annotations

from pathlib import Path

from ringrift_cluster.api.app import create_app
from tests.dashboard.page import Page
from tests.support.feeding import Voter, services_of
from tests.support.grown import Size, grown
from tests.support.served import served


def test_all_jobs_are_counted_and_the_first_page_waits_for_no_slow_answer(page: Page, tmp_path: Path) -> None:
    voter = Voter("node-0", tmp_path)
    voter.adopt(grown(Size(nodes=300, configs=12, models=60, matches=240, waiting=0, busy=1)))
    with served(create_app(services_of(voter, {"node-0": "http://127.0.0.1:1"}))) as url:
        page.open(url)
        page.until(lambda: page.numbers("#at-work h2") == [1_200, 1_200], "all GPUs to be counted")
        asked = page.run("return performance.getEntriesByType('resource').map((one) => one.name)")
        assert not [one for one in asked if "pipeline" in one], "champions are there"
        games = page.run("return [...document.querySelectorAll('.small-charts h3 a')].map((one) => one.textContent)")
        assert games == [f"board{n}_2p" for n in range(12)], "in the order of their numbers"
        page.open(f"{url}/?queue#queue")
        page.wait("1,200", "#jobs h2")
        assert page.numbers("#jobs .more") == [1_000]
        assert page.run("return document.querySelectorAll('#jobs tbody tr').length") == 200
        page.browser.get("about:blank")
