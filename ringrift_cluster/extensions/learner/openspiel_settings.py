"""The settings that `configs create` gives to an OpenSpiel game: job templates, and a pipeline sized for it."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from executors.engines.learner_parameters import CONSIDERED, SCORE_SPAN
from executors.game_rules.openspiel_rules import OpenSpielGameProperties
from ringrift_cluster.config.settings_profiles import (
    GPU_BATCH_SIZE,
    TRAINER_TUNING_DEFAULTS,
    TRAINING_RAM_BYTES,
    PipelineHyperparameters,
    add_template_parameters,
    build_builtin_game_config,
    builtin_job_templates,
)
from ringrift_cluster.extensions.learner.luck_settings import adapt_config_to_luck, adapt_cpu_sizes_to_luck
from statemachine.quantities import GIB
from statemachine.settings.game_configs import GameConfig, Stage, count_games_per_group
from statemachine.settings.search_depth import GPU_CONCURRENT_GAMES, choose_default_max_depth, derive_considered_actions
from statemachine.settings.templates import Template
from statemachine.types import Needs

#: The stage parameter that holds OpenSpiel's game string, and the prefix of the templates' names.
OPENSPIEL = "openspiel"
#: Size of the positions in a training window on GPUs. It is computed from random games, and trained players'
#: games can be several times longer.
WINDOW_BYTES = 3 * GIB
#: Number of times that training samples each new position on GPUs.
GPU_SAMPLES_PER_POSITION = 4
#: The same on CPUs, in percent.
CPU_SAMPLES_PERCENT = 125
#: The most cores that a self-play job on a GPU uses for its search processes. A smaller machine grants fewer.
GPU_SELFPLAY_CORES = 8
GPU_NEEDS = Needs(gpus=1, vram_bytes=4 * GIB, ram_bytes=7 * GIB)
GPU_JOB_MS = 120_000
GPU_WINDOW_GROWTH_PERCENT = 50
#: Roughly the age at which the search deepens for the second time. A config counts games of an estimated length.
MATURE_POSITIONS = 600_000
#: The `score_span` of new configs on CPUs. It has not been measured with the deeper search of a config on GPUs.
_CPU_SCORE_SPAN = "8"
#: The parameters that templates stored by earlier releases can lack, with the values that the programs then use.
_NEWER_PARAMETERS = {
    f"{OPENSPIEL}-initial": {"architecture": "1"},
    f"{OPENSPIEL}-selfplay": {"considered": "16", SCORE_SPAN.name: "0"},
    f"{OPENSPIEL}-training": TRAINER_TUNING_DEFAULTS,
}


def build_openspiel_job_templates() -> dict[str, Template]:
    """Return the templates by name. They add `--openspiel` and a few parameters to those of the built-in games."""
    return {
        f"{OPENSPIEL}-{name}": add_missing_parameters(
            f"{OPENSPIEL}-{name}", replace(template, argv=(*template.argv, f"--{OPENSPIEL}", f"{{{OPENSPIEL}}}"))
        )
        for name, template in builtin_job_templates(nice=5).items()
    }


def add_missing_parameters(name: str, template: Template) -> Template:
    """Return a template with the parameters that new configs need. Their defaults change nothing for other configs."""
    defaults = _NEWER_PARAMETERS.get(name, {})
    missing = {parameter: value for parameter, value in defaults.items() if parameter not in template.defaults}
    return add_template_parameters(template, **missing)


def build_openspiel_game_config(
    facts: OpenSpielGameProperties,
    sizes: PipelineHyperparameters,
    *,
    gpu: bool = False,
    has_fixed_depth: bool = False,
) -> GameConfig:
    """Return the config that trains an OpenSpiel game."""
    needs = GPU_NEEDS if gpu else Needs(cpu_slots=1)
    config = build_builtin_game_config(sizes, needs, replace(needs, ram_bytes=TRAINING_RAM_BYTES) if gpu else needs)

    def bind_stage_to_game(stage: Stage) -> Stage:
        return replace(stage, template=f"{OPENSPIEL}-{stage.template}", params={**stage.params, OPENSPIEL: facts.rules})

    config = replace(config, initial=replace(config.initial, params={**config.initial.params, "architecture": "2"}))
    selfplay = replace(config.selfplay, stage=_tune_selfplay_stage(config.selfplay.stage, sizes.simulations, gpu=gpu))
    if not has_fixed_depth:
        selfplay = replace(selfplay, max_simulations=choose_default_max_depth(sizes.simulations))
    config = replace(config, selfplay=selfplay)
    if not gpu:
        gate = replace(
            config.gate,
            # With the default amounts, these matches would take more CPU time than self-play and training together.
            watch_games=sizes.floor_games,
            rating_games=sizes.floor_games,
            # The gate of a config on GPUs accepts small gains from the start.
            mature_games=_count_games(facts, MATURE_POSITIONS),
        )
        config = replace(config, gate=gate)
    if facts.has_luck:
        config = adapt_config_to_luck(config, gpu=gpu)
    return map_pipeline_stages(config, bind_stage_to_game)


def map_pipeline_stages(config: GameConfig, change_stage: Callable[[Stage], Stage]) -> GameConfig:
    """Return a config of the built-in programs with each of its four stages changed."""
    return replace(
        config,
        initial=change_stage(config.initial),
        selfplay=replace(config.selfplay, stage=change_stage(config.selfplay.stage)),
        training=replace(config.training, stage=change_stage(config.training.stage)),
        gate=replace(config.gate, stage=change_stage(config.gate.stage)),
    )


def _tune_selfplay_stage(stage: Stage, simulations: int, *, gpu: bool) -> Stage:
    considered = derive_considered_actions(simulations)
    if not gpu or considered != CONSIDERED.default:
        stage = replace(stage, params={**stage.params, CONSIDERED.name: str(considered)})
    if gpu:
        return replace(stage, needs=replace(stage.needs or Needs(), cpu_slots=GPU_SELFPLAY_CORES))
    return replace(stage, params={**stage.params, SCORE_SPAN.name: _CPU_SCORE_SPAN})


def choose_default_hyperparameters(facts: OpenSpielGameProperties, *, gpu: bool = False) -> PipelineHyperparameters:
    """Return the default hyperparameters. Amounts are chosen in positions and converted with the game's length."""
    # Larger generations spend less time on starting torch and on matches, but gave a weaker player after five minutes.
    games_per_job = _count_games(facts, 6_500, max_games=512)
    group = count_games_per_group(facts.players)
    groups_per_job = max(_count_games(facts, 5_000, max_games=200) // group, 4)
    sizes = PipelineHyperparameters(
        players=facts.players,
        weight=10,
        channels=32,
        blocks=3,
        games_per_job=games_per_job,
        simulations=8,
        games_between=2 * games_per_job,
        # The first generations improve so fast that older games would hold them back.
        window_games=2 * games_per_job,
        # Stretched scores give clear policy targets. They need little softening, and make older games obsolete soon.
        window_growth=25,
        policy_temperature="1.4",
        # On a CPU, training on a position costs as much as playing it, and new games teach more than repeated ones.
        steps=1000 * facts.plies * CPU_SAMPLES_PERCENT // 100 // 64 + 1,
        batch_size=64,
        learning_rates={0: "0.003", _count_games(facts, 100_000): "0.0015", _count_games(facts, 300_000): "0.00075"},
        groups_per_job=groups_per_job,
        floor_games=groups_per_job * group,
        cap_games=4 * groups_per_job * group,
        baseline_games=groups_per_job // 2 * group,
        opening_plies=2,
        selfplay_plies=min(facts.plies // 2, 8),
        # A young network improves its scores long before its policy, so a gate without search would reject it.
        harness="gumbel-mcts",
        harness_simulations=4,
        foresight="off",
        lines="off",
        value_weight="1",
    )
    if gpu:
        return _scale_for_gpus(sizes, facts)
    return adapt_cpu_sizes_to_luck(sizes, facts) if facts.has_luck else sizes


def _scale_for_gpus(sizes: PipelineHyperparameters, facts: OpenSpielGameProperties) -> PipelineHyperparameters:
    window_positions = min(2_000_000, WINDOW_BYTES // facts.position_bytes)
    games_between = _count_games(facts, window_positions // 8, max_games=20_000)
    return replace(
        sizes,
        channels=96,
        blocks=8,
        simulations=64,
        # The usual size of a job with all its cores. The autoscaler estimates the demand from it until jobs run.
        games_per_job=games_between,
        concurrent_games=GPU_CONCURRENT_GAMES,
        job_ms=GPU_JOB_MS,
        stock=1,
        games_between=games_between,
        window_games=_count_games(facts, window_positions, max_games=160_000),
        window_growth=GPU_WINDOW_GROWTH_PERCENT,
        policy_temperature="2",
        steps=1000 * facts.plies * GPU_SAMPLES_PER_POSITION // GPU_BATCH_SIZE + 1,
        batch_size=GPU_BATCH_SIZE,
        learning_rates={
            0: "0.002",
            _count_games(facts, 5_000_000): "0.001",
            _count_games(facts, 50_000_000): "0.0003",
        },
        # A smaller job would spend most of its time on starting CUDA.
        groups_per_job=max(_count_games(facts, 16_000, max_games=256) // count_games_per_group(facts.players), 50),
        floor_games=200,
        cap_games=2_000,
        baseline_games=200,
        harness_simulations=32,
        elo1=35,
    )


def _count_games(facts: OpenSpielGameProperties, positions: int, max_games: int = 10**7) -> int:
    return min(max(positions // facts.plies, 8), max_games)
