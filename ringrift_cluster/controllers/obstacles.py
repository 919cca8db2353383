"""The reasons why a stage of a pipeline does not act. Controllers return them, and all views display them."""

from __future__ import annotations

from ringrift_cluster.compat.cli_names import setting_display_name
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.commands import Command
from statemachine.conditions import Condition, Wait
from statemachine.feature_levels import MANUAL_PROMOTIONS
from statemachine.settings import branches as branch_settings
from statemachine.state import State

#: The commands that advance a stage, or the reason why there are none.
Decision = list[Command] | Condition

NO_FIRST_MODEL = Condition(Wait.STAGE, "waiting for the first model", subject="initial")


def get_commands(decision: Decision) -> list[Command]:
    return [] if isinstance(decision, Condition) else decision


def find_pause(state: State, key: str) -> Condition | None:
    """Return the obstacle that stops all stages of a config."""
    if state.is_paused:
        return describe_cluster_pause(state)
    # The settings of a growth attempt are always disabled.
    config = state.configs()[state.index.growth_parents.get(key, key)]
    if config.enabled:
        return None
    if config.evaluation_only:
        remedy = f"start one with `ringrift-node tests start {key} PLAYER OPPONENT`"
        return Condition(Wait.NOTHING, "waiting for a test", remedy)
    if key in state.paused_configs:
        return describe_config_pause(state, key)
    if conflict := describe_settings_conflict(state, key):
        return Condition(Wait.NOTHING, conflict)
    parent = state.index.root_config(key)
    return Condition(Wait.NOTHING, f"config/{parent} is not enabled", f"run `ringrift-node resume {parent}`")


def describe_cluster_pause(state: State) -> Condition:
    cause = f"the cluster is paused: {state.cluster.pause_reason or 'requested by an operator'}"
    return Condition(Wait.NOTHING, cause, "run `ringrift-node resume`")


def describe_config_pause(state: State, key: str) -> Condition:
    """A branch is paused and resumed with its parent."""
    parent = state.index.root_config(key)
    return Condition(Wait.NOTHING, f"{parent} is paused", f"run `ringrift-node resume {parent}`")


def describe_settings_conflict(state: State, key: str) -> str:
    """Explain why a branch's overrides conflict with its parent's current settings. Return "" if they do not."""
    branch = state.branches.get(key)
    if branch is None:
        return ""
    parent = branch.spec.parent
    try:
        branch_settings.build_branch_config(parent, state.settings[f"config/{parent}"].value, branch.spec.changes)
    except ValueError as error:
        return f"the branch's overrides conflict with the current config/{parent}: {error}"
    return ""


def are_promotions_manual(state: State) -> bool:
    return not state.controller("promotion").enabled


def find_disabled_controller(state: State, name: str) -> Condition | None:
    if state.controller(name).enabled:
        return None
    setting = setting_display_name(f"controller/{name}")
    remedy = f"run `ringrift-node settings change {setting} enabled=true`"
    if name != "promotion":
        return Condition(Wait.PERSON, f"{setting} is disabled", remedy)
    upgrade = state.find_upgrade_to(MANUAL_PROMOTIONS)
    if upgrade is None or state.settings["controller/promotion"].at_ms > upgrade.at_ms:
        return None  # The controller withholds only the replacement of a champion.
    # Gating tests would reject the waiting candidates, whose training states and exports would then expire.
    remedy += "; to test candidates without promoting them, enable and disable it while the cluster is paused"
    return Condition(Wait.PERSON, f"{setting} was disabled before the upgrade, so no gating test runs", remedy)


def find_generation_limit(state: State, key: str) -> Condition | None:
    if not has_trained_last_generation(state, key):
        return None
    cause = "the generations limit is reached; the config pauses when its last model has been evaluated"
    limit = Condition(Wait.STAGE, cause, subject="evaluation")
    return find_disabled_controller(state, "pause_limits") or limit
