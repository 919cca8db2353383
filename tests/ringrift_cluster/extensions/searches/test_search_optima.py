"""The result of a search whose values are noisy match results, with the real controller and optimizer."""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from statistics import fmean
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from executors.jobs.search_messages import CandidatesRequest, decode_message_chunks, encode_message_chunks
from executors.workloads.cma_es import answer
from ringrift_cluster.controllers.search_items import TEMPLATE
from ringrift_cluster.extensions.searches import generations
from ringrift_cluster.extensions.searches.generations import advance_parameter_searches
from ringrift_cluster.extensions.searches.views import build_search_view
from ringrift_cluster.protocol.searches import SearchState
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.searches import EndSearch, StartSearch2
from statemachine.commands.work import AddWork, CancelWork
from statemachine.schema.jobs import Job
from statemachine.types import Dimension
from tests.support.fleet import Fleet
from tests.support.state_machine import define_template

OPTIMUM = {"x": 0.7, "y": 0.25, "z": 0.6}
GAMES = 100


def compute_true_score(params: Mapping[str, str]) -> float:
    """Return the expected score, which is 0.6 at the optimum and about 0.5 where the search starts."""
    return 0.6 - sum((float(params[name]) - value) ** 2 for name, value in OPTIMUM.items())


class MatchFleet(Fleet):
    """Runs the search `s`. `report` is `wins`, `score` (as the built-in evaluation does) or `metric` (no match)."""

    def __init__(
        self,
        seed: int = 0,
        generations: int = 2,
        report: str = "wins",
        target: str = "",
    ) -> None:
        super().__init__(peers=1, slots=16, profile=None)
        self.keep_policies("searches", "placement")
        self.rng, self.report = Random(seed), report
        #: The mean of each optimizer step, and a mean that replaces it.
        self.means: list[tuple[str, ...]] = []
        self.forged_mean: tuple[str, ...] | None = None
        space = tuple(Dimension(name, "0", "1") for name in OPTIMUM)
        evaluation = AddWork("any", "search", template="referee")
        sizes = {"population": 12, "generations": generations, "confirmations": 4, "target": target}
        self.apply(define_template("referee"), StartSearch2("s", space, evaluation, "score", True, seed=seed, **sizes))

    def result(self, job: Job) -> CompleteJob:
        spec = self.state.work[job.work].spec
        if spec.template == TEMPLATE:
            response = answer(decode_message_chunks(spec.params, CandidatesRequest))
            self.means.append(response.mean)
            if self.forged_mean is not None:
                response = replace(response, mean=self.forged_mean)
            return CompleteJob(job.job, job.fence, {"candidates": 1}, encode_message_chunks(response))
        wins = sum(self.rng.random() < compute_true_score(spec.params) for _ in range(GAMES))
        counts = {"wins": {"games": GAMES, "wins": wins}, "score": {"games": GAMES}, "metric": {}}[self.report]
        metrics = {} if self.report == "wins" else {"score": str(wins / GAMES)}
        return CompleteJob(job.job, job.fence, counts, metrics)

    def run_until_queued(self, work: str) -> None:
        for _ in range(100):
            self.apply(*advance_parameter_searches(self.state))
            if work in self.state.work:
                return
            self.apply(*place_work(self.state))
            for job in self.list_live_jobs():
                self.finish_job(job)
        raise AssertionError(work)

    def finish_search(self) -> SearchState:
        for _ in range(500):
            if self.state.searches["s"].status != "running":
                assert self.refused == []
                return build_search_view(self.state, self.state.searches["s"], detailed=False)
            self.run_round()
        raise AssertionError(self.state.searches["s"])

    def get_confirmed_params(self) -> list[dict[str, str]]:
        return [self.state.work[f"search/s/confirm/{number}"].spec.params for number in range(4)]


@pytest.mark.system
def test_the_optimum_is_stronger_than_the_luckiest_candidate_and_its_estimate_is_unbiased() -> None:
    searches = [MatchFleet(seed, generations=10).finish_search() for seed in range(12)]
    optimum_score = fmean(compute_true_score(search.optimum) for search in searches)
    luckiest_score = fmean(compute_true_score(search.best.params) for search in searches)
    assert 0.6 - optimum_score < 0.7 * (0.6 - luckiest_score)
    assert fmean(search.estimate.fitness for search in searches) == pytest.approx(optimum_score, abs=0.02)
    assert fmean(search.best.fitness for search in searches) > 0.65


@pytest.mark.parametrize("report", ["wins", "score"])
def test_the_optimum_includes_the_last_generation_and_is_confirmed(report: str) -> None:
    fleet = MatchFleet(report=report)
    search = fleet.finish_search()
    assert (search.status, search.generation, len(fleet.means)) == ("completed", 2, 3)
    assert tuple(search.result_params.values()) == fleet.means[-1]
    assert fleet.get_confirmed_params() == [search.optimum] * 4


def test_a_search_without_matches_keeps_the_best_candidate() -> None:
    fleet = MatchFleet(report="metric")
    search = fleet.finish_search()
    assert (search.optimum, search.result_params, len(fleet.means)) == (None, search.best.params, 2)
    assert fleet.get_confirmed_params() == [search.best.params] * 4


def test_a_search_that_reaches_its_target_keeps_the_candidate_that_reached_it() -> None:
    reached, missed = (MatchFleet(generations=10, target=target).finish_search() for target in ("0.64", "0.99"))
    assert (reached.generation > 1, reached.optimum, reached.result_params) == (True, None, reached.best.params)
    assert missed.optimum is not None


def test_an_upgrade_does_not_replace_a_result_that_is_being_confirmed() -> None:
    fleet = MatchFleet()
    # The leader of an earlier release estimated no optimum.
    with patch.object(generations, "_should_estimate_optimum", return_value=False):
        fleet.run_until_queued("search/s/confirm/0")
    search = fleet.finish_search()
    assert fleet.get_confirmed_params() == [search.result_params] * 4


@pytest.mark.parametrize("fault", ["cancelled search", "cancelled step", (), ("0.5",), ("0.5", "0.5", "$(id)")])
def test_the_earlier_estimate_remains_if_the_last_step_gives_none(fault: str | tuple[str, ...]) -> None:
    fleet = MatchFleet()
    fleet.run_until_queued("search/s/3/ask")
    if fault == "cancelled search":
        fleet.apply(EndSearch("s", "cancelled", "enough"))
    elif fault == "cancelled step":
        fleet.apply(CancelWork("search/s/3/ask"))
    else:
        fleet.forged_mean = fault
    search = fleet.finish_search()
    assert search.status == ("cancelled" if fault == "cancelled search" else "completed")
    assert tuple(search.optimum.values()) == fleet.means[1]
