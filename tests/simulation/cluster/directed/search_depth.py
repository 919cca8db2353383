"""Scenarios in which training is the limit of a config with an automatic search depth."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.peers import DrainPeer
from statemachine.settings import Autoscaling
from statemachine.settings.search_depth import read_config_depth
from tests.simulation.cluster.cloud import OFFER
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import USUAL_DEPTH
from tests.simulation.cluster.scenario import SOLO_CONFIG, build_game_config, make_depth_automatic
from tests.simulation.cluster.trainers import Trainer, Workload
from tests.support.state_machine import change_setting

BUDGET_MACHINES = 10


def _add_config(run: DirectedRun) -> None:
    run.programs.trainers[SOLO_CONFIG] = Trainer(Workload.SCHEDULED)
    config = make_depth_automatic(build_game_config(nodes=1, promote="always", has_stages=False), USUAL_DEPTH, 128)
    training = replace(config.training, pacing="independent", steps_per_thousand_games=2_000)
    run.send(change_setting(f"config/{SOLO_CONFIG}", replace(config, training=training)))
    run.progress.expect_models(SOLO_CONFIG)


def _enable_autoscaler(run: DirectedRun, **fields: object) -> None:
    autoscaling = Autoscaling(
        enabled=True,
        provider=("provider",),
        min_nodes=1,
        day_budget_cents=300 * OFFER.cents,
        budget_cents=BUDGET_MACHINES * OFFER.cents,
    )
    run.send(change_setting("autoscaling", replace(autoscaling, **fields)))


def _read_depth(run: DirectedRun) -> int:
    return read_config_depth(run.state.configs()[SOLO_CONFIG])


def lose_machines_of_deep_search(run: DirectedRun) -> None:
    """The items of drained and rebooted machines wait for the remaining ones. Those of silent machines expire."""
    run.start_cluster(gpu_nodes=12)
    _add_config(run)
    run.wait_until(lambda: _read_depth(run) > 2 * USUAL_DEPTH)
    run.run_for(minutes=40)
    _enable_autoscaler(run, pending_per_node=2)
    gpu_nodes = [name for name, peer in run.state.peers.items() if peer.facts.gpus]
    for name in gpu_nodes[2:]:
        run.send(DrainPeer(peer=name, drain=True))
        run.world.machines[name].power_off()
        run.world.machines[name].power_on()
    run.run_for(minutes=30)
    if run.provider.invoices:
        run.world.findings.report(Rule.SPENDING, "a machine was rented because spare machines had deepened the search")


def spend_budget_on_deeper_search(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    _add_config(run)
    run.wait_for_models(2)
    _enable_autoscaler(run, fill_budget=True)
    for minutes in (20, 90):
        run.run_for(minutes=minutes)
        machine_count, depth = len(run.provider.invoices), _read_depth(run)
        if machine_count != BUDGET_MACHINES or depth <= 2 * USUAL_DEPTH:
            run.world.findings.report(Rule.SIZES, f"the budget has rented {machine_count} machines for depth {depth}")


def outgrow_memory_of_search(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=8)
    run.programs.max_depth = 2 * USUAL_DEPTH
    _add_config(run)
    run.wait_until(lambda: run.world.event_counts["search too deep"])
    run.wait_for_models(3)
