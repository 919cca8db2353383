"""The settings that `configs create` gives to an OpenSpiel game: job templates, and a pipeline sized for it."""

from __future__ import annotations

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
from statemachine.feature_levels import (
    AUTOMATIC_DEPTH,
    INDEPENDENT_STAGES,
    LEARNER_TUNING,
    MATURE_GATES,
    OPENSPIEL_ARCHITECTURES,
    OPENSPIEL_GAMES,
    SUPPORTED_FEATURE_LEVEL,
)
from statemachine.settings.game_configs import GameConfig, Stage, count_games_per_group
from statemachine.settings.search_depth import GPU_CONCURRENT_GAMES, choose_default_max_depth, derive_considered_actions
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
#: The same for architecture 2 on CPUs, in percent.
CPU_SAMPLES_PERCENT = 125
#: The most cores that a self-play job on a GPU uses for its search processes. A smaller machine grants fewer.
GPU_SELFPLAY_CORES = 8
GPU_NEEDS = Needs(gpus=1, vram_bytes=4 * GIB, ram_bytes=7 * GIB)
GPU_JOB_MS = 120_000
WINDOW_GROWTH_PERCENT = 50
#: Roughly the age at which the search deepens for the second time. A config counts games of an estimated length.
MATURE_POSITIONS = 600_000
#: The `score_span` of new configs on CPUs. It has not been measured with the deeper search of a config on GPUs.
_CPU_SCORE_SPAN = "8"
#: The parameters that the templates of release 0.4.0 lack, with the values that its programs use.
_NEWER_PARAMETERS = {f"{OPENSPIEL}-initial": {"architecture": "1"}, f"{OPENSPIEL}-selfplay": {"considered": "16"}}
#: The same for release 0.5.0.
_TUNING_PARAMETERS = {f"{OPENSPIEL}-selfplay": {SCORE_SPAN.name: "0"}, f"{OPENSPIEL}-training": TRAINER_TUNING_DEFAULTS}


def build_openspiel_job_templates(level: int = SUPPORTED_FEATURE_LEVEL) -> dict[str, Template]:
    """Return the templates by name. They add `--openspiel` and a few parameters to those of the built-in games."""
    return {
        f"{OPENSPIEL}-{name}": add_missing_parameters(
            f"{OPENSPIEL}-{name}", replace(template, argv=(*template.argv, f"--{OPENSPIEL}", f"{{{OPENSPIEL}}}")), level
        )
        for name, template in builtin_job_templates(nice=5, level=max(level, OPENSPIEL_GAMES)).items()
    }


def add_missing_parameters(name: str, template: Template, level: int) -> Template:
    """Return a template with the parameters that new configs need. Their defaults change nothing for other configs."""
    defaults = _NEWER_PARAMETERS.get(name, {}) if level >= OPENSPIEL_ARCHITECTURES else {}
    if level >= LEARNER_TUNING:
        defaults = defaults | _TUNING_PARAMETERS.get(name, {})
    missing = {parameter: value for parameter, value in defaults.items() if parameter not in template.defaults}
    return add_template_parameters(template, **missing)


def build_openspiel_game_config(
    facts: OpenSpielGameProperties,
    sizes: PipelineHyperparameters,
    *,
    gpu: bool = False,
    level: int = SUPPORTED_FEATURE_LEVEL,
    has_fixed_depth: bool = False,
) -> GameConfig:
    """Return the config that trains an OpenSpiel game in a cluster at a feature level."""
    needs = GPU_NEEDS if gpu else Needs(cpu_slots=1)
    config = build_builtin_game_config(sizes, needs, replace(needs, ram_bytes=TRAINING_RAM_BYTES) if gpu else needs)

    def bind_stage_to_game(stage: Stage) -> Stage:
        return replace(stage, template=f"{OPENSPIEL}-{stage.template}", params={**stage.params, OPENSPIEL: facts.rules})

    if not gpu:
        # With the default amounts, these matches would take more CPU time than self-play and training together.
        gate = replace(config.gate, watch_games=2 * sizes.floor_games, rating_games=2 * sizes.floor_games)
        config = replace(config, gate=gate)
    if level >= OPENSPIEL_ARCHITECTURES:
        config = _use_second_architecture(config, sizes, gpu=gpu, level=level)
    if level < INDEPENDENT_STAGES:
        selfplay = replace(config.selfplay, played_by="champion")
        config = replace(config, selfplay=selfplay, training=replace(config.training, pacing="lockstep"))
    if level >= MATURE_GATES and not gpu:  # The gate of a config on GPUs accepts small gains from the start.
        config = replace(config, gate=replace(config.gate, mature_games=_count_games(facts, MATURE_POSITIONS)))
    if level >= AUTOMATIC_DEPTH and not has_fixed_depth:
        selfplay = replace(config.selfplay, max_simulations=choose_default_max_depth(sizes.simulations, level))
        config = replace(config, selfplay=selfplay)
    parts = {name: getattr(config, name) for name in ("selfplay", "training", "gate")}
    return replace(
        config,
        initial=bind_stage_to_game(config.initial),
        **{name: replace(part, stage=bind_stage_to_game(part.stage)) for name, part in parts.items()},
    )


def _use_second_architecture(
    config: GameConfig, sizes: PipelineHyperparameters, *, gpu: bool, level: int
) -> GameConfig:
    config = replace(config, initial=replace(config.initial, params={**config.initial.params, "architecture": "2"}))
    stage = config.selfplay.stage
    considered = derive_considered_actions(sizes.simulations)
    if not gpu or (level >= LEARNER_TUNING and considered != CONSIDERED.default):
        stage = replace(stage, params={**stage.params, CONSIDERED.name: str(considered)})
    if gpu:
        stage = replace(stage, needs=replace(stage.needs or Needs(), cpu_slots=GPU_SELFPLAY_CORES))
        return replace(config, selfplay=replace(config.selfplay, stage=stage))
    if level >= LEARNER_TUNING:
        stage = replace(stage, params={**stage.params, SCORE_SPAN.name: _CPU_SCORE_SPAN})
    gate = replace(config.gate, watch_games=sizes.floor_games, rating_games=sizes.floor_games)
    return replace(config, selfplay=replace(config.selfplay, stage=stage), gate=gate)


def choose_default_hyperparameters(
    facts: OpenSpielGameProperties, *, gpu: bool = False, level: int = SUPPORTED_FEATURE_LEVEL
) -> PipelineHyperparameters:
    """Return the default hyperparameters. Amounts are chosen in positions and converted with the game's length."""
    sizes = _choose_first_architecture_defaults(facts, gpu=gpu)
    if level < OPENSPIEL_ARCHITECTURES:
        return sizes
    if gpu:
        return replace(
            sizes,
            # The usual size of a job with all its cores. The autoscaler estimates the demand from it until jobs run.
            games_per_job=sizes.games_between,
            concurrent_games=GPU_CONCURRENT_GAMES,
            window_growth=WINDOW_GROWTH_PERCENT,
            # A smaller job would spend most of its time on starting CUDA.
            groups_per_job=max(_count_games(facts, 16_000, max_games=256) // count_games_per_group(facts.players), 50),
        )
    # Larger generations spend less time on starting torch and on matches, but gave a weaker player after five minutes.
    games_per_job = _count_games(facts, 6_500, max_games=512)
    group = count_games_per_group(facts.players)
    groups_per_job = max(_count_games(facts, 5_000, max_games=200) // group, 4)
    sizes = replace(
        sizes,
        games_per_job=games_per_job,
        simulations=8,
        games_between=2 * games_per_job,
        # The first generations improve so fast that older games would hold them back.
        window_games=2 * games_per_job,
        # On a CPU, training on a position costs as much as playing it, and new games teach more than repeated ones.
        steps=1000 * facts.plies * CPU_SAMPLES_PERCENT // 100 // 64 + 1,
        batch_size=64,
        learning_rates={0: "0.004", _count_games(facts, 100_000): "0.002", _count_games(facts, 300_000): "0.001"},
        groups_per_job=groups_per_job,
        floor_games=groups_per_job * group,
        cap_games=4 * groups_per_job * group,
        baseline_games=groups_per_job // 2 * group,
        harness_simulations=4,
    )
    if level < LEARNER_TUNING:
        return sizes
    # Stretched scores give clear policy targets. They need less softening, and make older games obsolete sooner.
    return replace(
        sizes,
        policy_temperature="1.4",
        window_growth=25,
        learning_rates=dict(zip(sizes.learning_rates, ("0.003", "0.0015", "0.00075"), strict=True)),
    )


def _count_games(facts: OpenSpielGameProperties, positions: int, max_games: int = 10**7) -> int:
    return min(max(positions // facts.plies, 8), max_games)


def _choose_first_architecture_defaults(facts: OpenSpielGameProperties, *, gpu: bool) -> PipelineHyperparameters:
    """Return the defaults of release 0.4.0. They must not change, so that repeating its commands stays idempotent."""
    group = count_games_per_group(facts.players)
    games_per_job = _count_games(facts, 4_000, max_games=256)
    groups_per_job = max(_count_games(facts, 3_000, max_games=200) // group, 4)
    sizes = PipelineHyperparameters(
        players=facts.players,
        weight=10,
        channels=32,
        blocks=3,
        games_per_job=games_per_job,
        simulations=16,
        games_between=2 * games_per_job,
        window_games=8 * games_per_job,
        window_growth=WINDOW_GROWTH_PERCENT,
        steps=1000 * facts.plies * SAMPLES_PER_POSITION // 128,
        batch_size=128,
        learning_rates={
            0: "0.004",
            _count_games(facts, 150_000): "0.002",
            _count_games(facts, 450_000): "0.001",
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
    return replace(
        sizes,
        channels=96,
        blocks=8,
        simulations=64,
        games_per_job=256,
        concurrent_games=256,
        job_ms=GPU_JOB_MS,
        stock=1,
        games_between=_count_games(facts, window_positions // 8, max_games=20_000),
        window_games=_count_games(facts, window_positions, max_games=160_000),
        window_growth=0,
        steps=1000 * facts.plies * SAMPLES_PER_POSITION // GPU_BATCH_SIZE + 1,
        batch_size=GPU_BATCH_SIZE,
        learning_rates={
            0: "0.002",
            _count_games(facts, 5_000_000): "0.001",
            _count_games(facts, 50_000_000): "0.0003",
        },
        groups_per_job=50,
        floor_games=200,
        cap_games=2_000,
        baseline_games=200,
        harness_simulations=32,
        elo1=35,
    )
