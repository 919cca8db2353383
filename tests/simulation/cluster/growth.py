"""A user who trains a config with a tiny network, and interferes with its growth."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from statemachine.commands import Command
from statemachine.commands.branches import EndBranch, TakeBackBranch
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.models.networks import list_growth_attempts
from statemachine.settings.codec import decode_setting_json
from statemachine.settings.game_configs import GameConfig, Network, Stage
from statemachine.types import Needs
from tests.simulation.cluster.drawing import vary_numbers
from tests.simulation.cluster.programs import GROWING_CONFIG
from tests.simulation.cluster.scenario import build_game_config, make_stages_independent
from tests.simulation.cluster.world import World
from tests.support.state_machine import change_setting

SETTING = f"config/{GROWING_CONFIG}"
STALL_CANDIDATES = 1


def has_growing_config(seed: int) -> bool:
    """Choose two of five seeds, independently of the bad node's defect."""
    return seed % 5 in (0, 2)


def build_growing_config() -> GameConfig:
    config = build_game_config(nodes=1, promote="test", has_stages=False)
    return replace(
        config,
        initial=Stage("run", {"channels": "4", "blocks": "0"}),
        training=replace(config.training, stage=Stage("run", needs=Needs(gpus=1), priority=100), games_between=100),
        network=Network(max_channels=48, max_blocks=4, stall_candidates=STALL_CANDIDATES),
    )


class GrowthUser:
    def __init__(self, world: World, *, is_active: bool, has_independent_stages: bool) -> None:
        self._world = world
        self._is_active = is_active
        self._has_independent_stages = has_independent_stages

    def act_at_random(self) -> None:
        world = self._world
        if not self._is_active:
            return
        if SETTING not in world.state.settings:
            config = build_growing_config()
            if self._has_independent_stages:
                config = make_stages_independent(world.rng, config)
            self._send(change_setting(SETTING, replace(config, training=vary_numbers(world.rng, config.training))))
        attempts = list_growth_attempts(world.state, GROWING_CONFIG)
        if attempts and attempts[-1].taken_over and world.is_due_at_random(mean_minutes=90):
            self._send(TakeBackBranch(attempts[-1].branch, "the larger network is too slow"))
        if not attempts or attempts[-1].finished_at_ms:
            return
        if world.is_due_at_random(mean_minutes=120):
            self._send(PauseConfig(GROWING_CONFIG))
            world.schedule(world.rng.uniform(5, 30), partial(self._send, ResumeConfig(GROWING_CONFIG)))
        if world.is_due_at_random(mean_minutes=300):
            self._set_growth("off")
            world.schedule(world.rng.choice((0, 20)), partial(self._set_growth, "on"))
        if world.is_due_at_random(mean_minutes=600):
            self._send(EndBranch(attempts[-1].branch, "cancelled", "a user asked for it"))

    def stop(self) -> None:
        """End any pause, which a restore may also have brought back, and make no further changes."""
        self._send(ResumeConfig(GROWING_CONFIG))
        self._is_active = False

    def _set_growth(self, value: str) -> None:
        if setting := self._world.state.settings.get(SETTING):
            config = decode_setting_json(SETTING, setting.value)
            assert isinstance(config, GameConfig)
            assert config.network is not None
            self._send(change_setting(SETTING, replace(config, network=replace(config.network, growth=value))))

    def _send(self, command: Command) -> None:
        if self._is_active:
            self._world.request(command)
