"""The decisions and alerts that rely on ratings are right in long runs with known strengths."""

from __future__ import annotations

from collections import Counter
from statistics import fmean

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import rated_player_name
from ringrift_cluster.monitoring.alerts.rating_declines import RatingDecline, find_rating_decline
from ringrift_cluster.scheduler.curriculum import MAX_MODELS, estimate_learning_progress
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.models.registry import participant_model_digest
from statemachine.tallies import total_games
from tests.simulation.ratings.known_strengths import GAINS, KEY, KnownStrengthRun, Scenario
from tests.support.ratings import fit_config, record_target_ratings

pytestmark = pytest.mark.system
LENGTHS = pytest.mark.parametrize(
    "generations",
    [
        pytest.param(100, marks=pytest.mark.long("simulate-scheduling")),
        pytest.param(1000, marks=pytest.mark.long("simulate-ratings")),
    ],
)


def find_decline(run: KnownStrengthRun) -> RatingDecline | None:
    periods = run.state.index.champion_periods[KEY]
    return find_rating_decline(KEY, fit_config(run.state, KEY), periods, run.state.now_ms)


@pytest.mark.parametrize(
    ("generations", "target"), [(100, 2_000), pytest.param(1000, 6_000, marks=pytest.mark.long("simulate-ratings"))]
)
def test_self_play_stops_near_a_target_far_above_the_baseline(generations: int, target: int) -> None:
    scenario = Scenario(generations, "steady")
    run = KnownStrengthRun(scenario, seed=1)
    run.set_config(KEY, replace(scenario.build_config(), target_elo=target))
    for generation in range(1, generations):
        run.train_until(generation)
        run.apply(*record_target_ratings(run.state), step_ms=0)
        if describe_if_target_elo_reached(run.state, KEY):
            break
    assert describe_if_target_elo_reached(run.state, KEY)
    assert run.rate_models()[run.list_champions()[-1]].true_elo == pytest.approx(target, rel=0.15)


@LENGTHS
def test_a_plateau_with_lucky_promotions_is_flat_and_raises_no_alert(generations: int) -> None:
    scenario = Scenario(generations, "plateau", played_by="champion")
    config = scenario.build_config()
    run = KnownStrengthRun(scenario, seed=1)
    run.set_config(KEY, replace(config, gate=replace(config.gate, elo1=20, alpha_milli=450, beta_milli=450)))
    run.train_until(generations // 2)
    champions_before = len(run.list_champions())
    gains, declines = [], []
    for generation in range(generations // 2, generations + 1, MAX_MODELS):
        run.train_until(generation)
        gains.append(estimate_learning_progress(run.state, KEY).elo)
        declines.append(find_decline(run))
    models = run.rate_models()
    ratings = [models[digest].ranking.elo for digest in run.list_champions()[champions_before - 1 :]]
    assert len(ratings) > 3, "the gate has promoted models by luck"
    assert fmean(abs(rating - fmean(ratings)) for rating in ratings) < 30
    assert abs(fmean(gains)) < 20
    assert not any(declines)


@LENGTHS
def test_a_decline_is_noticed_although_the_margins_of_the_ratings_are_wide(generations: int) -> None:
    run = KnownStrengthRun(Scenario(generations, "decline", promote="always"), seed=1)
    run.train_until(generations // 2)
    assert find_decline(run) is None
    run.train_until(generations * 9 // 10)
    assert find_decline(run) is not None


@LENGTHS
def test_steady_progress_is_measured_for_the_scheduler_and_for_comparisons(generations: int) -> None:
    run = KnownStrengthRun(Scenario(generations, "steady", played_by="champion"), seed=1)
    gains = []
    for generation in range(2 * MAX_MODELS, generations + 1, MAX_MODELS):
        run.train_until(generation)
        gains.append(estimate_learning_progress(run.state, KEY).elo)
    assert fmean(gains) == pytest.approx(MAX_MODELS * GAINS[generations], rel=0.4)

    models, champions = run.rate_models(), run.list_champions()
    ratings = fit_config(run.state, KEY).joint
    covered = []
    for earlier, later in zip(champions[::2], champions[8::2], strict=False):
        players = (rated_player_name(digest, run.state.config(KEY)) for digest in (later, earlier))
        difference, error = ratings.estimate_elo_difference(*players)
        covered.append(abs(difference - (models[later].true_elo - models[earlier].true_elo)) <= 1.96 * error)
    assert fmean(covered) >= 0.8


def test_champions_stop_playing_baselines_that_they_are_certain_to_beat() -> None:
    scenario = Scenario(100, "steady")
    config = scenario.build_config()
    gate = replace(config.gate, baselines=("random", "heuristic"), baseline_games=200)
    run = KnownStrengthRun(scenario, seed=1)
    run.set_config(KEY, replace(config, gate=gate))
    run.train_until(100)
    models = run.rate_models()
    games_by_model: dict[str, Counter[str]] = {}
    for match in run.state.matches.values():
        if match.result.b in gate.baselines:
            games = games_by_model.setdefault(participant_model_digest(match.result.a), Counter())
            games[match.result.b] += total_games(match.result.tally)
    champions = run.list_champions()
    assert min(games_by_model[champions[0]][baseline] for baseline in gate.baselines) >= 200
    strong_champions = [digest for digest in champions if models[digest].true_elo > 1_500]
    assert len(strong_champions) > 3
    assert all(games_by_model[digest] == {"random": 40} for digest in strong_champions)
