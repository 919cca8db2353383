"""Selects machines and sends them requests over SSH, for the commands that maintain an installed cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

from msgspec import structs

from ringrift_cluster.cli.commands.fleet.install import (
    NamedMachine,
    print_result,
    progress_printer,
    resolve_machine,
    trust_host_keys,
)
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliContext, fail, file_error
from ringrift_cluster.client.defaults import OwnCluster
from ringrift_cluster.config.members import Member, SettingsError, parse_member
from ringrift_cluster.fleet.inventory import should_run_node
from ringrift_cluster.fleet.ssh import MachineFailed, Shell, SshAccessOptions
from ringrift_cluster.protocol.fleet import Fleet
from ringrift_cluster.security.certs import CertificateError, KeyPair, load_authority

T = TypeVar("T")

#: Maximum number of simultaneous SSH connections.
MAX_PARALLEL = 20


def named_machines(arguments: Sequence[str], fleet: Fleet) -> list[NamedMachine]:
    """Resolve machine arguments. Exit with an error if one is invalid or repeated.

    A known name with another SSH address is a different machine, so it inherits neither host key nor fallback address.
    """
    try:
        targets = [resolve_machine(text, fleet) for text in arguments]
    except ValueError as error:
        raise fail(f"{str(error).rstrip('.')}.", EXIT_USAGE) from error
    names = [target.name for target in targets]
    if duplicate := next((name for name in names if names.count(name) > 1), ""):
        raise fail(f"duplicate machine name {duplicate}; name each machine once.", EXIT_USAGE)
    known = {view.name: view.machine for view in fleet.machines}
    return [
        target
        if target.is_at(known.get(target.name, target.machine))
        else replace(target, machine=structs.replace(target.machine, host_key="", other_address=""))
        for target in targets
    ]


def managed_machines(fleet: Fleet) -> list[NamedMachine]:
    """Return the machines that have an SSH address and should run a node. The autoscaler manages its own machines."""
    return [
        NamedMachine(view.name, view.machine, view.version)
        for view in fleet.machines
        if view.machine.address and (view.votes or (should_run_node(view.machine) and view.machine.rented is None))
    ]


def configured_voters(installations: Iterable[Mapping[str, Any]]) -> list[Member]:
    """Return the valid entries in the voter lists of inspected installations."""
    members = []
    for entry in dict.fromkeys(entry for installation in installations for entry in installation["cluster"]):
        try:
            members.append(parse_member(entry))
        except SettingsError:
            continue  # The node cannot start with this entry, so it has never used the address.
    return members


def require_own_cluster(call: CliContext, alternative: str) -> OwnCluster:
    """Return the operator's directory for the cluster. Exit with an error if the cluster has none."""
    if call.saved_cluster is None:
        raise fail(
            "this command needs the directory that `fleet create` wrote for the cluster (~/.config/ringrift, or "
            f"RINGRIFT_HOME); for another cluster, use {alternative}.",
            EXIT_USAGE,
        )
    return call.saved_cluster


def read_authority(cluster_files: OwnCluster, key_file: Path | None) -> KeyPair:
    """Read the CA's certificate and key. Exit with an error if the key is missing or belongs to another CA."""
    path = key_file.expanduser() if key_file else cluster_files.certs / "ca.key"
    try:
        authority = KeyPair(cluster_files.ca.read_bytes(), path.read_bytes())
        load_authority(authority)
    except (OSError, CertificateError) as error:
        raise fail(
            f"cannot issue certificates with {path}: {file_error(error)}; pass the key of {cluster_files.ca} with "
            "--ca-key.",
            EXIT_USAGE,
        ) from error
    return authority


@dataclass(frozen=True)
class Machines:
    """Runs requests on machines and prints the results."""

    access: SshAccessOptions
    accept_new: bool
    as_json: bool
    #: Machines whose recorded host key is ignored, because their operating system was reinstalled.
    reinstalled: Sequence[str] = ()

    def trusted(self, targets: Sequence[NamedMachine]) -> list[NamedMachine]:
        """Return the machines with their newly trusted host keys."""
        targets = [
            replace(target, machine=structs.replace(target.machine, host_key=""))
            if target.name in self.reinstalled
            else target
            for target in targets
        ]
        return trust_host_keys(targets, self.access, accept_new=self.accept_new)

    def report(self, name: str, text: str, **fields: object) -> None:
        """Print the result of one step on a machine."""
        print_result({"name": name, **fields}, f"{name}: {text}", self.as_json)

    def report_error(self, name: str, error: object) -> None:
        print_result({"name": name, "error": str(error)}, f"! {name}: {error}", self.as_json)

    def run(
        self, targets: Sequence[NamedMachine], action: Callable[[str, Shell], Awaitable[T]], advice: str = ""
    ) -> dict[str, T]:
        """Run an action on machines in parallel. Print each failure with `advice`, and return the other results."""
        results: dict[str, T] = {}

        async def run_one(target: NamedMachine, slots: asyncio.Semaphore) -> None:
            async with slots:
                try:
                    shell = await Shell.open(target.name, target.machine, self.access, progress_printer(target.name))
                    try:
                        results[target.name] = await action(target.name, shell)
                    finally:
                        await shell.close()
                except MachineFailed as error:
                    self.report_error(target.name, f"{error}{advice.replace('{name}', target.name)}")

        async def run_all() -> None:
            slots = asyncio.Semaphore(MAX_PARALLEL)
            await asyncio.gather(*(run_one(target, slots) for target in targets))

        asyncio.run(run_all())
        return {target.name: results[target.name] for target in targets if target.name in results}

    def ask(self, targets: Sequence[NamedMachine], op: str, advice: str = "", **fields: Any) -> dict[str, Any]:
        """Send the same request to machines, and return the responses of those on which it succeeded."""
        return self.run(targets, lambda name, shell: shell.ask(op, **fields), advice)

    def require(self, target: NamedMachine, op: str, consequence: str, **fields: Any) -> Any:
        """Send a request to one machine. If it fails, exit with an error that states the `consequence`."""
        if not (responses := self.ask([target], op, **fields)):
            raise fail(consequence, EXIT_REFUSED)
        return responses[target.name]
