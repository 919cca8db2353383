"""A slow machine loses the pipeline's training, and a healthy fleet pays little for that rule."""

from __future__ import annotations

from statistics import median

import pytest
from msgspec.structs import replace

from statemachine.schema.jobs import Job
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from tests.simulation.scheduling.throughput import ProgramCosts, ThroughputSimulation
from tests.support.extensions import collect_all_alerts
from tests.support.messages import mentions

pytestmark = pytest.mark.system

KEY = "game"
COSTS = ProgramCosts(start_s=2, selfplay_game_s=1, match_game_s=0.1, save_s=60)
CONFIG = GameConfig(
    Stage("initial"),
    Selfplay(Stage("selfplay"), games_per_job=30, ahead_games=900),
    Training(
        Stage("training"),
        games_between=300,
        window_games=600,
        pacing="independent",
        fixed_sizes=("games_per_job", "games_between", "window_games", "ahead_games"),
    ),
    Gate(Stage("evaluation")),
    replace_jobs=True,
)


def start_fleet(
    speeds: tuple[float, ...] = (1,) * 6, config: GameConfig = CONFIG, generations: int = 3
) -> ThroughputSimulation:
    fleet = ThroughputSimulation(COSTS, step_s=4)
    for speed in speeds:
        fleet.add_nodes(1, speed=speed)
    fleet.set_config(KEY, config)
    train_generations(fleet, generations)
    return fleet


def list_training_jobs(fleet: ThroughputSimulation) -> list[Job]:
    return [job for job in fleet.state.jobs.values() if job.work_type == "training" and job.actual == "succeeded"]


def train_generations(fleet: ThroughputSimulation, count: int) -> int:
    """Return the seconds that the generations take."""
    start_s, target = fleet.elapsed_s, len(list_training_jobs(fleet)) + count
    fleet.run_until(lambda: len(list_training_jobs(fleet)) >= target)
    return fleet.elapsed_s - start_s


def measure_share_of_races(fleet: ThroughputSimulation) -> float:
    losers = (job for job in fleet.state.jobs.values() if job.replaced)
    return sum((job.finished_at_ms or fleet.state.now_ms) - job.granted_at_ms for job in losers) / (
        1_000 * fleet.spent.total_s
    )


def test_training_leaves_a_machine_that_becomes_twenty_times_slower() -> None:
    fleet = start_fleet()
    usual_s = train_generations(fleet, 4)
    jobs = list_training_jobs(fleet)
    usual_ms, trainer = median(job.finished_at_ms - job.granted_at_ms for job in jobs), jobs[-1].peer
    fleet.set_speed(0.05, trainer)
    train_generations(fleet, 1)
    item = fleet.state.work[list_training_jobs(fleet)[-1].work]
    assert item.finished_at_ms - fleet.state.jobs[f"{item.work}.1"].granted_at_ms <= 5 * usual_ms
    assert fleet.state.index.with_lost_races == {trainer}
    assert train_generations(fleet, 4) <= usual_s / 0.8
    assert trainer not in {job.peer for job in list_training_jobs(fleet)[-5:]}


@pytest.mark.parametrize(("speeds", "replace_jobs"), [((1, 1), False), ((1,), True)])
def test_a_late_job_without_a_replacement_is_the_bottleneck(speeds: tuple[float, ...], replace_jobs: bool) -> None:
    fleet = start_fleet(speeds, replace(CONFIG, replace_jobs=replace_jobs), generations=1)
    fleet.run_until(lambda: fleet.state.index.count_live_jobs("training", KEY))
    (job,) = (job for job in fleet.list_live_jobs() if job.work_type == "training")
    fleet.delay_job(job, 1_000)
    fleet.run(420)
    assert not fleet.state.index.replaced_jobs
    assert mentions(fleet.find_bottleneck(KEY).summary, job.peer)


def test_one_slow_job_without_a_race_does_not_make_its_machine_look_normal() -> None:
    fleet = start_fleet(config=replace(CONFIG, replace_jobs=False))
    trainer = list_training_jobs(fleet)[-1].peer
    fleet.set_speed(0.1, trainer)
    fleet.run_until(lambda: (job := list_training_jobs(fleet)[-1]).finished_at_ms - job.granted_at_ms > 300_000)
    fleet.set_config(KEY, CONFIG)
    fleet.run_until(lambda: any(job.late and job.work_type == "training" for job in fleet.list_live_jobs()))
    assert mentions(fleet.find_bottleneck(KEY).summary, trainer)


def test_a_program_that_becomes_slower_everywhere_blames_nobody() -> None:
    fleet = start_fleet()
    fleet.set_speed(0.2)
    train_generations(fleet, 8)
    assert 0 < measure_share_of_races(fleet) < 0.02
    assert not fleet.state.index.with_lost_races
    # This simulation copies no files.
    assert {alert.kind for alert in collect_all_alerts(fleet.state)} <= {"under_replicated_models"}


def test_machines_of_tenfold_different_speeds_have_no_races() -> None:
    fleet = start_fleet((0.1, 1, 0.1, 0.3, 1, 0.1))
    fleet.remove_nodes([list_training_jobs(fleet)[-1].peer])
    train_generations(fleet, 6)
    assert not any(job.late for job in fleet.state.jobs.values())
    assert not fleet.state.index.with_lost_races
