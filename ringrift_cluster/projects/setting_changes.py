"""What adopting a checkout changes in the settings of a cluster, and what it leaves as the team has set it."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from ringrift_cluster.projects.capabilities import Abilities
from ringrift_cluster.projects.manifest import mark_of
from ringrift_cluster.protocol.settings import SettingView
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Stage, Step
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template

#: who writes settings without having been asked for their values
WRITERS = ("adopt", "bootstrap")

#: characters of a project's name, which a setting has, with its mark
MAX_NAME = settings_codec.MAX_KEY - 5

Settings = Mapping[str, SettingView]


def projects(there: Settings) -> dict[str, ProjectVersions]:
    """The projects whose code travels, by name."""
    return {
        name.removeprefix("project/"): msgspec.json.decode(row.value, type=ProjectVersions)
        for name, row in there.items()
        if name.startswith("project/")
    }


def selected_version(there: Settings, project: str) -> ProjectVersion | None:
    """The version of a project that new jobs run; none of a new one."""
    known = projects(there).get(project)
    return known.find(known.selected) if known else None


def project_name(there: Settings, checkout: Path) -> str:
    """What the project of a checkout is called in the cluster, or will be."""
    known = projects(there)
    own = next((name for name, one in known.items() if one.checkout == str(checkout)), "")
    name = checkout.name.lower()[:MAX_NAME]
    return own or (f"{name}-{mark_of(checkout)}" if name in known else name)


def first_checkout(there: Settings, project: str, checkout: Path) -> Path:
    """The checkout from which a project was first adopted: this one, if it is new."""
    known = projects(there).get(project)
    return Path(known.checkout) if known is not None and known.checkout else checkout


def is_in_place(there: Settings, checkout: Path) -> bool:
    """Whether programs run in copies of a checkout that lies on each node."""
    templates = (row.value for name, row in there.items() if name.startswith("template/"))
    return any(msgspec.json.decode(value, type=Template).tree == str(checkout) for value in templates)


def configs_of(there: Settings, project: str) -> list[str]:
    """The game configs that the programs of a project play."""
    templates = {
        name.removeprefix("template/")
        for name, row in there.items()
        if name.startswith("template/") and msgspec.json.decode(row.value, type=Template).project == project
    }
    return [
        name.removeprefix("config/")
        for name, row in there.items()
        if name.startswith("config/") and msgspec.json.decode(row.value, type=GameConfig).initial.template in templates
    ]


def templates_of_others(there: Settings, own: Collection[str], keys: Collection[str]) -> set[str]:
    """The templates that configs besides these use, and whose files are not `own`: another checkout or project."""
    configs = [
        msgspec.json.decode(row.value, type=GameConfig)
        for name, row in there.items()
        if name.startswith("config/") and name.removeprefix("config/") not in keys
    ]
    stages = [stage for one in configs for stage in (*one.stages.values(), one.show, one.play) if stage]
    used = {f"template/{stage.template}" for stage in stages}
    templates = {name: msgspec.json.decode(there[name].value, type=Template) for name in used if name in there}
    return {name.removeprefix("template/") for name, one in templates.items() if (one.tree or one.project) not in own}


def find(there: Settings, wanted: Mapping[str, Raw]) -> dict[str, list[str]]:
    """The settings that are not as wanted, with the fields that differ; none of one that is new."""
    found: dict[str, list[str]] = {}
    for name, value in wanted.items():
        differing = list(_differences(_fields(name, there[name].value), _fields(name, value))) if name in there else []
        if differing or name not in there:
            found[name] = differing
    return found


def adopted(there: Settings, key: str, wanted: GameConfig) -> GameConfig | None:
    """A config as it is, if it has the same programs."""
    row = there.get(f"config/{key}")
    config = msgspec.json.decode(row.value, type=GameConfig) if row else None
    return config if config and config.initial.template == wanted.initial.template else None


def remembered(there: Settings, known: Mapping[str, GameConfig | None]) -> dict[str, Abilities]:
    """What was found of the programs of these configs when they were adopted before."""
    rows = {key: there.get(f"template/{one.gate.stage.template}") for key, one in known.items() if one}
    seats = {key: msgspec.json.decode(row.value, type=Template).seats_a if row else None for key, row in rows.items()}
    return {
        key: Abilities(baselines=one.gate.baselines, seats_fit=seats[key] is not None)
        for key, one in known.items()
        if one
    }


def is_own(name: str, there: Settings, wanted: Mapping[str, Raw]) -> bool:
    """Whether somebody has changed a setting since it was adopted. A config of other programs is replaced whole."""
    row = there.get(name)
    if row is None or row.by in WRITERS:
        return False
    old, new = msgspec.json.decode(row.value), msgspec.json.decode(wanted[name])
    return not name.startswith("config/") or bool(old["initial"]["template"] == new["initial"]["template"])


def with_new_stages(there: Settings, wanted: Mapping[str, Raw]) -> dict[str, SettingView]:
    """Configs that somebody has changed, with the stages that the checkout names and had not when that was done.

    A stage is new when the cluster does not have its template yet, so nobody can have left it out on purpose.
    """
    found: dict[str, SettingView] = {}
    for name, value in wanted.items():
        if not name.startswith("config/") or not is_own(name, there, wanted):
            continue
        row, new = there[name], msgspec.json.decode(value, type=GameConfig)
        old = msgspec.json.decode(row.value, type=GameConfig)
        grown = replace(
            old,
            steps=_with_new_steps(old.steps, new.steps, there),
            show=new.show if _is_new(new.show, there) else old.show,
            play=new.play if _is_new(new.play, there) else old.play,
        )
        if grown != old:
            found[name] = replace(row, value=Raw(settings_codec.encode(grown).encode()))
    return found


def _with_new_steps(own: Collection[Step], wanted: Collection[Step], there: Settings) -> tuple[Step, ...]:
    """The steps of a config, and each new one behind the one that it follows in the checkout."""
    steps, place = list(own), 0
    for step in wanted:
        names = [one.name for one in steps]
        if step.name in names:
            place = names.index(step.name) + 1
        elif _is_new(step.stage, there):
            steps.insert(place, step)
            place += 1
    return tuple(steps)


def _is_new(stage: Stage | None, there: Settings) -> bool:
    return stage is not None and f"template/{stage.template}" not in there


def _fields(name: str, value: Raw) -> object:
    return msgspec.to_builtins(settings_codec.decode(name, bytes(value).decode()))


def _differences(old: object, new: object, at: str = "") -> Iterator[str]:
    """The fields that differ, with both values."""
    if isinstance(old, dict) and isinstance(new, dict):
        for name in sorted({*old, *new}):
            yield from _differences(old.get(name), new.get(name), f"{at}.{name}".lstrip("."))
    elif old != new:
        yield f"{at}: {msgspec.json.encode(old).decode()}, the checkout says {msgspec.json.encode(new).decode()}"
