"""The settings of a branch: those of its parent config as they are now, but for what the branch names.

A change is the path of a field, such as training.stage.params.learning_rate, with its new value as JSON. A list of
named things, such as `steps`, is entered by the name of one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Stage

#: the parameter that tells the programs of a branch which config they play; it stands for `{config}` in templates
CONFIG = "config"
#: what follows from a schedule unless it is named: the parameter, and the field of the schedule
STEPS, STEPS_SCHEDULE = "training.stage.params.steps", "steps_per_thousand_games"
#: a change below it makes other first models, so that a branch cannot go on from its parent's champion
INITIAL = "initial."


def changed(config: str, changes: Mapping[str, str]) -> str:
    """The text of a config with some fields changed. Raises ValueError with a sentence when one cannot be."""
    try:
        return _changed(config, changes)
    except RecursionError as error:
        # The same refusal as from `settings_of` on a replica that has enough stack left to decode the change.
        raise ValueError(f"setting config/branch: it is nested more than {settings_codec.MAX_DEPTH} deep") from error


def _changed(config: str, changes: Mapping[str, str]) -> str:
    value = msgspec.json.decode(config)
    for path, text in changes.items():
        *steps, last = path.split(".")
        place = value
        for step in steps:
            place = _inside(place, step)
        if not isinstance(place, dict):
            raise ValueError(f"a config has no field {path!r}")
        place[last] = msgspec.json.decode(text)
    # What is named wins over what follows from the number of games.
    for stage in ("selfplay", "training"):
        prefix = f"{stage}.stage.params."
        named = {path.removeprefix(prefix) for path in changes if path.startswith(prefix)}
        for params in value[stage].get("params_by_games", {}).values():
            for name in named & params.keys():
                del params[name]
    if STEPS in changes and f"training.{STEPS_SCHEDULE}" not in changes:
        value["training"].pop(STEPS_SCHEDULE, None)
    return msgspec.json.encode(value, order="sorted").decode()


def _inside(place: Any, step: str) -> Any:
    if isinstance(place, list):
        return next((one for one in place if isinstance(one, dict) and one.get("name") == step), None)
    return place.setdefault(step, {}) if isinstance(place, dict) else None


def settings_of(parent: str, config: str, changes: Mapping[str, str]) -> GameConfig:
    """The settings of a branch of the config `parent`, whose text is `config`.

    Raises ValueError with a sentence when the changes do not fit.
    """
    found = settings_codec.decode("config/branch", changed(config, changes))
    assert isinstance(found, GameConfig)
    return _playing(found, parent)


def unfit(parent: str, config: str) -> GameConfig:
    """The settings of a branch whose changes do not fit the parent's present ones: it does nothing."""
    return replace(settings_of(parent, config, {}), enabled=False)


def makes_other_models(changes: Iterable[str]) -> bool:
    """Whether the nets of a branch have another shape, as far as the paths of its changes tell."""
    return any(path.startswith(INITIAL) for path in changes)


def _playing(config: GameConfig, key: str) -> GameConfig:
    """The settings with a word for the programs that they play the game of another config."""

    def told(stage: Stage) -> Stage:
        return replace(stage, params={CONFIG: key, **stage.params})

    return replace(
        config,
        initial=told(config.initial),
        selfplay=replace(config.selfplay, stage=told(config.selfplay.stage)),
        steps=tuple(replace(step, stage=told(step.stage)) for step in config.steps),
        training=replace(config.training, stage=told(config.training.stage)),
        gate=replace(config.gate, stage=told(config.gate.stage)),
        show=config.show and told(config.show),
        play=config.play and told(config.play),
    )
