"""The settings that `configs create` gives to an OpenSpiel game: job templates, and a pipeline sized for it."""

from __future__ import annotations

from msgspec.structs import replace

from executors.engines.openspiel_rules import OpenSpielGameProperties
from ringrift_cluster.config.settings_profiles import (
    TRAINING_RAM_BYTES,
    PipelineHyperparameters,
    build_builtin_game_config,
    builtin_job_templates,
)
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.templates import Template
from statemachine.types import Needs

#: The stage parameter that holds OpenSpiel's game string, and the prefix of the templates' names.
OPENSPIEL = "openspiel"
GIB = 1 << 30
#: Size of the positions in a training window on GPUs. It is computed from random games, and trained players'
#: games can be several times longer.
WINDOW_BYTES = 3 * GIB
#: Number of times that training samples each new position.
SAMPLES_PER_POSITION = 4
#: The most cores that a self-play job on a GPU uses for its search processes. A smaller machine grants fewer.
GPU_SELFPLAY_CORES = 8


def build_openspiel_job_templates() -> dict[str, Template]:
    """Return the templates by name. They differ from those of the built-in games only in `--openspiel`."""
    return {
        f"{OPENSPIEL}-{name}": replace(template, argv=(*template.argv, f"--{OPENSPIEL}", f"{{{OPENSPIEL}}}"))
        for name, template in builtin_job_templates(nice=5).items()
    }


def build_openspiel_game_config(
    facts: OpenSpielGameProperties, sizes: PipelineHyperparameters, *, gpu: bool = False
) -> GameConfig:
    """Return the game config that trains an OpenSpiel game."""
    needs = Needs(gpus=1, vram_bytes=4 * GIB, ram_bytes=7 * GIB) if gpu else Needs(cpu_slots=1)
    config = build_builtin_game_config(sizes, needs, replace(needs, ram_bytes=TRAINING_RAM_BYTES) if gpu else needs)

    def bind_stage_to_game(stage: Stage) -> Stage:
        return replace(stage, template=f"{OPENSPIEL}-{stage.template}", params={**stage.params, OPENSPIEL: facts.rules})

    if gpu:
        stage = replace(config.selfplay.stage, needs=replace(needs, cpu_slots=GPU_SELFPLAY_CORES))
        config = replace(config, selfplay=replace(config.selfplay, stage=stage))
    else:
        # With the default amounts, these matches would take more CPU time than self-play and training together.
        gate = replace(config.gate, watch_games=2 * sizes.floor_games, rating_games=2 * sizes.floor_games)
        config = replace(config, gate=gate)
    parts = {name: getattr(config, name) for name in ("selfplay", "training", "gate")}
    return replace(
        config,
        initial=bind_stage_to_game(config.initial),
        **{name: replace(part, stage=bind_stage_to_game(part.stage)) for name, part in parts.items()},
    )


def choose_default_hyperparameters(facts: OpenSpielGameProperties, *, gpu: bool = False) -> PipelineHyperparameters:
    """Return the default hyperparameters. Amounts are chosen in positions and converted with the game's length."""

    def convert_positions_to_games(positions: int, max_games: int = 10**7) -> int:
        return min(max(positions // facts.plies, 8), max_games)

    group = 2 if facts.players == 2 else 2 * facts.players
    games_per_job = convert_positions_to_games(4_000, max_games=256)
    groups_per_job = max(convert_positions_to_games(3_000, max_games=200) // group, 4)
    sizes = PipelineHyperparameters(
        players=facts.players,
        weight=10,
        channels=32,
        blocks=3,
        games_per_job=games_per_job,
        simulations=16,
        games_between=2 * games_per_job,
        window_games=8 * games_per_job,
        window_growth=50,
        steps=1000 * facts.plies * SAMPLES_PER_POSITION // 128,
        batch_size=128,
        learning_rates={
            0: "0.004",
            convert_positions_to_games(150_000): "0.002",
            convert_positions_to_games(450_000): "0.001",
        },
        groups_per_job=groups_per_job,
        floor_games=groups_per_job * group,
        cap_games=8 * groups_per_job * group,
        baseline_games=groups_per_job * group,
        opening_plies=2,
        selfplay_plies=min(facts.plies // 2, 8),
        # A young network improves its scores long before its policy, so a gate without search would reject it.
        harness="gumbel-mcts",
        harness_simulations=8,
        foresight="off",
        lines="off",
        policy_temperature="2",
        value_weight="1",
    )
    if not gpu:
        return sizes
    window_positions = min(2_000_000, WINDOW_BYTES // facts.position_bytes)
    games_between = convert_positions_to_games(window_positions // 8, max_games=20_000)
    return replace(
        sizes,
        channels=96,
        blocks=8,
        simulations=64,
        # The usual size of a job with all its cores. The autoscaler estimates the demand from it until jobs run.
        games_per_job=games_between,
        concurrent_games=256,
        job_ms=120_000,
        stock=1,
        games_between=games_between,
        window_games=convert_positions_to_games(window_positions, max_games=160_000),
        window_growth=0,
        steps=1000 * facts.plies * SAMPLES_PER_POSITION // 512 + 1,
        batch_size=512,
        learning_rates={
            0: "0.002",
            convert_positions_to_games(5_000_000): "0.001",
            convert_positions_to_games(50_000_000): "0.0003",
        },
        # Training waits for the gate, and a smaller job would spend most of its time on starting CUDA.
        groups_per_job=max(convert_positions_to_games(16_000, max_games=256) // group, 50),
        floor_games=200,
        cap_games=2_000,
        baseline_games=200,
        harness_simulations=32,
        elo1=35,
    )
