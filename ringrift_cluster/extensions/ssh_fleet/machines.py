"""Selects the machines of an operation, from the operator's arguments or from the inventory."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace

from msgspec import UNSET, structs

from ringrift_cluster.config.members import NODE_ID
from ringrift_cluster.config.ssh_addresses import PORT, parse_login
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.fleet.inventory import should_run_node
from ringrift_cluster.protocol.fleet import Fleet, MachineView
from statemachine.settings import Machine


@dataclass(frozen=True)
class NamedMachine:
    """A machine and its name in the inventory."""

    name: str
    machine: Machine
    #: Version of the machine's inventory record, or 0 if it has no record yet.
    version: int = 0

    def has_same_ssh_address(self, machine: Machine) -> bool:
        """Check whether an inventory entry has the same SSH server."""
        return (self.machine.address, self.machine.port) == (machine.address, machine.port)

    def with_host_key(self, host_key: str) -> NamedMachine:
        return replace(self, machine=structs.replace(self.machine, host_key=host_key))

    def format_as_argument(self) -> str:
        """Return the machine as a command-line argument that does not depend on the inventory."""
        machine = self.machine
        ssh_options = []
        if machine.port and machine.port != PORT:
            ssh_options += ["-p", str(machine.port)]
        if machine.key_file:
            ssh_options += ["-i", machine.key_file]
        if machine.jump:
            ssh_options += ["-J", machine.jump]
        login = f"{machine.user}@{machine.address}".removeprefix("@")
        if ssh_options:
            login = shlex.join(["ssh", *ssh_options, login])
        return shlex.quote(f"{self.name}={login}")


def resolve_machine(text: str, fleet: Fleet) -> NamedMachine:
    """Parse a machine argument. Raises ValueError if it is invalid.

    The argument is a name from the inventory, or an optional NAME= followed by [USER@]ADDRESS[:PORT] or an `ssh`
    command.
    """
    inventory = {view.name: view for view in fleet.machines}
    if text in inventory:
        return NamedMachine(text, inventory[text].machine, inventory[text].version)
    match = re.fullmatch(r"(?:([^\s=]+)=)?(.*)", text, re.DOTALL)
    name, target = match.groups() if match else ("", text)
    if not name and not re.search(r"[@\s]", target):
        raise ValueError(f"unknown machine {text!r}; use NAME=USER@ADDRESS, or import a hosts file")
    login = parse_login(target)
    name = name or re.sub(r"[^A-Za-z0-9._-]+", "-", login.address).strip("-")
    if not NODE_ID.match(name):
        raise ValueError(f"invalid node ID {name!r}: use only letters, digits and ._:@/+-")
    entry = inventory.get(name)
    machine = entry.machine if entry else Machine()
    machine = structs.replace(
        machine,
        address=login.address,
        port=login.port,
        user=login.user,
        jump=login.jump or UNSET,
        key_file=login.key_file or machine.key_file,
    )
    return NamedMachine(name, machine, entry.version if entry else 0)


def reject_duplicate_names(targets: Sequence[NamedMachine]) -> None:
    """Raise InvalidFleetInputError if several machines have the same name."""
    names = [target.name for target in targets]
    if duplicate := next((name for name in names if names.count(name) > 1), ""):
        raise InvalidFleetInputError(f"duplicate machine name {duplicate}; name each machine once.")


def resolve_machine_arguments(arguments: Sequence[str], fleet: Fleet) -> list[NamedMachine]:
    """Resolve machine arguments. Raises InvalidFleetInputError if one is invalid or repeated.

    A known name with another SSH address is a different machine, so it inherits neither host key nor fallback address.
    """
    try:
        targets = [resolve_machine(text, fleet) for text in arguments]
    except ValueError as error:
        raise InvalidFleetInputError.from_error(error) from error
    reject_duplicate_names(targets)
    for position, target in enumerate(targets):
        if is_name_taken_by_other_machine(target, fleet):
            machine = structs.replace(target.machine, host_key="", other_address="")
            targets[position] = replace(target, machine=machine)
    return targets


def is_name_taken_by_other_machine(target: NamedMachine, fleet: Fleet) -> bool:
    """Check whether the inventory has a machine of the same name at another address."""
    return any(view.name == target.name and not target.has_same_ssh_address(view.machine) for view in fleet.machines)


def list_managed_machines(fleet: Fleet) -> list[NamedMachine]:
    """Return the machines that have an SSH address and should run a node. The autoscaler manages its own machines."""
    return [NamedMachine(view.name, view.machine, view.version) for view in fleet.machines if _is_managed_machine(view)]


def _is_managed_machine(view: MachineView) -> bool:
    if not view.machine.address:
        return False
    if view.votes:
        return True
    return should_run_node(view.machine) and view.machine.rented is None


def select_named_or_all_machines(arguments: Sequence[str], fleet: Fleet) -> list[NamedMachine]:
    """Return the named machines, or else all managed machines. Raises InvalidFleetInputError if there are none."""
    targets = resolve_machine_arguments(arguments, fleet) if arguments else list_managed_machines(fleet)
    if not targets:
        raise InvalidFleetInputError("no machines are known; name them as NAME=USER@ADDRESS.")
    return targets
