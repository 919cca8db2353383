"""The groups of cluster settings, and the decoding, validation and encoding of their JSON values."""

from __future__ import annotations

import re

import msgspec
from msgspec import Struct

from statemachine.feature_levels import (
    AUTOSCALING,
    BASE_LEVEL,
    CODE_VERSIONS,
    CONTROLLER_SETTING_REMOVAL,
    FAIR_SHARE_SETTINGS,
    IDLE_MACHINE_RETURN,
    MACHINE_INVENTORY,
    NEWEST,
    PRICE_HISTORY,
    RENTAL_RECORDS,
)
from statemachine.settings.autoscaling import Autoscaling, EarlierAutoscaling, Rentals
from statemachine.settings.cluster import Artifacts, Billing, Controller, Limits, Retention, Schedule, Timing
from statemachine.settings.game_configs import GameConfig, Gate
from statemachine.settings.machines import Host, Machine
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Restart, Template
from statemachine.versioned_structs import convert_to_lowest_feature_level, minimum_feature_level, struct_type_at_level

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
    "billing": Billing,
}
#: The feature level of each group that was added after level 1.
GROUP_LEVELS: dict[str, int] = {
    "machine": MACHINE_INVENTORY,
    "autoscaling": AUTOSCALING,
    "schedule": FAIR_SHARE_SETTINGS,
    "rentals": RENTAL_RECORDS,
    "project": CODE_VERSIONS,
    "billing": PRICE_HISTORY,
}
#: The groups whose settings can be removed, and the feature level that removal requires.
REMOVAL_LEVELS: dict[str, int] = {"machine": MACHINE_INVENTORY, "controller": CONTROLLER_SETTING_REMOVAL}
#: The groups whose settings are named GROUP/KEY.
KEYED = frozenset({"config", "template", "host", "controller", "machine", "project"})
#: Maximum key length in all groups except `machine`, because work item IDs are derived from these keys.
MAX_KEY = 32
#: Maximum nesting depth of a JSON value.
MAX_DEPTH = 64
#: The depth at which the decoder of release 0.8.0 runs out of stack on Python 3.11, give or take its caller's frames.
#: Later Pythons are limited only by the size of the thread's stack, which differs between nodes.
MAX_DECODER_DEPTH = 960
_BRACKETS = re.compile(r"[][{}]")
_STRINGS = re.compile(r'"(?:[^"\\]|\\.)*"?', re.DOTALL)


def setting_groups_at_level(level: int) -> list[str]:
    """Return the setting groups that exist at a feature level."""
    return [name for name in GROUPS if GROUP_LEVELS.get(name, BASE_LEVEL) <= level]


def describe_setting_names(level: int) -> str:
    """Return a human-readable list of the setting names at a feature level."""
    return ", ".join(f"{group}/NAME" if group in KEYED else group for group in setting_groups_at_level(level))


def get_setting_type_at_level(group: str, level: int) -> type[Struct]:
    """Return the type of a group with the fields that later levels have removed."""
    return EarlierAutoscaling if group == "autoscaling" and level < IDLE_MACHINE_RETURN else GROUPS[group]


def decode_setting_json(name: str, value: str, level: int = NEWEST) -> Struct:
    """Decode a setting's JSON text, accepting only the fields that exist at the feature level.

    Raises ValueError, with a message that names the setting, for any value that a release at that level rejects.
    """
    group, _, key = name.partition("/")
    if group not in setting_groups_at_level(level) or (group in KEYED) != bool(key):
        raise ValueError(f"unknown setting {name!r}; valid settings are {describe_setting_names(level)}")
    kind = get_setting_type_at_level(group, level)
    if len(key) > MAX_KEY and kind is not Machine:
        raise ValueError(
            f"setting {name!r}: {key!r} is longer than {MAX_KEY} characters, the limit for names used in work item IDs"
        )
    # The decoder's depth limit depends on the current stack, so without this check replicas could fail differently.
    if nesting_depth(value) > MAX_DEPTH:
        raise ValueError(f"setting {name}: the value is nested more than {MAX_DEPTH} levels deep")
    try:
        if kind is Autoscaling:
            value = drop_removed_fields(name, value)
        if (older := struct_type_at_level(kind, level)) is not kind:
            msgspec.json.decode(value, type=older)
        decoded = msgspec.json.decode(value, type=kind)
    except msgspec.MsgspecError as error:
        raise ValueError(f"setting {name}: {error}") from error
    problem = describe_field_conflict(decoded)
    if problem:
        raise ValueError(f"setting {name}: {problem}")
    return decoded


def drop_removed_fields(name: str, value: str) -> str:
    """Return a setting's JSON text without the fields that only earlier releases have. Raises a msgspec error."""
    if name != "autoscaling":
        return value
    check_decoder_depth(value)
    fields = msgspec.json.decode(value, type=dict[str, msgspec.Raw])
    return value if fields.pop("failed_checks", None) is None else msgspec.json.encode(fields).decode()


def is_removable(name: str, level: int = NEWEST) -> bool:
    """Return whether a setting can be removed at a feature level. Most settings can only be changed or disabled."""
    group, separator, _ = name.partition("/")
    return bool(separator) and group in REMOVAL_LEVELS and level >= REMOVAL_LEVELS[group]


def required_feature_level(name: str, value: Struct) -> int:
    """Return the feature level that a cluster needs in order to accept a setting's value."""
    return max(GROUP_LEVELS.get(name.partition("/")[0], BASE_LEVEL), minimum_feature_level(value))


def canonical_json(name: str, value: str, level: int) -> str:
    """Return the normalized JSON text that the state stores for a setting. Raises ValueError if it is invalid.

    Defaults are not filled in, so releases with different fields store the same text.
    """
    decode_setting_json(name, value, level)
    return msgspec.json.encode(msgspec.json.decode(value), order="sorted").decode()


def nesting_depth(text: str) -> int:
    """Return the maximum nesting depth of the brackets in a JSON text, including brackets inside strings."""
    depth = deepest = 0
    for bracket in _BRACKETS.findall(text):
        depth += 1 if bracket in "[{" else -1
        deepest = max(deepest, depth)
    return deepest


def check_decoder_depth(text: str) -> None:
    """Raise RecursionError at the same depth on every replica. Call this before decoding JSON of arbitrary shape.

    `nesting_depth` is not enough, because closing brackets in a string lower its result.
    """
    if nesting_depth(_STRINGS.sub("", text)) > MAX_DECODER_DEPTH:
        raise RecursionError(f"the value is nested more than {MAX_DECODER_DEPTH} levels deep")


def encode(value: Struct) -> str:
    """Encode a setting as JSON, omitting default-valued fields that would require a higher feature level."""
    return encode_all_fields(convert_to_lowest_feature_level(value))


def encode_all_fields(value: Struct) -> str:
    """Encode a setting as JSON, including every field."""
    # Exit codes are integer keys, which must be converted to strings before the keys can be sorted.
    return msgspec.json.encode(msgspec.to_builtins(value, str_keys=True), order="sorted").decode()


def describe_field_conflict(value: Struct) -> str:
    """Describe a conflict between the fields of a setting, or return an empty string if they are consistent."""
    if isinstance(value, Timing):
        if value.suspect_after_ms < 2 * value.heartbeat_ms:
            return "suspect_after_ms must be at least twice heartbeat_ms"
        if value.dead_after_ms <= value.suspect_after_ms:
            return "dead_after_ms must be longer than suspect_after_ms"
        shortest = min(*value.lease_ms.values(), value.lease_duration_ms("default"))
        if shortest < 3 * value.heartbeat_ms:
            return "every lease in lease_ms must be at least 3 times heartbeat_ms"
        if shortest <= value.grace_ms + 5_000:
            return "every lease in lease_ms must exceed grace_ms by more than 5 s, so that a job can be stopped in time"
    if isinstance(value, Gate) and value.cap_games < value.floor_games:
        return "cap_games must not be below floor_games"
    if isinstance(value, Machine) and value.price_per_hour and value.cents is not None:
        return "cents and price_per_hour cannot both be set; remove one of them"
    if isinstance(value, Autoscaling) and value.max_nodes < value.min_nodes:
        return "max_nodes must not be below min_nodes"
    if isinstance(value, Autoscaling) and value.fill_budget:
        has_budget = value.day_budget_cents is not None or value.month_budget_cents is not None
        if not has_budget:
            return "fill_budget requires a spending limit; set day_budget_cents or month_budget_cents"
    if isinstance(value, GameConfig):
        if value.evaluation_only and value.enabled:
            return "a config with evaluation_only has no training pipeline to enable; keep enabled=false"
        is_lead_fixed = not value.training.is_automatic("ahead_games")
        if is_lead_fixed and 0 < value.selfplay.ahead_games < value.training.games_between:
            return "selfplay.ahead_games must not be below training.games_between, or training would never start"
        names = [step.name for step in (*value.steps, *value.after_training)]
        if reserved := {"selfplay", "training", "initial", "evaluation"}.intersection(names):
            return f"the step name {min(reserved)} is reserved for a built-in stage; choose another name"
        if len(set(names)) < len(names):
            return "step names must be unique"
        return describe_field_conflict(value.gate)
    if isinstance(value, ProjectVersions) and value.find(value.selected) is None:
        return f"the selected version {value.selected[:12]} is not listed in versions"
    if isinstance(value, Template) and value.project and value.tree:
        return "tree and project cannot both be set; choose one source for the job's files"
    if isinstance(value, Template) and value.restart is not None:
        return describe_field_conflict(value.restart)
    if isinstance(value, Restart):
        if value.cap_ms < value.delay_ms:
            return f"restart.cap_ms ({value.cap_ms}) must not be below restart.delay_ms ({value.delay_ms})"
        if not value.on:
            return "restart.on must not be empty; list at least one error class, or omit restart"
    return ""
