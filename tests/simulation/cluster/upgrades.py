"""The rolling upgrade from the previous release. The real controller raises the feature level afterwards."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from ringrift_cluster.controllers.upgrade import UPGRADE_CONTROLLER
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.world import World
from tests.support.state_machine import change_setting

#: The time between the upgrades of two nodes.
INTERVAL_MINUTES = 2


def start_rolling_upgrade(world: World, *, holds_level: bool) -> None:
    """Upgrade one node after the other, and the voter last. Ephemeral nodes keep their release until they end."""
    world.release_level = SUPPORTED_FEATURE_LEVEL
    if holds_level:
        # The previous release cannot set the hold, so the operator waits for the first upgraded node.
        world.schedule(INTERVAL_MINUTES / 2, partial(set_upgrade_hold, world, is_held=True))
    machines = (machine for machine in world.machines.values() if machine.is_rented or not machine.is_ephemeral)
    for position, machine in enumerate(sorted(machines, key=lambda machine: machine.role == "voter")):
        world.schedule(position * INTERVAL_MINUTES, partial(upgrade_node, world, machine))


def upgrade_node(world: World, machine: Machine) -> None:
    """Install the new release. A node that is down starts with that release when it returns."""
    world.record_event("node upgrade", machine.name)
    machine.install_release(SUPPORTED_FEATURE_LEVEL)
    if machine.is_on:
        machine.restart_node()
    if machine.role == "voter":
        world.cluster.restart_voters()


def set_upgrade_hold(world: World, *, is_held: bool) -> None:
    setting = replace(world.state.controller(UPGRADE_CONTROLLER), enabled=not is_held)
    assert world.request(change_setting(f"controller/{UPGRADE_CONTROLLER}", setting))
