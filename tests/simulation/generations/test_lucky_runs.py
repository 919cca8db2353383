"""A run whose gains are small beside its luck keeps training and promoting. `make simulate-sprt` prints the figures."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.simulation.generations.lucky_runs import LuckyRun, build_config

pytestmark = pytest.mark.long("simulate-sprt")

GENERATIONS = 60
#: The initial games of a generation, the seconds of a game, and the Elo that a generation gains.
RUNS = [(500, 0.03, 1), (500, 0.15, 5), (2_000, 0.03, 1)]


@pytest.mark.parametrize(("games_between", "game_s", "gain_elo"), RUNS)
def test_the_default_gate_promotes_every_model_at_little_cost(games_between: int, game_s: float, gain_elo: int) -> None:
    run = LuckyRun(build_config(games_between), 1, gain_elo, game_s)
    report = run.train(GENERATIONS)
    print(report)
    assert report.promotions >= GENERATIONS - 1
    assert (report.rollbacks, report.alerts) == (0, set())
    assert report.selfplay_lag < 1
    assert report.match_share <= 0.15
    assert not run.state.branches


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize(("games_between", "game_s", "gain_elo"), RUNS)
def test_gating_tests_promote_the_accumulated_gains(
    games_between: int, game_s: float, gain_elo: int, seed: int
) -> None:
    config = build_config(games_between)
    run = LuckyRun(replace(config, gate=replace(config.gate, promote="test")), seed, gain_elo, game_s)
    report = run.train(GENERATIONS)
    print(report, f"{len(run.state.branches)} attempts to grow")
    assert run.head.training_jobs >= GENERATIONS - 1, "training has never returned to an older model"
    assert report.promotions >= 3
    assert report.champion_lag_elo < config.gate.elo1 / 2
    assert (report.rollbacks, report.alerts) == (0, set())
    assert report.selfplay_lag < 1


def test_a_real_loss_raises_an_alert_without_gating_tests() -> None:
    run = LuckyRun(build_config(500), 1, 1, 0.03)
    run.train(20)
    run.draw_elo_gain = lambda training_jobs: -10
    run.run_generations(20, until=lambda: run.alert_counts)
    print(f"alert after {run.generations - 20} generations that lose 10 Elo each")
    assert set(run.alert_counts) == {"regression"}
