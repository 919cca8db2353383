"""Scenarios with a config whose stages run independently."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from statemachine import settings
from statemachine.settings.game_configs import Stage
from statemachine.types import Needs
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import Machine, build_facts
from tests.simulation.cluster.scenario import SOLO_CONFIG, build_game_config
from tests.simulation.cluster.trainers import Trainer, Workload
from tests.simulation.cluster.units import MINUTE_MS
from tests.support.state_machine import change_setting


def _add_independent_config(run: DirectedRun, *, has_stages: bool = False, **sizes: object) -> None:
    config = build_game_config(nodes=1, promote="test", has_stages=has_stages)
    selfplay = replace(config.selfplay, played_by="newest", stock=1)
    training = replace(config.training, pacing="independent", **sizes)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, selfplay=selfplay, training=training)))
    run.wait_for_champion()


def add_machines(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    _add_independent_config(run, games_between=5_000)
    for name in ("gpu-2", "gpu-3", "gpu-4"):
        run.add_node(Machine(name, build_facts(name, gpus=1)))
    run.run_for(minutes=45)


def pay_for_surplus_machines(run: DirectedRun) -> None:
    """The paid machines are the fastest, but the free machines play enough games."""
    run.start_cluster(gpu_nodes=0)
    for name in ("own-1", "own-2", "own-3", "own-4"):
        run.add_node(Machine(name, build_facts(name, gpus=4)))
    for name in ("paid-1", "paid-2", "paid-3", "paid-4"):
        run.add_node(Machine(name, build_facts(name, gpus=1, gpu_model="A100")))
        run.send(change_setting(f"machine/{name}", settings.Machine(price_per_hour="2")))
    run.programs.trainers[SOLO_CONFIG] = Trainer(Workload.SCHEDULED)
    _add_independent_config(run, steps_per_thousand_games=2_000)
    run.wait_for_models(1)
    run.run_for(minutes=100)
    run.world.machines[run.wait_for_running_job("selfplay").peer].power_off()
    run.require_new_models()


def train_on_only_large_machine(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=3)
    run.add_node(Machine("large", build_facts("large", gpus=2, gpu_model="A100")))
    run.programs.trainers[SOLO_CONFIG] = Trainer(Workload.SCHEDULED)
    stage = Stage("train", needs=Needs(gpus=2), priority=100)
    _add_independent_config(run, has_stages=True, stage=stage, steps_per_thousand_games=3_000)
    run.wait_for_models(5)
    jobs = [job for job in run.state.jobs.values() if job.work_type == "training"]
    for job in jobs[-3:]:
        (preprocessing,) = run.state.work[job.work].spec.depends_on
        waited_ms = job.granted_at_ms - run.state.work[preprocessing].finished_at_ms
        if waited_ms > MINUTE_MS:
            run.world.findings.report(Rule.PACING, f"{job.work} waited {waited_ms // 1_000} s for its only node")


def share_gpu_with_slow_trainer(run: DirectedRun) -> None:
    """One config trains after every self-play job, and the other only plays."""
    run.start_cluster(gpu_nodes=1)
    _add_independent_config(run, games_between=50, fixed_sizes=("games_between",))
    config = run.state.stored_configs[SOLO_CONFIG]
    training = replace(config.training, games_between=100_000, window_games=100_000)
    selfplay = replace(config.selfplay, ahead_games=200_000)
    run.send(change_setting("config/other", replace(config, selfplay=selfplay, training=training)))
    gpu_minutes: Counter[str] = Counter()
    for _ in range(180):
        run.run_for(minutes=1)
        jobs = [run.state.jobs[name] for name in run.state.index.live_jobs_of("gpu-1")]
        for job in jobs:
            gpu_minutes[job.config] += 1 / len(jobs)
    if min(gpu_minutes[SOLO_CONFIG], gpu_minutes["other"]) < 0.8 * gpu_minutes.total() / 2:
        run.world.findings.report(Rule.PACING, f"two configs of equal weight got these GPU minutes: {gpu_minutes}")


def collapse_training(run: DirectedRun) -> None:
    """The trainer has a state, so its later models descend from the collapsed model."""
    run.start_cluster(gpu_nodes=3)
    run.programs.curve.elo_gains = (-300,)
    # The window reaches back to the games of the weak model.
    _add_independent_config(run, games_between=600, window_games=20_000)
    # The gate stays closed until a weak model has played games.
    run.world.cluster.crashing_controllers.add("promotion")
    champion = run.state.index.champions[SOLO_CONFIG]
    run.wait_until(lambda: any(row.kind == "games" and row.parent != champion for row in run.state.artifacts.values()))
    run.world.cluster.crashing_controllers.clear()
    run.wait_until(lambda: run.state.training_lines[SOLO_CONFIG].collapse)
    run.run_for(minutes=90)
