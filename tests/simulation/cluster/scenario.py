"""What a seed chooses before a run starts: the machines, the settings and the permanently bad node."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import get_args

from msgspec.structs import replace

from statemachine import settings as st
from statemachine.commands import Command
from statemachine.commands.tokens import CreateEphemeralJoinToken, CreateToken
from statemachine.feature_levels import GANGS, MINIMUM_FEATURE_LEVEL, OUTPUT_EXPIRY, SUPPORTED_FEATURE_LEVEL
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, SizeName, Stage, Step, Training
from statemachine.settings.templates import Template
from statemachine.types import Needs, Scope
from statemachine.versioned_structs import convert_struct_to_type, convert_to_feature_level
from tests.simulation.cluster.cloud import OFFER
from tests.simulation.cluster.drawing import vary_numbers
from tests.simulation.cluster.gpus import GpuEnvironment
from tests.simulation.cluster.machines import BAD_NODE, GANG_NETWORK, STORAGE, Defect, Machine, build_facts
from tests.simulation.cluster.old_file_limits import DOCUMENTED_LIMITS, OldFileLimits
from tests.simulation.cluster.programs import PACK, SHUFFLE
from tests.simulation.cluster.strengths import LearningCurve
from tests.simulation.cluster.trainers import Trainer, Workload
from tests.simulation.cluster.units import GIB, HOUR_MS, MIB, MINUTE_MS, SECRET_MARK
from tests.support.state_machine import change_setting, digest_of

#: The first config trains on a gang of two nodes, the second on one GPU.
GANG_CONFIG, SOLO_CONFIG = CONFIGS = ("go9_2p", "hex8_2p")
#: A config that a user creates and deletes repeatedly.
TRIAL_CONFIG = "trial_2p"
PROJECT = "engine"
#: The join tokens of permanent nodes and of pods.
NODE_JOIN_TOKEN, POD_JOIN_TOKEN = JOIN_TOKENS = ("nodes", "pods")
WINDOW_GAMES = 600
#: A server, a workstation with a desktop, and a machine whose GPUs are in exclusive compute mode.
GPU_ENVIRONMENTS = (GpuEnvironment(), GpuEnvironment(desktop_bytes=1_400 << 20), GpuEnvironment(single_process=True))
#: No quota, room for one training state and its model, and room for a few generations.
QUOTA_BYTES = (0, 300 * MIB, GIB)
#: The last feature level at which outputs did not expire. The upgrade from it runs every conversion of old rows.
OLDEST_LEVEL = OUTPUT_EXPIRY - 1
#: The feature levels at which consecutive seeds start. The length is a prime, so that the level is independent of the
#: other choices that follow the seed. The first seeds, which CI runs, include each kind of upgrade.
FIRST_LEVELS = (
    SUPPORTED_FEATURE_LEVEL,
    MINIMUM_FEATURE_LEVEL,
    OLDEST_LEVEL,
    7,
    *(SUPPORTED_FEATURE_LEVEL, MINIMUM_FEATURE_LEVEL) * 2,
    4,
    5,
    6,
)
RETENTION = st.Retention(
    work_ms=3 * HOUR_MS, dead_peer_ms=2 * HOUR_MS, token_ms=HOUR_MS, former_models=3, rejected_models=2
)
_FEW_CHAMPIONS = DOCUMENTED_LIMITS._replace(
    default_former_models=RETENTION.former_models, default_rejected_models=RETENTION.rejected_models
)
#: The `former_models` and the limits on old files of consecutive seeds.
RETENTION_CHOICES = (
    (RETENTION.former_models, _FEW_CHAMPIONS._replace(games=40, models=2)),
    (RETENTION.former_models, DOCUMENTED_LIMITS._replace(size_bytes=60_000)),
    (RETENTION.former_models, _FEW_CHAMPIONS),
    (RETENTION.former_models, _FEW_CHAMPIONS._replace(games=0, size_bytes=70 * MIB)),
    (DOCUMENTED_LIMITS.default_former_models, DOCUMENTED_LIMITS),
)


@dataclass(frozen=True, slots=True)
class Scenario:
    defect: Defect
    #: The number of dedicated storage nodes. Without any, the voter stores the files.
    storage_nodes: int
    #: Whether the second config has stages before and after training. The first always has.
    has_stages: bool
    #: Whether the second config trains with state. The first always does.
    keeps_state: bool
    promote: str
    fills_budget: bool
    #: Whether the autoscaler keeps idle machines whose nodes are alive, as it does by default.
    keeps_live_machines: bool
    #: The chance that a running program fails in one step.
    failure_chance: float
    #: The number of backups that are restored in 12 hours, on average.
    restores: int
    #: The feature level at which the cluster is created.
    first_level: int
    #: Whether the operator lets the stages of all configs run independently, after the warm-up.
    has_independent_stages: bool
    #: The `retention.pipeline_items` that the operator sets with `expire_details` after the warm-up, or 0.
    pipeline_items: int
    #: Whether the second GPU node and the rented machines accept no connections.
    has_nat: bool
    #: The `replace_jobs` that the operator gives each config after the warm-up.
    replace_jobs: tuple[bool | None, ...]
    #: The training program of each config.
    workloads: tuple[Workload, ...]
    former_models: int
    old_file_limits: OldFileLimits

    @classmethod
    def draw(cls, seed: int, rng: random.Random) -> Scenario:
        former_models, old_file_limits = RETENTION_CHOICES[seed % len(RETENTION_CHOICES)]
        return cls(
            defect=list(Defect)[seed % len(Defect)],
            storage_nodes=rng.choice((0, 1, 1, 2)),
            has_stages=rng.random() < 0.5,
            keeps_state=rng.random() < 0.5,
            promote=rng.choice(("test", "always")),
            fills_budget=rng.random() < 0.5,
            keeps_live_machines=rng.random() < 0.3,
            failure_chance=rng.choice((0, 0.002, 0.008)),
            restores=rng.choice((0, 1, 2)),
            first_level=FIRST_LEVELS[seed % len(FIRST_LEVELS)],
            has_independent_stages=seed % 4 != 0,
            pipeline_items=20 if seed % 3 == 0 else 0,
            has_nat=rng.random() < 0.5,
            replace_jobs=tuple(rng.choices((True, False, None), weights=(4, 1, 1), k=len(CONFIGS))),
            workloads=tuple(rng.choices(list(Workload), k=len(CONFIGS))),
            former_models=former_models,
            old_file_limits=old_file_limits,
        )

    def draw_learning_curve(self, rng: random.Random) -> LearningCurve:
        return LearningCurve(
            halving_jobs=rng.choice((2, 20)),
            scatter_elo=rng.choice((10, 25)),
            collapse_chance=0.1 if self.has_independent_stages else 0,
        )

    def build_machines(self, rng: random.Random) -> list[Machine]:
        machines = [Machine("voter", build_facts("voter", slots=2), role="voter")]
        for name in ("nas-1", "nas-2")[: self.storage_nodes]:
            facts = build_facts(name, slots=0, labels=(STORAGE,))
            machines.append(Machine(name, facts, join_token=NODE_JOIN_TOKEN))
        # A gang needs GPUs of one model, so these machines differ in speed without reporting it.
        speed_factors = {"gpu-1": 1, "gpu-2": rng.choice((0.5, 1, 2))}
        for name, speed_factor in speed_factors.items():
            facts = build_facts(name, gpus=rng.choice((1, 2)), labels=(GANG_NETWORK,))
            machine = Machine(name, facts, join_token=NODE_JOIN_TOKEN, quota_bytes=rng.choice(QUOTA_BYTES))
            machine.speed_factor = speed_factor
            machine.gpu_environment = rng.choice(GPU_ENVIRONMENTS)
            machine.is_behind_nat = self.has_nat and name == "gpu-2"
            machines.append(machine)
        if self.defect is not Defect.LACKS_OFFER:
            # The bad node has the most GPU memory, so that the scheduler prefers it.
            facts = build_facts(BAD_NODE, gpus=1, gpu_gib=22, labels=(GANG_NETWORK,))
            machines.append(Machine(BAD_NODE, facts, join_token=NODE_JOIN_TOKEN, defect=self.defect))
        return machines

    def build_settings(self, rng: random.Random) -> list[Command]:
        gang_config = build_game_config(nodes=2, promote="test", has_stages=True)
        solo_config = build_game_config(
            nodes=1, promote=self.promote, has_stages=self.has_stages, keeps_state=self.keeps_state
        )
        autoscaling = st.Autoscaling(
            enabled=True,
            provider=("provider", f"{SECRET_MARK}-of-cloud"),
            min_nodes=st.Autoscaling().max_nodes if self.keeps_live_machines else 1,
            budget_cents=3 * OFFER.cents,
            day_budget_cents=30 * OFFER.cents,
            fill_budget=self.fills_budget,
            idle_ms=20 * MINUTE_MS,
        )
        return [
            *build_tokens_and_templates(),
            change_setting(f"config/{GANG_CONFIG}", self._vary_game_config(rng, gang_config)),
            change_setting(f"config/{SOLO_CONFIG}", self._vary_game_config(rng, solo_config)),
            change_setting("retention", replace(RETENTION, former_models=self.former_models)),
            change_setting("autoscaling", autoscaling),
        ]

    def _vary_game_config(self, rng: random.Random, config: GameConfig) -> GameConfig:
        """Draw the numbers of a config's stages, and keep the relations that a user must keep."""
        parts = (config.selfplay, config.training, config.gate)
        selfplay, training, gate = (vary_numbers(rng, part) for part in parts)
        selfplay = replace(selfplay, ahead_games=max(selfplay.ahead_games, training.games_between))
        gate = replace(gate, cap_games=max(gate.cap_games, gate.floor_games))
        gate = replace(gate, mature_games=WINDOW_GAMES)
        varied_config = replace(config, selfplay=selfplay, training=training, gate=gate)
        # A cluster without gangs refuses these configs, and gets them after its upgrade.
        return omit_later_fields(varied_config, max(self.first_level, GANGS))


def omit_later_fields(config: GameConfig, level: int) -> GameConfig:
    return convert_struct_to_type(convert_to_feature_level(config, level), GameConfig)


def draw_trainer(rng: random.Random, config: GameConfig, workload: Workload) -> tuple[GameConfig, Trainer]:
    """Return a config whose window may grow, and a trainer whose memory that window may outgrow."""
    steps = 1_000 if workload is Workload.SCHEDULED else 0
    training = replace(config.training, steps_per_thousand_games=steps, window_growth_percent=rng.choice((0, 40)))
    memory_games = 2 * max(training.window_games, training.games_between)
    reports_step_time = workload is Workload.SCHEDULED and rng.random() < 0.5
    return replace(config, training=training), Trainer(workload, memory_games, reports_step_time)


def make_stages_independent(rng: random.Random, config: GameConfig) -> GameConfig:
    """Return a config after the switch from lockstep, in which a user has sometimes fixed some sizes."""
    fixed_sizes = tuple(size for size in get_args(SizeName) if rng.random() < 0.1)
    return replace(
        config,
        selfplay=replace(config.selfplay, played_by=rng.choice(("champion", "newest", "newest"))),
        training=replace(config.training, pacing="independent", fixed_sizes=fixed_sizes),
    )


def make_depth_automatic(config: GameConfig, lowest_depth: int, max_depth: int) -> GameConfig:
    stage = replace(config.selfplay.stage, params={"engine": "gumbel-mcts", "simulations": str(lowest_depth)})
    return replace(config, selfplay=replace(config.selfplay, stage=stage, max_simulations=max_depth))


def build_tokens_and_templates() -> list[Command]:
    return [
        CreateToken(NODE_JOIN_TOKEN, Scope.JOIN, digest_of(NODE_JOIN_TOKEN)),
        CreateEphemeralJoinToken(POD_JOIN_TOKEN, digest_of(POD_JOIN_TOKEN)),
        change_setting("template/run", Template(("run",), {"KEY": f"{SECRET_MARK}-of-run"}, project=PROJECT)),
        change_setting("template/train", Template(("train", "{state}"), project=PROJECT, state=True)),
    ]


def build_additional_machines() -> list[Machine]:
    return [
        Machine(name, build_facts(name, gpus=2, labels=(GANG_NETWORK,)), join_token=NODE_JOIN_TOKEN)
        for name in ("gpu-3", "gpu-4")
    ]


def build_game_config(*, nodes: int, promote: str, has_stages: bool, keeps_state: bool = True) -> GameConfig:
    shared_gpu = Needs(gpus=1, vram_bytes=4 * GIB)
    # The machines have 4 cores, so a job gets fewer cores than it asks for if its machine has two GPUs.
    gpu_and_cores = Needs(cpu_slots=3, gpus=1, vram_bytes=4 * GIB) if nodes == 1 else shared_gpu
    return GameConfig(
        initial=Stage("run"),
        selfplay=Selfplay(Stage("run", needs=gpu_and_cores), games_per_job=50, stock=2, ahead_games=WINDOW_GAMES),
        training=Training(
            Stage("train" if keeps_state else "run", needs=Needs(gpus=1, nodes=nodes), priority=100),
            games_between=200,
            window_games=WINDOW_GAMES,
        ),
        gate=Gate(
            Stage("run", needs=shared_gpu, priority=85),
            floor_games=40,
            cap_games=200,
            groups_per_job=20,
            watch_games=80,
            rating_games=80,
            promote=promote,
        ),
        steps=(Step(SHUFFLE, Stage("run")),) if has_stages else (),
        after_training=(Step(PACK, Stage("run")),) if has_stages else (),
    )
