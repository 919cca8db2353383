"""Relates the release of an update to the cluster's feature level and to the automatic raise of that level."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.client import Client
from ringrift_cluster.controllers.upgrade import RAISE_DELAY_MS, UPGRADE_CONTROLLER
from ringrift_cluster.fleet.errors import OperationAbortedError
from ringrift_cluster.fleet.wheel import Wheel
from statemachine.feature_levels import BASE_LEVEL
from statemachine.settings import Controller

HOLD_SETTING = f"controller/{UPGRADE_CONTROLLER}"


def require_support_for_level(wheel: Wheel, level: int) -> None:
    """Raise OperationAbortedError if the cluster's level is too high for the release."""
    if level > (supported_level := wheel.read_feature_levels()[-1]):
        raise OperationAbortedError(
            f"the cluster is at feature level {level}, but {wheel.version} supports levels up to "
            f"{supported_level}; choose a newer release, or go back with `ringrift-node fleet restore` and a "
            "backup from before the upgrade. No node was changed."
        )


def needs_hold(client: Client, wheel: Wheel, level: int) -> bool:
    """Check whether the level could rise during a downgrade. A voter of an older release prevents the raise."""
    if level + 1 in wheel.read_feature_levels():
        return False
    voter_ids = client.status().voters
    return all(row.facts.feature_level > level for row in client.peers().peers if row.peer in voter_ids)


def hold_level(client: Client, wheel: Wheel) -> None:
    """Keep the level from rising. Raises OperationAbortedError if it has just risen."""
    client.change_setting(HOLD_SETTING, Controller(enabled=False), by="fleet update")
    require_support_for_level(wheel, client.feature_level().level)


def describe_next_raise(client: Client, wheel: Wheel) -> Iterator[str]:
    """Tell the operator when the level rises to that of the release, and how to change that."""
    status, levels = client.feature_level(), wheel.read_feature_levels()
    # The releases without a minimum level do not raise the level by themselves.
    if status.level + 1 not in levels or levels[0] == BASE_LEVEL:
        return
    if status.is_held:
        yield f"the feature level is held at {status.level}, so a downgrade remains possible"
        yield f"to let the level rise, run `ringrift-node settings change {HOLD_SETTING} enabled=true`"
        return
    yield (
        f"{RAISE_DELAY_MS // 60_000} minutes after the last node has started with {wheel.version}, the feature level "
        f"rises to {status.level + 1}, and a downgrade then needs a backup"
    )
    yield (
        f"to hold the level, run `ringrift-node settings change {HOLD_SETTING} enabled=false` once the voters run "
        f"{wheel.version}"
    )
