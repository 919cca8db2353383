"""Scenarios in which training is the limit of a config with an automatic search depth."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.settings import Autoscaling
from statemachine.settings.search_depth import read_config_depth
from tests.simulation.cluster.cloud import OFFER
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import USUAL_DEPTH
from tests.simulation.cluster.scenario import SOLO_CONFIG, build_game_config, make_depth_automatic
from tests.simulation.cluster.trainers import Trainer, Workload
from tests.support.state_machine import change_setting


def _add_config(run: DirectedRun, steps: int = 2_000) -> None:
    run.programs.trainers[SOLO_CONFIG] = Trainer(Workload.SCHEDULED)
    config = make_depth_automatic(build_game_config(nodes=1, promote="always", has_stages=False), max_depth=128)
    training = replace(config.training, pacing="independent", steps_per_thousand_games=steps)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, training=training)))
    run.progress.expect_models(SOLO_CONFIG)


def _fill_budget(run: DirectedRun) -> None:
    autoscaling = Autoscaling(
        enabled=True,
        provider=("provider",),
        min_nodes=1,
        day_budget_cents=300 * OFFER.cents,
        budget_cents=10 * OFFER.cents,
        fill_budget=True,
    )
    run.send(change_setting("autoscaling", autoscaling))


def _read_depth(run: DirectedRun) -> int:
    return read_config_depth(run.state.configs()[SOLO_CONFIG])


def deepen_search_on_own_machines(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=8)
    _add_config(run)
    run.wait_until(lambda: _read_depth(run) > 2 * USUAL_DEPTH)
    _fill_budget(run)
    run.run_for(minutes=60)
    if run.provider.invoices:
        run.world.findings.report(Rule.SIZES, "a machine was rented because spare machines had deepened the search")


def slow_down_trainer_of_rented_machines(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    _add_config(run, steps=500)
    _fill_budget(run)
    run.wait_until(lambda: len(run.state.peers) >= 7)
    _add_config(run)
    run.run_for(minutes=60)


def outgrow_memory_of_search(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=8)
    run.programs.max_depth = 2 * USUAL_DEPTH
    _add_config(run)
    run.wait_until(lambda: run.world.event_counts["search too deep"])
    run.wait_for_models(3)
