"""Lists the differences between the settings of an experiment branch and those of its parent config."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec
from msgspec.structs import replace

from ringrift_cluster.controllers.training.first_model import INITIAL_PARAMS, read_first_model_params
from ringrift_cluster.controllers.training.train import compute_scheduled_training_params
from ringrift_cluster.controllers.work_items import get_params_scheduled_at_game_count
from ringrift_cluster.protocol.branches import OwnSetting
from ringrift_cluster.protocol.setting_fields import PARAMS, find_parent_object
from statemachine import queries
from statemachine.schema.branches import VERSION, Branch
from statemachine.schema.figures import Totals
from statemachine.settings import codec as settings_codec
from statemachine.settings.automatic_sizes import apply_sizes
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.search_depth import apply_depth
from statemachine.state import State
from statemachine.types import Sizes


def list_overridden_settings(state: State, branch: Branch) -> list[OwnSetting]:
    """Return each setting that a branch overrides, with the parent's values since the branch started.

    A branch from before feature level 9 has no record of that value. It gets the parent's current value, or the value
    from before the branch's promotion.
    """
    first_values, changes = branch.parent_values or {}, branch.outside_changes or {}
    return [
        replace(
            row,
            parent=first_values.get(row.field, row.parent),
            parent_later=changes[row.field].values if row.field in changes else (),
        )
        for row in _list_differences(state, branch)
    ]


def describe_outside_changes(runs: Iterable[Branch], *, only_decisive: bool = False) -> list[str]:
    """Return a phrase for each field or champion that users have changed during an experiment."""
    phrases = {}
    for run in runs:
        for field, change in (run.outside_changes or {}).items():
            values = ", then ".join(value or "none" for value in change.values)
            if change.is_decisive or not only_decisive:
                phrases[field] = f"{field} changed to {values}" if any(change.values) else f"{field} changed"
    return list(phrases.values())


def _list_differences(state: State, branch: Branch) -> list[OwnSetting]:
    if step := branch.growth:
        return [
            OwnSetting("channels", str(step.larger.channels), str(step.smaller.channels)),
            OwnSetting("blocks", str(step.larger.blocks), str(step.smaller.blocks)),
        ]
    spec = branch.spec
    previous_settings = branch.taken_over.settings if branch.taken_over is not None else {}
    name = f"config/{spec.parent}"
    text = previous_settings[name][0] if name in previous_settings else state.settings[name].value
    config = settings_codec.decode_setting_json(name, text)
    assert isinstance(config, GameConfig)  # Settings named `config/...` always decode to this type.
    sizes = state.sizes[spec.parent].sizes if spec.parent in state.sizes else Sizes()
    config = apply_depth(apply_sizes(config, sizes), sizes.simulations)
    overrides = [
        OwnSetting(path, _format_value(new), _format_parent_value(state, branch, config, path))
        for path, new in _decode_overrides(branch)
        # The initial parameters of a control run only reproduce the parent's network.
        if not (spec.control and path.startswith(INITIAL_PARAMS))
    ]
    for name, project in state.projects().items():
        branch_version = project.find(spec.version)
        if branch_version is None:
            continue
        previous_setting = previous_settings.get(f"project/{name}")
        if previous_setting is not None:
            project = msgspec.json.decode(previous_setting[0], type=ProjectVersions)
        parent_version = project.find(project.selected)
        parent_title = parent_version.title if parent_version is not None else ""
        overrides.append(OwnSetting(VERSION, branch_version.title, parent_title))
    return overrides


def _decode_overrides(branch: Branch) -> list[tuple[str, Any]]:
    return [(path, msgspec.json.decode(text)) for path, text in branch.spec.changes.items()]


def _format_parent_value(state: State, branch: Branch, config: GameConfig, path: str) -> str:
    """Return the value that is in effect, which for a parameter of the first model may not be the configured one."""
    parent = branch.spec.parent
    value = _format_current_config_field(state, parent, config, path)
    champion = branch.taken_over.before if branch.taken_over else queries.champion_digest(state, parent)
    if not champion or not path.startswith(INITIAL_PARAMS):
        return value
    return read_first_model_params(state, champion, config).get(path, value and f"{value} (for new networks)")


def _format_current_config_field(state: State, key: str, config: GameConfig, path: str) -> str:
    """Return the current value of a config field. A parameter may come from a schedule or from the job template."""
    fields = msgspec.json.decode(settings_codec.encode_all_fields(config))
    section = find_parent_object(fields, path) or {}
    *parent_path, name = path.split(".")
    if parent_path[-1:] != [PARAMS]:
        return _format_value(section.get(name, ""))
    scheduled_value = _get_params_scheduled_by_game_count(state, key, config, parent_path[0]).get(name)
    if scheduled_value is not None:
        return f"{scheduled_value} (scheduled)"
    return section.get(name) or _get_template_defaults(state, config, parent_path[:-1]).get(name, "")


def _get_template_defaults(state: State, config: GameConfig, stage_path: list[str]) -> dict[str, str]:
    """Return the default parameters of a stage's job template."""
    stages: dict[str, Stage] = {**config.stages, "gate": config.gate.stage}
    stage_name = stage_path[1] if stage_path[0] == "steps" else stage_path[0]
    if stage_name not in stages:
        return {}
    template = state.template(stages[stage_name].template)
    if template is None:
        return {}
    return template.defaults


def _get_params_scheduled_by_game_count(state: State, key: str, config: GameConfig, stage: str) -> dict[str, str]:
    """Return the parameters of a stage that depend on the number of games played."""
    totals = state.totals.get(key) or Totals(key)
    if stage == "training":
        return compute_scheduled_training_params(config, totals)
    if stage == "selfplay":
        return get_params_scheduled_at_game_count(config.selfplay.params_by_games, totals.champion_game_count)
    return {}


def _format_value(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
