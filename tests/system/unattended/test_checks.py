"""Each requirement of an unattended run accepts a good record, and rejects a record with one defect."""

from __future__ import annotations

import io
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from tests.system.real_fleet.record import ProgramRun, Rental
from tests.system.real_fleet.record import Record as FleetRecord
from tests.system.unattended import checks, provider
from tests.system.unattended.record import ConfigSample, Record, Sample, Usage

MINUTES = 60
END_S = 60 * MINUTES
ACCOUNTS = {"programs": 100.0, "discarded": 0.0, "inputs": 0.0, "outputs": 0.0, "idle": 0.0, "out_of_service": 0.0}
CHECKS = (checks.check_progress, checks.check_results, checks.check_budget, checks.check_status, checks.check_resources)


def build_record() -> Record:
    """Two workers each run one program for the whole hour, and a config has a new champion every minute."""
    workers = ("w1", "w2")
    job = {"work_type": "selfplay", "desired": "run", "actual": "running", "granted_at_ms": 0, "finished_at_ms": 0}
    fleet = FleetRecord(
        started_s=0,
        ended_s=END_S,
        rentals={name: Rental(0) for name in workers},
        programs=[ProgramRun(name, name, "selfplay", 0, END_S, 1) for name in workers],
        tables={"jobs": {name: job | {"peer": name} for name in workers}},
    )
    samples = [
        Sample(
            60 * minute,
            accounts=ACCOUNTS,
            configs={"go": ConfigSample(minute, tuple(map(str, range(minute + 1))), True, minute, minute)},
            usages=(Usage("v1", 1, 100 << 20, 20, 5),),
        )
        for minute in range(MINUTES + 1)
    ]
    return Record(fleet=fleet, budget_workers=2, to_s=END_S, samples=samples, has_loss_curve={"job": True})


def change_samples(record: Record, minutes: range, **fields: Any) -> None:
    for minute in minutes:
        record.samples[minute] = replace(record.samples[minute], **fields)


def change_config(record: Record, minutes: range, **fields: Any) -> None:
    for minute in minutes:
        record.samples[minute].configs["go"] = replace(record.samples[minute].configs["go"], **fields)


def discard_results(record: Record) -> None:
    record.fleet.tables["jobs"]["w2"]["desired"] = "stop"


def lose_worker(record: Record) -> None:
    record.fleet.rentals["w2"].destroyed_s = record.fleet.programs[1].ended_s = 60


def leak_files(record: Record) -> None:
    for minute in range(MINUTES + 1):
        change_samples(record, range(minute, minute + 1), usages=(Usage("v1", 1, 100 << 20, 20 + minute, 5),))


ONCE, END = range(30, 31), range(MINUTES, MINUTES + 1)
DEFECTS: dict[str, tuple[Callable[[Record], object], Callable[[Record], object]]] = {
    "discarded results": (discard_results, checks.check_progress),
    "no model": (lambda record: change_config(record, range(20, 45), generation=20), checks.check_progress),
    "lost champion": (lambda record: change_config(record, ONCE, champions=("0",)), checks.check_results),
    "lost file": (lambda record: change_config(record, ONCE, has_champion_file=False), checks.check_results),
    "lost state": (lambda record: change_config(record, ONCE, state_trainings=None), checks.check_results),
    "job counted twice": (lambda record: change_config(record, ONCE, state_trainings=31), checks.check_results),
    "older state": (
        lambda record: change_config(record, ONCE, state_generation=5, state_trainings=5),
        checks.check_results,
    ),
    "lost curve": (lambda record: record.has_loss_curve.update(other=False), checks.check_results),
    "no curves": (lambda record: record.has_loss_curve.clear(), checks.check_results),
    "overspending": (lambda record: record.fleet.rentals.update(w3=Rental(5, destroyed_s=6)), checks.check_budget),
    "no replacement": (lose_worker, checks.check_budget),
    "failed status": (lambda record: record.status_errors.append("timed out"), checks.check_status),
    "false account": (
        lambda record: change_samples(record, ONCE, accounts=ACCOUNTS | {"programs": 90.0, "idle": 10.0}),
        checks.check_status,
    ),
    "last alert": (lambda record: change_samples(record, END, alerts=(("stalled", ""),)), checks.check_status),
    "leak": (leak_files, checks.check_resources),
}


def test_a_good_run_passes_although_it_had_an_alert() -> None:
    record = build_record()
    change_samples(record, ONCE, alerts=(("node_unreachable", ""),))
    assert checks.find_violations(record) == []


@pytest.mark.parametrize("name", DEFECTS)
def test_each_defect_violates_its_requirement(name: str) -> None:
    record = build_record()
    add_defect, expected_check = DEFECTS[name]
    add_defect(record)
    assert [check for check in CHECKS if any(check(record))] == [expected_check]
    assert checks.find_violations(record)


def test_the_time_of_a_fault_is_not_healthy_time() -> None:
    record = build_record()
    discard_results(record)
    record.fleet.rentals["w2"].outages = [(0, END_S * 0.75)]
    assert checks.compute_healthy_figures(record).sum_shares("kept") == pytest.approx(1 / 1.25)


def test_the_provider_lists_a_machine_from_its_creation_to_its_destruction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for operation, expected_names in (("create", ["one"]), ("destroy", []), ("destroy", [])):
        monkeypatch.setattr("sys.stdin", io.StringIO(json.dumps({"name": "one"})))
        provider.perform_operation(tmp_path, operation)
        assert [machine["name"] for machine in provider.perform_operation(tmp_path, "list")] == expected_names
