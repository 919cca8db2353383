"""How the settings of a branch differ from those of its parent, as both are now."""

from __future__ import annotations

from typing import Any

import msgspec

from ringrift_cluster.controllers.training.train import schedule
from ringrift_cluster.controllers.work_items import params_at
from ringrift_cluster.protocol.branches import OwnSetting
from ringrift_cluster.protocol.setting_fields import PARAMS, find_object
from statemachine.schema.branches import Branch
from statemachine.schema.figures import Totals
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.projects import ProjectVersions
from statemachine.state import State

#: the field of a branch that runs another version of the project's code
VERSION = "version"


def differences(state: State, row: Branch) -> list[OwnSetting]:
    """What a branch names, and what its parent has there, or had until it took the branch over."""
    spec = row.spec
    before = row.taken_over.settings if row.taken_over is not None else {}
    name = f"config/{spec.parent}"
    text = before[name][0] if name in before else state.settings[name].value
    config = settings_codec.decode(name, text)
    assert isinstance(config, GameConfig)  # the group says so
    found = [OwnSetting(path, _shown(new), value_of(state, spec.parent, config, path)) for path, new in _changes(row)]
    for name, project in state.projects().items():
        if (own := project.find(spec.version)) is not None:
            if (old := before.get(f"project/{name}")) is not None:
                project = msgspec.json.decode(old[0], type=ProjectVersions)
            theirs = project.find(project.selected)
            found.append(OwnSetting(VERSION, own.title, theirs.title if theirs is not None else ""))
    return found


def _changes(row: Branch) -> list[tuple[str, Any]]:
    return [(path, msgspec.json.decode(text)) for path, text in row.spec.changes.items()]


def value_of(state: State, key: str, config: GameConfig, path: str) -> str:
    """What a config has in a field now. A parameter may follow from the games played, or from its template."""
    place = find_object(msgspec.json.decode(settings_codec.encode_all_fields(config)), path) or {}
    *above, name = path.split(".")
    if above[-1:] != [PARAMS]:
        return _shown(place.get(name, ""))
    if (found := _scheduled(state, key, config, above[0]).get(name)) is not None:
        return f"{found} now, by the games played"
    return place.get(name) or _defaults(state, config, above[:-1]).get(name, "")


def _defaults(state: State, config: GameConfig, steps: list[str]) -> dict[str, str]:
    """What the template of a stage has for parameters that the stage does not name."""
    stages: dict[str, Stage] = {**config.stages, "gate": config.gate.stage}
    stage = stages.get(steps[1] if steps[0] == "steps" else steps[0])
    template = state.template(stage.template) if stage is not None else None
    return template.defaults if template is not None else {}


def _scheduled(state: State, key: str, config: GameConfig, stage: str) -> dict[str, str]:
    """The parameters of a stage that depend on the games played."""
    totals = state.totals.get(key) or Totals(key)
    if stage == "training":
        return schedule(config.training, totals)
    return params_at(config.selfplay.params_by_games, totals.games_behind) if stage == "selfplay" else {}


def _shown(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
