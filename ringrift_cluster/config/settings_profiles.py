"""Initial cluster settings: job templates for the built-in workloads, and training pipeline profiles.

    fleet    all built-in game configs, sized for GPU machines; a starting point for your own settings
    demo     three small game configs that learn within minutes on two cores

Applying a profile does not overwrite existing settings, so an operator's changes survive a second bootstrap.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from executors.engines.learner_parameters import WORKLOADS
from statemachine import settings as st
from statemachine.commands import encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training, count_games_per_group
from statemachine.settings.search_depth import GPU_CONCURRENT_GAMES
from statemachine.settings.templates import Template
from statemachine.types import Needs

BOARDS = ("square8", "square19", "hex8", "hexagonal")
PLAYERS = (2, 3, 4)
#: GPU memory per training job in the fleet profile: one batch of activations, 20 % for gradients, and 1 GiB for CUDA.
TRAINING_VRAM_GIB = {"square8": 2, "hex8": 2, "square19": 6, "hexagonal": 9}
#: Main memory per training job on a GPU. It fits a machine with "16 GB", which reports about 15.3 GiB, and leaves room
#: for the node process. The training program limits its window to this reservation.
TRAINING_RAM_BYTES = 14 << 30
#: The positions in an optimizer step on one GPU.
GPU_BATCH_SIZE = 512
#: The trainer's parameters that the templates of release 0.5.0 lack, with the values that its program uses.
TRAINER_TUNING_DEFAULTS = {"weight_decay": "0.2", "validation_share": "0.05"}


def _build_workload_argv(module: str, *arguments: str) -> tuple[str, ...]:
    return ("{python}", "-m", f"{WORKLOADS}.{module}", "--config", "{config}", "--seed", "{seed}", *arguments)


def runs_builtin_program(template: Template | None, module: str) -> bool:
    return template is not None and f"{WORKLOADS}.{module}" in template.argv


def builtin_job_templates(nice: int) -> dict[str, Template]:
    """Return job templates for the built-in workloads. External programs use the same format."""
    by_name = {
        "initial": Template(
            argv=_build_workload_argv("init", "--channels", "{channels}", "--blocks", "{blocks}"),
            defaults={"channels": "32", "blocks": "1"},
            require_outputs=("model",),
            nice=nice,
        ),
        "selfplay": Template(
            argv=_build_workload_argv(
                *("selfplay", "--games", "{games}", "--engine", "{engine}", "--model={each:model}"),
                *("--simulations", "{simulations}", "--batch", "{batch}", "--opening-plies", "{opening_plies}"),
                *("--foresight", "{foresight}", "--score-scale", "{score_scale}"),
            ),
            defaults={
                "games": "64",
                "engine": "gumbel-mcts",
                "simulations": "32",
                "batch": "64",
                "opening_plies": "4",
                "foresight": "on",
                "score_scale": "1.0",
            },
            require_outputs=("games",),
            require_counts=("games",),
            nice=nice,
        ),
        "training": Template(
            argv=_build_workload_argv(
                *("training", "--data-list", "{inputs:games}", "--init={each:init}", "--steps", "{steps}"),
                *("--batch-size", "{batch_size}", "--learning-rate", "{learning_rate}"),
            ),
            defaults={"steps": "400", "batch_size": "256", "learning_rate": "0.004"},
            require_outputs=("model",),
            require_counts=("steps",),
            nice=nice,
        ),
        "evaluation": Template(
            argv=_build_workload_argv(
                *("evaluation", "--a", "{a}", "--b", "{b}", "--groups", "{groups}", "--engine", "{engine}"),
                *("--simulations", "{simulations}", "--temperature", "{temperature}"),
                *("--opening-plies", "{opening_plies}"),
            ),
            defaults={
                "groups": "50",
                "engine": "policy-only",
                "simulations": "16",
                "temperature": "0.2",
                "opening_plies": "4",
            },
            require_counts=("games",),
            nice=nice,
        ),
    }
    by_name["initial"] = add_template_parameters(by_name["initial"], lines="off")
    by_name["training"] = add_template_parameters(
        by_name["training"], policy_temperature="1", value_weight="0.5", **TRAINER_TUNING_DEFAULTS
    )
    return by_name


def add_template_parameters(template: Template, **defaults: str) -> Template:
    """Return a copy of the template with additional parameters, each passed as a command-line option."""
    options = (word for name in defaults for word in (f"--{name.replace('_', '-')}", f"{{{name}}}"))
    return replace(template, argv=(*template.argv, *options), defaults={**template.defaults, **defaults})


class PipelineHyperparameters(Struct, frozen=True):
    """The hyperparameters that differ between game configs."""

    players: int
    weight: int
    channels: int
    blocks: int
    games_per_job: int
    simulations: int
    games_between: int
    window_games: int
    #: In percent; see `Training.window_growth_percent`.
    window_growth: int
    #: Optimizer steps per 1,000 new games.
    steps: int
    batch_size: int
    #: Learning rate schedule, keyed by the number of games played.
    learning_rates: Mapping[int, str]
    groups_per_job: int
    floor_games: int
    cap_games: int
    baseline_games: int
    opening_plies: int
    #: Maximum number of random plies at the start of a self-play game.
    selfplay_plies: int
    harness: str = "policy-only"
    harness_simulations: int = 8
    #: Sampling temperature for policy-only play.
    temperature: str = "0.2"
    #: Whether the search checks every leaf for an immediate win.
    foresight: str = "on"
    #: Duration of a self-play job, regardless of machine speed. If 0, a job plays `games_per_job` games.
    job_ms: int = 0
    #: Number of games that a self-play job plays at a time. If 0, it is `games_per_job`.
    concurrent_games: int = 0
    stock: int = 2
    elo1: int = 70
    #: Whether the network receives features for the lines that pass through each cell.
    lines: str = "on"
    #: The temperature that softens the search policy used as the training target, and the weight of the value loss.
    policy_temperature: str = "1"
    value_weight: str = "0.5"


def build_builtin_game_config(sizes: PipelineHyperparameters, needs: Needs, training_needs: Needs) -> GameConfig:
    """Build a game config from `sizes`. Training has the highest priority, then gating matches, then self-play."""
    return GameConfig(
        initial=Stage(
            template="initial",
            params={"channels": str(sizes.channels), "blocks": str(sizes.blocks), "lines": sizes.lines},
            needs=needs,
            priority=100,
        ),
        selfplay=Selfplay(
            stage=Stage(
                template="selfplay",
                params={
                    "engine": "gumbel-mcts",
                    "simulations": str(sizes.simulations),
                    "batch": str(sizes.concurrent_games or sizes.games_per_job),
                    "opening_plies": str(sizes.selfplay_plies),
                    "foresight": sizes.foresight,
                },
                needs=needs,
                priority=50,
            ),
            games_per_job=sizes.games_per_job,
            job_ms=sizes.job_ms,
            stock=sizes.stock,
            ahead_games=3 * sizes.games_between,
            played_by="newest",
        ),
        training=Training(
            stage=Stage(
                template="training",
                params={
                    "batch_size": str(sizes.batch_size),
                    "policy_temperature": sizes.policy_temperature,
                    "value_weight": sizes.value_weight,
                },
                needs=training_needs,
                priority=100,
            ),
            games_between=sizes.games_between,
            window_games=sizes.window_games,
            window_growth_percent=sizes.window_growth,
            steps_per_thousand_games=sizes.steps,
            params_by_games={games: {"learning_rate": rate} for games, rate in sizes.learning_rates.items()},
            pacing="independent",
        ),
        gate=Gate(
            stage=Stage(
                template="evaluation",
                params={
                    "engine": sizes.harness,
                    "simulations": str(sizes.harness_simulations),
                    "temperature": sizes.temperature,
                    "opening_plies": str(sizes.opening_plies),
                },
                needs=needs,
                priority=85,
            ),
            elo0=0,
            elo1=sizes.elo1,
            floor_games=sizes.floor_games,
            cap_games=sizes.cap_games,
            groups_per_job=sizes.groups_per_job,
            baseline_games=sizes.baseline_games,
            harness=sizes.harness,
        ),
        players=sizes.players,
        weight=sizes.weight,
    )


def _build_demo_hyperparameters(
    players: int,
    *,
    weight: int,
    games_per_job: int,
    blocks: int,
    groups_per_job: int,
    temperature: str,
    foresight: str = "on",
) -> PipelineHyperparameters:
    """Return hyperparameters for two ordinary CPU cores, on which a model generation takes about a minute with startup.

    A drop-k game has one action per column, so 16 simulations visit each of the 7 to 9 columns at least once. Gating
    matches use the policy without search, for three reasons: the result measures only what the model has learned, an
    untrained model is exactly as strong as random play, and 200 games take less time than starting the process.

    Self-play games start with up to 20 random plies, so that models also learn positions that strong players avoid.
    Training samples each new position about three times, and small batches learn more from the same number of
    positions. The learning rate decreases as the training window grows, so that a model retains what it learned from
    older games.
    """
    group = count_games_per_group(players)
    return PipelineHyperparameters(
        players=players,
        weight=weight,
        channels=32,
        blocks=blocks,
        games_per_job=games_per_job,
        simulations=16,
        games_between=2 * games_per_job,
        window_games=8 * games_per_job,
        window_growth=100,
        steps=450,
        batch_size=128,
        learning_rates={0: "0.004", 6_000: "0.002", 18_000: "0.001", 45_000: "0.0005"},
        groups_per_job=groups_per_job,
        floor_games=100,
        cap_games=4 * groups_per_job * group,
        baseline_games=groups_per_job * group,
        opening_plies=4,
        selfplay_plies=20,
        temperature=temperature,
        foresight=foresight,
        policy_temperature="4",
        value_weight="1",
    )


DEMO_SIZES: Mapping[str, PipelineHyperparameters] = {
    "connect4_2p": _build_demo_hyperparameters(
        players=2,
        weight=10,
        games_per_job=384,
        blocks=5,
        groups_per_job=100,
        temperature="0.1",
    ),
    "square8_2p": _build_demo_hyperparameters(
        players=2,
        weight=6,
        games_per_job=256,
        blocks=1,
        groups_per_job=100,
        temperature="0.1",
    ),
    # With `foresight` on, three untrained players block every threat, so two thirds of the games are uninformative
    # draws. With it off, 3 % are draws.
    "hex8_3p": _build_demo_hyperparameters(
        players=3,
        weight=6,
        games_per_job=256,
        blocks=1,
        groups_per_job=34,
        temperature="0.02",
        foresight="off",
    ),
}


def fleet_hyperparameters(board: str, players: int) -> PipelineHyperparameters:
    """Return hyperparameters for a GPU fleet. Larger boards get larger networks, fewer games per job and longer
    windows.

    The learning rate starts at a third of its peak, as in KataGo, and decays late, as in AlphaZero.
    """
    large = board in ("square19", "hexagonal")
    return PipelineHyperparameters(
        players=players,
        weight=5 if large else 10,
        channels=128 if large else 64,
        blocks=10 if large else 6,
        games_per_job=100 if large else 500,
        simulations=200,
        games_between=2_000 if large else 5_000,
        window_games=40_000 if large else 50_000,
        window_growth=40,
        steps=2_000 if large else 800,
        batch_size=GPU_BATCH_SIZE,
        learning_rates={0: "0.0003", 10_000: "0.001", 2_000_000: "0.0003"},
        groups_per_job=20,
        floor_games=200,
        cap_games=2_000,
        baseline_games=200,
        opening_plies=players,
        selfplay_plies=players,
        harness="gumbel-mcts",
        harness_simulations=64,
        job_ms=600_000,
        concurrent_games=GPU_CONCURRENT_GAMES,
        stock=1,
        elo1=35,
    )


def demo_profile() -> dict[str, Struct]:
    """Return the demo profile. Its timeouts are short, so that a viewer can watch the cluster recover from a killed
    node.
    """
    slot = Needs(cpu_slots=1)
    return {
        "timing": st.Timing(
            heartbeat_ms=2_000,
            suspect_after_ms=6_000,
            dead_after_ms=20_000,
            lease_ms={"default": 30_000, "training": 45_000},
            start_within_ms=30_000,
            backoff_ms=1_000,
            backoff_cap_ms=10_000,
            backoff_jitter_percent=20,
            grace_ms=5_000,
        ),
        **{f"template/{name}": template for name, template in builtin_job_templates(10).items()},
        **{f"config/{key}": build_builtin_game_config(sizes, slot, slot) for key, sizes in DEMO_SIZES.items()},
    }


def fleet_profile() -> dict[str, Struct]:
    """Return the profile for GPU machines. Self-play jobs share a GPU by reserved memory; training uses a whole GPU."""
    gib = 1 << 30
    selfplay = Needs(gpus=1, vram_bytes=4 * gib, ram_bytes=4 * gib)
    training = {
        board: Needs(gpus=1, vram_bytes=size * gib, ram_bytes=TRAINING_RAM_BYTES)
        for board, size in TRAINING_VRAM_GIB.items()
    }
    return {
        "timing": st.Timing(backoff_jitter_percent=20),
        **{f"template/{name}": template for name, template in builtin_job_templates(5).items()},
        **{
            f"config/{board}_{n}p": build_builtin_game_config(
                fleet_hyperparameters(board, n), selfplay, training[board]
            )
            for board in BOARDS
            for n in PLAYERS
        },
    }


class Profile(StrEnum):
    DEMO = "demo"
    FLEET = "fleet"


def build_profile_settings(profile: Profile) -> dict[str, Struct]:
    """Return a profile's settings by name."""
    return demo_profile() if profile is Profile.DEMO else fleet_profile()


def encode_profile_commands(profile: Profile) -> list[bytes]:
    """Return encoded commands that create each of the profile's settings unless it already exists."""
    return [
        encode_command(ChangeSetting(name, settings_codec.encode(value), expected_version=0, by="bootstrap"))
        for name, value in build_profile_settings(profile).items()
    ]
