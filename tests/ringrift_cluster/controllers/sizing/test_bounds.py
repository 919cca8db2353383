"""Each bound of each automatic size decides in one realistic case."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
from msgspec import structs

from ringrift_cluster.controllers.sizing import choices
from ringrift_cluster.controllers.sizing.bounds import Bound, Choice
from ringrift_cluster.controllers.sizing.controller import settle_sizes
from ringrift_cluster.controllers.sizing.depth import choose_depth
from ringrift_cluster.controllers.sizing.fleet import SelfplayFleet
from ringrift_cluster.controllers.sizing.measurements import Measurements, Overhead
from ringrift_cluster.controllers.sizing.search import DepthRange
from ringrift_cluster.controllers.sizing.trainer import Trainer
from statemachine.accounting.durations import DurationEstimate
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Sizes
from statemachine.work.window_size import TrainerLimits

HOUR_MS = 3_600_000
SETTINGS = GameConfig(
    Stage("initial"),
    Selfplay(Stage("selfplay", {"engine": "gumbel-mcts", "simulations": "8"}), games_per_job=100, job_ms=60_000),
    Training(Stage("training"), 400, 2_000, steps_per_thousand_games=500, pacing="independent"),
    Gate(Stage("evaluation"), groups_per_job=10, cap_games=800),
)


def time_job(start_s: float, unit_s: float) -> DurationEstimate:
    work_ms = round(1_000_000 * unit_s)
    return DurationEstimate(round(1_000 * start_s), 1_000, work_ms, work_ms, largest_size=100_000)


def build_fleet(slots: int = 8, start_s: float = 10, game_s: float = 0.5) -> SelfplayFleet:
    return SelfplayFleet("game", [(slots, time_job(start_s, game_s))], 0, fixed_job_games=100, max_job_games=100_000)


def build_trainer(step_s: float = 0.02, start_s: float = 44, max_games: float = math.inf) -> Trainer:
    return Trainer(time_job(start_s, step_s), 500, 100_000, TrainerLimits(max_games), min_steps_percent=25)


#: A job of 200 s plays 380 games, so a slot plays 1.9 games per second. Training needs 10 ms for each game.
JOB_MS = 200_000
MATURE = Measurements(
    settings=SETTINGS,
    fleet=build_fleet(),
    job_ms=JOB_MS,
    share=1,
    training_slots=1,
    trainer=build_trainer(),
    overhead=Overhead(training_start_ms=44_000),
    age_games=1_000_000,
    positions=0,
    untrained_games=0,
    selfplay_timeout_ms=2 * HOUR_MS,
)


def assert_choice(choice: Choice, value: float, bound: Bound) -> None:
    assert (choice.value, choice.bound) == (pytest.approx(value, rel=0.01), bound)


@pytest.mark.parametrize(
    ("changes", "seconds", "bound"),
    [
        ({}, 200, Bound.START_UP),
        ({"fleet": build_fleet(start_s=1)}, 60, Bound.INITIAL),
        ({"age_games": 1_520}, 100, Bound.AGE),
        ({"age_games": 760, "share": 0.5}, 100, Bound.AGE),
        ({"age_games": 190, "share": 0.05}, 100, Bound.AGE),
        ({"age_games": 400}, 50, Bound.SHORTEST_JOB),
        ({"age_games": 400, "fleet": build_fleet(50, start_s=1)}, 20, Bound.SHORTEST_JOB),
        ({"age_games": 400, "fleet": build_fleet(400)}, 80, Bound.COMPLETION_RATE),
        ({"age_games": 400, "fleet": build_fleet(50), "upload_ms": 60_000}, 150, Bound.UPLOAD),
        ({"budget_ms": 5 * HOUR_MS}, 112.5, Bound.BUDGET),
        ({"budget_ms": 5 * HOUR_MS, "upload_ms": 60_000}, 112.5, Bound.BUDGET),
        ({"fleet": build_fleet(game_s=8), "deep_search_cores": 4}, 522, Bound.SEARCH_BATCH),
        ({"fleet": build_fleet(game_s=8), "deep_search_cores": 8}, 810, Bound.SEARCH_BATCH),
        ({"run_ms_per_loss": 500_000}, 110, Bound.LOSSES),
        ({"run_ms_per_loss": 30_000}, 50, Bound.SHORTEST_JOB),
        ({"limit_use": 0.7}, 200, Bound.START_UP),
        ({"limit_use": 0.9}, 50, Bound.PAUSE_LIMIT),
        ({"selfplay_timeout_ms": 300_000}, 150, Bound.TIMEOUT),
        ({"selfplay_timeout_ms": 100_000}, 60, Bound.INITIAL),
        ({"fleet": build_fleet(start_s=120)}, 1_800, Bound.LONGEST_JOB),
    ],
)
def test_the_duration_of_a_job(changes: dict[str, object], seconds: float, bound: Bound) -> None:
    assert_choice(choices.choose_job_ms(replace(MATURE, **changes)), 1_000 * seconds, bound)


@pytest.mark.parametrize(
    ("changes", "games", "bound"),
    [
        ({}, 3_800, Bound.START_UP),
        ({"overhead": Overhead(44_000, training_machines=4, match_start_ms=44_000)}, 19_000, Bound.START_UP),
        ({"overhead": Overhead(44_000, load_ms=200_000)}, 9_500, Bound.LOADING),
        ({"overhead": Overhead(44_000, load_ms=400_000, training_machines=4)}, 50_000, Bound.HALF_WINDOW),
        ({"age_games": 3_400}, 3_400, Bound.AGE),
        ({"age_games": 400, "upload_ms": 90_000}, 3_420, Bound.UPLOAD),
        ({"budget_ms": 10 * HOUR_MS}, 3_420, Bound.BUDGET),
        ({"overhead": Overhead(240_000), "share": 0.125}, 13_680, Bound.LONGEST_GENERATION),
        ({"fleet": build_fleet(20)}, 7_600, Bound.BUSY_SLOTS),
        ({"fleet": build_fleet(40), "share": 0.5}, 7_600, Bound.BUSY_SLOTS),
        ({"fleet": build_fleet(100)}, 18_380, Bound.BUSY_SLOTS),
        ({"trainer": build_trainer(max_games=2_600)}, 2_000, Bound.TRAINER_LIMIT),
        ({"overhead": Overhead(2_000), "fleet": build_fleet(1)}, 400, Bound.INITIAL),
    ],
)
def test_the_games_of_a_generation(changes: dict[str, object], games: float, bound: Bound) -> None:
    measured = replace(MATURE, **changes)
    assert_choice(choices.choose_generation_games(measured, JOB_MS, measured.trainer), games, bound)


@pytest.mark.parametrize(
    ("changes", "games", "bound"),
    [
        ({"trainer": build_trainer(start_s=20)}, 3_952, Bound.BUSY_SLOTS),
        ({"trainer": build_trainer(start_s=120)}, 8_378, Bound.TRAINING_TIME),
        ({"has_training_node_left": True}, 15_215, Bound.NEW_TRAINING_NODE),
        ({"has_training_node_left": True, "untrained_games": 10_000}, 27_466, Bound.NEW_TRAINING_NODE),
        ({"fleet": build_fleet(100)}, 70_928, Bound.TRAINER_LIMIT),
        ({"untrained_games": 30_000}, 26_200, Bound.BACKLOG),
        ({"untrained_games": 90_000}, 46_200, Bound.BACKLOG),
    ],
)
def test_the_lead_of_self_play(changes: dict[str, object], games: float, bound: Bound) -> None:
    measured = replace(MATURE, **changes)
    lead = choices.choose_lead_games(measured, JOB_MS, measured.trainer, 3_800, current_ahead_games=50_000)
    assert_choice(lead, games, bound)


@pytest.mark.parametrize(("share", "games"), [(1, 14_326), (0.1, 3_952)])
def test_the_lead_before_training_is_measured(share: float, games: float) -> None:
    assert_choice(choices.choose_first_lead_games(replace(MATURE, share=share), JOB_MS), games, Bound.FIRST_TRAINING)


@pytest.mark.parametrize(
    ("changes", "percent", "bound"),
    [
        ({}, 100, Bound.INITIAL),
        ({"fleet": build_fleet(101)}, 47.4, Bound.TRAINER_SPEED),
        ({"fleet": build_fleet(101), "trainer": build_trainer(max_games=27_170)}, 31.6, Bound.TRAINER_SPEED),
        ({"fleet": build_fleet(400)}, 25, Bound.ONE_SAMPLE),
        ({"fleet": build_fleet(400), "trainer": replace(build_trainer(), min_games=9_000)}, 100, Bound.INITIAL),
        ({"untrained_games": 90_000}, 100, Bound.INITIAL),
        ({"untrained_games": 70_000, "has_search": True}, 100, Bound.INITIAL),
        ({"untrained_games": 90_000, "has_search": True}, 50, Bound.BACKLOG),
    ],
)
def test_the_optimizer_steps(changes: dict[str, object], percent: float, bound: Bound) -> None:
    measured = replace(MATURE, **changes)
    wanted = choices.choose_steps_percent(measured, JOB_MS)
    assert_choice(choices.limit_steps_percent(measured, JOB_MS, wanted, current_percent=50), percent, bound)


@pytest.mark.parametrize(
    ("match", "groups", "bound"),
    [
        (None, 0, Bound.INITIAL),
        (time_job(10, 0.3), 50, Bound.START_UP),
        (time_job(60, 0.3), 200, Bound.HALF_TEST),
        (time_job(1, 0.3), 10, Bound.INITIAL),
    ],
)
def test_the_groups_of_a_match_job(match: DurationEstimate | None, groups: int, bound: Bound) -> None:
    assert_choice(choices.choose_match_groups(replace(MATURE, match=match)), groups, bound)


#: With its fewest steps, the trainer reads the games of 190 slots.
@pytest.mark.parametrize(
    ("slots", "positions", "depth_changes", "depth", "bound"),
    [
        (8, 0, {}, 8, Bound.INITIAL),
        (8, 200_000, {}, 16, Bound.AGE),
        (8, 600_000, {}, 32, Bound.AGE),
        (50, 0, {}, 24, Bound.BUSY_SLOTS),
        (100, 0, {}, 64, Bound.BUSY_SLOTS),
        (200, 0, {}, 96, Bound.BUSY_SLOTS),
        (500, 0, {}, 128, Bound.UNPROVEN_DEPTH),
        (200, 0, {"max_simulations": 80}, 80, Bound.MAX_SIMULATIONS),
        (200, 0, {"within_timeout": 48}, 48, Bound.TIMEOUT),
        (200, 0, {"below_failure": 64}, 64, Bound.FAILURE),
        (200, 0, {"within_timeout": 4}, 8, Bound.INITIAL),
    ],
)
def test_the_search_depth(slots: int, positions: int, depth_changes: dict[str, int], depth: int, bound: Bound) -> None:
    depths = DepthRange(initial=8, current=64, working=64, max_simulations=256)._replace(**depth_changes)
    assert_choice(choose_depth(replace(MATURE, fleet=build_fleet(slots), positions=positions), depths), depth, bound)


@pytest.mark.parametrize(("current_games", "games"), [(3_000, 3_800), (3_300, 3_300), (6_000, 6_000), (6_200, 3_800)])
def test_a_size_follows_only_a_large_change(current_games: int, games: int) -> None:
    sizes = settle_sizes(MATURE, Sizes(job_ms=JOB_MS, games_between=current_games)).sizes
    assert sizes.games_between == pytest.approx(games, abs=1)


def test_a_generation_does_not_stay_far_above_the_limit_of_the_trainer() -> None:
    measured = replace(MATURE, trainer=build_trainer(max_games=2_600))
    assert settle_sizes(measured, Sizes(job_ms=JOB_MS, games_between=2_700)).sizes.games_between == 2_000


def test_a_fixed_job_size_is_not_chosen() -> None:
    training = structs.replace(SETTINGS.training, fixed_sizes=("games_per_job",))
    measured = replace(MATURE, settings=structs.replace(SETTINGS, training=training))
    assert settle_sizes(measured, Sizes(job_ms=JOB_MS)).sizes.job_ms == SETTINGS.selfplay.job_ms


def test_self_play_gets_no_lead_until_a_trainer_with_a_step_schedule_is_measured() -> None:
    assert settle_sizes(replace(MATURE, trainer=None), Sizes()).sizes == Sizes(job_ms=JOB_MS)


def test_a_shallower_search_reduces_the_usable_jobs_at_once() -> None:
    measured = replace(MATURE, depths=DepthRange(initial=8, current=64, working=64, max_simulations=256))
    current = Sizes(job_ms=JOB_MS, usable_jobs=192, simulations=64)
    assert settle_sizes(measured, current).sizes == Sizes(job_ms=JOB_MS, usable_jobs=24)
