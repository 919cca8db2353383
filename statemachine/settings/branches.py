"""Computes a branch's settings: the current settings of its parent config, with the branch's changes applied.

A change consists of a field path, such as training.stage.params.learning_rate, and the new value as JSON. In a list of
named elements, such as `steps`, the path selects an element by its name.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from statemachine.settings import codec as settings_codec
from statemachine.settings.automatic_sizes import FIXED_SIZES, fix_sizes
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.search_depth import fix_depth

#: The parameter that gives a branch's programs the config to play. It is substituted for `{config}` in templates.
CONFIG = "config"
#: The path of the `steps` parameter, and the schedule field that determines it unless a branch sets it explicitly.
STEPS, STEPS_SCHEDULE = "training.stage.params.steps", "steps_per_thousand_games"
#: Changes under this path alter the initial model, so the branch cannot start from its parent's champion.
INITIAL = "initial."


def apply_config_overrides(config: str, changes: Mapping[str, str]) -> str:
    """Return a config's JSON text with the changes applied. Raises ValueError if a change is invalid."""
    try:
        return _apply_overrides_to_config_json(config, changes)
    except RecursionError as error:
        # Match the error that `build_branch_config` raises for a change that is shallow enough to decode.
        message = f"setting config/branch: the value is nested more than {settings_codec.MAX_DEPTH} levels deep"
        raise ValueError(message) from error


def _apply_overrides_to_config_json(config: str, changes: Mapping[str, str]) -> str:
    value = msgspec.json.decode(config)
    for path, text in changes.items():
        *steps, last = path.split(".")
        container = value
        for step in steps:
            container = _get_or_create_child(container, step)
        if not isinstance(container, dict):
            raise ValueError(f"unknown config field {path!r}")
        settings_codec.check_decoder_depth(text)
        container[last] = msgspec.json.decode(text)
    # Explicit changes take precedence over values that are scheduled by the number of games.
    for stage in ("selfplay", "training"):
        prefix = f"{stage}.stage.params."
        overridden = {path.removeprefix(prefix) for path in changes if path.startswith(prefix)}
        for params in value[stage].get("params_by_games", {}).values():
            for name in overridden & params.keys():
                del params[name]
    if STEPS in changes and f"training.{STEPS_SCHEDULE}" not in changes:
        value["training"].pop(STEPS_SCHEDULE, None)
    if FIXED_SIZES not in changes:
        fix_sizes(value, changes)
    fix_depth(value, changes)
    return msgspec.json.encode(value, order="sorted").decode()


def _get_or_create_child(container: Any, step: str) -> Any:
    if isinstance(container, list):
        objects = (element for element in container if isinstance(element, dict))
        return next((element for element in objects if element.get("name") == step), None)
    return container.setdefault(step, {}) if isinstance(container, dict) else None


def flatten_config(value: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return the values in a config's plain data by field path."""
    flat_values: dict[str, Any] = {}
    for name, child in value.items():
        if name in ("steps", "after_training") and not prefix:
            flat_values |= flatten_config({step["name"]: {"stage": step["stage"]} for step in child}, f"{name}.")
        elif isinstance(child, dict):
            flat_values |= flatten_config(child, f"{prefix}{name}.")
        else:
            flat_values[prefix + name] = child
    return flat_values


def build_branch_config(parent: str, config: str, changes: Mapping[str, str]) -> GameConfig:
    """Return the settings of a branch of the config `parent`, whose JSON text is `config`.

    Raises ValueError if the changes are invalid for that config.
    """
    settings = settings_codec.decode_setting_json("config/branch", apply_config_overrides(config, changes))
    assert isinstance(settings, GameConfig)
    return _add_config_param_to_stages(settings, parent)


def build_disabled_branch_config(parent: str, config: str) -> GameConfig:
    """Return disabled settings for a branch whose changes are invalid for the parent's current settings."""
    return replace(build_branch_config(parent, config, {}), enabled=False)


def build_growth_attempt_config(config: GameConfig, channels: int, blocks: int) -> GameConfig:
    """Return the settings of a branch that trains a larger network, given its parent's settings.

    The branch is disabled, so that only the growth controller queues its work. That work takes the place of the
    parent's self-play, so it has the same priority.
    """
    priority = config.selfplay.stage.priority
    params = config.initial.params | {"channels": str(channels), "blocks": str(blocks)}
    return replace(
        config,
        enabled=False,
        network=None,
        initial=replace(config.initial, params=params, priority=priority),
        training=replace(config.training, stage=replace(config.training.stage, priority=priority)),
        gate=replace(config.gate, promote="always"),
    )


def changes_model_architecture(changes: Iterable[str]) -> bool:
    """Return whether the changed paths indicate that a branch's models have a different architecture."""
    return any(path.startswith(INITIAL) for path in changes)


def _add_config_param_to_stages(config: GameConfig, key: str) -> GameConfig:
    """Return the settings with a parameter in every stage that tells its program to play the game of config `key`."""

    def with_param(stage: Stage) -> Stage:
        return replace(stage, params={CONFIG: key, **stage.params})

    return replace(
        config,
        initial=with_param(config.initial),
        selfplay=replace(config.selfplay, stage=with_param(config.selfplay.stage)),
        steps=tuple(replace(step, stage=with_param(step.stage)) for step in config.steps),
        training=replace(config.training, stage=with_param(config.training.stage)),
        after_training=tuple(replace(step, stage=with_param(step.stage)) for step in config.after_training),
        gate=replace(config.gate, stage=with_param(config.gate.stage)),
        show=config.show and with_param(config.show),
        play=config.play and with_param(config.play),
    )
