"""Simulates the samples per hour after `configs set`: python -m tests.bench.training_gpus [NAME=VALUE ...]

The real controllers run Othello with the defaults of `configs create --gpu`, in virtual time, on machines with one H100
and one machine with four. The values are set after the first hour. Compare a run without values to `training.gpus=4`.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping

from executors.game_rules.openspiel_rules import measure_game_properties
from executors.workloads.nn.window_memory import Reservation
from ringrift_cluster.extensions.learner import openspiel_settings
from ringrift_cluster.operations.configs.config_changes import prepare_change
from ringrift_cluster.protocol.configs import ConfigChange
from tests.bench.fleet_scaling import KEY, OTHELLO_COSTS
from tests.simulation.scheduling.throughput import H100, ThroughputSimulation

HOUR_S = 3_600
#: The memory that an Othello game takes in a training window.
GAME_BYTES = 17_100


def set_values(simulation: ThroughputSimulation, values: Mapping[str, str]) -> None:
    state = simulation.state
    if values:
        simulation.apply(prepare_change(state, ConfigChange(config=KEY, values=dict(values))).command)
    needs = state.resource_needs(state.stored_configs[KEY].training.stage)
    simulation.max_training_games = Reservation(needs.ram_bytes, max(needs.gpus, 1)).window_bytes // GAME_BYTES


def run_for_an_hour(simulation: ThroughputSimulation) -> float:
    """Run for an hour and until the end of the next training job. Return the samples per hour."""
    start_s, start_samples = simulation.elapsed_s, simulation.samples
    simulation.run(HOUR_S)
    samples = simulation.samples
    simulation.run_until(lambda: simulation.samples > samples)
    return (simulation.samples - start_samples) * HOUR_S / (simulation.elapsed_s - start_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("values", nargs="*", metavar="NAME=VALUE")
    parser.add_argument("--machines", type=int, default=46, help="the number of machines with one GPU")
    parser.add_argument("--hours", type=int, default=2, help="virtual hours after the change")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    facts = measure_game_properties("othello")
    sizes = openspiel_settings.choose_default_hyperparameters(facts, gpu=True)
    templates = openspiel_settings.build_openspiel_job_templates()
    simulation = ThroughputSimulation(OTHELLO_COSTS, seed=options.seed, templates=templates)
    simulation.add_nodes(options.machines, gpu=H100)
    simulation.add_nodes(1, gpu=H100, gpu_count=4)
    simulation.set_config(KEY, openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=True))
    set_values(simulation, {})
    run_for_an_hour(simulation)
    set_values(simulation, dict(value.split("=", 1) for value in options.values))
    for hour in range(1, options.hours + 1):
        print(f"Hour {hour} after the change: {run_for_an_hour(simulation) / 1e6:.0f} million samples", flush=True)


if __name__ == "__main__":
    main()
