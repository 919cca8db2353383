"""Scenarios in which automatic sizes meet the limits of a trainer, a failing stage or a mixed fleet."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.choices import GENERATION_START_SHARE
from ringrift_cluster.controllers.sizing.trainer import measure_trainer
from statemachine.feature_levels import PROGRAM_LIMITS
from statemachine.settings import Autoscaling
from statemachine.work.window_size import compute_window_size_in_games
from tests.simulation.cluster.cloud import OFFER
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import Machine, build_facts
from tests.simulation.cluster.old_clusters import upgrade_old_cluster, write_old_history
from tests.simulation.cluster.programs import DURATION_MINUTES, PACK, SHUFFLE, USUAL_SIZES
from tests.simulation.cluster.scenario import SOLO_CONFIG, build_game_config
from tests.simulation.cluster.trainers import USUAL_BATCH_SIZE, Trainer, Workload
from tests.support.state_machine import change_setting

MEMORY_GAMES = 500
#: The true start-up of a training job and of a baseline check, rounded up, including one step to prepare each job.
GENERATION_START_MINUTES = 1.8


def _add_config(run: DirectedRun, *, has_stages: bool = False, **training_settings: object) -> None:
    config = build_game_config(nodes=1, promote="always", has_stages=has_stages)
    training = replace(config.training, pacing="independent", **training_settings)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, training=training)))
    run.progress.expect_models(SOLO_CONFIG)


def _break_stage(run: DirectedRun, stage: str) -> None:
    run.start_cluster(gpu_nodes=3)
    _add_config(run, has_stages=True)
    run.wait_for_models(2)
    run.agents.broken_stages.add((SOLO_CONFIG, stage))
    run.run_for(minutes=240)
    autoscaling = Autoscaling(
        enabled=True,
        provider=("provider",),
        min_nodes=1,
        day_budget_cents=30 * OFFER.cents,
        budget_cents=3 * OFFER.cents,
        fill_budget=True,
    )
    run.send(change_setting("autoscaling", autoscaling))
    run.run_for(minutes=30)
    assert not run.provider.invoices, "a machine was rented for games that cannot be read"
    run.agents.broken_stages.clear()
    run.require_new_models()


def break_stage_before_training(run: DirectedRun) -> None:
    _break_stage(run, SHUFFLE)


def break_training(run: DirectedRun) -> None:
    _break_stage(run, "training")


def break_stage_after_training(run: DirectedRun) -> None:
    _break_stage(run, PACK)


def outgrow_trainer_that_fails(run: DirectedRun) -> None:
    run.start_cluster()
    run.programs.trainers[SOLO_CONFIG] = Trainer(Workload.EPOCH, MEMORY_GAMES)
    _add_config(run, window_games=200, window_growth_percent=100)
    run.wait_until(lambda: run.world.event_counts["window too large"])
    run.wait_for_models(3)


def outgrow_trainer_that_omits_positions(run: DirectedRun) -> None:
    run.start_cluster()
    run.programs.trainers[SOLO_CONFIG] = Trainer(Workload.SCHEDULED, MEMORY_GAMES)
    _add_config(run, window_games=200, window_growth_percent=100, steps_per_thousand_games=1_000)
    run.wait_for_models(14)
    stored_games = sum(run.state.artifacts[digest].counts["games"] for digest in run.list_files("games"))
    # Retention follows the largest recent window, which training got before the memory was known.
    if stored_games > 2 * run.state.retention.window_multiple * MEMORY_GAMES:
        run.world.findings.report(Rule.SIZES, f"{stored_games} games are stored for a window of {MEMORY_GAMES}")


def upgrade_with_trainer_that_omits_positions(run: DirectedRun) -> None:
    run.start_cluster(level=PROGRAM_LIMITS - 1)
    run.programs.trainers[SOLO_CONFIG] = Trainer(Workload.SCHEDULED, MEMORY_GAMES)
    _add_config(run, window_games=200, window_growth_percent=100, steps_per_thousand_games=1_000)
    write_old_history(run)
    upgrade_old_cluster(run)
    run.wait_for_models(14)
    stored_games = sum(run.state.artifacts[digest].counts["games"] for digest in run.list_files("games"))
    totals = run.state.totals[SOLO_CONFIG]
    window_games = compute_window_size_in_games(run.state.configs()[SOLO_CONFIG].training, totals.champion_game_count)
    if stored_games < min(totals.games, run.state.retention.window_multiple * window_games):
        run.world.findings.report(Rule.SIZES, f"after an upgrade, {stored_games} of {totals.games} games are stored")


def add_fast_machine_to_slow_fleet(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=0)
    for number in range(20):
        name = f"slow-{number}"
        run.add_node(Machine(name, build_facts(name, gpus=1, gpu_model="T4")))
    run.programs.trainers[SOLO_CONFIG] = Trainer(Workload.SCHEDULED)
    _add_config(run, steps_per_thousand_games=50)
    run.wait_for_models(3)
    facts = build_facts("fast", gpus=1, gpu_model="A100")
    fast_machine = run.add_node(Machine("fast", facts, speed_factor=2))
    run.run_for(minutes=150)
    fast_machine.power_off()
    run.run_for(minutes=60)


def train_with_fixed_steps(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=3)
    _add_config(run)
    run.run_for(minutes=330)
    games = run.state.configs()[SOLO_CONFIG].training.games_between
    games_per_minute = USUAL_SIZES["selfplay"] / DURATION_MINUTES["selfplay"]
    max_games = games_per_minute * GENERATION_START_MINUTES / GENERATION_START_SHARE
    if games > max_games:
        run.world.findings.report(Rule.SIZES, f"a generation has {games} games, but {max_games:.0f} hide its start-up")


def _estimate_training_ms_per_game(run: DirectedRun) -> float:
    state = run.state
    trainer = measure_trainer(state, SOLO_CONFIG, state.configs()[SOLO_CONFIG])
    assert trainer is not None
    return trainer.game_ms


def reach_scheduled_batch(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=3)
    run.programs.trainers[SOLO_CONFIG] = Trainer(Workload.SCHEDULED, reports_step_time=True)
    large_batch = str(4 * USUAL_BATCH_SIZE)
    schedule = {0: {"batch_size": str(USUAL_BATCH_SIZE)}, 1_500: {"batch_size": large_batch}}
    _add_config(run, steps_per_thousand_games=100, params_by_games=schedule)
    while run.state.work[run.wait_for_running_job("training").work].spec.params["batch_size"] != large_batch:
        run.wait_for_models(1)
    small_batch_ms = _estimate_training_ms_per_game(run)
    run.wait_for_models(1)
    ratio = _estimate_training_ms_per_game(run) / small_batch_ms
    if ratio < 3:
        run.world.findings.report(Rule.SIZES, f"a fourfold batch is planned with {ratio:.1f} times the training time")
    run.wait_for_models(3)
