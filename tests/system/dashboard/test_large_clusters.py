"""Tests of the dashboard on a cluster with hundreds of nodes."""

from __future__ import annotations

from pathlib import Path

from ringrift_cluster.api.app import create_app
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.large_states import ClusterSize, build_large_state
from tests.system.dashboard.page import Page


def test_all_jobs_are_counted_and_the_home_page_skips_the_slow_pipeline_request(page: Page, tmp_path: Path) -> None:
    voter = FakeVoter("node-0", tmp_path)
    voter.adopt(build_large_state(ClusterSize(nodes=500, configs=12, models=60, matches=240, waiting=0, busy=1)))
    with serve_app(create_app(build_services(voter, {"node-0": "http://127.0.0.1:1"}))) as url:
        page.open(url)
        page.wait_for_condition(lambda: page.numbers("#at-work h2") == [2_000, 2_000], "all GPUs to be counted")
        requests = page.run_script("return performance.getEntriesByType('resource').map((entry) => entry.name)")
        assert not [path for path in requests if "pipeline/status" in path], "it explains every idle stage"
        page.wait_until_loaded()
        sizes = page.run_script("return performance.getEntriesByType('resource').map((entry) => entry.transferSize)")
        assert 0 < sum(sizes) < 300_000, "the size of the first load"
        games = page.texts(".config-card h2 a, #other-configs td:first-child a")
        assert games == [f"board{n}_2p" for n in range(12)], "configs are sorted numerically"
        page.follow_link("#nodes", "nav")
        page.wait_for_condition(lambda: page.numbers(".pager") == [1, 50, 500], "the first page of nodes")
        page.type("input[name=text]", "node-31")
        page.wait_for_condition(lambda: page.numbers(".pager") == [1, 11, 11], "the matching nodes")
        page.click("th button[name=node_id]")
        page.wait_for_text("node-319", ".paged tbody tr")
        page.browser.get("about:blank")
