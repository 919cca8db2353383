"""The memory and the batch of the built-in trainer follow its GPUs."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from executors.game_rules.openspiel_rules import measure_game_properties
from ringrift_cluster.extensions.learner import openspiel_settings
from ringrift_cluster.operations.configs.config_changes import prepare_change, prepare_creation
from ringrift_cluster.operations.experiments.branch_specs import build_branch_specs, list_branch_warnings
from ringrift_cluster.protocol.branches import BranchStart
from ringrift_cluster.protocol.configs import ConfigChange, NewConfig
from statemachine.settings.branches import build_branch_config
from statemachine.settings.game_configs import GameConfig
from statemachine.types import Gpu, PeerFacts
from tests.simulation.scheduling.throughput import H100, ProgramCosts, ThroughputSimulation
from tests.support.state_machine import change_setting

KEY, GIB = "game", 1 << 30
#: The GiB of RAM, the batch size and the steps per thousand games.
ONE_GPU, FOUR_GPUS = (14, 512, 480), (56, 2_048, 120)


@pytest.fixture
def fleet() -> ThroughputSimulation:
    facts = measure_game_properties("tic_tac_toe")
    sizes = replace(openspiel_settings.choose_default_hyperparameters(facts, gpu=True), steps=480)
    templates = openspiel_settings.build_openspiel_job_templates()
    fleet = ThroughputSimulation(ProgramCosts(1, 0.001, 0.001), templates=templates)
    fleet.add_nodes(1, gpu=H100)
    fleet.set_config(KEY, openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=True))
    return fleet


def set_values(fleet: ThroughputSimulation, assignments: str) -> list[str]:
    values = dict(word.split("=") for word in assignments.split())
    change = prepare_change(fleet.state, ConfigChange(config=KEY, values=values))
    fleet.apply(change.command)
    return change.warnings


def read_sizes(config: GameConfig) -> tuple[int, int, int]:
    stage = config.training.stage
    return stage.needs.ram_bytes // GIB, int(stage.params["batch_size"]), config.training.steps_per_thousand_games


def test_the_defaults_follow_the_gpus_up_and_down(fleet: ThroughputSimulation) -> None:
    fleet.add_nodes(1, gpu=H100, gpu_count=4)
    original = fleet.state.stored_configs[KEY]
    for gpus, sizes in ((4, FOUR_GPUS), (4, FOUR_GPUS), (2, (28, 1_024, 240)), (1, ONE_GPU)):
        assert set_values(fleet, f"training.gpus={gpus}") == []
        assert read_sizes(fleet.state.stored_configs[KEY]) == sizes
    assert fleet.state.stored_configs[KEY] == original


@pytest.mark.parametrize("is_one_request", [False, True])
@pytest.mark.parametrize(
    ("choice", "sizes", "fixed_sizes"),
    [
        ("training.ram_bytes=40GiB", (40, 2_048, 120), ()),
        ("training.ram_bytes=0", (0, 2_048, 120), ()),
        ("batch_size=1000", (56, 1_000, 480), ()),
        ("steps_per_thousand_games=100", (56, 512, 100), ("steps_per_thousand_games",)),
        ("training.steps=100", (56, 512, 0), ()),
        ("window_games=500000", FOUR_GPUS, ("window_games",)),
        ("pacing=lockstep", FOUR_GPUS, ()),
        ("training.nodes=4", (56, 4_096, 60), ()),
    ],
)
def test_chosen_values_are_kept(
    fleet: ThroughputSimulation, choice: str, sizes: tuple[int, ...], fixed_sizes: tuple[str, ...], is_one_request: bool
) -> None:
    requests = [f"{choice} training.gpus=4"] if is_one_request else [choice, "training.gpus=4"]
    for request in requests:
        set_values(fleet, request)
    config = fleet.state.stored_configs[KEY]
    assert (read_sizes(config), config.training.fixed_sizes) == (sizes, fixed_sizes)


def test_a_new_config_and_a_branch_get_the_same_values_and_a_warning_without_a_node(
    fleet: ThroughputSimulation,
) -> None:
    state, values = fleet.state, {"training.gpus": "4", "channels": "16"}
    creation = prepare_creation(state, NewConfig(config="copy", copy_of=KEY, values=values))
    fleet.apply(creation.command)
    spec, _ = build_branch_specs(state, BranchStart(parent=KEY, name="four", changes=values))
    branch_config = build_branch_config(KEY, state.settings[f"config/{KEY}"].value, spec.changes)
    for config in (state.stored_configs["copy"], branch_config):
        assert (read_sizes(config), config.training.fixed_sizes) == (FOUR_GPUS, ())
    assert len(creation.warnings) == len(list_branch_warnings(state, spec)) == 1


def test_another_trainer_keeps_its_values(fleet: ThroughputSimulation) -> None:
    fleet.add_nodes(1, gpu=H100, gpu_count=4)
    template = fleet.state.template("openspiel-training")
    argv = tuple(word.replace("executors.workloads", "own") for word in template.argv)
    fleet.apply(change_setting("template/openspiel-training", replace(template, argv=argv)))
    assert set_values(fleet, "training.gpus=4") == []
    assert read_sizes(fleet.state.stored_configs[KEY]) == ONE_GPU


@pytest.mark.parametrize(("node_gib", "reserved_gib", "warnings"), [(60, 56, 0), (48, 46, 0), (24, 22, 1), (15, 14, 1)])
def test_the_reservation_fits_the_node_that_has_the_gpus(
    fleet: ThroughputSimulation, node_gib: int, reserved_gib: int, warnings: int
) -> None:
    gpus = tuple(Gpu(f"GPU-{number}", H100, 80 * GIB) for number in range(4))
    level = fleet.state.cluster.feature_level
    fleet.join("four", PeerFacts(cpu_slots=32, ram_bytes=node_gib * GIB, gpus=gpus, feature_level=level))
    assert len(set_values(fleet, "training.gpus=4")) == warnings
    assert read_sizes(fleet.state.stored_configs[KEY])[0] == reserved_gib
    set_values(fleet, "training.gpus=1")
    assert read_sizes(fleet.state.stored_configs[KEY]) == ONE_GPU


def test_fewer_gpus_that_keep_a_large_reservation_get_a_warning(fleet: ThroughputSimulation) -> None:
    set_values(fleet, "training.gpus=4 training.ram_bytes=46GiB")
    assert len(set_values(fleet, "training.gpus=1")) == 1
    assert read_sizes(fleet.state.stored_configs[KEY])[0] == 46
    assert set_values(fleet, "training.ram_bytes=40GiB") == []


def test_a_starved_config_is_warned_until_it_has_the_recommended_values(fleet: ThroughputSimulation) -> None:
    fleet.add_nodes(1, gpu=H100, gpu_count=4)
    set_values(fleet, "training.gpus=4 training.ram_bytes=14GiB batch_size=512")
    warnings = set_values(fleet, "weight=3")
    assert (read_sizes(fleet.state.stored_configs[KEY]), len(warnings)) == (ONE_GPU, 2)
    assert set_values(fleet, " ".join(re.findall(r"training\.\w+=\w+", " ".join(warnings)))) == []


def test_training_continues_when_an_unmet_requirement_is_withdrawn(fleet: ThroughputSimulation) -> None:
    state = fleet.state
    assert len(set_values(fleet, "training.gpus=4")) == 1
    fleet.run_until(lambda: any(item.spec.work_type == "training" for item in state.work.values()))
    set_values(fleet, "training.gpus=1")
    fleet.run_until(lambda: fleet.samples, max_s=600)
    job = next(job for job in state.jobs.values() if job.work_type == "training")
    assert (job.needs.ram_bytes, job.needs.gpus) == (14 * GIB, 1)
