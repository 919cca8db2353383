"""Records in each undecided experiment how users have changed its settings, its code or one of its champions.

The transitions that change a setting or a champion write these records, so this module is in a layer below them all.
"""

from __future__ import annotations

from typing import Any

import msgspec

from statemachine.feature_levels import OUTSIDE_CHANGES
from statemachine.schema.branches import VERSION, Branch, BranchStatus, OutsideChange
from statemachine.settings.branches import apply_config_overrides, flatten_config
from statemachine.settings.codec import decode_setting_json
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template
from statemachine.txn import Txn
from statemachine.versioned_structs import struct_type_at_level

MAX_VALUES, MAX_VALUE_CHARS = 4, 128
#: The settings that are in effect for a branch and for its parent, as text by field.
type Sides = tuple[dict[str, str], dict[str, str]]


def _list_undecided_runs(txn: Txn) -> list[Branch]:
    """A growth attempt is omitted, because it must beat whichever champion its parent has at the end."""
    if not txn.cluster.supports(OUTSIDE_CHANGES):
        return []
    return [
        run
        for _, run in sorted(txn.branches.rows.items())
        if not run.growth
        and (
            run.status is BranchStatus.RUNNING or (run.is_comparison_due and run.status is not BranchStatus.TAKEN_OVER)
        )
    ]


def _record_change(txn: Txn, key: str, field: str, value: str, *, is_one_sided: bool) -> None:
    run = txn.branches.require(key)
    changes = run.outside_changes or {}
    earlier = changes.get(field, OutsideChange())
    # The rounds of a population compare the champions as they are, whatever has produced them.
    is_decisive = is_one_sided and f"{run.spec.parent}.{run.spec.group}" not in txn.populations.rows
    change = OutsideChange((*earlier.values, value[:MAX_VALUE_CHARS])[-MAX_VALUES:], earlier.is_decisive or is_decisive)
    txn.branches.change(key, outside_changes=dict(sorted((changes | {field: change}).items())))


def record_champion_change(txn: Txn, config: str, description: str, *, is_one_sided: bool = True) -> None:
    """Record that a config, which can be a run or the parent that a single run competes with, has another champion."""
    runs = _list_undecided_runs(txn)
    controlled = {(run.spec.parent, run.spec.group) for run in txn.branches.rows.values() if run.spec.control}
    for run in runs:
        has_parent_as_rival = (run.spec.parent, run.spec.group) not in controlled and not run.spec.shares_games
        if config == run.branch or (config == run.spec.parent and has_parent_as_rival):
            _record_change(txn, run.branch, f"the champion of {config}", description, is_one_sided=is_one_sided)


def read_sides(txn: Txn, setting: str) -> dict[str, Sides]:
    """Return the sides of the experiments that a change of this setting could affect, for `record_setting_changes`."""
    runs = _list_undecided_runs(txn) if setting.startswith(("config/", "template/", "project/")) else []
    return {run.branch: (_read_side(txn, run), _read_side(txn, run, is_parent=True)) for run in runs}


def record_setting_changes(txn: Txn, setting: str, before: dict[str, Sides]) -> None:
    """A branch inherits most changes of its parent. A change that reaches only one of the two spoils the comparison."""
    for key, sides in read_sides(txn, setting).items():
        own, parent = (
            {field: new.get(field, "") for field in old.keys() | new.keys() if old.get(field) != new.get(field)}
            for old, new in zip(before[key], sides, strict=True)
        )
        for field, value in sorted((own | parent).items()):
            # A template can hold secrets, so only its name is recorded.
            shown_value = "" if field.startswith("template/") else value
            _record_change(txn, key, field, shown_value, is_one_sided=own.get(field) != parent.get(field))


def _read_side(txn: Txn, run: Branch, *, is_parent: bool = False) -> dict[str, str]:
    name = f"config/{run.spec.parent}"
    parent_text = txn.settings.require(name).value
    try:
        text = parent_text if is_parent else apply_config_overrides(parent_text, run.spec.changes)
        decode_setting_json(name, text, txn.cluster.feature_level)
        config = _decode(txn, text, GameConfig)
    except ValueError:
        # A branch stops training while its overrides conflict with its parent's settings.
        config = _decode(txn, parent_text, GameConfig) | {"enabled": False}
    values, versions = flatten_config(config), set()
    for field, value in list(values.items()):
        if not field.endswith(".template") or (setting := txn.settings.get(f"template/{value}")) is None:
            continue
        template = values[setting.name] = _decode(txn, setting.value, Template)
        values = flatten_config(template.pop("defaults"), field.removesuffix("template") + "params.") | values
        if setting := txn.settings.get(f"project/{template['project']}"):
            project = msgspec.json.decode(setting.value, type=ProjectVersions)
            versions.add(project.selected if is_parent or not project.find(run.spec.version) else run.spec.version)
    values[VERSION] = " ".join(digest[:12] for digest in sorted(versions))
    return {
        field: value if isinstance(value, str) else msgspec.json.encode(value, order="sorted").decode()
        for field, value in values.items()
    }


def _decode(txn: Txn, text: str, kind: type[GameConfig | Template]) -> dict[str, Any]:
    """Fill in the defaults of the fields that every replica knows."""
    value = msgspec.json.decode(text, type=struct_type_at_level(kind, txn.cluster.feature_level))
    return dict(msgspec.to_builtins(value, str_keys=True))


def name_changed_experiments(txn: Txn) -> dict[str, Any]:
    """Return the part of the current command's result that says, by experiment, whether it has lost its verdict."""
    experiments: dict[str, bool] = {}
    for table, _, old, run in txn.undo:
        if table is txn.branches and old and run and old.outside_changes is not run.outside_changes:
            name = f"{run.spec.parent}.{run.spec.group}"
            experiments[name] = experiments.get(name, False) or run.is_spoiled
    return {"experiments": experiments} if experiments else {}
