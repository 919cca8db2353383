"""Tests of a follower's dashboard during leader failover and loss of quorum."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.node_processes import TestCluster
from tests.system.dashboard.page import DIALOG, Page


@pytest.mark.cluster
def test_dashboard_shows_new_leader_unreachable_voters_and_recovery_steps(page: Page, tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=3, followers=1)
    try:
        cluster.start()
        first = cluster.leader()
        follower = cluster.nodes["f1"]
        assert follower.get("/metrics/history")["step"] > 0, "the follower forwards the request to a voter"
        page.open(follower.url)
        page.wait_for_text(f" {first.name} ", "#foot")
        page.follow_link("#cluster", "nav")
        page.wait_for_condition(lambda: page.numbers("#cluster h1") == [1], "one tolerated failure")
        old = cluster.nodes[next(name for name in ("v1", "v2") if name != first.name)]
        page.follow_link(f"#transfer/{old.name}")
        page.click(f"{DIALOG} form button")
        page.refresh_until(old.name, "#leader-changes tbody tr")
        old.kill()
        new = cluster.leader(besides=old.name)
        page.refresh_until(f" {new.name} ", "#foot")
        page.refresh_until(new.name, "#leader-changes tbody tr")
        page.refresh_until(old.name, "#voters tr:has(.bad)")
        new.kill()
        page.refresh_until("ringrift-node cluster raft recover", "#standstill")
        assert {name for name in ("v1", "v2", "v3") if name in page.text("#standstill h1")} == {old.name, new.name}
        assert page.numbers("#standstill .steps") == [1], "the number of additional voters needed for a quorum"
        page.refresh_until("1", "#cluster h1.bad")
        assert page.count("#voters .badge.bad") == 2
        assert not page.count('.stale, a[href^="#transfer/"]'), "the view is current, but offers no transfer"
        page.follow_link("#queue", "nav")
        page.wait_for(".stale")
        follower.kill()
        page.refresh_until("f1", "#standstill h1")
        assert page.count("#standstill a"), "links to other nodes"
    finally:
        cluster.stop()
