"""Trains with the previous release, upgrades the fleet, and then only injects faults and edits the project."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import httpx
import msgspec

from ringrift_cluster import __version__
from tests.system.power_cuts.loop_disk import mount_temporary_disk
from tests.system.real_fleet.fleet import STARTS_AT_ONCE, Fleet, Release, open_fleet
from tests.system.real_fleet.outages import kill_voters
from tests.system.real_fleet.workload import AUTOMATIC_SIZES, Workload, write_project, write_variables
from tests.system.real_fleet.workstation import Workstation
from tests.system.unattended import checks, faults
from tests.system.unattended.cloud import Cloud
from tests.system.unattended.observer import Observer
from tests.system.unattended.record import EDITED_VERSION, Record

VOTER_COUNT, CONFIG_COUNT = 3, 3
SAMPLE_INTERVAL_S = 30
#: The time limit of each step before the faults.
STEP_TIMEOUT_S = 1_500
#: The time after the last fault in which its alerts must end. The accounts, and their alert, cover ten minutes.
SETTLING_S = 660
OUTAGE_S = 360
#: The wait for the feature level, the outage, and a minute around each event.
MIN_MINUTES = 20
#: The time in which a node exits after SIGTERM on a busy host.
STOP_TIMEOUT_S = 60


class Run:
    def __init__(self, fleet: Fleet, worker_count: int, seed: int) -> None:
        self._fleet = fleet
        self._worker_count = worker_count
        self._cloud = Cloud(fleet)
        self._injector = faults.FaultInjector(fleet, self._cloud, seed)
        self._next_sample_s = 0.0
        self._next_fault_s = math.inf
        self.workstation = Workstation(fleet)
        self.observer = Observer(fleet, self._cloud, self.workstation, worker_count)
        self.record = self.observer.record

    def _pass_time(self, timeout_s: float, condition: Callable[[], bool] = lambda: False) -> bool:
        """Operate the cloud, inject faults and observe the fleet. Return whether the condition came true in time."""
        deadline_s = time.time() + timeout_s
        while time.time() < deadline_s:
            self._cloud.start_and_destroy_machines()
            self._injector.repair_machines()
            if self._next_fault_s <= time.time() < self.record.to_s:
                self._inject_random_fault()
            if time.time() >= self._next_sample_s:
                self._next_sample_s = time.time() + SAMPLE_INTERVAL_S
                self.observer.take_sample()
            with suppress(httpx.HTTPError):
                if condition():
                    return True
            # Real nodes with the default timeouts have no clock to inject. This interval only paces the polling.
            time.sleep(1)
        return False

    def _wait_for(self, description: str, condition: Callable[[], bool]) -> None:
        assert self._pass_time(STEP_TIMEOUT_S, condition), f"waited {STEP_TIMEOUT_S} s for {description}"
        self._report(description)

    def _report(self, text: str) -> None:
        minute = (time.time() - self.record.fleet.started_s) / 60
        print(f"== minute {minute:.1f}, {len(self._fleet.list_workers())} workers: {text}", flush=True)

    def start_training(self, project: Path) -> None:
        write_project(project, Workload(), CONFIG_COUNT, AUTOMATIC_SIZES)
        autoscaling = self._cloud.build_autoscaling_setting(self._worker_count)
        self.workstation.run_command("settings", "set", "autoscaling", autoscaling)
        self.workstation.run_command("projects", "add", str(project), "--no-try")
        self._wait_for("a trained model of each config", self._has_each_config_trained)

    def _has_each_config_trained(self) -> bool:
        configs = self.record.samples[-1].configs if self.record.samples else {}
        return sum(config.state_generation > 0 for config in configs.values()) == CONFIG_COUNT

    def upgrade_fleet(self, release: Release) -> None:
        """Follow the manual's steps for manually deployed nodes, with several workers at a time."""
        cluster = self._fleet.cluster
        # The workstation and new machines get the release first.
        cluster.image = release
        self.observer.record_command("cluster", "backup", str(cluster.folder / "before-upgrade.backup"))
        workers = self._fleet.list_workers()
        for index in range(0, len(workers), STARTS_AT_ONCE):
            self._upgrade_nodes(workers[index : index + STARTS_AT_ONCE])
        for voter in sorted(cluster.voting, key=lambda name: name == cluster.leader().name):
            self._upgrade_nodes([voter])
        self.record.upgraded_s = time.time()
        self._wait_for("a complete fleet", lambda: self._count_live_nodes() == VOTER_COUNT + self._worker_count)

    def _upgrade_nodes(self, machines: list[str]) -> None:
        node_ids = {self._cloud.node_ids.get(machine, machine): machine for machine in machines}
        # A machine that has just been launched cannot be restarted yet.
        self._pass_time(STEP_TIMEOUT_S, lambda: node_ids.keys() <= self.observer.read_table("peers").keys())
        # The release can need newer libraries, and `nodes restart` cannot change a node's environment.
        for node in (self._fleet.cluster.nodes[machine] for machine in machines):
            node.terminate(STOP_TIMEOUT_S)
            self._fleet.cluster.install_image(node)
            node.start()

        def are_upgraded() -> bool:
            peers = self.observer.read_table("peers")
            are_voters_ready = all(voter.get("/status")["ready"] for voter in self._fleet.cluster.voter_nodes)
            return are_voters_ready and all(peers[node_id]["facts"]["release"] == __version__ for node_id in node_ids)

        self._wait_for(f"the new release on {', '.join(machines)}", are_upgraded)

    def _count_live_nodes(self) -> int:
        return sum(peer["status"] == "alive" for peer in self.observer.read_table("peers").values())

    def run_unattended(self, minutes: float, project: Path) -> None:
        """Inject random faults, and spread the three planned events over the time after the feature level has risen."""
        record = self.record
        record.from_s = self._next_fault_s = time.time()
        record.to_s = record.from_s + 60 * minutes
        self._wait_for("the new feature level", lambda: bool(record.fleet.list_events("FeatureLevelRaised")))
        record.raised_s = time.time()
        pause_s = (record.to_s - time.time() - OUTAGE_S) / 4
        self._pass_time(pause_s)
        record.nonsense = self._injector.spoil_games()
        self._report(f"{record.nonsense.machine} {record.nonsense.kind}")
        self._pass_time(pause_s)
        self._edit_project(project)
        self._pass_time(pause_s)
        self._lose_quorum()
        record.to_s = max(record.to_s, time.time())
        self._pass_time(record.to_s - time.time())
        self._pass_time(SETTLING_S, self._has_settled)

    def _inject_random_fault(self) -> None:
        self._next_fault_s += faults.INTERVAL_S
        # Each restart of a voter would delay the feature level by another ten minutes.
        fault = self._injector.inject_fault(self.record.to_s - time.time(), spare_voters=not self.record.raised_s)
        self.record.faults.append(fault)
        self._report(f"{fault.machine} {fault.kind}{f' for {fault.duration_s:.0f} s' if fault.duration_s else ''}")

    def _edit_project(self, project: Path) -> None:
        write_variables(project, Workload(version=EDITED_VERSION))
        self.observer.record_command("projects", "update", str(project), "--no-try")
        self.record.edited_s = time.time()
        self._report("the project is edited")

    def _lose_quorum(self) -> None:
        fleet_record = self.record.fleet
        self._pass_time(STEP_TIMEOUT_S, self._injector.are_voters_healthy)
        with kill_voters(self._fleet) as fleet_record.victims:
            fleet_record.fault_s = time.time()
            self._fleet.faulty_machines.update(fleet_record.victims)
            # This reading dates the jobs that began or ended since the last sample.
            self.observer.read_clock()
            self._report(f"{' and '.join(fleet_record.victims)} killed for {OUTAGE_S} s")
            self._next_sample_s = math.inf
            self._pass_time(OUTAGE_S)
        fleet_record.repaired_s = time.time()
        self._fleet.faulty_machines.difference_update(fleet_record.victims)
        self._next_sample_s = time.time() + SAMPLE_INTERVAL_S
        self._report("the quorum is back")

    def _has_settled(self) -> bool:
        sample = self.record.samples[-1]
        return sample.at_s > self.record.to_s + SAMPLE_INTERVAL_S and not checks.list_remaining_alerts(self.record)


def run_scenario(
    folder: Path, releases: tuple[Release, Release], worker_count: int, minutes: float, seed: int
) -> Record:
    """Leave the nodes' logs, `status.txt` and `record.json` in `folder`, also if the run is interrupted."""
    # The autoscaler replaces lost machines, and may also replace one that has another fault.
    machine_count = worker_count + round(60 * minutes / faults.INTERVAL_S) + 3
    # Every node sees the host's memory. Files in memory would look like a leak, and raise `memory_filling`.
    with open_fleet(folder, VOTER_COUNT, machine_count, image=releases[0], mount_disk=mount_temporary_disk) as fleet:
        run = Run(fleet, worker_count, seed)
        try:
            run.start_training(folder / "project")
            run.upgrade_fleet(releases[1])
            run.run_unattended(minutes, folder / "project")
        finally:
            (folder / "status.txt").write_text(run.workstation.try_command("status").stdout)
            run.observer.record_results()
            (folder / "record.json").write_bytes(msgspec.json.encode(run.record))
        return run.record
