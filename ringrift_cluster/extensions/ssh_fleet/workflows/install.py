"""Installs nodes on several machines, and records the machines in the inventory."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from msgspec import structs

from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet.install import InstallResult, InstallSpec, install_node
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.quorum import QuorumGuard
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.workflows.cluster_requests import AsyncClusterRequester, JoinTokenIssuer
from ringrift_cluster.fleet.errors import OperationAbortedError
from ringrift_cluster.fleet.unfinished_creation import get_unfinished_marker_path
from ringrift_cluster.fleet.wheel import Wheel, find_or_build_wheel
from ringrift_cluster.protocol.fleet import MachineChange
from statemachine.versioned_structs import reset_later_fields


def get_wheel_or_raise(source: str) -> Wheel:
    """Return the wheel for a --to value. Raises WheelUnavailable if it is missing or damaged."""
    wheel = find_or_build_wheel(source)
    if source:
        wheel.read_feature_levels()
    return wheel


def install_nodes(
    runner: MachineRunner,
    targets: Sequence[NamedMachine],
    specs: Mapping[str, InstallSpec],
    join_tokens: JoinTokenIssuer | None = None,
    *,
    start: bool = True,
) -> dict[str, InstallResult]:
    """Install nodes, report each result, and return the successful ones.

    Without `join_tokens`, no node receives a join token. If `start` is false, the nodes are only prepared. To include
    voters of a running cluster, use `install_nodes_keeping_quorum`.
    """
    return asyncio.run(_install_in_parallel(runner, targets, specs, join_tokens, start=start))


def install_nodes_keeping_quorum(
    runner: MachineRunner,
    client: Client,
    targets: Sequence[NamedMachine],
    specs: Mapping[str, InstallSpec],
    join_tokens: JoinTokenIssuer | None,
    voter_ids: Mapping[str, str],
) -> dict[str, InstallResult]:
    """Install nodes in the order of `QuorumGuard`, report each result, and return the successful ones.

    A voter receives its settings only in its turn, so a setting that stops nodes from starting does not spread.
    """
    guard = QuorumGuard(
        AsyncClusterRequester(client).fetch_voters, runner.make_ssh_connect_function(targets), voter_ids
    )
    installed: dict[str, InstallResult] = {}

    async def install_group(names: Sequence[str]) -> None:
        group = [target for target in targets if target.name in names]
        # Voters that restart together wait for each other, so each needs its own connection.
        group_runner = replace(runner, max_parallel=len(names)) if voter_ids.keys() & names else runner
        installed.update(await _install_in_parallel(group_runner, group, specs, join_tokens, guard=guard))

    for name in asyncio.run(guard.run_in_restart_order([target.name for target in targets], install_group)):
        runner.report_machine_error(
            name, f"the voter was not changed, because the command failed on {guard.failed_name}"
        )
    return installed


async def _install_in_parallel(
    runner: MachineRunner,
    targets: Sequence[NamedMachine],
    specs: Mapping[str, InstallSpec],
    join_tokens: JoinTokenIssuer | None,
    *,
    start: bool = True,
    guard: QuorumGuard | None = None,
) -> dict[str, InstallResult]:
    machines = {target.name: target.machine for target in targets}

    async def install_and_report(name: str, shell: SshMachineConnection) -> InstallResult:
        async def issue_join_token(own_token: str) -> str:
            return await join_tokens.issue_if_needed(name, own_token) if join_tokens else ""

        report_progress = runner.make_progress_callback(name)
        machine, spec = machines[name], specs[name]
        result = await install_node(
            shell, name, machine, spec, issue_join_token, report_progress, start=start, guard=guard
        )
        if start:
            text = f"{name}: {result.release} is ready after {result.seconds:g} s ({result.service}, {result.folder})"
            runner.reporter.report_result(result, text)
        return result

    return await runner.run_action_async(targets, install_and_report)


def record_in_inventory(
    runner: MachineRunner, client: Client, targets: Sequence[NamedMachine], installed: Mapping[str, InstallResult]
) -> None:
    """Record new machines, host keys and installation directories. Raises OperationAbortedError."""
    inventory = {view.name: view for view in client.fleet().machines}
    level = client.feature_level().level
    changes = []
    for target in targets:
        if target.name not in installed:
            continue
        result = installed[target.name]
        machine = structs.replace(target.machine, user=result.user)
        if runner.access.root:
            machine = structs.replace(machine, folder=result.folder.removesuffix(f"/{target.name}"))
        # `fleet restore --to` can start an earlier release, which rejects the fields of later feature levels.
        machine = reset_later_fields(machine, level)
        entry = inventory.get(target.name)
        if entry is None or entry.machine != machine:
            changes.append(MachineChange(target.name, machine, entry.version if entry else 0))
    _update_inventory(client, changes)
    # A repeated `fleet create` does not read the inventory, so it needs the accepted keys until it has finished.
    if get_unfinished_marker_path(SavedClusterDirectory.for_current_user()).exists():
        return
    with suppress(OSError):  # An entry that remains still has the right key.
        runner.accepted_host_keys.mark_as_recorded([target for target in targets if target.name in installed])


def _update_inventory(client: Client, changes: list[MachineChange]) -> None:
    results = client.change_machines(changes, by="fleet install") if changes else []
    for change, result in zip(changes, results, strict=True):
        if result.code:
            raise OperationAbortedError(
                f"{change.name} is ready, but could not be added to the inventory: {result.detail}"
            )
