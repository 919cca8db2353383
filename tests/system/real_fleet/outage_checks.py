"""What an outage has cost. The programs' own records show which work was done, and the state shows which counted."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from tests.system.real_fleet.record import ProgramRun, Record

MAX_BILL_ERROR = 0.02
#: The time in which a returning worker delivers its result. Another job that ends in this time may be the first.
DELIVERY_S = 45
COUNTED, BEATEN, CANCELLED, DISCARDED, STOPPED = "counted", "beaten", "cancelled", "discarded", "stopped"


def _has_finished(run: ProgramRun) -> bool:
    return run.ended_s is not None and run.ended_s >= run.started_s + run.planned_s


def _get_item_id(record: Record, job: str) -> str:
    return record.tables["jobs"][job]["work"]


def list_interrupted_runs(record: Record) -> list[ProgramRun]:
    runs = (run for run in record.programs if run.started_s < record.fault_s)
    return [run for run in runs if (run.ended_s or record.ended_s) > record.fault_s]


def _are_voters_away(record: Record) -> bool:
    return record.rentals.keys().isdisjoint(record.victims)


def classify_result(record: Record, run: ProgramRun) -> str:
    item = record.tables["work"][_get_item_id(record, run.job)]
    if item["status"] == "completed" and item["job"] == run.job:
        return COUNTED
    if item["status"] == "cancelled":
        return CANCELLED
    deadline_s = max(run.ended_s or record.ended_s, record.repaired_s) + DELIVERY_S
    winners = [other for other in record.programs if other.job == item["job"] and item["status"] == "completed"]
    if any(other.ended_s and other.ended_s < deadline_s and other.started_s < record.repaired_s for other in winners):
        return BEATEN
    return DISCARDED if _has_finished(run) else STOPPED


def _measure_resumptions_s(record: Record) -> dict[str, float | None]:
    """Return the time until the next program of each worker that was idle at the end of the outage."""
    earlier_runs = [run for run in record.programs if run.started_s < record.repaired_s]
    busy_workers = {run.machine for run in earlier_runs if (run.ended_s or record.ended_s) > record.repaired_s}
    delays_s: dict[str, float | None] = dict.fromkeys(sorted(record.rentals.keys() - busy_workers))
    for run in record.programs:
        if run.started_s >= record.repaired_s and delays_s.get(run.machine, 0) is None:
            delays_s[run.machine] = run.started_s - record.repaired_s
    return delays_s


def list_items_that_counted_twice(record: Record) -> list[str]:
    """Two jobs of one item have a file in the cluster, or a training program has received an item's games twice."""
    publishers = {row["job"] for row in record.tables["artifacts"].values() if row["kind"] in ("games", "model")}
    job_lists = [publishers - {""}, *(run.window for run in record.programs)]
    counters = [Counter(_get_item_id(record, job) for job in jobs) for jobs in job_lists]
    return sorted({item for counter in counters for item, count in counter.items() if count > 1})


def describe_outage(record: Record) -> Iterator[str]:
    first_minute, last_minute = ((at_s - record.started_s) / 60 for at_s in (record.fault_s, record.repaired_s))
    yield f"away from minute {first_minute:.1f} to {last_minute:.1f}: {', '.join(record.victims)}"
    for run in list_interrupted_runs(record):
        ending = "finished" if _has_finished(run) else "was stopped"
        course = f"{ending} after {run.ended_s - record.fault_s:.0f} s" if run.ended_s else "has recorded no end"
        yield f"    {run.job} on {run.machine} {course}: {classify_result(record, run)}"
    delays_s = _measure_resumptions_s(record)
    delays = (f"{name} {'never' if delay_s is None else f'{delay_s:.1f} s'}" for name, delay_s in delays_s.items())
    yield f"next program after the outage: {', '.join(delays)}"
    yield f"the bill grew by {record.billed_cents:.0f} cents, and the rent was {record.rent_cents:.0f} cents"
    yield f"exit codes of `run`: {record.exit_codes}"


def list_losses(record: Record) -> Iterator[str]:
    for run in list_interrupted_runs(record):
        result = classify_result(record, run)
        if result == DISCARDED:
            yield f"the finished result of {run.job} was discarded"
        # A second job, which only a cluster with voters can start, can make any job but a command needless.
        may_stop = run.stage != "command" and not _are_voters_away(record)
        if result == STOPPED and not may_stop:
            yield f"{run.job} was stopped"
    yield from (f"{item} counted twice" for item in list_items_that_counted_twice(record))
    command_starts = Counter(_get_item_id(record, run.job) for run in record.programs if run.stage == "command")
    yield from (f"{item} ran {count} times" for item, count in command_starts.items() if count > 1)
    yield from (
        f"{name} has not resumed" for name, delay_s in _measure_resumptions_s(record).items() if delay_s is None
    )
    for event in record.list_events("PeerAvoided", "PeerHeld"):
        yield f"a healthy node was blamed: {event}"
    if abs(record.billed_cents - record.rent_cents) > MAX_BILL_ERROR * record.rent_cents:
        yield f"the bill differs from the rent by more than {MAX_BILL_ERROR:.0%}"
    if _are_voters_away(record):
        yield from (
            f"`run` of {name} has the exit code {code}" for name, code in record.exit_codes.items() if code != 0
        )
