"""Each requirement of an unattended run accepts a good record, and rejects a record with one defect."""

from __future__ import annotations

import io
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from tests.system.real_fleet.record import ProgramRun, Rental, parse_programs_log
from tests.system.real_fleet.record import Record as FleetRecord
from tests.system.unattended import checks, event_checks, provider
from tests.system.unattended.clock import ClockReading, convert_to_wall_time_s
from tests.system.unattended.record import EDITED_VERSION, ConfigSample, Fault, Record, Sample, Usage

MINUTES = 60
END_S = 60 * MINUTES
ACCOUNTS = {"programs": 100.0, "discarded": 0.0, "inputs": 0.0, "outputs": 0.0, "idle": 0.0, "out_of_service": 0.0}
RAISED_S, NONSENSE_S, EXCLUDED_S, EDITED_S, OUTAGE_S, REPAIRED_S = 600, 1_200, 1_500, 1_800, 2_400, 2_760
GAMES = 100


def add_job(fleet: FleetRecord, run: ProgramRun) -> None:
    """Add a program, and the job and the item that have accepted its result."""
    times = {"granted_at_ms": 1000 * run.started_s, "finished_at_ms": 1000 * (run.started_s + run.planned_s)}
    names = {"job": run.job, "work": run.job, "peer": run.machine, "work_type": run.stage, "config": "go"}
    run.ended_s = run.started_s + run.planned_s
    run.version = EDITED_VERSION if run.started_s > EDITED_S else 1
    fleet.programs.append(run)
    fleet.tables["jobs"][run.job] = names | times | {"desired": "run", "actual": "succeeded"}
    fleet.tables["work"][run.job] = {"status": "completed", "job": run.job}
    fleet.tables["totals"]["go"]["games"] += run.games


def get_run(record: Record, job: str) -> ProgramRun:
    return next(run for run in record.fleet.programs if run.job == job)


def build_record() -> Record:
    """Two workers run programs of 100 s, and a config has a new champion every minute.

    A job is named after its worker and its start. The worker w2 trains once it is excluded from self-play.
    """
    exclusion = {"kind": "SelfplayNodeExcluded", "key": "w2", "at_ms": 1000 * EXCLUDED_S, "detail": {"config": "go"}}
    fleet = FleetRecord(
        started_s=0,
        ended_s=END_S,
        fault_s=OUTAGE_S + 10,
        repaired_s=REPAIRED_S + 10,
        rentals={"w1": Rental(0), "w2": Rental(0, outages=[(NONSENSE_S, END_S)])},
        events=[exclusion],
        tables={"jobs": {}, "work": {}, "artifacts": {}, "selfplay_verdicts": {}, "totals": {"go": {"games": 0}}},
    )
    for start_s in range(0, END_S, 100):
        add_job(fleet, ProgramRun(f"w1-{start_s}", "w1", "selfplay", start_s, 100, GAMES))
        stage, games, window = ("selfplay", GAMES, []) if start_s <= EXCLUDED_S else ("training", 0, ["w1-0"])
        add_job(fleet, ProgramRun(f"w2-{start_s}", "w2", stage, start_s, 100, games, window=window))
    samples = [
        Sample(
            60 * minute,
            accounts=ACCOUNTS,
            configs={"go": ConfigSample(minute, tuple(map(str, range(minute + 1))), True, minute, minute)},
            usages=(Usage("v1", 1, 100 << 20, 20, 5),),
            bill_cents=10.1 * minute,
            rent_cents=10 * minute,
        )
        for minute in range(MINUTES + 1)
    ]
    return Record(
        fleet=fleet,
        budget_workers=2,
        raised_s=RAISED_S,
        to_s=END_S,
        nonsense=Fault("plays nonsense", "w2", NONSENSE_S, 0),
        edited_s=EDITED_S,
        samples=samples,
        has_loss_curve={"job": True},
    )


def change_samples(record: Record, minutes: range, **fields: Any) -> None:
    for minute in minutes:
        record.samples[minute] = replace(record.samples[minute], **fields)


def change_config(record: Record, minutes: range, **fields: Any) -> None:
    for minute in minutes:
        record.samples[minute].configs["go"] = replace(record.samples[minute].configs["go"], **fields)


def discard_results(record: Record, starts_s: range) -> None:
    for start_s in starts_s:
        record.fleet.tables["work"][f"w1-{start_s}"]["status"] = "expired"
        record.fleet.tables["totals"]["go"]["games"] -= GAMES


def rent_too_few_workers(record: Record) -> None:
    record.budget_workers = 3


def stop_program_in_outage(record: Record) -> None:
    discard_results(record, range(OUTAGE_S, OUTAGE_S + 1))
    get_run(record, f"w1-{OUTAGE_S}").ended_s = OUTAGE_S + 50


def lose_job_in_upgrade(record: Record) -> None:
    record.from_s = 150
    record.fleet.tables["jobs"]["w1-0"]["actual"] = "lost"


def exclude_healthy_worker(record: Record) -> None:
    record.fleet.events.append(record.fleet.events[0] | {"key": "w1"})


def keep_old_version(record: Record) -> None:
    get_run(record, "w1-3000").version = 1


def leak_files(record: Record) -> None:
    for minute in range(MINUTES + 1):
        change_samples(record, range(minute, minute + 1), usages=(Usage("v1", 1, 100 << 20, 20 + minute, 5),))


ONCE, END = range(30, 31), range(MINUTES, MINUTES + 1)
DEFECTS: dict[str, tuple[Callable[[Record], object], Callable[[Record], object]]] = {
    "discarded results": (lambda record: discard_results(record, range(0, 400, 100)), checks.check_progress),
    "no model": (lambda record: change_config(record, range(10, 35), generation=10), checks.check_progress),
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
    "no replacement": (rent_too_few_workers, checks.check_budget),
    "failed status": (lambda record: record.command_errors.append("timed out"), checks.check_status),
    "false account": (
        lambda record: change_samples(record, ONCE, accounts=ACCOUNTS | {"programs": 90.0, "idle": 10.0}),
        checks.check_status,
    ),
    "last alert": (lambda record: change_samples(record, END, alerts=(("stalled", ""),)), checks.check_status),
    "leak": (leak_files, checks.check_resources),
    "high bill": (lambda record: change_samples(record, END, bill_cents=613), checks.check_bill),
    "low bill": (lambda record: change_samples(record, END, bill_cents=587), checks.check_bill),
    "early raise": (lambda record: setattr(record, "raised_s", 60), event_checks.check_upgrade),
    "late raise": (lambda record: setattr(record, "raised_s", 900), event_checks.check_upgrade),
    "job lost in the upgrade": (lose_job_in_upgrade, event_checks.check_upgrade),
    "no exclusion": (lambda record: record.fleet.events.clear(), event_checks.check_exclusion),
    "late exclusion": (lambda record: record.fleet.events[0].update(at_ms=2_200_000), event_checks.check_exclusion),
    "ignored exclusion": (lambda record: record.fleet.events[0].update(at_ms=1_300_000), event_checks.check_exclusion),
    "false exclusion": (exclude_healthy_worker, event_checks.check_exclusion),
    "nonsense in training": (
        lambda record: get_run(record, "w2-2000").window.append("w2-1300"),
        event_checks.check_training_games,
    ),
    "old version": (keep_old_version, event_checks.check_edit),
    "no job after the edit": (lambda record: setattr(record, "edited_s", END_S), event_checks.check_edit),
    "no outage": (lambda record: setattr(record.fleet, "repaired_s", 0), event_checks.check_outage),
    "result lost in the outage": (
        lambda record: discard_results(record, range(OUTAGE_S, OUTAGE_S + 1)),
        event_checks.check_outage,
    ),
    "program stopped in the outage": (stop_program_in_outage, event_checks.check_outage),
    "games read twice": (lambda record: get_run(record, "w2-2000").window.append("w1-0"), event_checks.check_counts),
    "wrong total": (lambda record: record.fleet.tables["totals"]["go"].update(games=1), event_checks.check_counts),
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
    assert [check for check in checks.CHECKS if any(check(record))] == [expected_check]
    assert checks.find_violations(record)


def test_a_job_that_the_upgrade_loses_before_its_program_starts_is_no_lost_work() -> None:
    record = build_record()
    lose_job_in_upgrade(record)
    record.fleet.programs.remove(get_run(record, "w1-0"))
    assert list(event_checks.check_upgrade(record)) == []


def test_faults_and_the_outage_are_not_healthy_time_and_their_overlap_counts_once() -> None:
    record = build_record()
    discard_results(record, range(0, END_S, 200))
    record.fleet.rentals["w1"].outages = [(0, 2_500), (2_700, 2_800)]
    # The worker w1 is healthy for the last 800 s, of which half is kept.
    expected_share = (400 + NONSENSE_S) / (800 + NONSENSE_S)
    assert checks.compute_healthy_figures(record).sum_shares("kept") == pytest.approx(expected_share)


def test_the_outage_delays_no_generation_and_falsifies_no_account() -> None:
    record = build_record()
    change_config(record, range(30, 55), generation=30)
    change_samples(record, range(41, 57), accounts=ACCOUNTS | {"programs": 50.0, "idle": 50.0})
    assert checks.find_longest_generation_s(record) == {"go": 25 * 60 - (REPAIRED_S - OUTAGE_S)}
    assert checks.find_violations(record) == []


@pytest.mark.parametrize(("mib_per_hour", "is_leak"), [(30, False), (60, True)])
def test_missing_samples_do_not_change_the_rate_of_growth(mib_per_hour: int, is_leak: bool) -> None:
    record = build_record()
    for minute in range(MINUTES + 1):
        usage = Usage("v1", 1, (mib_per_hour << 20) * minute // 60, 20, 5)
        change_samples(record, range(minute, minute + 1), usages=(usage,) if minute % 6 == 0 else ())
    assert bool(list(checks.check_resources(record))) == is_leak


def test_nonsense_that_was_trained_before_the_exclusion_is_only_reported() -> None:
    record = build_record()
    run = ProgramRun("training", "w2", "training", EXCLUDED_S - 50, 1, 0, window=["w1-0", "w2-1300"])
    add_job(record.fleet, run)
    assert event_checks.list_spoiled_trainings(record) == [(run, 0.5)]
    assert checks.find_violations(record) == []


def test_excluded_games_are_not_lost_games() -> None:
    record = build_record()
    record.fleet.tables["totals"]["go"]["games"] -= 3 * GAMES
    record.fleet.tables["selfplay_verdicts"]["go w2"] = {"config": "go", "games": 3 * GAMES}
    assert checks.find_violations(record) == []


def test_the_alert_about_nonsense_may_remain_only_with_its_worker() -> None:
    record = build_record()
    change_samples(record, END, alerts=(("deviating_nodes", ""),))
    assert checks.list_remaining_alerts(record) == []
    record.fleet.rentals["w2"].destroyed_s = END_S - 600
    assert checks.list_remaining_alerts(record) == [("deviating_nodes", "")]


def test_a_program_records_its_version() -> None:
    log = "start job 7 1.0 w1 selfplay 1000 5\nversion job 7 1.0 2\n"
    assert [run.version for run in parse_programs_log(log)] == [2]


@pytest.mark.parametrize(("clock_s", "expected_s"), [(5, 1_005), (60, 1_060), (61, 1_421), (200, 1_560)])
def test_a_time_of_the_cluster_includes_the_earlier_outages(clock_s: int, expected_s: int) -> None:
    # The first reading is outdated by 3 s, and the clock stands still for 360 s after the second.
    readings = [ClockReading(1000 * clock_s, at_s) for clock_s, at_s in ((10, 1_013), (60, 1_060), (90, 1_450))]
    assert convert_to_wall_time_s(readings, 1000 * clock_s) == pytest.approx(expected_s)


@pytest.mark.parametrize(("until_s", "expected_hours"), [(1_800, 0.5), (5_400, 2), (10_800, 4)])
def test_the_rent_counts_each_machine_from_its_creation_to_its_destruction(until_s: int, expected_hours: float) -> None:
    ledger = "create a 0\ncreate a 60\ncreate b 3600\ndestroy a 7200\ndestroy a 9000\ndestroy unknown 9000\n"
    assert provider.compute_rent_cents(ledger, until_s) == pytest.approx(expected_hours * provider.PRICE_CENTS)


def test_the_provider_lists_a_machine_from_its_creation_to_its_destruction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for operation, expected_names in (("create", ["one"]), ("destroy", []), ("destroy", [])):
        monkeypatch.setattr("sys.stdin", io.StringIO(json.dumps({"name": "one"})))
        provider.perform_operation(tmp_path, operation)
        assert [machine["name"] for machine in provider.perform_operation(tmp_path, "list")] == expected_names
    ledger = (tmp_path / "ledger").read_text()
    assert [line.split()[:2] for line in ledger.splitlines()] == [["create", "one"], *2 * [["destroy", "one"]]]
