"""Proposes the autoscaler's changes to the cluster state, such as updates of the machine inventory."""

from __future__ import annotations

import logging

from ringrift_cluster.fleet.inventory import PREFIX
from ringrift_cluster.supervise import CommandRejected
from statemachine.commands import Command, command_wire_name, encode_command
from statemachine.commands.cluster import MAX_SETTING_CHARS, ChangeSetting
from statemachine.errors import Code, Rejected
from statemachine.replica import TRANSIENT_ERRORS, Busy, Replica, ReplicaError
from statemachine.settings import Machine, Rentals
from statemachine.settings import codec as settings_codec
from statemachine.state import State

log = logging.getLogger("ringrift.scaling")


class ScalingStateWriter:
    """Proposes commands for the autoscaler.

    A rejected command raises no exception, because it must not keep the rest of the round from terminating machines.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._rejection: CommandRejected | Busy | None = None

    def pop_rejection(self) -> CommandRejected | Busy | None:
        """Return the first rejection since the last call."""
        rejection, self._rejection = self._rejection, None
        return rejection

    async def save_rentals_setting(self, rentals: Rentals, expected_version: int) -> bool:
        """Store the `rentals` setting, and return whether that succeeded."""
        value = settings_codec.encode(rentals)
        if len(value) <= MAX_SETTING_CHARS:
            return await self._change_setting("rentals", value, expected_version)
        machine_count = sum(not rental.gone for rental in rentals.machines.values())
        self._record_rejection(
            "too_large",
            f"the records of {machine_count} rented machines exceed the limit of {MAX_SETTING_CHARS} "
            "characters for the setting `rentals`, so no machines are launched; lower autoscaling.max_nodes",
        )
        return False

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
        try:
            (result,) = (await self._replica.propose([encode_command(command)])).results
        except Busy as error:
            # A leader with a full disk stays busy, and can still terminate the machines that are already drained.
            self._rejection = self._rejection or error
            return False
        except TRANSIENT_ERRORS:
            raise
        except ReplicaError as error:
            result = Rejected(Code.INVALID, str(error))
        if isinstance(result, Rejected):
            self._record_rejection(result.code, f"{command_wire_name(command)} was rejected: {result.detail}")
        return not isinstance(result, Rejected)

    def _record_rejection(self, code: str, detail: str) -> None:
        # A command that has lost to a concurrent update is planned again in the next poll.
        is_race = code in (Code.CONFLICT, Code.ILLEGAL_TRANSITION)
        log.log(logging.INFO if is_race else logging.WARNING, "event=scaling_refused code=%s detail=%s", code, detail)
        if not is_race:
            self._rejection = self._rejection or CommandRejected(detail)
