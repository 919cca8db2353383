"""Proposes the autoscaler's changes to the cluster state, such as updates of the machine inventory."""

from __future__ import annotations

import logging

from ringrift_cluster.fleet.inventory import PREFIX
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Code, Rejected
from statemachine.replica import Replica, ReplicaError
from statemachine.settings import Machine, Rentals
from statemachine.settings import codec as settings_codec
from statemachine.state import State

log = logging.getLogger("ringrift.scaling")


class ScalingStateWriter:
    """Proposes commands for the autoscaler. A change that loses to a concurrent update is rejected and logged."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    async def save_rentals_setting(self, rentals: Rentals, expected_version: int) -> None:
        """Store the `rentals` setting.

        Raises ReplicaError if the update is rejected, for example because of a concurrent change.
        """
        if not await self._change_setting("rentals", settings_codec.encode(rentals), expected_version):
            raise ReplicaError(
                "this autoscaling round was skipped because the update of the `rentals` setting was rejected; "
                "see `event=scaling_refused` in the node log"
            )

    async def replace_inventory_entry(self, name: str, machine: Machine | None, before: Machine | None) -> bool:
        """Update a machine's inventory entry if it still equals `before`. A `machine` of None removes the entry."""
        key = f"{PREFIX}{name}"

        def read_version_if_unchanged(state: State) -> int:
            setting = state.settings.get(key)
            if setting is None or state.machines()[name] != before:
                return 0
            return setting.version

        version = (await self._replica.read(read_version_if_unchanged)).value
        if before is not None and not version:
            return False
        value = settings_codec.encode(machine) if machine is not None else ""
        return await self._change_setting(key, value, version)

    async def _change_setting(self, name: str, value: str, version: int) -> bool:
        command = ChangeSetting(name=name, value=value, expected_version=version, by="autoscaling")
        return await self.propose_command(command)

    async def propose_command(self, command: Command) -> bool:
        """Propose a command and return whether it was accepted."""
        proposal = await self._replica.propose([encode_command(command)])
        (result,) = proposal.results
        if not isinstance(result, Rejected):
            return True
        level = logging.INFO if result.code in (Code.CONFLICT, Code.ILLEGAL_TRANSITION) else logging.WARNING
        log.log(level, "event=scaling_refused code=%s detail=%s", result.code, result.detail)
        return False
