"""Upgrades a cluster whose feature level is too low for a rolling update, by stopping all of its jobs and nodes.

The voters of the new release upgrade the cluster state when they start, so nothing is rolled back. Every step can be
repeated; see `upgrade_progress`.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from msgspec import structs

from ringrift_cluster.client import Client, ClientError, Conflict, NotFound, Refused
from ringrift_cluster.extensions.ssh_fleet.install import POLL_INTERVAL_S, wait_until_node_ready
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.update import MachineUpdateResult, UpdateOutcome, prepare_release
from ringrift_cluster.extensions.ssh_fleet.update_order import RolloutOrder, plan_rolling_update
from ringrift_cluster.extensions.ssh_fleet.workflows.update import format_update_outcome
from ringrift_cluster.extensions.ssh_fleet.workflows.upgrade_progress import (
    UpgradeProgress,
    delete_upgrade_progress,
    read_upgrade_progress,
    save_upgrade_progress,
)
from ringrift_cluster.fleet.errors import OperationAbortedError
from ringrift_cluster.fleet.wheel import Wheel
from ringrift_cluster.protocol.base import ALL_ROWS
from statemachine.commands.jobs import StopJob
from statemachine.schema.jobs import Desired
from statemachine.schema.peers import PeerStatus

REASON = "`fleet update` is upgrading the cluster"
_RETRY_OR_SKIP = "fix the errors above, or leave a machine out with --skip NAME, and run this command again"


def plan_offline_upgrade(cluster: UpgradeProgress, skip: Collection[str]) -> RolloutOrder:
    """Choose the machines. Raises OperationAbortedError unless they include a majority of the voters."""
    order = plan_rolling_update(cluster.fleet, None, skip=skip)
    # The node of a rented machine comes from a join line, so `fleet` has no installation to update there.
    rented = [view.name for view in cluster.fleet.machines if view.machine.rented and view.name in order.followers]
    order = replace(
        order,
        followers=tuple(name for name in order.followers if name not in rented),
        skipped={**order.skipped, **dict.fromkeys(rented, "the autoscaler manages the machine")},
        is_offline=True,
    )
    left_out = _list_left_out_voters(cluster, order)
    if 2 * len(left_out) >= len(cluster.voter_ids):
        reasons = "".join(f"\n  {name}: {reason}" for name, reason in order.skipped.items())
        raise OperationAbortedError(
            f"a cluster at feature level {cluster.level} needs the new release on a majority of its voters, but this "
            f"command would leave out {', '.join(left_out)}; include their machines, or upgrade the cluster by hand. "
            f"Nothing was changed. The skipped machines are:{reasons}"
        )
    return order


def _list_left_out_voters(cluster: UpgradeProgress, order: RolloutOrder) -> list[str]:
    included_ids = {view.node_id or view.name for view in cluster.fleet.machines if view.name in order.voters}
    return [node for node in cluster.voter_ids if node not in included_ids]


@dataclass(frozen=True)
class OfflineUpgrader:
    """Performs one offline upgrade. Its methods raise OperationAbortedError and ClientError."""

    client: Client
    runner: MachineRunner
    cluster: UpgradeProgress
    order: RolloutOrder
    wheel: Wheel
    #: Contents of the files that the node settings refer to, by machine and then by setting name.
    files: Mapping[str, Mapping[str, bytes]]
    ready_s: float

    def run(self) -> list[MachineUpdateResult]:
        """Upgrade the cluster and report each machine's result. The cluster stays paused; see `finish_upgrade`."""
        machines = {view.name: NamedMachine(view.name, view.machine) for view in self.cluster.fleet.machines}
        names = (*self.order.followers, *self.order.voters)
        targets = self.runner.confirm_unknown_host_keys([machines[name] for name in names])
        voters = [target for target in targets if target.name in self.order.voters]
        followers = [target for target in targets if target not in voters]

        self._install_release(targets)
        if not self.cluster.has_stopped_jobs:
            if read_upgrade_progress() is None:
                save_upgrade_progress(self.cluster)
            self._stop_jobs()
            save_upgrade_progress(structs.replace(self.cluster, has_stopped_jobs=True))
        self.runner.reporter.report_notice("stopping the nodes")
        self._require_request(followers, "stop")
        self._shut_down_left_out_voters()
        self._require_request(voters, "stop")
        self._require_request(targets, "switch", release=self.wheel.release, restart=False)

        self.runner.reporter.report_notice("starting the voters, which upgrade the cluster state")
        results = self._start_nodes(voters)
        if all(result.outcome is UpdateOutcome.DOWN for result in results):
            left_out = _list_left_out_voters(self.cluster, self.order)
            advice = f"make sure that the old release is stopped on {', '.join(left_out)}, " if left_out else ""
            raise OperationAbortedError(
                f"no voter is ready with {self.wheel.version} after {self.ready_s:g} s; {advice}fix the errors above "
                "or raise --ready-s, and run this command again."
            )
        results += self._start_nodes(followers)
        skipped = self.order.skipped.items()
        return results + [self._report_result(name, UpdateOutcome.SKIPPED, reason) for name, reason in skipped]

    def _install_release(self, targets: Sequence[NamedMachine]) -> None:
        async def install_and_verify(name: str, shell: SshMachineConnection) -> None:
            await prepare_release(shell, self.wheel, self.files.get(name, {}))
            await shell.send_request("verify", release=self.wheel.release)

        installed = self.runner.run_action(targets, install_and_verify)
        if failed_names := [target.name for target in targets if target.name not in installed]:
            raise OperationAbortedError(
                f"cannot install {self.wheel.version} on {', '.join(failed_names)}, so no node was stopped or started; "
                f"{_RETRY_OR_SKIP}."
            )

    def _stop_jobs(self) -> None:
        """Pause the cluster and stop its jobs, whose items return to the queue without using an attempt.

        A node that stopped its own jobs would leave the cluster, and their items would start on the remaining nodes.
        """
        client = self.client
        self.runner.reporter.report_notice("pausing the cluster and stopping its jobs")
        client.pause(True, REASON)
        deadline = time.monotonic() + self.ready_s
        while True:
            live_nodes = {row.peer for row in client.peers().peers if row.status is PeerStatus.ALIVE}
            # An external worker does not depend on a release, and an unresponsive node cannot report a stop.
            jobs = [job for job in client.jobs(limit=ALL_ROWS).active_jobs if job.peer in live_nodes and not job.claim]
            if not jobs:
                return
            if time.monotonic() > deadline:
                raise OperationAbortedError(
                    f"these jobs did not stop within {self.ready_s:g} s: {', '.join(job.job for job in jobs)}; wait "
                    "for them or raise --ready-s, and run this command again."
                )
            for job in jobs:
                if job.desired is Desired.RUN:
                    with suppress(Refused, Conflict, NotFound):  # The job may have ended in the meantime.
                        client.run(client.session.send_command("/work/stop", StopJob(job.job, job.fence, REASON)))
            time.sleep(POLL_INTERVAL_S)  # The jobs have their grace period.

    def _shut_down_left_out_voters(self) -> None:
        """Keep a voter of the old release from being elected, because only the new release upgrades the state."""
        for node in _list_left_out_voters(self.cluster, self.order):
            with suppress(ClientError):  # The voter, or the whole cluster, may be stopped.
                self.client.shutdown(reason=REASON, node_id=node)

    def _require_request(self, targets: Sequence[NamedMachine], op: str, **fields: object) -> None:
        responses = self.runner.broadcast_request(targets, op, "", **fields)
        if failed_names := [target.name for target in targets if target.name not in responses]:
            raise OperationAbortedError(f"the upgrade failed on {', '.join(failed_names)}; {_RETRY_OR_SKIP}.")

    def _start_nodes(self, targets: Sequence[NamedMachine]) -> list[MachineUpdateResult]:
        """Start all nodes before waiting for any, because no node is ready without a quorum."""

        async def wait_and_report(name: str, shell: SshMachineConnection) -> MachineUpdateResult:
            await wait_until_node_ready(shell, self.ready_s, self.runner.make_progress_callback(name))
            return self._report_result(name, UpdateOutcome.UPDATED, f"to {self.wheel.version}")

        started = self.runner.broadcast_request(targets, "start")
        ready = self.runner.run_action([target for target in targets if target.name in started], wait_and_report)
        detail = "fix the error above and run this command again"
        return [
            ready.get(target.name) or self._report_result(target.name, UpdateOutcome.DOWN, detail) for target in targets
        ]

    def _report_result(self, name: str, outcome: UpdateOutcome, detail: str) -> MachineUpdateResult:
        result = MachineUpdateResult(name, outcome, detail)
        self.runner.reporter.report_result(result, format_update_outcome(result))
        return result


def finish_upgrade(client: Client, cluster: UpgradeProgress) -> None:
    """Resume the upgraded cluster, unless the operator had paused it, and delete the record."""
    if not cluster.was_paused:
        client.pause(False)
    delete_upgrade_progress()
