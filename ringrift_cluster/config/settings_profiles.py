"""The first settings of a cluster: how the built-in workloads are started, and profiles of the loop.

    fleet    all built-in game configs, sizes for GPU machines; a starting point to edit
    demo     three small configs that learn within minutes on two cores

A profile is proposed once; settings that exist already are left as they are, so an operator's changes survive a
second bootstrap.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from statemachine import feature_levels
from statemachine import settings as st
from statemachine.commands import encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.machine import SUPPORTED_FEATURE_LEVEL
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from statemachine.types import Needs

WORKLOADS = "executors.workloads"
BOARDS = ("square8", "square19", "hex8", "hexagonal")
PLAYERS = (2, 3, 4)
#: GPU memory of a fleet training: the activations of one batch, a fifth more for gradients, and 1 GiB for CUDA
TRAINING_VRAM_GIB = {"square8": 2, "hex8": 2, "square19": 6, "hexagonal": 9}
#: the feature level from which the programs of all nodes know nets with lines, and soft policies
LINES_LEVEL = 3


def _program(module: str, *arguments: str) -> tuple[str, ...]:
    return ("{python}", "-m", f"{WORKLOADS}.{module}", "--config", "{config}", "--seed", "{seed}", *arguments)


def templates(nice: int, level: int = SUPPORTED_FEATURE_LEVEL) -> dict[str, Template]:
    """The built-in workloads as any foreign program would be described, for nodes of that feature level."""
    found = {
        "initial": Template(
            argv=_program("init", "--channels", "{channels}", "--blocks", "{blocks}"),
            defaults={"channels": "32", "blocks": "1"},
            require_outputs=("model",),
            nice=nice,
        ),
        "selfplay": Template(
            argv=_program(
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
            argv=_program(
                *("training", "--data-list", "{inputs:games}", "--init={each:init}", "--steps", "{steps}"),
                *("--batch-size", "{batch_size}", "--learning-rate", "{learning_rate}"),
            ),
            defaults={"steps": "400", "batch_size": "256", "learning_rate": "0.004"},
            require_outputs=("model",),
            require_counts=("steps",),
            nice=nice,
        ),
        "evaluation": Template(
            argv=_program(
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
    if level >= LINES_LEVEL:
        found["initial"] = _taking(found["initial"], lines="off")
        found["training"] = _taking(found["training"], policy_temperature="1", value_weight="0.5")
    return found


def _taking(template: Template, **defaults: str) -> Template:
    """A template with more parameters, each an option of its program."""
    options = (word for name in defaults for word in (f"--{name.replace('_', '-')}", f"{{{name}}}"))
    return replace(template, argv=(*template.argv, *options), defaults={**template.defaults, **defaults})


class Sizes(Struct, frozen=True):
    """The figures in which configs differ."""

    players: int
    weight: int
    channels: int
    blocks: int
    games_per_job: int
    simulations: int
    games_between: int
    window_games: int
    #: in percent; see `Training.window_growth_percent`
    window_growth: int
    #: optimiser steps for each thousand new games
    steps: int
    batch_size: int
    #: of the training, by games played
    learning_rates: Mapping[int, str]
    groups_per_job: int
    floor_games: int
    cap_games: int
    baseline_games: int
    opening_plies: int
    #: most random plies at the start of a selfplay game
    selfplay_plies: int
    harness: str = "policy-only"
    harness_simulations: int = 8
    #: of the bare policy
    temperature: str = "0.2"
    #: whether the search tries every leaf for a win at once
    foresight: str = "on"
    #: how long a selfplay job plays on any machine; 0: it plays `games_per_job` games
    job_ms: int = 0
    stock: int = 2
    elo1: int = 70
    #: whether the net is told the lines through each cell
    lines: str = "on"
    #: of the training: how much softer than the search's the learnt policy is, and how much the scores count beside it
    policy_temperature: str = "1"
    value_weight: str = "0.5"


def game_config(sizes: Sizes, needs: Needs, training_needs: Needs) -> GameConfig:
    """A config's stages from its figures. Training goes first, then gauntlets, then selfplay."""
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
                    "batch": str(sizes.games_per_job),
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


def _demo_sizes(
    players: int,
    *,
    weight: int,
    games_per_job: int,
    blocks: int,
    groups_per_job: int,
    temperature: str,
    foresight: str = "on",
) -> Sizes:
    """Figures for two ordinary cores: a generation takes about a minute, process starts included.

    A drop-k game has one action per column, so 16 simulations look at each of 7 to 9 columns at least once. The gate
    plays the bare policy: it measures what was learnt and not what the search adds, an untrained net is exactly as
    strong as random play, and 200 games cost less than starting the process.

    Selfplay begins with up to 20 random plies, so that nets know positions that good players avoid. A training sees
    each new position about three times; small batches learn more from as many positions. The learning rate falls as
    the window grows, so that a net keeps what older games have taught it.
    """
    group = 2 if players == 2 else 2 * players
    return Sizes(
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


DEMO_SIZES: Mapping[str, Sizes] = {
    "connect4_2p": _demo_sizes(
        players=2,
        weight=10,
        games_per_job=384,
        blocks=5,
        groups_per_job=100,
        temperature="0.1",
    ),
    "square8_2p": _demo_sizes(
        players=2,
        weight=6,
        games_per_job=256,
        blocks=1,
        groups_per_job=100,
        temperature="0.1",
    ),
    # Three untrained players who see every threat stop each other: two games in three are drawn and say nothing.
    # Without foresight three in a hundred are.
    "hex8_3p": _demo_sizes(
        players=3,
        weight=6,
        games_per_job=256,
        blocks=1,
        groups_per_job=34,
        temperature="0.02",
        foresight="off",
    ),
}


def fleet_sizes(board: str, players: int) -> Sizes:
    """Figures for a GPU fleet: larger boards get larger nets, fewer games a job and longer windows.

    The learning rate begins at a third, as KataGo's, and falls late, as AlphaZero's.
    """
    large = board in ("square19", "hexagonal")
    return Sizes(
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
        batch_size=512,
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
        stock=1,
        elo1=35,
    )


def demo(level: int = SUPPORTED_FEATURE_LEVEL) -> dict[str, Struct]:
    """Settings of the demo: short times, so that a kill is seen and healed while one watches."""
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
        **{f"template/{name}": template for name, template in templates(10, level).items()},
        **{f"config/{key}": game_config(sizes, slot, slot) for key, sizes in DEMO_SIZES.items()},
    }


def fleet(level: int = SUPPORTED_FEATURE_LEVEL) -> dict[str, Struct]:
    """Settings for GPU machines: selfplay shares a GPU by its reserved memory, training takes one whole."""
    gib = 1 << 30
    selfplay = Needs(gpus=1, vram_bytes=4 * gib, ram_bytes=4 * gib)
    training = {
        board: Needs(gpus=1, vram_bytes=size * gib, ram_bytes=16 * gib) for board, size in TRAINING_VRAM_GIB.items()
    }
    return {
        "timing": st.Timing(backoff_jitter_percent=20),
        **{f"template/{name}": template for name, template in templates(5, level).items()},
        **{
            f"config/{board}_{n}p": game_config(fleet_sizes(board, n), selfplay, training[board])
            for board in BOARDS
            for n in PLAYERS
        },
    }


class Profile(StrEnum):
    DEMO = "demo"
    FLEET = "fleet"


def settings(profile: Profile, level: int = SUPPORTED_FEATURE_LEVEL) -> dict[str, Struct]:
    """The settings of a profile by their names, as a cluster of that feature level takes them."""
    found = demo(level) if profile is Profile.DEMO else fleet(level)
    return {name: feature_levels.as_known_at(value, level) for name, value in found.items()}


def commands(profile: Profile, level: int = SUPPORTED_FEATURE_LEVEL) -> list[bytes]:
    """Encoded commands that set what is not set yet."""
    return [
        encode_command(ChangeSetting(name, settings_codec.encode(value), expected_version=0, by="bootstrap"))
        for name, value in settings(profile, level).items()
    ]
