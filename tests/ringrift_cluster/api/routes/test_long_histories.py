"""The routes answer for a long history without fitting it, or naming all of its tests, in a request."""

from __future__ import annotations

import threading

import pytest

from ringrift_cluster.api.routes import overview
from ringrift_cluster.controllers import rating_cache
from ringrift_cluster.controllers.evaluation import rating_sources
from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from ringrift_cluster.operations.evaluation import player_test_names
from statemachine.commands.branches import StartBranches
from statemachine.commands.matches import RecordMatch
from tests.statemachine.champions.test_periods import promote, start_cluster
from tests.statemachine.experiments.test_branches import SLOW, spec
from tests.support.deletions import confirm_deletion
from tests.support.ratings import finish_background_fits
from tests.support.state_machine import CONFIG, build_pair_result, participant


@pytest.fixture
def cluster(replica, services, monkeypatch):
    """A cluster whose history counts as long, and is fitted only once."""
    monkeypatch.setattr(rating_sources, "MAX_QUICK_FIT_ROWS", 0)
    monkeypatch.setattr(rating_cache, "FIRST_FIT_WAIT_S", 0)
    monkeypatch.setattr(overview, "RATING_WAIT_S", None)
    services.ratings = rating_cache.RatingCache(replica, lambda: 0.0, iter(range(100)).__next__)
    trained = start_cluster()
    promote(trained, "a", "gauntlet")
    replica.machine = trained.machine
    return trained


async def test_polled_routes_answer_during_the_first_fit(client, cluster, monkeypatch):
    may_fit = threading.Event()
    monkeypatch.setattr(rating_cache, "RatingFit", lambda results: may_fit.wait() and RatingFit(results))
    for path in ("/metrics", "/costs", "/elo/champions", "/search/models?sort=elo"):
        assert (await client.get(path)).status_code == 200
    (row,) = (await client.get("/overview")).json()["configs"]
    assert (row["elo"], row["is_rating_pending"]) == (None, True)
    assert (await client.get("/elo/champions")).json()["configs"][CONFIG]["is_rating_pending"]
    may_fit.set()
    await finish_background_fits()
    (row,) = (await client.get("/overview")).json()["configs"]
    assert (row["elo"] > 400, row["is_rating_pending"]) == (True, False)


async def test_all_views_show_the_same_estimate_for_a_new_champion(client, cluster):
    fitted = (await client.get("/elo/rankings")).json()
    promote(cluster, "b", "gauntlet")
    (row,) = (await client.get("/overview")).json()["configs"]
    assert row["is_rating_pending"]
    assert (await client.get("/costs")).json()["elo"][CONFIG] == row["day_change"] > 0
    assert (await client.get("/elo/champions")).json()["configs"][CONFIG]["periods"][-1]["elo"] == row["elo"]
    assert str(row["elo"]) in (await client.get("/metrics")).text
    assert (await client.get("/elo/rankings")).json() == {**fitted, "outdated": [CONFIG]} != fitted
    assert (await client.get("/elo/history")).json()["outdated"] == [CONFIG]


async def test_branches_are_compared_as_the_last_fit_saw_them(client, cluster):
    cluster.apply_steps(StartBranches((spec(),)))
    promote(cluster, "b", "gauntlet", key=SLOW)
    cluster.apply_steps(RecordMatch("m", CONFIG, build_pair_result(participant("b"), participant("a"), 30, 20)))
    await client.get("/elo/rankings")
    (before,) = (await client.get("/branches")).json()["branches"]
    promote(cluster, "c", "gauntlet", key=SLOW)
    (after,) = (await client.get("/branches")).json()["branches"]
    assert after["readings"] == before["readings"] != []
    assert after["runs"][0]["champion"] != before["runs"][0]["champion"]


async def test_the_list_of_tests_follows_additions_deletions_and_a_new_state(client, replica, monkeypatch):
    async def list_ids() -> list[str]:
        return [row["test_id"] for row in (await client.get("/tests")).json()["tests"]]

    monkeypatch.setattr(player_test_names, "TESTS_PER_READ", 1)
    assert await list_ids() == ["g-0"]
    trained = start_cluster()
    replica.machine = trained.machine
    assert await list_ids() == []
    for name in "abc":
        promote(trained, name, "gauntlet")
    assert await list_ids() == ["gate-c", "gate-b", "gate-a"]
    assert [row["test_id"] for row in (await client.get("/tests?id_prefix=gate-b")).json()["tests"]] == ["gate-b"]
    trained.apply_steps(confirm_deletion(trained.state, f"config/{CONFIG}", stop=True))
    assert await list_ids() == []
