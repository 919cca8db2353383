"""A short history is fitted for every request. For a long history, requests get the last fit."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator

import pytest

from ringrift_cluster.controllers import rating_cache
from ringrift_cluster.controllers.evaluation import rating_estimates, rating_sources
from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from ringrift_cluster.controllers.evaluation.rating_sources import read_rating_source
from ringrift_cluster.controllers.evaluation.target_elo import RatingFitInput, record_champion_rating
from ringrift_cluster.controllers.rating_cache import ConfigRatings, RatingCache
from ringrift_cluster.monitoring.alerts.rating_declines import find_rating_decline
from statemachine.commands.matches import RecordMatch, VoidMatch
from statemachine.commands.models import RollbackModel
from statemachine.replica import Stale
from statemachine.tallies import ConfigResults
from tests.statemachine.champions.test_periods import promote, start_cluster
from tests.support.deletions import confirm_deletion
from tests.support.memory_replica import MemoryReplica
from tests.support.ratings import finish_background_fits, fit_config
from tests.support.state_machine import (
    CONFIG,
    build_pair_result,
    define_game_config,
    digest_of,
    participant,
    train_candidate,
)

FIT_CPU_S = 10
PAUSE_S = rating_cache.PAUSE_FACTOR * FIT_CPU_S


class RatingNode:
    """A cache with injected clocks, whose config has the champion `a`. Fits can be held, and made to fail."""

    def __init__(self) -> None:
        self.cluster = start_cluster()
        self.state = self.cluster.state
        self.now_s = 0.0
        self.threads: list[threading.Thread] = []
        self.may_fit = threading.Event()
        self.may_fit.set()
        self.is_failing = False
        replica = MemoryReplica()
        replica.machine = self.cluster.machine
        self.cache = RatingCache(replica, lambda: self.now_s, lambda: FIT_CPU_S * len(self.threads))
        promote(self.cluster, "a")
        self.play("first")

    def fit(self, results: ConfigResults) -> RatingFit:
        self.threads.append(threading.current_thread())
        self.may_fit.wait()
        if self.is_failing:
            raise ZeroDivisionError
        return RatingFit(results)

    def play(self, match: str, winner: str = participant("a"), loser: str = "random", config: str = CONFIG) -> None:
        self.cluster.apply_steps(RecordMatch(match, config, build_pair_result(winner, loser, 35, 15)))

    async def request(self, config: str = CONFIG) -> ConfigRatings:
        return await self.cache.get_ratings(read_rating_source(self.state, config))

    async def refresh(self, config: str = CONFIG) -> ConfigRatings:
        await self.request(config)
        await finish_background_fits()
        return await self.request(config)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[RatingNode]:
    rating_node = RatingNode()
    monkeypatch.setattr(rating_sources, "MAX_QUICK_FIT_ROWS", 0)
    monkeypatch.setattr(rating_cache, "FIRST_FIT_WAIT_S", 0)
    monkeypatch.setattr(rating_cache, "RatingFit", rating_node.fit)
    yield rating_node
    rating_node.may_fit.set()


def count_games(ratings: ConfigRatings) -> int:
    return ratings.by_model[digest_of("a")].games


async def test_results_count_at_once_up_to_the_limit_and_the_last_fit_is_kept_beyond_it(node, monkeypatch):
    monkeypatch.setattr(rating_sources, "MAX_QUICK_FIT_ROWS", 2)
    assert count_games(await node.request()) == 100
    node.play("second")
    assert count_games(await node.request()) == 200
    node.play("third", loser="heuristic")
    assert count_games(await node.request()) == 200
    assert count_games(await node.refresh()) == 300


async def test_new_and_voided_matches_count_after_the_pause(node):
    await node.refresh()
    node.play("second")
    node.now_s = PAUSE_S - 1
    assert count_games(await node.refresh()) == 100
    node.now_s = PAUSE_S
    assert [count_games(await node.request()), count_games(await node.refresh())] == [100, 200]
    node.cluster.apply_steps(VoidMatch("second", "a faulty node"))
    node.now_s += PAUSE_S
    assert count_games(await node.refresh()) == 100
    node.now_s += 100 * PAUSE_S
    assert (count_games(await node.refresh()), len(node.threads)) == (100, 3)


async def test_the_pause_includes_the_fits_of_other_configs(node):
    node.play("other", "heuristic", config="other")
    await node.refresh("other")
    await node.refresh()
    node.play("second")
    node.now_s = 2 * PAUSE_S - 1
    assert (await node.refresh()).is_outdated
    node.now_s += 1
    assert not (await node.refresh()).is_outdated


async def test_the_first_fit_outlives_its_request_and_cannot_delay_the_exit_of_the_process(node):
    node.may_fit.clear()
    source = read_rating_source(node.state, CONFIG)
    request = asyncio.create_task(node.cache.require_fit(source))
    await asyncio.sleep(0)
    request.cancel()
    assert (await node.request()).fit is None
    node.may_fit.set()
    assert digest_of("a") in (await node.cache.require_fit(source)).by_model
    assert [thread.daemon for thread in node.threads] == [True]


async def test_after_failed_fits_the_last_one_is_served_until_it_expires(node):
    await node.refresh()
    node.play("second")
    node.is_failing = True
    node.now_s = PAUSE_S + rating_cache.MAX_OVERDUE_S
    await node.refresh()
    assert (count_games(await node.refresh()), len(node.threads)) == (100, 2)
    node.now_s += PAUSE_S
    with pytest.raises(Stale):
        await node.cache.require_fit(read_rating_source(node.state, CONFIG))
    node.is_failing = False
    node.now_s += PAUSE_S
    assert count_games(await node.refresh()) == 200


async def test_a_config_that_is_created_again_inherits_neither_the_fit_nor_the_pause(node):
    await node.refresh()
    node.cluster.apply_steps(confirm_deletion(node.state, f"config/{CONFIG}", stop=True))
    node.cluster.apply_steps(define_game_config())
    node.play("new", "heuristic")
    assert (await node.request()).fit is None
    assert [row.participant for row in (await node.refresh()).fit.list_players(CONFIG)] == ["heuristic", "random"]


async def test_champions_that_are_newer_than_the_fit_are_estimated_from_their_games(node, monkeypatch):
    node.cluster.apply_steps(*train_candidate("b"))
    node.play("early", loser=participant("b"))
    await node.refresh()
    for name in "bc":
        promote(node.cluster, name, "gauntlet")
    ratings, exact_fit = await node.request(), fit_config(node.state, CONFIG)
    assert ratings.estimates.keys() == {digest_of("b"), digest_of("c")}
    estimate, exact = ratings.get_own_champion_ranking(), exact_fit.by_model[digest_of("c")]
    assert (estimate.elo, estimate.stderr) == pytest.approx((exact.elo, exact.stderr), abs=3)
    assert record_champion_rating(RatingFitInput(ratings.source, 1), ratings.fit) == []
    assert len(record_champion_rating(RatingFitInput(ratings.source, 1), exact_fit)) == 1
    promote(node.cluster, "d")
    for limit, is_rated in ((2, True), (1, False)):
        monkeypatch.setattr(rating_estimates, "MAX_SUCCESSIONS", limit)
        assert (digest_of("d") in (await node.request()).by_model) is is_rated


async def test_an_unplayed_champion_has_the_rating_of_its_predecessor_and_a_restored_one_its_own(node):
    fitted = (await node.refresh()).get_own_champion_ranking()
    promote(node.cluster, "b")
    estimate = (await node.request()).get_own_champion_ranking()
    assert (estimate.elo, estimate.games, estimate.stderr > 200) == (fitted.elo, 0, True)
    node.cluster.apply_steps(RollbackModel(config=CONFIG, model=digest_of("a"), previous=digest_of("b"), reason="test"))
    assert (await node.request()).get_own_champion_ranking() == fitted


def test_a_champion_that_is_newer_than_the_fit_hides_no_decline(node):
    promote(node.cluster, "b")
    node.play("loss", loser=participant("b"))
    fit = fit_config(node.state, CONFIG)
    promote(node.cluster, "c")
    assert find_rating_decline(CONFIG, fit, node.state.index.champion_periods[CONFIG], node.state.now_ms)
