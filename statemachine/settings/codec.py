"""Settings as JSON texts: which groups there are, and how a value is read, checked and written."""

from __future__ import annotations

import re

import msgspec
from msgspec import Struct

from statemachine.feature_levels import NEWEST, level_of, type_at, without_later_defaults
from statemachine.settings.cluster import (
    Artifacts,
    Autoscaling,
    Controller,
    Host,
    Limits,
    Machine,
    Rentals,
    Retention,
    Schedule,
    Timing,
)
from statemachine.settings.game_configs import GameConfig, Gate
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Restart, Template

GROUPS: dict[str, type[Struct]] = {
    "timing": Timing,
    "limits": Limits,
    "retention": Retention,
    "artifacts": Artifacts,
    "config": GameConfig,
    "template": Template,
    "host": Host,
    "controller": Controller,
    "machine": Machine,
    "autoscaling": Autoscaling,
    "rentals": Rentals,
    "schedule": Schedule,
    "project": ProjectVersions,
}
#: groups that came after feature level 1, and their level
GROUP_LEVELS: dict[str, int] = {"machine": 2, "autoscaling": 2, "schedule": 2, "rentals": 3, "project": 3}
#: groups whose settings can be removed, and the feature level from which they can
REMOVAL_LEVELS: dict[str, int] = {"machine": 2, "controller": 4}
#: groups whose settings are named group/key
KEYED = frozenset({"config", "template", "host", "controller", "machine", "project"})
#: work items are named after the keys of the other groups
MAX_KEY = 32
#: brackets within brackets in a value
MAX_DEPTH = 64
_BRACKETS = re.compile(r"[][{}]")


def groups_at(level: int) -> list[str]:
    """The groups that a release of that feature level has."""
    return [name for name in GROUPS if GROUP_LEVELS.get(name, 1) <= level]


def names_at(level: int) -> str:
    """What settings are called, for people."""
    return ", ".join(f"{group}/NAME" if group in KEYED else group for group in groups_at(level))


def decode(name: str, value: str, level: int = NEWEST) -> Struct:
    """Decode one setting's JSON text, of which a release of that feature level knows every word.

    Raises ValueError with a sentence that names the setting: the one that a release of that level has for it.
    """
    group, _, key = name.partition("/")
    if group not in groups_at(level) or (group in KEYED) != bool(key):
        raise ValueError(f"no setting is called {name!r}; settings are {names_at(level)}")
    kind = GROUPS[group]
    if len(key) > MAX_KEY and kind is not Machine:
        raise ValueError(f"setting {name!r}: {key!r} is longer than {MAX_KEY} characters; items are named after it")
    # How deep a decoder can go depends on the stack it runs on, so the replicas would not all fail alike.
    if depth_of(value) > MAX_DEPTH:
        raise ValueError(f"setting {name}: it is nested more than {MAX_DEPTH} deep")
    try:
        if (older := type_at(kind, level)) is not kind:
            msgspec.json.decode(value, type=older)
        decoded = msgspec.json.decode(value, type=kind)
    except msgspec.MsgspecError as error:
        raise ValueError(f"setting {name}: {error}") from error
    problem = inconsistency(decoded)
    if problem:
        raise ValueError(f"setting {name}: {problem}")
    return decoded


def is_removable(name: str, level: int = NEWEST) -> bool:
    """Return whether a setting can be removed at a feature level. The others are changed or turned off."""
    group, separator, _ = name.partition("/")
    return bool(separator) and group in REMOVAL_LEVELS and level >= REMOVAL_LEVELS[group]


def level_needed(name: str, value: Struct) -> int:
    """The feature level that a cluster must be at before it can be told a setting."""
    return max(GROUP_LEVELS.get(name.partition("/")[0], 1), level_of(value))


def canonical(name: str, value: str, level: int) -> str:
    """The text that the state keeps of a setting: what was given and no more, so that a release with another field
    keeps the same text. Raises ValueError like `decode`."""
    decode(name, value, level)
    return msgspec.json.encode(msgspec.json.decode(value), order="sorted").decode()


def depth_of(text: str) -> int:
    """How deep the brackets of a JSON text nest; those inside of its strings count too."""
    depth = deepest = 0
    for bracket in _BRACKETS.findall(text):
        depth += 1 if bracket in "[{" else -1
        deepest = max(deepest, depth)
    return deepest


def encode(value: Struct) -> str:
    """The JSON text of a setting: all its fields, but those that a release need not know to be told all of it."""
    return encode_all_fields(without_later_defaults(value))


def encode_all_fields(value: Struct) -> str:
    """The JSON text of a setting, every field in it."""
    # Exit codes are keys, and numbers as keys can be sorted only once they are text.
    return msgspec.json.encode(msgspec.to_builtins(value, str_keys=True), order="sorted").decode()


def inconsistency(value: Struct) -> str:
    """What is wrong between the fields of one setting, or an empty text."""
    if isinstance(value, Timing):
        if value.suspect_after_ms < 2 * value.heartbeat_ms:
            return "suspect_after_ms must be at least two heartbeats"
        if value.dead_after_ms <= value.suspect_after_ms:
            return "dead_after_ms must be longer than suspect_after_ms"
        shortest = min(*value.lease_ms.values(), value.lease("default"))
        if shortest < 3 * value.heartbeat_ms:
            return "a lease must be at least three heartbeats"
        if shortest <= value.grace_ms + 5_000:
            return "a lease must be longer than grace_ms and 5 s, or a job could not be stopped in time"
    if isinstance(value, Gate) and value.cap_games < value.floor_games:
        return "cap_games must not be below floor_games"
    if isinstance(value, Autoscaling) and value.max_nodes < value.min_nodes:
        return "max_nodes must not be below min_nodes"
    if isinstance(value, GameConfig):
        if 0 < value.selfplay.ahead_games < value.training.games_between:
            return "selfplay.ahead_games must not be below training.games_between, or no training would ever begin"
        names = [step.name for step in value.steps]
        if taken := {"selfplay", "training", "initial", "evaluation"}.intersection(names):
            return f"a step is called {min(taken)}, which is a stage of every config"
        if len(set(names)) < len(names):
            return "two of its steps have one name"
        return inconsistency(value.gate)
    if isinstance(value, ProjectVersions) and value.find(value.selected) is None:
        return f"selected is {value.selected[:12]}, which is none of its versions"
    if isinstance(value, Template) and value.project and value.tree:
        return "it names a tree and a project; its files come from one of them"
    if isinstance(value, Template) and value.restart is not None:
        return inconsistency(value.restart)
    if isinstance(value, Restart):
        if value.cap_ms < value.delay_ms:
            return f"its restart's cap_ms {value.cap_ms} is below its delay_ms {value.delay_ms}; a wait only grows"
        if not value.on:
            return "its restart's on is empty, so nothing would be started again; name a class, or leave restart out"
    return ""
