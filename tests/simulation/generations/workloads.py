"""The two workloads: their configs, which the product's defaults determine, and the assumed costs of their programs."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

import msgspec

from executors.game_rules.openspiel_rules import measure_game_properties
from ringrift_cluster.extensions.learner import openspiel_settings
from ringrift_cluster.projects.sizing import ProgramSpeed, choose_pipeline_sizes
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.bench.fleet_scaling import OTHELLO_COSTS
from tests.simulation.scheduling.throughput import ProgramCosts

KEY = "game"


@dataclass(frozen=True)
class Workload:
    config: GameConfig
    templates: Mapping[str, Template]
    costs: ProgramCosts
    game_bytes: int
    #: The games that fit into the trainer's memory.
    max_training_games: int = 10**12


def build_othello(machine_count: int, start_s: float) -> Workload:
    """Return the config of `configs create othello --gpu`, which does not depend on the number of machines."""
    facts = measure_game_properties("othello")
    sizes = openspiel_settings.choose_default_hyperparameters(facts, gpu=True)
    return Workload(
        openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=True, has_fixed_depth=True),
        openspiel_settings.build_openspiel_job_templates(),
        replace(OTHELLO_COSTS, start_s=start_s),
        game_bytes=4_000,
        max_training_games=690_000,
    )


def build_project(machine_count: int, start_s: float) -> Workload:
    """Return a project with the sizes of `projects add`. Its trainer keeps a state, and passes over its window once."""
    costs = ProgramCosts(start_s, selfplay_game_s=1, match_game_s=0.5, read_game_s=0.025, save_s=5)
    game_s = {"selfplay": costs.selfplay_game_s, "training": costs.read_game_s, "evaluation": costs.match_game_s}
    speeds = {stage: ProgramSpeed(start_s, seconds) for stage, seconds in game_s.items()}
    sizes = choose_pipeline_sizes(speeds, machine_count)
    gate = {"stage": {"template": "evaluation"}, "harness": "evaluation", "baselines": (), "baseline_games": 0}
    fields = {
        "initial": {"template": "initial"},
        "selfplay": {"stage": {"template": "selfplay"}, **sizes["selfplay"]},
        "training": {"stage": {"template": "training"}, "pacing": "independent", **sizes["training"]},
        "gate": {**gate, **sizes["gate"]},
        "replace_jobs": True,
    }
    templates = {
        stage: Template(argv=(stage,), needs=Needs(gpus=1), state=stage == "training") for stage in ("initial", *game_s)
    }
    return Workload(msgspec.convert(fields, GameConfig), templates, costs, game_bytes=20_000)


WORKLOADS = {"othello": build_othello, "project": build_project}
