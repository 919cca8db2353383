"""Applies a change of a stage's requirements to the stage's work items.

An item copies the requirements when it is queued. Without this rule, an item that no node can run would block its
pipeline even after the requirements had been corrected. A job that has been assigned keeps its own copy.
"""

from __future__ import annotations

from contextlib import suppress
from typing import cast

from msgspec.structs import replace

from statemachine.feature_levels import ITEMS_FOLLOW_STAGE_NEEDS
from statemachine.origins import is_stage_item
from statemachine.schema.branches import BranchStatus
from statemachine.schema.work import Work
from statemachine.settings import codec as settings_codec
from statemachine.settings.branches import build_branch_config
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.txn import Txn


def update_needs_of_unfinished_items(txn: Txn, setting: str, value: str) -> None:
    """Update the items of a config and of its branches, if a setting's new value changes the needs of a stage."""
    key = setting.removeprefix("config/")
    if key == setting or txn.state.config(key) is None or not txn.cluster.supports(ITEMS_FOLLOW_STAGE_NEEDS):
        return
    # The state shows the new settings only after the command has been applied.
    new_configs = {key: cast(GameConfig, settings_codec.decode_setting_json(setting, value))}
    for name, branch in txn.state.index.branches.get(key, {}).items():
        if branch.status is BranchStatus.RUNNING:
            with suppress(ValueError):  # A branch whose changes no longer fit its parent is disabled.
                new_configs[name] = build_branch_config(key, value, branch.spec.changes)
    for name, config in sorted(new_configs.items()):
        previous_stages = txn.state.configs()[name].stages
        for work_type, stage in config.stages.items():
            previous_stage = previous_stages.get(work_type, stage)
            if previous_stage.template == stage.template and previous_stage.needs != stage.needs:
                _update_items_of_stage(txn, name, work_type, previous_stage, stage)


def _update_items_of_stage(txn: Txn, key: str, work_type: str, previous_stage: Stage, stage: Stage) -> None:
    """Update the items that have the stage's template and previous requirements.

    The items of a test have a pinned template, so they keep their requirements.
    """
    index = txn.state.index
    group = index.group(work_type, key)
    if group is None:
        return
    names = {name for _, _, name in group.queue}
    for job_names in index.live_jobs.values():
        names.update(txn.jobs.require(job_name).work for job_name in job_names)
    for name in sorted(names):
        spec = txn.work.require(name).spec
        if (spec.config, spec.work_type, spec.template, spec.needs) == (
            key,
            work_type,
            stage.template,
            previous_stage.needs,
        ):
            txn.work.change(name, spec=replace(spec, needs=stage.needs))


def update_needs_of_retried_item(txn: Txn, item: Work) -> None:
    """Give an item that the pipeline queued the current requirements of its stage."""
    spec = item.spec
    config = txn.state.config(spec.config)
    stage = config.stages.get(spec.work_type) if config else None
    if stage is None or stage.template != spec.template or not txn.cluster.supports(ITEMS_FOLLOW_STAGE_NEEDS):
        return
    if is_stage_item(item):
        txn.work.change(item.work, spec=replace(spec, needs=stage.needs))
