"""Deploys a release to all nodes, and rolls a node back to its previous release if the new one fails."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from typing import Any, Protocol

from ringrift_cluster.extensions.ssh_fleet.install import POLL_INTERVAL_S, READY_TIMEOUT_S, wait_until_node_ready
from ringrift_cluster.extensions.ssh_fleet.quorum import QuorumGuard, VoterRestartRefused
from ringrift_cluster.extensions.ssh_fleet.runner import run_on_machines
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineConnection, MachineFailed
from ringrift_cluster.extensions.ssh_fleet.update_order import RolloutOrder
from ringrift_cluster.fleet.wheel import Wheel
from ringrift_cluster.protocol.quorum import UP_TO_DATE_STATE
from ringrift_cluster.protocol.voters import VoterList


class UpdateOutcome(StrEnum):
    UPDATED = "updated"
    #: The node already had the release, but was stopped or needed a restart to apply its settings.
    STARTED = "started"
    #: The release is installed and takes effect at the node's next restart.
    INSTALLED = "installed"
    #: The node already runs the release and is ready.
    UNCHANGED = "unchanged"
    SKIPPED = "skipped"
    #: The release could not be installed, and the node keeps running its previous release.
    FAILED = "failed"
    #: The release failed, and the node is running its previous release again.
    ROLLED_BACK = "rolled back"
    #: The node is not running, or works with neither the new nor the previous release.
    DOWN = "down"


#: If any machine has one of these outcomes, the remaining voters are not restarted with the release.
BAD_RELEASE_OUTCOMES = frozenset({UpdateOutcome.ROLLED_BACK, UpdateOutcome.DOWN})
SUCCESSFUL_OUTCOMES = frozenset(
    {
        UpdateOutcome.UPDATED,
        UpdateOutcome.STARTED,
        UpdateOutcome.INSTALLED,
        UpdateOutcome.UNCHANGED,
        UpdateOutcome.SKIPPED,
    }
)


@dataclass(frozen=True)
class MachineUpdateResult:
    """The result of updating one machine."""

    name: str
    outcome: UpdateOutcome
    detail: str = ""


class ClusterStatusReader(Protocol):
    """The cluster queries that an update uses. They raise MachineFailed if the cluster stays unreachable."""

    async def fetch_voters(self) -> VoterList | None:
        """Return the voters, or None instead of raising an error."""
        ...

    async def fetch_voter_states(self) -> Mapping[str, str]:
        """Return the state of each voter, by node ID."""
        ...

    async def fetch_node_release(self, node: str) -> str:
        """Return the release with which a node joined, or an empty string if the node is not alive."""
        ...


async def prepare_release(shell: MachineConnection, wheel: Wheel, setting_files: Mapping[str, bytes]) -> None:
    """Install a release next to the current one, or complete an interrupted installation. Raises MachineFailed."""
    settings: dict[str, Any] = {"settings": {}} if setting_files else {}
    files = {wheel.filename: wheel.data, **setting_files}
    await shell.send_request("prepare", files, wheel=wheel.filename, release=wheel.release, **settings)


@dataclass(frozen=True)
class RollingUpdater:
    """Performs one rolling update of a set of machines."""

    wheel: Wheel
    #: Node ID of each machine.
    nodes: Mapping[str, str]
    cluster: ClusterStatusReader
    #: Opens a connection to a machine. Raises MachineFailed.
    connect: Callable[[str], Awaitable[MachineConnection]]
    #: Contents of the files that the node settings refer to, by machine and then by setting name.
    files: Mapping[str, Mapping[str, bytes]] = field(default_factory=dict)
    #: The nodes whose previous release does not support the cluster's feature level, so that they cannot roll back.
    outdated_nodes: Collection[str] = ()
    restart: bool = True
    max_parallel: int = 10
    ready_s: float = READY_TIMEOUT_S
    #: Called with each machine's result as soon as it is known.
    on_result: Callable[[MachineUpdateResult], None] = lambda result: None

    async def run(self, order: RolloutOrder) -> list[MachineUpdateResult]:
        """Install the release everywhere, restart the followers in parallel, then restart the voters one by one."""
        results = [self._report_result(name, UpdateOutcome.SKIPPED, reason) for name, reason in order.skipped.items()]
        names = (*order.followers, *order.voters)
        install_results = await self._run_step_on_machines(self._install_release, names, self.max_parallel)
        results += filter(None, install_results.values())
        voter_ids = {name: self.nodes[name] for name in order.voters}
        guard = QuorumGuard(self.cluster.fetch_voters, self.connect, voter_ids, self.ready_s)

        async def restart_nodes(group: Sequence[str]) -> None:
            # Voters that restart together wait for each other, so each needs its own connection.
            max_parallel = len(group) if voter_ids.keys() & group else self.max_parallel
            step = partial(self._restart_or_roll_back, guard)
            results.extend((await self._run_step_on_machines(step, group, max_parallel)).values())

        pending = [name for name in names if install_results[name] is None]
        remaining_voters = await guard.run_in_restart_order(pending, restart_nodes)
        if any(result.outcome in BAD_RELEASE_OUTCOMES for result in results):
            outcome, detail = UpdateOutcome.SKIPPED, f"the release failed on {guard.failed_name}"
        else:
            outcome, detail = UpdateOutcome.FAILED, f"the update stopped at {guard.failed_name}"
        return results + [self._report_result(voter, outcome, detail) for voter in remaining_voters]

    async def _run_step_on_machines[T](
        self, step: Callable[[str, MachineConnection], Awaitable[T]], names: Sequence[str], max_parallel: int
    ) -> dict[str, T | MachineUpdateResult]:
        """Run a step on machines in parallel. A machine on which it raises MachineFailed has the outcome FAILED."""

        def report_failure(name: str, error: MachineFailed) -> MachineUpdateResult:
            return self._report_result(name, UpdateOutcome.FAILED, str(error))

        return await run_on_machines(names, self.connect, step, report_failure, max_parallel)

    def _report_result(self, name: str, outcome: UpdateOutcome, detail: str) -> MachineUpdateResult:
        result = MachineUpdateResult(name, outcome, detail)
        self.on_result(result)
        return result

    async def _install_release(self, name: str, shell: MachineConnection) -> MachineUpdateResult | None:
        """Install the release next to the current one. Raises MachineFailed.

        Return the final result, or None if the node still has to be restarted.
        """
        wheel = self.wheel
        await prepare_release(shell, wheel, self.files.get(name, {}))
        status = await shell.send_request("ready")
        if status["release"] != wheel.release and not self.restart:
            await shell.send_request("switch", release=wheel.release, restart=False)
            when = "after its next restart" if status["answers"] else "when the node is started (it is not running)"
            return self._report_result(name, UpdateOutcome.INSTALLED, f"{wheel.version} {when}")
        if status["ready"] and self._needs_no_restart(status):
            return self._report_result(name, UpdateOutcome.UNCHANGED, wheel.version)
        if not self.restart:
            detail = f"the node has {wheel.version} but is not ready: {status['reason']}; pass --restart to restart it"
            return self._report_result(name, UpdateOutcome.DOWN, detail)
        return None

    def _needs_no_restart(self, status: Mapping[str, Any]) -> bool:
        """Check whether a node's readiness status shows that it runs the new release with its current settings."""
        return (
            status["answers"] and status["release"] == self.wheel.release and not (self.restart and status["changed"])
        )

    async def _becomes_ready_without_restart(self, shell: MachineConnection) -> bool:
        """Check whether a node that already runs the release becomes ready without a restart.

        For example, the node may only have been waiting for the voters.
        """
        if not self._needs_no_restart(await shell.send_request("ready")):
            return False
        try:
            await wait_until_node_ready(shell, self.ready_s)
        except MachineFailed:
            return False
        return True

    async def _restart_or_roll_back(
        self, guard: QuorumGuard, name: str, shell: MachineConnection
    ) -> MachineUpdateResult:
        """Restart a node with the new release, and roll it back if it does not become ready."""
        wheel = self.wheel
        previous_release = ""
        if await self._becomes_ready_without_restart(shell):
            return self._report_result(name, UpdateOutcome.UNCHANGED, wheel.version)
        try:
            async with guard.supervise_node(name, shell, restarts=True):
                response = await shell.send_request("switch", release=wheel.release, restart=True)
                previous_release = response["before"]
                await self._verify_new_release(name, shell, wheel.version)
        except VoterRestartRefused:
            raise
        except MachineFailed as error:
            return await self._roll_back(name, shell, previous_release, error)
        if previous_release == wheel.release:
            return self._report_result(name, UpdateOutcome.STARTED, f"again, with {wheel.version}")
        return self._report_result(name, UpdateOutcome.UPDATED, f"to {wheel.version}")

    async def _verify_new_release(self, name: str, shell: MachineConnection, version: str) -> None:
        """Wait until the node is ready and the cluster sees it alive with the new release. Raises MachineFailed."""
        await wait_until_node_ready(shell, self.ready_s)
        node = self.nodes[name]
        deadline = time.monotonic() + self.ready_s
        while (reported := await self.cluster.fetch_node_release(node)) != version or not await self._is_caught_up(
            node
        ):
            if time.monotonic() > deadline:
                raise MachineFailed(f"the cluster reports release {reported or 'none'} for {node}, expected {version}")
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _is_caught_up(self, node: str) -> bool:
        """Check whether a voter has all committed entries. Return True for a node that is not a voter."""
        return (await self.cluster.fetch_voter_states()).get(node, UP_TO_DATE_STATE) == UP_TO_DATE_STATE

    async def _roll_back(
        self, name: str, shell: MachineConnection, previous_release: str, error: MachineFailed
    ) -> MachineUpdateResult:
        if previous_release in ("", self.wheel.release) or self.nodes[name] in self.outdated_nodes:
            detail = f"{error}; there is no previous release to roll back to"
            return self._report_result(name, UpdateOutcome.DOWN, detail)
        try:
            await shell.send_request("switch", release=previous_release, restart=True)
            await wait_until_node_ready(shell, self.ready_s)
        except MachineFailed as rollback_error:
            detail = f"{error}; the rollback to {previous_release} also failed: {rollback_error}"
            return self._report_result(name, UpdateOutcome.DOWN, detail)
        return self._report_result(name, UpdateOutcome.ROLLED_BACK, f"to {previous_release}: {error}")


def count_outcomes(updates: list[MachineUpdateResult]) -> dict[str, Any]:
    """Return the number of machines with each outcome."""
    totals = {outcome: sum(update.outcome is outcome for update in updates) for outcome in UpdateOutcome}
    return {outcome.value: count for outcome, count in totals.items() if count}
