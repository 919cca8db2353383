"""Watches the processes and disks of the machines, and asks the cluster for its status. It changes nothing."""

from __future__ import annotations

import hashlib
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import psutil

from ringrift_cluster.cli.commands.status import _fetch_status_of_ready_node
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import SavedClusterDirectory
from tests.system.unattended.machines import Machine, Site
from tests.system.unattended.record import SLEEPER, STARTER, Activity, ConfigSample, Program, Record, Sample, Usage
from tests.system.unattended.workstation import Workstation

ACTIVITY_INTERVAL_S, SAMPLE_INTERVAL_S = 1.0, 15.0
STARTER_STAGES = {"model.py": "initial", "selfplay.py": "selfplay", "train.py": "training", "match.py": "match"}
WORKSTATION = "workstation"


def identify_program(machine: str, words: list[str]) -> Program | None:
    match words:
        case [_, "sleeper.py", stage, *_]:
            return Program(machine, SLEEPER, stage)
        case [_, script, *_] if script in STARTER_STAGES:
            return Program(machine, STARTER, STARTER_STAGES[script])
    return None


def read_command_line(process: psutil.Process) -> list[str]:
    with suppress(psutil.NoSuchProcess):
        return process.cmdline()
    return []


def measure_node(machine: Machine) -> Usage | None:
    """Return None unless the machine's node is running."""
    processes = machine.list_processes()
    # A child has the node's command line until it executes its own program, but parents precede their children.
    node = next((process for process in processes if "serve" in read_command_line(process)), None)
    with suppress(psutil.NoSuchProcess):
        if node is not None:
            memory_bytes = node.memory_info().rss
            return Usage(machine.name, node.pid, memory_bytes, node.num_fds(), node.num_threads(), len(processes))
    return None


class Observer:
    def __init__(self, site: Site, workstation: Workstation, record: Record, read_clock: Callable[[], float]) -> None:
        self._site = site
        self._workstation = workstation
        self._record = record
        self._read_clock = read_clock

    def watch_programs(self, stop: threading.Event) -> None:
        while not stop.wait(ACTIVITY_INTERVAL_S):
            self._record.activities.append(Activity(self._read_clock(), frozenset(self._find_programs())))

    def _find_programs(self) -> Iterator[Program]:
        machines = self._site.machines.values()
        owners = {process: machine for machine in machines for process in machine.list_processes()}
        for process in psutil.process_iter():
            machine = owners.get(process)
            if machine is not None and machine.has_fault:
                continue
            if program := identify_program(machine.name if machine else WORKSTATION, read_command_line(process)):
                yield program

    def watch_fleet(self, stop: threading.Event) -> None:
        next_s = time.monotonic()
        while not stop.wait(max(next_s - time.monotonic(), 0)):
            next_s = time.monotonic() + SAMPLE_INTERVAL_S
            self._record.samples.append(self._take_sample())

    def _take_sample(self) -> Sample:
        start_s = self._read_clock()
        result = self._workstation.try_command("ringrift-node status")
        if result.returncode:
            return Sample(start_s, self._read_clock(), result.stdout, error=result.stderr or "`status` has failed")
        try:
            with self._connect() as client:
                status = _fetch_status_of_ready_node(client)
                rows = client.overview().configs
                tables = {name: client.dump(name).tables[name] for name in ("champion_periods", "models", "totals")}
        except ClientError as error:
            return Sample(start_s, self._read_clock(), result.stdout, error=str(error))
        return Sample(
            start_s,
            self._read_clock(),
            result.stdout,
            leader=status.leader_id or "",
            alerts=tuple((alert.kind, alert.sentence) for alert in status.alarms),
            configs={row.config: self._inspect_config(row.config, row.state, tables) for row in rows},
            usages=tuple(filter(None, map(measure_node, self._site.list_sound_machines()))),
            responder=status.node_id,
        )

    def _connect(self) -> Client:
        files = SavedClusterDirectory(self._workstation.home / ".config" / "ringrift")
        token = files.operator_token_path.read_text().strip()
        return Client(files.read_api_addresses(), token=token, ca=files.ca_cert_path)

    def _inspect_config(self, config: str, state: str, tables: dict[str, Any]) -> ConfigSample:
        models, periods = tables["models"], tables["champion_periods"]
        own_periods = sorted((row["number"], row["model"]) for row in periods.values() if row["config"] == config)
        champions = tuple(model for _, model in own_periods)
        own_models = [row for row in models.values() if row["config"] == config]
        states = [(row["generation"], row["state"]) for row in own_models if row.get("state")]
        state_generation, state_digest = max(states, default=(0, ""))
        return ConfigSample(
            state,
            generations=max((row["generation"] for row in own_models), default=0),
            champions=champions,
            has_champion_file=bool(champions and self._read_stored_file(champions[-1])),
            champion_generation=models[champions[-1]]["generation"] if champions else 0,
            games=tables["totals"].get(config, {}).get("games", 0),
            state_generation=state_generation,
            state_trainings=self._count_trainings(state_digest) if state_digest else 0,
        )

    def _count_trainings(self, state_digest: str) -> int | None:
        counter = re.search(rb"trainings (\d+) end", self._read_stored_file(state_digest))
        return int(counter[1]) if counter else None

    def _read_stored_file(self, digest: str) -> bytes:
        """Return an intact copy from a machine without a fault, or no bytes."""
        for machine in self._site.list_sound_machines():
            with suppress(FileNotFoundError):
                data = (machine.node_folder / "data" / "artifacts" / digest[:2] / digest).read_bytes()
                if hashlib.sha256(data).hexdigest() == digest:
                    return data
        return b""
