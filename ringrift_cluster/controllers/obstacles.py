"""The reasons why a stage of a pipeline does not act. Controllers return them, and all views display them."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from ringrift_cluster.compat.cli_names import setting_display_name
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.commands import Command
from statemachine.feature_levels import MANUAL_PROMOTIONS
from statemachine.settings import branches as branch_settings
from statemachine.state import State


class Wait(Enum):
    """The event that ends an obstacle."""

    #: No event is expected, because the config is paused or has reached its goal.
    NOTHING = auto()
    #: The stage `awaited_stage` delivers its result.
    STAGE = auto()
    #: The item `work` finishes.
    WORK = auto()
    #: A routine delay ends.
    TURN = auto()
    #: The leader proposes the commands that the controller has returned.
    LEADER = auto()
    #: The delay after a failure ends.
    RETRY = auto()
    #: An unreachable node returns, or its job is requeued.
    NODE = auto()
    #: A person follows the remedy.
    PERSON = auto()


@dataclass(frozen=True, slots=True)
class StageObstacle:
    wait: Wait
    cause: str
    remedy: str = ""
    #: Text that may quote a program's output, and therefore must not reach the webhook.
    error: str = ""
    work: str = ""
    awaited_stage: str = ""

    @property
    def is_fault(self) -> bool:
        """Whether a healthy pipeline never has this obstacle."""
        return self.wait in (Wait.RETRY, Wait.NODE, Wait.PERSON)

    @property
    def sentence(self) -> str:
        return "; ".join(filter(None, (self.cause, self.remedy, self.error)))


#: The commands that advance a stage, or the reason why there are none.
Decision = list[Command] | StageObstacle

NO_FIRST_MODEL = StageObstacle(Wait.STAGE, "waiting for the first model", awaited_stage="initial")


def get_commands(decision: Decision) -> list[Command]:
    return [] if isinstance(decision, StageObstacle) else decision


def find_pause(state: State, key: str) -> StageObstacle | None:
    """Return the obstacle that stops all stages of a config."""
    if state.is_paused:
        cause = f"the cluster is paused: {state.cluster.pause_reason or 'by an operator'}"
        return StageObstacle(Wait.NOTHING, cause, "run `ringrift-node resume`")
    # The settings of a growth attempt are always disabled.
    config = state.configs()[state.index.growth_parents.get(key, key)]
    if config.enabled:
        return None
    if config.evaluation_only:
        remedy = f"start one with `ringrift-node tests start {key} PLAYER OPPONENT`"
        return StageObstacle(Wait.NOTHING, "waiting for a test", remedy)
    parent = state.index.root_config(key)
    if key in state.paused_configs:
        return StageObstacle(Wait.NOTHING, f"{parent} is paused", f"run `ringrift-node resume {parent}`")
    if conflict := describe_settings_conflict(state, key):
        return StageObstacle(Wait.NOTHING, conflict)
    return StageObstacle(Wait.NOTHING, f"config/{parent} is not enabled", f"run `ringrift-node resume {parent}`")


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


def find_disabled_controller(state: State, name: str) -> StageObstacle | None:
    if state.controller(name).enabled:
        return None
    setting = setting_display_name(f"controller/{name}")
    remedy = f"run `ringrift-node settings change {setting} enabled=true`"
    if name != "promotion":
        return StageObstacle(Wait.PERSON, f"{setting} is disabled", remedy)
    upgrade = state.find_upgrade_to(MANUAL_PROMOTIONS)
    if upgrade is None or state.settings["controller/promotion"].at_ms > upgrade.at_ms:
        return None  # The controller withholds only the replacement of a champion.
    # Gating tests would reject the waiting candidates, whose training states and exports would then expire.
    remedy += "; to test candidates without promoting them, enable and disable it while the cluster is paused"
    return StageObstacle(Wait.PERSON, f"{setting} was disabled before the upgrade, so no gating test runs", remedy)


def find_generation_limit(state: State, key: str) -> StageObstacle | None:
    if not has_trained_last_generation(state, key):
        return None
    cause = "the generations limit is reached; the config pauses when its last model has been evaluated"
    limit = StageObstacle(Wait.STAGE, cause, awaited_stage="evaluation")
    return find_disabled_controller(state, "pause_limits") or limit
