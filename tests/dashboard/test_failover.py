"""The page of a follower while the leader is killed."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.dashboard.page import Page
from tests.support.cluster import TestCluster


@pytest.mark.cluster
def test_the_page_names_the_new_leader_who_is_silent_and_what_to_do(page: Page, tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=3, followers=1)
    try:
        cluster.start()
        old = cluster.leader()
        seen = cluster.nodes["f1"]
        assert seen.get("/metrics/history")["step"] > 0, "a voter answers for it"
        page.open(seen.url)
        page.wait(f" {old.name} ", "#foot")
        old.kill()
        new = cluster.leader(besides=old.name)
        page.refresh_until(f" {new.name} ", "#foot")
        new.kill()
        page.refresh_until("ringrift-node raft recover", "#standstill")
        assert {name for name in ("v1", "v2", "v3") if name in page.text("#standstill h1")} == {old.name, new.name}
        assert page.numbers("#standstill .steps") == [1], "the number of voters that the quorum lacks"
        assert page.run("return getComputedStyle(document.querySelector('main')).opacity") == "0.5"
        seen.kill()
        page.refresh_until("f1", "#standstill h1")
        assert page.count("#standstill a"), "links to other nodes"
    finally:
        cluster.stop()
