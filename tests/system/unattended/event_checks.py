"""Judges the planned events of a run: the upgrade, the nonsense, the edit and the loss of the quorum."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any

from tests.system.real_fleet import outage_checks
from tests.system.real_fleet.figures import Span
from tests.system.real_fleet.record import ProgramRun
from tests.system.real_fleet.spoiled_games import MAX_SHARE, START_DELAY_S
from tests.system.unattended.record import EDITED_VERSION, Record

#: The level rises ten minutes after the last voter has started. The check sees both events with a delay.
MIN_RAISE_DELAY_S, MAX_RAISE_DELAY_S = 540, 720
#: The number of deviating jobs of a config that exclude a node.
DEVIATING_JOBS = 3
#: After those jobs, the cluster still needs other nodes' jobs with the same model, and they lengthen with the run.
MAX_EXCLUSION_DELAY_S = 600


def _convert_to_wall_time_s(record: Record, clock_ms: float) -> float:
    return record.fleet.clock_origin_s + clock_ms / 1000


def _get_job(record: Record, run: ProgramRun) -> dict[str, Any]:
    return record.fleet.tables["jobs"][run.job]


def _list_runs(record: Record, *stages: str) -> list[ProgramRun]:
    """The programs' log is read after the state, so its last programs can have no job."""
    return [run for run in record.fleet.programs if run.stage in stages and run.job in record.fleet.tables["jobs"]]


def _is_counted(record: Record, run: ProgramRun) -> bool:
    return outage_checks.classify_result(record.fleet, run) == outage_checks.COUNTED


def check_upgrade(record: Record) -> Iterator[str]:
    started_jobs = {run.job for run in record.fleet.programs}
    for name, job in record.fleet.tables["jobs"].items():
        has_ended_before_faults = _convert_to_wall_time_s(record, job["finished_at_ms"]) < record.from_s
        # A node that restarts just after a grant loses the job before its program starts, which costs no work.
        has_lost_work = job["actual"] == "failed" or (job["actual"] == "lost" and name in started_jobs)
        if has_lost_work and has_ended_before_faults:
            yield f"{name} on {job['peer']} ended as {job['actual']} before the first fault"
    delay_s = record.raised_s - record.upgraded_s
    if not MIN_RAISE_DELAY_S <= delay_s <= MAX_RAISE_DELAY_S:
        yield f"the level rose {delay_s:.0f} s after the upgrade; expected {MIN_RAISE_DELAY_S} to {MAX_RAISE_DELAY_S} s"


def list_spoiled_runs(record: Record) -> list[ProgramRun]:
    fault = record.nonsense
    runs = _list_runs(record, "selfplay")
    return [run for run in runs if fault and run.machine == fault.machine and run.started_s > fault.started_s]


def find_exclusion_times_s(record: Record) -> dict[str, float]:
    """Return when each config excluded the worker that plays nonsense."""
    return {
        event["detail"]["config"]: _convert_to_wall_time_s(record, event["at_ms"])
        for event in record.fleet.list_events("SelfplayNodeExcluded")
        if record.nonsense and event["key"] == record.nonsense.machine
    }


def check_exclusion(record: Record) -> Iterator[str]:
    exclusion_times_s = find_exclusion_times_s(record)
    if not exclusion_times_s:
        yield "no config has excluded the worker that plays nonsense"
    for event in record.fleet.list_events("SelfplayNodeExcluded"):
        if not record.nonsense or event["key"] != record.nonsense.machine:
            yield f"a healthy worker was excluded: {event}"
    starts_s = defaultdict(list)
    for run in list_spoiled_runs(record):
        starts_s[_get_job(record, run)["config"]].append(run.started_s)
    for config, times_s in starts_s.items():
        excluded_s = exclusion_times_s.get(config, record.fleet.ended_s)
        if times_s[-1] > excluded_s + START_DELAY_S:
            yield f"the worker that plays nonsense started self-play of {config} after its exclusion"
        if len(times_s) >= DEVIATING_JOBS:
            wait = Span(times_s[DEVIATING_JOBS - 1], excluded_s)
            wait_s = wait.to_s - wait.from_s - wait.measure_overlap_s(Span(*record.fleet.outage))
            if wait_s > MAX_EXCLUSION_DELAY_S:
                yield f"{config} accepted nonsense for {wait_s:.0f} s; expected at most {MAX_EXCLUSION_DELAY_S} s"


def list_spoiled_trainings(record: Record) -> list[tuple[ProgramRun, float]]:
    """Return each training program that has received nonsense, and the part of its games that is nonsense."""
    games = {run.job: run.games for run in record.fleet.programs}
    spoiled_jobs = {run.job for run in list_spoiled_runs(record)}
    return [
        (run, sum(games[job] for job in run.window if job in spoiled_jobs) / sum(games[job] for job in run.window))
        for run in _list_runs(record, "training")
        if spoiled_jobs.intersection(run.window)
    ]


def check_training_games(record: Record) -> Iterator[str]:
    exclusion_times_s = find_exclusion_times_s(record)
    for run, share in list_spoiled_trainings(record):
        excluded_s = exclusion_times_s.get(_get_job(record, run)["config"], record.fleet.ended_s)
        if share >= MAX_SHARE and run.started_s > excluded_s + START_DELAY_S:
            yield f"{share:.1%} of the games of {run.job} are nonsense; expected under {MAX_SHARE:.0%}"


def list_runs_since_edit(record: Record) -> list[ProgramRun]:
    """Matches are omitted, because a running test keeps its code version."""
    return [
        run
        for run in _list_runs(record, "selfplay", "training")
        if run.version and _convert_to_wall_time_s(record, _get_job(record, run)["granted_at_ms"]) > record.edited_s
    ]


def check_edit(record: Record) -> Iterator[str]:
    runs = list_runs_since_edit(record)
    if not any(_is_counted(record, run) for run in runs):
        yield "no job that was assigned after the edit has delivered a result"
    for run in runs:
        if run.version != EDITED_VERSION:
            yield f"{run.job} was assigned after the edit, but ran version {run.version} on {run.machine}"


def classify_interrupted_runs(record: Record) -> list[tuple[ProgramRun, str]]:
    """Return the fate of each program that ran when the quorum was lost, unless its worker also had a fault."""
    fleet, results = record.fleet, []
    for run in outage_checks.list_interrupted_runs(fleet):
        rental = fleet.rentals[run.machine]
        period = Span(run.started_s, max(run.ended_s or fleet.ended_s, fleet.repaired_s) + outage_checks.DELIVERY_S)
        faults = [*rental.outages, (rental.destroyed_s or fleet.ended_s, fleet.ended_s)]
        if not any(period.measure_overlap_s(Span(*fault)) for fault in faults):
            results.append((run, outage_checks.classify_result(fleet, run)))
    return results


def check_outage(record: Record) -> Iterator[str]:
    if not record.fleet.repaired_s:
        yield "the run had no loss of the quorum"
    for run, result in classify_interrupted_runs(record):
        was_stopped = result == outage_checks.STOPPED and run.ended_s and run.ended_s < record.fleet.repaired_s
        if result == outage_checks.DISCARDED or was_stopped:
            yield f"{run.job} on {run.machine} was {result} in the loss of the quorum"


def count_played_games(record: Record) -> Counter[str]:
    """Return the games of each config's accepted results, according to the programs' own records."""
    last_runs = {run.job: run for run in _list_runs(record, "selfplay") if _is_counted(record, run)}
    games = Counter[str]()
    for run in last_runs.values():
        games[_get_job(record, run)["config"]] += run.games
    return games


def check_counts(record: Record) -> Iterator[str]:
    tables = record.fleet.tables
    yield from (f"{item} counted twice" for item in outage_checks.list_items_that_counted_twice(record.fleet))
    played_games = count_played_games(record)
    for config, totals in tables["totals"].items():
        excluded_games = sum(row["games"] for row in tables["selfplay_verdicts"].values() if row["config"] == config)
        counted_games = totals["games"] + excluded_games
        if counted_games != played_games[config]:
            yield f"{config} has counted {counted_games} games, but its programs have delivered {played_games[config]}"


CHECKS = (check_upgrade, check_exclusion, check_training_games, check_edit, check_outage, check_counts)


def describe_events(record: Record) -> Iterator[str]:
    yield f"the feature level rose by itself {record.raised_s - record.upgraded_s:.0f} s after the upgrade"
    if fault := record.nonsense:
        runs = list_spoiled_runs(record)
        yield f"{fault.machine} played {sum(run.games for run in runs)} games of nonsense in {len(runs)} jobs"
        for config, at_s in sorted(find_exclusion_times_s(record).items()):
            yield f"    excluded from {config} after {at_s - fault.started_s:.0f} s"
        for run, share in list_spoiled_trainings(record):
            yield f"    {share:.1%} of the games of {run.job}, started after {run.started_s - fault.started_s:.0f} s"
    runs = list_runs_since_edit(record)
    edited_runs = [run for run in runs if run.version == EDITED_VERSION]
    workers = {run.machine for run in edited_runs}
    yield f"{len(edited_runs)} of {len(runs)} later programs ran the edited project, on {len(workers)} workers"
    results = Counter(result for _, result in classify_interrupted_runs(record))
    outage_s = record.fleet.repaired_s - record.fleet.fault_s
    yield f"programs of healthy workers that the loss of the quorum for {outage_s:.0f} s interrupted: {dict(results)}"
    yield f"games in accepted results: {count_played_games(record).total()}"
