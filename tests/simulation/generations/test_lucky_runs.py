"""A run whose gains are small beside its luck keeps training and promoting. `make simulate-sprt` prints the figures."""

from __future__ import annotations

from functools import cache

import pytest

from statemachine import queries
from tests.simulation.generations.lucky_runs import LuckyRun, RunReport, build_config
from tests.simulation.generations.workloads import KEY

pytestmark = pytest.mark.long("simulate-sprt")

GENERATIONS = 60
#: The initial games of a generation, the seconds of a game, and the Elo that a generation gains.
RUNS = [(500, 0.03, 1), (500, 0.15, 5), (2_000, 0.03, 1)]
SEEDS = (1, 2, 3)


@cache
def train_run(games_between: int, game_s: float, gain_elo: int, seed: int) -> tuple[LuckyRun, RunReport]:
    run = LuckyRun(build_config(games_between), seed, gain_elo, game_s)
    return run, run.train(GENERATIONS)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("games_between", "game_s", "gain_elo"), RUNS)
def test_nearly_every_model_is_promoted(games_between: int, game_s: float, gain_elo: int, seed: int) -> None:
    run, report = train_run(games_between, game_s, gain_elo, seed)
    print(report)
    assert run.head.training_jobs >= GENERATIONS - 1, "training has never returned to an older model"
    assert report.promotions >= 0.9 * GENERATIONS
    assert report.champion_lag_elo < 2 * gain_elo
    assert report.alerts == ({"rolled_back"} if report.rollbacks else set())
    assert report.selfplay_lag < 1
    assert report.match_share <= 0.2
    assert not run.state.branches


def test_all_runs_together_have_at_most_one_rollback() -> None:
    """A regression test can reject an equal model by chance, and the runs have dozens of these tests."""
    assert sum(train_run(*run, seed)[1].rollbacks for run in RUNS for seed in SEEDS) <= 1


def test_a_collapsed_model_is_not_promoted() -> None:
    run = LuckyRun(build_config(500), 1, 1, 0.03)
    run.train(10)
    healthy_elo = run.head.learned_elo
    run.draw_elo_gain = lambda training_jobs: -300
    run.run_generations(4)
    assert run.truths[queries.champion_digest(run.state, KEY)].learned_elo >= healthy_elo
    assert "collapse" in run.alert_counts


def test_a_slow_decline_raises_an_alert() -> None:
    run = LuckyRun(build_config(500), 1, 1, 0.03)
    run.train(20)
    run.draw_elo_gain = lambda training_jobs: -10
    run.run_generations(20, until=lambda: run.alert_counts)
    print(f"alert after {run.generations - 20} generations that lose 10 Elo each")
    assert set(run.alert_counts) == {"regression"}
