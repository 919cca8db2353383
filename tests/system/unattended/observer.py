"""Asks the cluster for its status, and reads the machines' disks and process tables. It changes nothing."""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import psutil

from tests.system.real_fleet import run
from tests.system.real_fleet.fleet import Fleet
from tests.system.real_fleet.workstation import Workstation
from tests.system.unattended.clock import ClockReading, convert_to_wall_time_s
from tests.system.unattended.cloud import Cloud
from tests.system.unattended.record import ConfigSample, Record, Sample, Usage

#: A slow request must not delay the repair of a machine, or the start of a rented one, for long.
REQUEST_TIMEOUT_S = 20


def _count_established_connections(pid: int) -> int:
    """Count those of the process's network namespace, which psutil does not read."""
    return [line.split()[3] for line in Path(f"/proc/{pid}/net/tcp").read_text().splitlines()].count("01")


class Observer:
    def __init__(self, fleet: Fleet, cloud: Cloud, workstation: Workstation, budget_workers: int) -> None:
        self._fleet = fleet
        self._cloud = cloud
        self._workstation = workstation
        self._fleet_observer = run.Observer(fleet)
        self._clock_readings: list[ClockReading] = []
        self._newest_index = 0
        self.record = Record(fleet=self._fleet_observer.record, budget_workers=budget_workers)

    def record_command(self, *words: str) -> None:
        """Run a command whose failure is a violation, but need not end the run."""
        result = self._workstation.try_command(*words)
        if result.returncode:
            self.record.command_errors.append(f"{time.strftime('%X')}: {' '.join(words)}: {result.stderr.strip()}")

    def read_clock(self) -> None:
        with suppress(httpx.HTTPError):
            self._clock_readings.append(ClockReading(self._get("/status")["clock_ms"], time.time()))

    def take_sample(self) -> None:
        self.record_command("status")
        self.read_clock()
        # The command tries every voter. This observer asks one, which may be starting or have no leader.
        with suppress(httpx.HTTPError):
            index = self._get("/state/dump?table=models")["index"]
            # A voter that replays its log after a restart answers with an old state, which is no loss.
            if index < self._newest_index:
                return
            self._newest_index = index
            if self.record.upgraded_s:
                self._fleet_observer.record_alerts_and_events()
            self.record.samples.append(self._read_sample())

    def _read_sample(self) -> Sample:
        tables = {name: self.read_table(name) for name in ("champion_periods", "models")}
        configs = {row["config"] for row in tables["models"].values()}
        # The report of the default period can be cached.
        bill_cents, at_s = self._get("/costs?hours=100")["bill"]["cent_ms"] / 3_600_000, time.time()
        return Sample(
            at_s,
            bill_cents=bill_cents,
            rent_cents=self._cloud.compute_rent_cents(at_s),
            alerts=tuple((alert["kind"], alert["sentence"]) for alert in self._get("/status")["alarms"]),
            accounts=self._get("/overview").get("machine_time") or {},
            configs={config: self._inspect_config(config, tables) for config in configs},
            usages=tuple(self._measure_nodes()),
        )

    def _get(self, path: str) -> Any:
        return self._fleet.voter.get(path, REQUEST_TIMEOUT_S)

    def read_table(self, name: str) -> dict[str, Any]:
        return self._get(f"/state/dump?table={name}")["tables"][name]

    def _inspect_config(self, config: str, tables: dict[str, Any]) -> ConfigSample:
        periods = [row for row in tables["champion_periods"].values() if row["config"] == config]
        champions = tuple(row["model"] for row in sorted(periods, key=lambda row: row["number"]))
        models = [row for row in tables["models"].values() if row["config"] == config]
        states = [(row["generation"], row["state"]) for row in models if row.get("state")]
        state_generation, state_digest = max(states, default=(0, ""))
        return ConfigSample(
            generation=max(row["generation"] for row in models),
            champions=champions,
            has_champion_file=bool(champions and self._read_stored_file(champions[-1])),
            state_generation=state_generation,
            state_trainings=self._count_trainings(state_digest) if state_digest else 0,
        )

    def _count_trainings(self, state_digest: str) -> int | None:
        """A state is an archive of the file that `program.sh` writes."""
        counter = re.search(rb"trainings (\d+) ", self._read_stored_file(state_digest))
        return int(counter[1]) if counter else None

    def _read_stored_file(self, digest: str) -> bytes:
        """Return an intact copy from any machine, or no bytes."""
        for node in self._fleet.cluster.nodes.values():
            with suppress(FileNotFoundError):
                data = (node.folder / "artifacts" / digest[:2] / digest).read_bytes()
                if hashlib.sha256(data).hexdigest() == digest:
                    return data
        return b""

    def _measure_nodes(self) -> Iterator[Usage]:
        for name, node in self._fleet.cluster.nodes.items():
            if node.process is not None and node.alive:
                process = psutil.Process(node.process.pid)
                open_files = process.num_fds()
                if name in self._fleet.cluster.voting:
                    # After each election and fault, the workers move their connections to other voters.
                    open_files -= _count_established_connections(process.pid)
                yield Usage(name, process.pid, process.memory_info().rss, open_files, process.num_threads())

    def record_results(self) -> None:
        self._fleet_observer.record_alerts_and_events()
        fleet_record = self._fleet_observer.record_results()
        self.read_clock()

        def correct_time_ms(clock_ms: int) -> float:
            return 1000 * (convert_to_wall_time_s(self._clock_readings, clock_ms) - fleet_record.clock_origin_s)

        machines = {node_id: machine for machine, node_id in self._cloud.node_ids.items()}
        for job in fleet_record.tables["jobs"].values():
            job["peer"] = machines[job["peer"]]
            job |= {field: correct_time_ms(job[field]) for field in ("granted_at_ms", "finished_at_ms") if job[field]}
        for event in fleet_record.events:
            event |= {"key": machines.get(event["key"], event["key"]), "at_ms": correct_time_ms(event["at_ms"])}
        if nonsense := self.record.nonsense:
            rental = fleet_record.rentals[nonsense.machine]
            rental.outages.append((nonsense.started_s, rental.destroyed_s or fleet_record.ended_s))
        for item in fleet_record.tables["work"].values():
            if item["spec"]["work_type"] == "training" and item["status"] == "completed":
                job = fleet_record.tables["jobs"][item["job"]]
                if fleet_record.clock_origin_s + job["granted_at_ms"] / 1000 > self.record.upgraded_s:
                    self.record.has_loss_curve[job["job"]] = self._has_loss_curve(job["job"])

    def _has_loss_curve(self, job: str) -> bool:
        with suppress(httpx.HTTPStatusError):
            return bool(self._get(f"/jobs/{job}/losses")["losses"])
        return False
