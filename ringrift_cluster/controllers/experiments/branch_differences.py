"""Lists the differences between the current settings of an experiment branch and those of its parent config."""

from __future__ import annotations

from typing import Any

import msgspec

from ringrift_cluster.controllers.training.train import scheduled_training_params
from ringrift_cluster.controllers.work_items import scheduled_params_at
from ringrift_cluster.protocol.branches import OwnSetting
from ringrift_cluster.protocol.setting_fields import PARAMS, find_parent_object
from statemachine.schema.branches import Branch
from statemachine.schema.figures import Totals
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.projects import ProjectVersions
from statemachine.state import State

#: The field name that is shown for a branch that runs a different code version.
VERSION = "version"


def overridden_settings(state: State, branch: Branch) -> list[OwnSetting]:
    """Return each setting that a branch overrides, with the parent's value.

    If the parent has taken over the branch, the parent's value from before the takeover is used.
    """
    spec = branch.spec
    previous_settings = branch.taken_over.settings if branch.taken_over is not None else {}
    name = f"config/{spec.parent}"
    text = previous_settings[name][0] if name in previous_settings else state.settings[name].value
    config = settings_codec.decode(name, text)
    assert isinstance(config, GameConfig)  # Settings named `config/...` always decode to this type.
    overrides = [
        OwnSetting(path, _format_value(new), current_field_value(state, spec.parent, config, path))
        for path, new in _decode_overrides(branch)
    ]
    for name, project in state.projects().items():
        if (branch_version := project.find(spec.version)) is not None:
            if (old := previous_settings.get(f"project/{name}")) is not None:
                project = msgspec.json.decode(old[0], type=ProjectVersions)
            parent_version = project.find(project.selected)
            overrides.append(
                OwnSetting(VERSION, branch_version.title, parent_version.title if parent_version is not None else "")
            )
    return overrides


def _decode_overrides(branch: Branch) -> list[tuple[str, Any]]:
    return [(path, msgspec.json.decode(text)) for path, text in branch.spec.changes.items()]


def current_field_value(state: State, key: str, config: GameConfig, path: str) -> str:
    """Return the current value of a config field. A parameter may come from a schedule or from the job template."""
    section = find_parent_object(msgspec.json.decode(settings_codec.encode_all_fields(config)), path) or {}
    *parent_path, name = path.split(".")
    if parent_path[-1:] != [PARAMS]:
        return _format_value(section.get(name, ""))
    if (scheduled_value := _scheduled_params(state, key, config, parent_path[0]).get(name)) is not None:
        return f"{scheduled_value} (current scheduled value)"
    return section.get(name) or _template_default_params(state, config, parent_path[:-1]).get(name, "")


def _template_default_params(state: State, config: GameConfig, steps: list[str]) -> dict[str, str]:
    """Return the default parameters of a stage's job template."""
    stages: dict[str, Stage] = {**config.stages, "gate": config.gate.stage}
    stage = stages.get(steps[1] if steps[0] == "steps" else steps[0])
    template = state.template(stage.template) if stage is not None else None
    return template.defaults if template is not None else {}


def _scheduled_params(state: State, key: str, config: GameConfig, stage: str) -> dict[str, str]:
    """Return the parameters of a stage that depend on the number of games played."""
    totals = state.totals.get(key) or Totals(key)
    if stage == "training":
        return scheduled_training_params(config.training, totals)
    return (
        scheduled_params_at(config.selfplay.params_by_games, totals.champion_game_count) if stage == "selfplay" else {}
    )


def _format_value(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
