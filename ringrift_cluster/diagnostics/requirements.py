"""Names the setting that a work item's requirements come from, and the change that would let the item run."""

from __future__ import annotations

import json
import shlex

from ringrift_cluster.controllers.config_advice import describe_branch_restart, describe_config_change, is_set_by_branch
from ringrift_cluster.projects.game_modules import is_game_module_template
from ringrift_cluster.protocol.setting_fields import list_stage_paths
from ringrift_cluster.scheduler.shortfalls import MIB, Shortfall
from statemachine.schema.work import Work
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

LIST_REQUIREMENTS = ("labels", "peers")


def describe_requirement_change(state: State, item: Work, shortfall: Shortfall) -> str:
    """Return the advice for an item that no node can run: how to lower the requirement to what a node has."""
    spec, requirement = item.spec, shortfall.requirement
    new_node = "add a suitable node"
    if requirement == "disk_bytes":
        new_node = f"free disk space on the node, {new_node}"
    # The autoscaler launches no machines for a gang.
    if state.autoscaling.enabled and state.resource_needs(spec).nodes == 1:
        new_node += " (`ringrift-node fleet scaling` shows whether one is being rented)"
    # A node without CPU slots is meant to run no jobs, so a requirement of 0 slots is no remedy.
    if not requirement or (requirement == "cpu_slots" and not shortfall.available):
        return f"{new_node}, or change the item's needs"
    amount = _format_available_amount(shortfall)
    assignment = f"{requirement}={amount}"
    advice = f"{new_node}, or, if the program can run with less,"
    own_change = f"other `{requirement}`" if requirement in LIST_REQUIREMENTS else f"`{assignment}`"
    test = state.plans.get(spec.gauntlet) or state.gauntlets.get(spec.gauntlet)
    pinned = state.pinned_templates.get(spec.template)
    template_name = spec.template.rpartition("@")[0] if pinned else spec.template
    config = state.config(spec.config)
    stage = config.stages.get(spec.work_type) if config else None
    follows_stage = stage is not None and (stage.template, stage.needs) == (template_name, spec.needs)
    if config is not None and follows_stage:
        change = _describe_stage_change(state, config, item, requirement, amount)
    elif spec.needs is None and not pinned:
        change = f"run `ringrift-node settings change template/{template_name} needs.{assignment}`"
    elif test is not None:
        return f"{advice} lower `{requirement}` in the evaluation stage, and start the test again"
    else:
        return f"{advice} cancel the item and add it again with {own_change} in `--needs`"
    if spec.gauntlet in state.plans:
        change += ", and start the test again, because a test keeps the requirements with which it started"
    return f"{advice} {change}"


def _describe_stage_change(state: State, config: GameConfig, item: Work, requirement: str, amount: str) -> str:
    spec = item.spec
    stage_path = list_stage_paths(config)[spec.work_type]
    path = f"{stage_path}.needs.{requirement}"
    # A change of the parent would replace all requirements that a branch inherits from a template of its own.
    if any(is_set_by_branch(state, spec.config, f"{stage_path}.{field}") for field in ("needs", "template")):
        return describe_branch_restart(state, spec.config, path, amount)
    text = describe_config_change(state, spec.config, path, amount)
    template = state.template(spec.template)
    if template is not None and template.project and not is_game_module_template(template):
        text += " (and change the stage's `needs` in ringrift.toml)"
    return text


def _format_available_amount(shortfall: Shortfall) -> str:
    if shortfall.requirement in LIST_REQUIREMENTS:
        return shlex.quote(json.dumps(shortfall.labels))
    if shortfall.requirement.endswith("_bytes"):
        return f"{shortfall.available // MIB}MiB"
    return str(shortfall.available)
