"""The estimate that a search reports for its best parameters when evaluations are noisy."""

from __future__ import annotations

from random import Random
from statistics import fmean

import pytest

from ringrift_cluster.extensions.searches import generations
from ringrift_cluster.extensions.searches.generations import advance_parameter_searches
from ringrift_cluster.extensions.searches.planners import DEFAULT_CONFIRMATIONS
from ringrift_cluster.extensions.searches.views import build_search_view
from ringrift_cluster.protocol.searches import SearchState
from statemachine.commands.searches import BeginGeneration, StartSearch2
from statemachine.commands.work import CancelWork
from statemachine.types import Dimension
from tests.support.state_machine import add_work, assign_work, complete_job, define_template, given, join_node

CANDIDATES, GAMES = 30, 40


@pytest.fixture(autouse=True)
def keep_best_candidate(monkeypatch: pytest.MonkeyPatch) -> None:
    """An estimate of the optimum would need a job of the optimizer for each of many searches."""
    monkeypatch.setattr(generations, "_should_estimate_optimum", lambda state, search: False)


def true_score(skill: str) -> float:
    return 0.5 + int(skill) / 1000


def run_search(seed: int, failed_confirmations: int = 0) -> SearchState:
    """Evaluate one generation with `GAMES` games per candidate, and run the search to its end without an optimizer."""
    rng, space = Random(seed), (Dimension("p0", "0", "20", integer=True),)
    start = StartSearch2(
        "s",
        space,
        add_work("w", "search"),
        "score",
        maximize=True,
        generations=1,
        names=("Skill Level",),
        confirmations=DEFAULT_CONFIRMATIONS,
    )
    candidates = tuple((str(rng.randint(0, 20)),) for _ in range(CANDIDATES))
    cluster = given(
        define_template(),
        join_node("a"),
        start,
        BeginGeneration("s", 1, candidates, ""),
    )
    while commands := advance_parameter_searches(cluster.state):
        cluster.apply_steps(*commands)
        for work in [work for work in cluster.state.work.values() if work.status == "pending"]:
            if work.work in (f"search/s/confirm/{number}" for number in range(failed_confirmations)):
                cluster.apply_steps(CancelWork(work.work))
                continue
            wins = sum(rng.random() < true_score(work.spec.params["Skill Level"]) for _ in range(GAMES))
            cluster.apply_steps(
                assign_work(work.work, "a"), complete_job(work.work, counts={"games": GAMES, "wins": wins})
            )
    return build_search_view(cluster.state, cluster.state.searches["s"], detailed=False)


def test_the_estimate_is_lower_than_the_luckiest_evaluation() -> None:
    search = run_search(0)
    assert (search.status, search.estimate.evaluations) == ("completed", DEFAULT_CONFIRMATIONS)
    assert search.estimate.low < true_score(search.best.params["Skill Level"]) < search.estimate.high
    assert search.estimate.high < search.best.fitness


def test_a_search_completes_even_if_its_confirmations_fail() -> None:
    assert run_search(0, failed_confirmations=6).estimate.evaluations == 2
    search = run_search(0, failed_confirmations=7)
    assert (search.status, search.estimate) == ("completed", None)


@pytest.mark.long("simulate-sprt")
def test_the_estimate_is_unbiased_and_its_interval_has_the_stated_coverage() -> None:
    outcomes = [(search, true_score(search.best.params["Skill Level"])) for search in map(run_search, range(500))]
    bias = fmean(search.estimate.fitness - truth for search, truth in outcomes)
    best_bias = fmean(search.best.fitness - truth for search, truth in outcomes)
    coverage = fmean(search.estimate.low <= truth <= search.estimate.high for search, truth in outcomes)
    print(f"bias of the estimate {bias:+.4f}, of the best evaluation {best_bias:+.4f}; coverage {coverage:.1%}")
    assert abs(bias) < 0.005
    assert coverage == pytest.approx(0.95, abs=0.03)
