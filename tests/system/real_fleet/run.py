"""Trains a project on a fleet, and records the run."""

from __future__ import annotations

import json
import math
import random
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import msgspec

from tests.system.real_fleet.cases import Case
from tests.system.real_fleet.checks import list_missing_results
from tests.system.real_fleet.faults import FAULT_MINUTE, slow_down_programs
from tests.system.real_fleet.fleet import Fleet, open_fleet
from tests.system.real_fleet.record import Record, parse_programs_log
from tests.system.real_fleet.wide_area import SCALE
from tests.system.real_fleet.workload import write_project

POLL_S, REQUEST_TIMEOUT_S = 5.0, 60.0


class Observer:
    """Records a fleet from now on."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._event_seq = self._read_events(last=1)[-1]["seq"]
        self.record = Record(started_s=time.time(), clock_origin_s=math.inf, rentals=fleet.rentals)

    def _read_events(self, **query: int) -> list[dict[str, Any]]:
        voter = self._fleet.voter
        url = f"{voter.url}/events"
        response = httpx.get(url, params=query, headers=voter.headers, verify=voter.trust, timeout=REQUEST_TIMEOUT_S)
        return [json.loads(line) for line in response.raise_for_status().text.splitlines()]

    def record_alerts_and_events(self) -> None:
        record = self.record
        status = self._fleet.voter.get("/status", REQUEST_TIMEOUT_S)
        # The cluster's clock advances only with log entries, so the least outdated reading is the best.
        record.clock_origin_s = min(record.clock_origin_s, time.time() - status["clock_ms"] / 1000)
        known_sentences = {alert["sentence"] for alert in record.alerts}
        record.alerts += [alert for alert in status["alarms"] if alert["sentence"] not in known_sentences]
        for message in self._read_messages(status):
            record.messages.setdefault(message, time.time())
        if events := self._read_events(since=self._event_seq):
            record.events += events
            self._event_seq = events[-1]["seq"]

    def _read_messages(self, status: dict[str, Any]) -> Iterator[str]:
        overview = self._fleet.voter.get("/overview", REQUEST_TIMEOUT_S)
        messages = [f"{alert['kind']}: {alert['headline']}" for alert in status["alarms"]]
        messages += [f"{row['node_id']} is avoided for {row['work_type']}" for row in overview["avoided_nodes"]]
        limits = filter(None, (row["bottleneck"] for row in overview["configs"]))
        messages += [f"limited by {limit['summary']}; {limit['advice']}" for limit in limits]
        # Changing figures would make every message new.
        return (re.sub(r"\b\d[\d.]*", "N", message) for message in messages)

    def measure_log_stream(self, seconds: float) -> None:
        """Receive the log as a follower does, for this long."""
        voter = self._fleet.voter
        position = voter.get("/raft/state", REQUEST_TIMEOUT_S)
        query = {"after": position["applied"], "chain": position["chain"], "seconds": seconds}
        url = f"{voter.url}/feed/entries"
        response = httpx.get(url, params=query, headers=voter.headers, verify=voter.trust, timeout=REQUEST_TIMEOUT_S)
        if response.is_success:  # The position of a voter can be refused directly after an election.
            self.record.log_bytes_per_s.append(len(response.content) / seconds)

    def record_results(self) -> Record:
        self.record.accounts = self._fleet.voter.get("/overview", REQUEST_TIMEOUT_S).get("machine_time", {})
        self.record.ended_s = time.time()
        self.record.tables = self._fleet.voter.get("/state/dump", REQUEST_TIMEOUT_S)["tables"]
        self.record.programs = parse_programs_log(self._fleet.programs_log.read_text())
        return self.record

    def save_results(self, folder: Path) -> None:
        (folder / "record.json").write_bytes(msgspec.json.encode(self.record_results()))
        (folder / "status.txt").write_text(self._fleet.run_cli("status"))


def run_case(folder: Path, case: Case, seed: int) -> Record:
    """Run a case, and leave the nodes' logs, `status.txt` and `record.json` in `folder`, also if it is interrupted."""
    loss_count = math.ceil(60 * case.minutes / case.loss_every_s) if case.loss_every_s else 0
    scale = SCALE if case.workload else 1
    with open_fleet(folder, case.voters, case.workers + loss_count, has_bucket=case.has_bucket, scale=scale) as fleet:
        fleet.gpu_models = {f"w{number}": model for number, model in enumerate(case.gpu_models, 1)}
        fleet.join_workers(case.workers)
        for name, factor in zip(fleet.list_workers(), case.slowdowns, strict=False):
            slow_down_programs(fleet, name, factor)
        if case.slow_link_bytes_per_s:
            fleet.slow_down_link(fleet.list_workers()[0], case.slow_link_bytes_per_s)
        project = folder / "project"
        if case.workload:
            write_project(project, case.workload, case.configs, case.sizes, has_gpus=bool(case.gpu_models))
        else:
            fleet.run_cli("init", str(project))
        observer = Observer(fleet)
        fleet.run_cli("projects", "add", str(project), "--no-try", *(["--gpus"] if case.gpu_models else []))
        if case.workload and case.has_two_projects:
            write_project(folder / "cpu-project", case.workload, case.configs, case.sizes, game="cpu-game")
            fleet.run_cli("projects", "add", str(folder / "cpu-project"), "--no-try")
        try:
            _watch_training(fleet, observer, case, random.Random(seed))
        finally:
            observer.save_results(folder)
        return observer.record


def _watch_training(fleet: Fleet, observer: Observer, case: Case, rng: random.Random) -> None:
    next_loss_s = loss_every_s = case.loss_every_s or math.inf
    record = observer.record
    while (elapsed_s := time.time() - record.started_s) < 60 * case.minutes:
        if elapsed_s >= next_loss_s:
            fleet.destroy_worker(rng.choice(fleet.list_workers()))
            fleet.start_worker()
            next_loss_s += loss_every_s
        if case.fault and elapsed_s >= 60 * FAULT_MINUTE and not record.victims:
            record.victims, record.fault_s = case.fault.choose_victims(fleet), time.time()
            for name in record.victims:
                case.fault.inject(fleet, name)
        observer.record_alerts_and_events()
        if case.until_promotions and not any(list_missing_results(observer.record_results(), case)):
            return
        observer.measure_log_stream(POLL_S)
